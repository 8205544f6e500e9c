"""The commands `balancer cluster user`, `role` and `auth`, and the same calls of the client."""

import asyncio
import os
import pty
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.client import Coordination
from balancer.client.errors import RefusedError
from balancer.client.users import Permission, PermissionType
from balancer.cluster.store.errors import Code
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.coordination_own import Own
from tests.support.etcd.etcd_versions import VERSIONS, require_etcd
from tests.support.running.tiers import others_in_ci

pytestmark = pytest.mark.real_part("etcd")

PATIENCE = 30.0


@pytest.fixture(params=others_in_ci(["ours", *VERSIONS]))
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """Start a new cluster without users for each test: our own member, or an etcd."""
    if request.param == "ours":
        with Own(tmp_path, like_etcd=True) as own:
            yield own.urls[0]
        return
    with Etcd(tmp_path, program=require_etcd(request.param), options=["--bcrypt-cost", "4"]) as etcd:
        yield etcd.urls[0]


class Commands:
    """Runs commands in this process, with or without a user. Each user has its own password file."""

    def __init__(self, url: str, folder: Path) -> None:
        self._url = url
        self._folder = folder

    def __call__(self, *words: str, user: str = "", stdin: str = "") -> Result:
        access = ["--user", user, "--password-file", self.secret(user)] if user else []
        return CliRunner().invoke(main, ["cluster", "--endpoints", self._url, *access, *words], input=stdin)

    def done(self, *words: str, user: str = "", stdin: str = "") -> str:
        """Run a command that must succeed, and return its output."""
        result = self(*words, user=user, stdin=stdin)
        assert result.exit_code == 0, result.output
        return result.stdout

    def secret(self, user: str) -> str:
        """Write the password file of a user, and return its path."""
        path = self._folder / f"{user}.secret"
        path.write_text(f"the secret of {user}\n")
        return str(path)


@pytest.fixture
def commands(url: str, tmp_path: Path) -> Commands:
    return Commands(url, tmp_path)


def test_each_service_can_have_its_own_user(commands: Commands) -> None:
    done = commands.done
    done("role", "add", "shop")
    assert done("role", "grant-permission", "shop", "readwrite", "--prefix", "/shop/") == (
        "role shop may read and write the keys that begin with /shop/\n"
    )
    done("role", "grant-permission", "shop", "READ", "/prices")
    done("user", "add", "shop", "--new-password-file", commands.secret("shop"))
    assert done("user", "grant-role", "shop", "shop") == "user shop has the role shop now\n"
    assert done("kv", "put", "/shop/a", "1", user="shop")  # a client may already use its user while calls need no user
    assert "each call needs a user now" in done("auth", "enable", user="root")
    assert done("auth", "enable", user="root")  # a repetition changes nothing
    assert done("kv", "get", "/shop/a", user="shop") == "1\n"
    for words in (["kv", "put", "/prices", "1"], ["kv", "get", "/others"], ["user", "add", "x"], ["auth", "disable"]):
        refused = commands(*words, *(["--no-password"] if "user" in words else []), user="shop")
        assert (refused.exit_code, "permission denied; the user has no role" in refused.stderr) == (1, True)
    stranger = commands("kv", "get", "/shop/a")
    assert (stranger.exit_code, "--user and --password-file" in stranger.stderr) == (1, True)
    assert done("user", "list", user="root") == "root\nshop\n"
    assert done("user", "get", "shop", user="shop") == "shop\n"
    assert done("role", "get", "shop", user="shop").splitlines() == [
        "READ       the key /prices",
        "READWRITE  the keys that begin with /shop/",
    ]
    done("user", "passwd", "shop", "--new-password-file", "-", user="root", stdin="another\n")
    wrong = commands("kv", "get", "/shop/a", user="shop")
    assert (wrong.exit_code, "check --user, and the file of --password-file" in wrong.stderr) == (1, True)
    done("role", "revoke-permission", "shop", "--prefix", "/shop/", user="root")
    done("user", "revoke-role", "shop", "shop", user="root")
    done("user", "delete", "shop", user="root")
    done("role", "delete", "shop", user="root")
    assert done("auth", "disable", user="root") == "no call needs a user now\n"
    assert done("user", "list") == "root\n"


