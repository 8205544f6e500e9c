"""If root starts the daemon, `user` has no control, and root does nothing for a pushed path."""

import os
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import yaml

from balancer.credentials.cluster_token import new_token
from balancer.transport.api.blocking_client import Connection
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.timeout(300), pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")]

NOBODY = getpwnam("nobody")
PLANTED = "a" * 64


@pytest.fixture
def folder() -> Iterator[Path]:
    """Only root can write to `var` and read `private`. `his` belongs to the user."""
    with TemporaryDirectory() as name:
        base = Path(name)
        base.chmod(0o755)
        for each, mode in {"var": 0o755, "his": 0o755, "private": 0o700}.items():
            (base / each).mkdir(mode=mode)
        os.chown(base / "his", NOBODY.pw_uid, -1)
        yield base


def as_user(script: str, folder: Path) -> bool:
    user = {"user": NOBODY.pw_uid, "group": NOBODY.pw_gid, "extra_groups": ()}
    return subprocess.run(["sh", "-c", script], cwd=folder, capture_output=True, check=False, **user).returncode == 0


def command(daemon: Daemon, *words: str) -> tuple[int, str]:
    arguments = [sys.executable, "-m", "balancer", *words, "--admin", daemon.admin]
    done = subprocess.run(arguments, cwd=daemon.folder, capture_output=True, text=True, timeout=120, check=False)
    return done.returncode, done.stdout + done.stderr


def accepts(daemon: Daemon, token: str) -> bool:
    with closing(Connection(daemon.admin, PATIENCE)) as connection:
        return connection.ask("GET", "/api/v1/config", b"", [("authorization", f"Bearer {token}")]).status == 200


def start(file: dict[str, Any], folder: Path, **environ: str) -> Daemon:
    settings = {"user": "nobody", "workers": 1, **file}
    environ["STATE_DIRECTORY"] = str(folder / "state")
    return Daemon(settings, folder, environ=environ, current_folder=folder)


def secrets_of(daemon: Daemon) -> tuple[str, str]:
    """Return the token and the session secret, which only root may read."""
    files = [daemon.runtime_dir / name for name in ("generated-token", "session-secret")]
    assert wait_until(lambda: all(each.exists() and each.owner() == "root" for each in files), PATIENCE)
    assert not any(as_user(f"cat {each}", daemon.folder) for each in files)
    token, secret = (each.read_text().strip() for each in files)
    return token, secret


STICKY = {
    "listeners": {"web": {"bind": "127.0.0.1:0", "pool": "app"}},
    "pools": {"app": {"sticky": "cookie", "backends": ["127.0.0.1:9", "127.0.0.2:9"]}},
}


def test_the_user_can_neither_read_nor_plant_the_token_or_the_session_secret(folder: Path) -> None:
    run = folder / "run"
    with start(STICKY, folder) as daemon:
        first = secrets_of(daemon)
        assert daemon.stop() == 0
    with start(STICKY, folder) as daemon:
        assert secrets_of(daemon) == first
        assert as_user(f"echo {PLANTED} > new && mv new generated-token", run)
        command(daemon, "reload")
        assert not accepts(daemon, PLANTED)
        assert daemon.stop() == 0
    (folder / "private/word").write_text(PLANTED)
    for planting in (
        f"rm -f generated-token session-secret; echo {PLANTED} | tee generated-token > session-secret",
        "ln -sf ../private/word generated-token; ln -sf ../private/word session-secret",
        "mv session-secret generated-token",  # workers know the session secret
    ):
        known = {PLANTED, (run / "session-secret").read_text().strip()}
        assert as_user(planting, run)
        with start(STICKY, folder) as daemon:
            token, secret = secrets_of(daemon)
            assert known.isdisjoint((token, secret)), planting
            assert accepts(daemon, token)
            assert daemon.stop() == 0
    assert as_user("mv generated-token session-secret", run)
    with start(STICKY, folder) as daemon:
        assert not accepts(daemon, secrets_of(daemon)[1])
    assert (folder / "private/word").read_text() == PLANTED


