"""How commands find the running daemon, and their errors if they do not find it."""

import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.admin.api import AdminApi
from balancer.admin.tokens import Tokens
from balancer.cli.admin_access import Access
from balancer.cli.local_daemons import LocalDaemons, NoDaemonError
from balancer.cli.main import main
from balancer.cli.running_daemon import RefusedError, RunningDaemon
from tests.support.daemons.admin_address import Supervisor, served

COMMANDS = [["status"], ["reload"], ["drain", "api", "a"], ["undrain", "api", "a"], ["weight", "api", "a", "2"]]


def run(*arguments: str, **environ: str) -> Result:
    return CliRunner().invoke(main, arguments, env={"BALANCER_ADMIN": "", "BALANCER_ADMIN_TOKEN_FILE": "", **environ})


@pytest.fixture(scope="module")
def admin() -> Iterator[str]:
    """The URL of an admin address that asks for a token."""
    supervisor = Supervisor()
    with served(AdminApi(supervisor, Tokens("s3cret"), frozenset(), supervisor)) as url:
        yield url


@pytest.fixture
def token_file(tmp_path: Path) -> str:
    file = tmp_path / "token"
    file.write_text("s3cret\n")
    return str(file)


def runtime_folder(base: Path, name: str, url: str) -> Path:
    folder = base / name
    folder.mkdir()
    (folder / "admin.url").write_text(url + "\n")
    return folder


# ---- finding the daemon


def test_the_only_daemon_of_this_user_is_found(tmp_path: Path) -> None:
    runtime_folder(tmp_path, "balancer-0-abc", "http://127.0.0.1:1")
    runtime_folder(tmp_path, "other", "http://127.0.0.1:2")
    assert LocalDaemons({"XDG_RUNTIME_DIR": str(tmp_path)}, os.geteuid(), ()).choose() == "http://127.0.0.1:1"


def test_the_error_lists_all_daemons_if_several_are_running(tmp_path: Path) -> None:
    for number in (1, 2):
        runtime_folder(tmp_path, f"balancer-{number}", f"http://127.0.0.1:{number}")
    with pytest.raises(
        NoDaemonError, match=r"choose one:\n  --admin http://127.0.0.1:1 .*\n  --admin http://127.0.0.1:2"
    ):
        LocalDaemons({"XDG_RUNTIME_DIR": str(tmp_path)}, os.geteuid(), ()).choose()


@pytest.mark.ci
def test_a_killed_daemon_is_not_listed(tmp_path: Path) -> None:
    gone = subprocess.Popen(["true"])
    gone.wait()
    for name, process in (("balancer-0-a", gone.pid), ("balancer-0-b", os.getpid())):
        (runtime_folder(tmp_path, name, f"http://127.0.0.1:{process}") / "lock").write_text(f"{process}\n")
    assert (
        LocalDaemons({"XDG_RUNTIME_DIR": str(tmp_path)}, os.geteuid(), ()).choose() == f"http://127.0.0.1:{os.getpid()}"
    )


@pytest.mark.timeout(10)
def test_files_owned_by_the_user_of_a_daemon_cannot_block_commands_run_as_root(tmp_path: Path) -> None:
    fifo, link, *real = (runtime_folder(tmp_path, f"balancer-{each}", f"http://127.0.0.1:{each}") for each in range(4))
    for folder in (fifo, link):
        (folder / "admin.url").unlink()
    os.mkfifo(fifo / "admin.url")
    (link / "admin.url").symlink_to(__file__)
    os.mkfifo(real[0] / "lock")
    (real[1] / "lock").touch()
    os.truncate(real[1] / "lock", 1 << 40)
    with pytest.raises(NoDaemonError, match="choose one") as caught:
        LocalDaemons({"XDG_RUNTIME_DIR": str(tmp_path)}, os.geteuid(), ()).choose()
    assert str(caught.value).count("--admin") == 2


def test_the_error_explains_how_to_start_a_daemon_if_none_runs(tmp_path: Path) -> None:
    with pytest.raises(NoDaemonError, match="balancer run CONFIG"):
        LocalDaemons({"XDG_RUNTIME_DIR": str(tmp_path)}, os.geteuid(), ()).choose()


@pytest.mark.parametrize(("mode", "believed"), [(0o700, True), (0o1777, False)])
def test_the_folder_of_another_user_is_trusted_if_only_root_can_create_it(
    tmp_path: Path, mode: int, believed: bool
) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can give a folder away")
    os.chown(runtime_folder(tmp_path, "balancer-x", "http://127.0.0.1:1"), 12345, 12345)
    tmp_path.chmod(mode)
    if believed:
        assert LocalDaemons({}, 0, (str(tmp_path),)).choose() == "http://127.0.0.1:1"
    else:
        with pytest.raises(NoDaemonError):
            LocalDaemons({}, 0, (str(tmp_path),)).choose()