@pytest.mark.parametrize("url", ["ours"], indirect=True)
def test_the_documented_example_gives_a_service_its_own_keys(
    url: str, project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = (project / "docs/reference/cluster-commands.md").read_text(encoding="utf-8")
    blocks = text.partition("## One user per service")[2].split("```sh\n")[1:3]
    monkeypatch.setenv("BALANCER_ENDPOINTS", url)
    monkeypatch.chdir(tmp_path)
    printed = ""
    for line in "\n".join(block.partition("```")[0] for block in blocks).splitlines():
        program, *words = shlex.split(line) or [""]
        if program == "balancer":  # in this process, because each start of Python takes half a second
            done = CliRunner().invoke(main, words)
            assert (done.exit_code, done.stderr) == (0, ""), line
            printed = done.stdout
        else:
            subprocess.run(["sh", "-ec", line], check=True)
    assert printed.splitlines() == ["root", "shop"]


@pytest.mark.ci
@pytest.mark.parametrize("url", ["ours", "3.5"], indirect=True)
def test_the_state_of_users_is_visible_without_a_login(commands: Commands) -> None:
    assert commands.done("auth", "status") == "disabled\n"
    commands.done("user", "add", "app", "--new-password-file", commands.secret("app"))
    commands.done("auth", "enable", user="root")
    for user in ("", "app", "root"):
        assert commands.done("auth", "status", user=user) == "enabled\n"


@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (["auth", "enable"], 1, "there is no user root, and only root could change users afterwards"),
        (["--user", "root", "--password-file", "/dev/null", "auth", "enable"], 2, "it is empty"),
        (["user", "add", "app"], 2, "use --new-password-file FILE, or - for standard input"),
        (["user", "add", "app", "--new-password-file", "/nowhere"], 2, "/nowhere: No such file"),
        (["user", "add", "app", "--new-password-file", "-"], 2, "standard input has no password"),
        (["user", "add", "app", "--new-password-file", "-", "--no-password"], 2, "give only one of them"),
        (["user", "get", "app"], 1, "user name not found; `balancer cluster user list` shows all users"),
        (["user", "grant-role", "app", "r"], 1, "user name not found"),
        (["role", "get", "r"], 1, "role name not found; `balancer cluster role list` shows all roles"),
        (["role", "grant-permission", "r", "all", "a"], 2, "'read', 'write', 'readwrite'"),
        (["role", "grant-permission", "r", "read", "a", "b", "--prefix"], 2, "give only one of them"),
        (["role", "grant-permission", "r", "read", "b", "a"], 2, "END must be greater than KEY"),
        (["role", "grant-permission", "r", "read", ""], 2, "for all keys, write --prefix ''"),
        (["role", "revoke-permission", "r", "a"], 1, "role name not found"),
    ],
)
def test_the_error_for_a_wrong_command_shows_the_correct_form(
    etcd_url: str, tmp_path: Path, words: list[str], code: int, error: str
) -> None:
    result = Commands(etcd_url, tmp_path)(*words)
    assert (result.exit_code, result.stdout) == (code, "")
    assert error in result.stderr


@pytest.fixture(scope="module")
def etcd_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """An etcd for tests that change nothing."""
    with Etcd(tmp_path_factory.mktemp("etcd"), program=require_etcd("3.5")) as etcd:
        yield etcd.urls[0]


def test_the_password_is_read_from_the_terminal_without_showing_it(etcd_url: str) -> None:
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "balancer", "cluster", "--endpoints", etcd_url, "user", "add", "ann"]
    # Without its own session, the process would ask for the password at the terminal of this test.
    process = subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True)
    os.close(theirs)
    try:
        told = b""
        for question in (b"New password of ann: ", b"Repeat for confirmation: "):
            told = _until(ours, question)
            os.write(ours, b"guess me\n")
        told = _until(ours, b"user ann was added")
        assert b"guess me" not in told
        assert process.wait(PATIENCE) == 0
    finally:
        process.kill()
        process.wait()
        os.close(ours)


def _until(terminal: int, text: bytes) -> bytes:
    told, end = b"", time.monotonic() + PATIENCE
    while text not in told:
        assert time.monotonic() < end
        told += os.read(terminal, 1024)
    return told


@pytest.mark.ci
@pytest.mark.parametrize("url", ["ours", "3.5"], indirect=True)
def test_the_client_continues_while_users_are_enabled_and_passwords_change(url: str) -> None:
    async def scenario() -> None:
        async with (
            Coordination([url], user="root", password="one") as root,
            Coordination([url], user="app", password=lambda: passwords[-1]) as app,
            Coordination([url]) as stranger,
        ):
            await app.put("/app/a", "1")  # no call needs a user yet
            await root.add_user("root", "one")
            await root.add_user("app", passwords[-1])
            await root.add_role("app")
            right = Permission(PermissionType.READWRITE, b"/app/", b"/app0")
            await root.grant_permission("app", right)
            await root.grant_role("app", "app")
            await root.grant_role("root", "root")
            async with app.lock("/app/lock", ttl=20) as grant:
                await root.enable_auth()
                await app.put("/app/a", "2")
                passwords.append("two")
                await root.set_password("app", "two")
                await app.put("/app/a", "3")
                assert (await app.txn([grant.guard])).succeeded
            assert (await root.permissions_of("app"), await root.roles_of("app")) == ((right,), ("app",))
            assert (await root.users(), await root.roles()) == (("app", "root"), ("app",))
            with pytest.raises(RefusedError) as caught:
                await stranger.users()
            assert caught.value.code is Code.UNAUTHENTICATED
            await root.revoke_permission("app", "/app/", "/app0")
            with pytest.raises(RefusedError, match="permission denied"):
                await app.get("/app/a")
            await root.revoke_role("app", "app")
            await root.delete_role("app")
            await root.delete_user("app")
            await root.disable_auth()
            assert (await stranger.get("/app/a")) is not None

    passwords = ["first"]
    asyncio.run(asyncio.wait_for(scenario(), PATIENCE))