def test_the_user_cannot_write_a_decision(folder: Path) -> None:
    run = folder / "run"
    with start(STICKY, folder) as daemon:
        assert command(daemon, "drain", "app", "127.0.0.1:9")[0] == 0
        assert daemon.stop() == 0
    assert not as_user("echo >> live-changes.json", run)
    saved = (run / "live-changes.json").read_text()
    (folder / "var/decisions").write_text(saved)
    for planting in ("cp ../var/decisions new", "mv live-changes.unreadable new"):
        assert as_user(f"{planting} && mv new live-changes.json", run)
        with start(STICKY, folder) as daemon:
            said = command(daemon, "status")[1]
            assert ("drained" in said, "has started without them" in said) == (False, True), said
            assert daemon.stop() == 0
        assert (run / "live-changes.unreadable").read_text() == saved
    os.chown((run / "live-changes.unreadable").replace(run / "live-changes.json"), 0, 0)  # as the log advises
    with start(STICKY, folder) as daemon:
        assert "drained" in command(daemon, "status")[1]


def test_without_a_place_for_notes_only_an_upgrade_takes_a_session_secret_of_the_user(folder: Path) -> None:
    installation = Installation(folder / "site")
    installation.put_commit(BASELINE)
    (folder / "state").symlink_to("run")  # so STATE_DIRECTORY is the `runtime_dir`
    with start(STICKY, folder, **installation.environ) as daemon:
        secret = (folder / "run/session-secret").read_text().strip()
        installation.put("2.0")
        assert command(daemon, "upgrade")[0] == 0
        assert secrets_of(daemon)[1] == secret
        assert daemon.stop() == 0
    with start(STICKY, folder) as daemon:
        assert secrets_of(daemon)[1] == secret
        assert daemon.stop() == 0
    assert as_user(f"echo {PLANTED} > new && mv new session-secret", folder / "run")
    with start(STICKY, folder) as daemon:
        assert secrets_of(daemon)[1] != PLANTED


@pytest.mark.parametrize("how", ["upgrade", "restart", "restart with another user"])
def test_the_state_of_the_baseline_keeps_its_sessions_and_drains_but_not_its_token(folder: Path, how: str) -> None:
    installation = Installation(folder / "site")
    installation.put_commit(BASELINE)
    with ExitStack() as stack:
        user = "daemon" if how == "restart with another user" else "nobody"
        daemon = stack.enter_context(start(STICKY | {"user": user}, folder, **installation.environ))
        token, secret = ((folder / "run" / name).read_text().strip() for name in ("generated-token", "session-secret"))
        assert (folder / "run/generated-token").owner() == user
        (folder / "private/old").write_text(token)
        assert command(daemon, "drain", "app", "127.0.0.1:9", "--token-file", "private/old")[0] == 0
        installation.put("2.0")
        if how == "upgrade":
            status, said = command(daemon, "upgrade")
            assert (status, "note" in said) == (0, False), said
        else:
            assert daemon.stop() == 0
            daemon = stack.enter_context(start(STICKY, folder))
        assert secrets_of(daemon)[1] == secret
        assert not accepts(daemon, token)
        assert wait_until(lambda: (folder / "run/live-changes.json").owner() == "root", PATIENCE)
        assert "drain" in command(daemon, "status")[1]
        assert command(daemon, "reload")[0] == 0


class Member:
    """A cluster of one that includes `cluster:site`."""

    def __init__(self, folder: Path) -> None:
        peer, client, self.port = free_ports(3)
        (folder / "private/token").write_text(new_token())
        embedded = {"members": [f"127.0.0.1:{peer}"], "client": f"127.0.0.1:{client}", "token_file": "private/token"}
        self.file = {"coordination": {"embedded": embedded}, "include": "cluster:site"}

    def push(self, daemon: Daemon, **listeners: Any) -> tuple[int, str]:
        site = {"listeners": {"web": {"bind": f"127.0.0.1:{self.port}"}, **listeners}, "routes": [{"respond": {}}]}
        (daemon.folder / "site.yaml").write_text(yaml.safe_dump(site))
        token = daemon.runtime_dir / "generated-token"
        return command(daemon, "config", "push", "site.yaml", "--base", "any", "--token-file", str(token))