@pytest.mark.parametrize(
    ("given", "url"),
    [
        ("http://127.0.0.1:9901", "http://127.0.0.1:9901"),
        ("http://127.0.0.1:9901/", "http://127.0.0.1:9901"),
        ("127.0.0.1:9901", "http://127.0.0.1:9901"),
        ("[::1]:9901", "http://[::1]:9901"),
        ("localhost:9901\n", "http://localhost:9901"),
        ("unix:/run/balancer/admin", "unix:/run/balancer/admin"),
    ],
)
def test_an_admin_address_is_accepted_in_its_configured_form_and_in_its_printed_form(given: str, url: str) -> None:
    assert RunningDaemon(given).url == url


@pytest.mark.parametrize(
    "given",
    ["ftp://127.0.0.1:9901", "http://", ":9901", "/run/x", "http://h:99999", "http://h/api", "a b", "http://[x"],
)
def test_an_invalid_address_is_reported_once(given: str) -> None:
    for command in COMMANDS:
        result = run(*command, "--admin", given)
        assert result.exit_code == 2
        forms = "http://HOST:PORT, https://HOST:PORT or unix:/PATH"
        assert result.output == f"Error: {given!r} is not an admin address; write {forms}\n"


@pytest.mark.parametrize("command", COMMANDS)
def test_an_address_without_a_daemon_exits_2(command: list[str]) -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        result = run(*command, "--admin", f"127.0.0.1:{sock.getsockname()[1]}")
    assert result.exit_code == 2
    assert result.output.count("Connection refused; is the daemon running") == 1
    assert "Traceback" not in result.output


# ---- the token


def test_a_wrong_token_is_reported_as_refused(admin: str, tmp_path: Path) -> None:
    (tmp_path / "wrong").write_text("another-token-of-enough-length")
    result = run("status", "--admin", admin, "--token-file", str(tmp_path / "wrong"))
    assert (result.exit_code, "refused the token" in result.output) == (1, True)


@pytest.mark.parametrize("command", COMMANDS)
def test_a_missing_token_is_reported(admin: str, token_file: str, command: list[str]) -> None:
    result = run(*command, "--admin", admin)
    assert result.exit_code == 1
    assert "--token-file FILE" in result.output
    assert run(*command, "--admin", admin, "--token-file", token_file).exit_code == 0
    assert run(*command, BALANCER_ADMIN=admin, BALANCER_ADMIN_TOKEN_FILE=token_file).exit_code == 0


def test_an_unreadable_token_file_is_reported(admin: str, tmp_path: Path) -> None:
    result = run("status", "--admin", admin, "--token-file", str(tmp_path / "none"))
    assert result.exit_code == 2
    assert "cannot read the token file" in result.output


# ---- answers


def test_a_refusal_has_the_message_of_the_daemon(admin: str) -> None:
    with pytest.raises(RefusedError, match=r"^there is no backend `z` in pool `api`; there are: `a`, `b`$"):
        RunningDaemon(admin, Access("s3cret")).change_backend("api", "z", {"weight": 1})


def test_names_are_sent_percent_encoded(admin: str) -> None:
    RunningDaemon(admin, Access("s3cret")).change_backend("odd/[pool]", "127.0.0.1:9001", {"weight": 1})
    with pytest.raises(RefusedError, match=r"no pool `\.\./\.\.\?x`"):
        RunningDaemon(admin, Access("s3cret")).change_backend("../..?x", "a", {"weight": 1})
    with pytest.raises(RefusedError, match="unknown path"):
        RunningDaemon(admin, Access("s3cret")).change_backend(os.fsdecode(b"\xff"), "a", {"weight": 1})


def test_an_interrupted_command_warns_that_the_change_may_still_be_made(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(RunningDaemon, "_exchange", interrupted)
    result = run("reload", "--admin", "http://127.0.0.1:9")
    assert result.exit_code == 1
    assert "the balancer may still carry out this command" in result.stderr


def test_a_change_without_an_answer_may_still_apply() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        daemon = RunningDaemon(f"127.0.0.1:{frozen.getsockname()[1]}")
        with pytest.raises(NoDaemonError, match="may still carry out this command"):
            daemon.ask("/api/v1/reload", "POST", timeout=1)