def test_root_creates_and_replaces_nothing_for_a_push(folder: Path) -> None:
    member = Member(folder)
    with start(member.file, folder) as daemon:
        assert wait_until(lambda: member.push(daemon)[0] == 0, PATIENCE), daemon.stderr
        (folder / "var/empty").touch(0o600)
        for listener in (
            {"bind": "127.0.0.1:0", "access_log": "var/empty"},
            {"bind": "127.0.0.1:0", "access_log": "var/new.log"},
            {"bind": "unix:var/socket"},
        ):
            status, said = member.push(daemon, more=listener)
            assert (status, f"{folder}/var" in said) == (1, True), said

        acme = {"agree_to_terms": True, "hosts": ["a.test"], "authority": "https://127.0.0.1:1/", "storage": "var/acme"}
        allowed = {"bind": "unix:his/socket", "access_log": "his/access.log"}
        status, said = member.push(daemon, more=allowed, secure={"bind": "127.0.0.1:0", "tls": {"acme": acme}})
        assert status == 0, said
        assert wait_until(lambda: "Permission denied" in daemon.stderr, PATIENCE), daemon.stderr

        assert as_user("ln -sf ../var/empty his/access.log", folder)  # a rotation
        assert wait_until(lambda: daemon.events("access_log.reopen_failed"), PATIENCE), daemon.stderr
        assert daemon.stop() == 0
    with start(member.file, folder) as daemon:  # a start uses the saved version
        assert wait_until(lambda: get(("127.0.0.1", member.port), "/")[0] == 200, PATIENCE)
    assert [(each.name, each.owner()) for each in (folder / "var").iterdir()] == [("empty", "root")]


def test_an_upgrade_names_each_step_that_the_pushed_site_needs(folder: Path) -> None:
    installation, member, pair = Installation(folder / "site"), Member(folder), issued("site.test")
    installation.put_commit(BASELINE)
    shutil.copy(pair.key_path, folder / "private/key.pem")
    shutil.copy(pair.cert_path, folder / "private/cert.pem")
    tls = {"cert": "private/cert.pem", "key": "private/key.pem"}
    secure = {"bind": "unix:var/socket", "tls": tls, "access_log": "var/access.log"}
    with start(member.file, folder, **installation.environ) as daemon:
        assert wait_until(lambda: member.push(daemon, secure=secure)[0] == 0, PATIENCE), daemon.stderr
        installation.put("2.0")

        status, answer = upgrade(daemon)
        assert (status != 200, "add its directory to `certificate_dirs`" in str(answer)) == (True, True), answer
        assert "delete" not in str(answer), "an upgrade is refused without the saved version too"
        daemon.write({"user": "nobody", "workers": 1, "certificate_dirs": "private", **member.file})

        status, answer = upgrade(daemon)
        assert status != 200
        for what in (f"the access log {folder}/var/access.log", f"the socket {folder}/var/socket"):
            assert f"root no longer creates {what}" in str(answer)
        assert f"let user nobody write to {folder}/var" in str(answer)
        assert get(("127.0.0.1", member.port), "/")[0] == 200

        os.chown(folder / "var", NOBODY.pw_uid, -1)
        status, answer = upgrade(daemon)
        assert status == 200, answer
        assert get(("127.0.0.1", member.port), "/")[0] == 200

        before, renewed = certificate_at(folder / "var/socket"), issued("site.test", common_name="renewed")
        shutil.copy(renewed.key_path, folder / "private/key.pem")
        shutil.copy(renewed.cert_path, folder / "private/cert.pem")
        assert wait_until(lambda: certificate_at(folder / "var/socket") != before, PATIENCE), daemon.stderr


def certificate_at(path: Path) -> bytes | None:
    context = ssl.create_default_context(cafile=str(authority().cert_path))
    with context.wrap_socket(socket.socket(socket.AF_UNIX), server_hostname="site.test") as sock:
        sock.settimeout(PATIENCE)
        sock.connect(str(path))
        return sock.getpeercert(binary_form=True)


def test_the_private_admin_socket_gives_control_to_root_but_not_to_the_user(folder: Path) -> None:
    script = (
        "import socket\nsock = socket.socket(socket.AF_UNIX)\nsock.connect('his/admin')\n"
        "sock.sendall(b'GET /api/v1/config HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n')\nprint(sock.recv(12).decode())"
    )
    with start(STICKY | {"admin": {"bind": ["127.0.0.1:0", "unix:his/admin"]}}, folder):
        ask = partial(subprocess.check_output, [sys.executable, "-c", script], cwd=folder, text=True, timeout=PATIENCE)
        assert (ask(user=0), ask(user=NOBODY.pw_uid)) == ("HTTP/1.1 200\n", "HTTP/1.1 401\n")
