"""Without `admin.token_file`, control needs the token that the daemon generates, and only its own commands find it."""

import json
import os
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from pwd import getpwnam
from tempfile import TemporaryDirectory

import pytest
from click.testing import CliRunner, Result

from balancer.admin.tokens import READABLE
from balancer.cli.main import main
from balancer.daemon.privileges.runtime_dir import default_path
from balancer.transport.api.blocking_client import Connection
from balancer.transport.api.http_server import Request, Response
from tests.support.daemons.admin_address import served
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import PATIENCE, configuration
from tests.support.daemons.releases import BASELINE

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user")
DRAIN = ("drain", "origins", "127.0.0.1:9")


def run(*words: str, **environ: str) -> Result:
    return CliRunner().invoke(main, words, env=environ)


def ask(url: str, method: str, path: str, token: str | None = None) -> tuple[int, str]:
    with closing(Connection(url, PATIENCE)) as connection:
        answer = connection.ask(method, path, b"", [("authorization", f"Bearer {token}")] if token else [])
    return answer.status, answer.body.decode()


@contextmanager
def as_nobody() -> Iterator[None]:
    os.seteuid(getpwnam("nobody").pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    """No command can guess its directories. It also has a private and a public Unix socket."""
    folder = tmp_path_factory.mktemp("token")
    binds = ["127.0.0.1:0", "unix:private", {"path": "public", "mode": "0666"}, {"path": "group", "mode": "0660"}]
    with Daemon(configuration(workers=1, admin={"bind": binds}), folder) as running:
        yield running


def test_a_request_without_the_token_only_reads(daemon: Daemon) -> None:
    unknown = json.loads(ask(daemon.admin, "GET", "/nothing", daemon.token)[1])["error"]["message"]
    known = unknown.partition("paths are ")[2].split(", ")
    assert {"/api/v1/upgrade", "/api/v1/config", "/api/v1/explain", "/api/v1/requests"} < set(known)
    for token in (None, "wrong"):
        for path in known:
            for method in ("GET", "POST", "PATCH", "DELETE"):
                status, body = ask(daemon.admin, method, path.format(pool="origins", name="b"), token)
                is_open = method == "GET" and path in READABLE
                assert (status == 401) != is_open, (method, path)
                assert is_open or "`balancer token`" in body
                assert daemon.token not in body
    assert stat.S_IMODE((daemon.runtime_dir / "generated-token").stat().st_mode) == 0o600


def test_only_a_private_socket_replaces_the_token(daemon: Daemon) -> None:
    urls = [f"unix:{daemon.folder}/{name}" for name in ("private", "group", "public")]
    assert [ask(url, "POST", "/api/v1/reload")[0] for url in urls] == [200, 401, 401]
    assert [run("reload", "--admin", url).exit_code for url in urls] == [0, 0, 0]
    assert run("token", "--admin", urls[0]).stdout == f"{daemon.token}\n"


def test_commands_need_only_the_address(daemon: Daemon) -> None:
    _, port = daemon.admin_address
    for host in ("127.0.0.1", "localhost", "0.0.0.0", "[::ffff:127.0.0.1]"):
        assert run("reload", "--admin", f"{host}:{port}", HOME="/nowhere", STATE_DIRECTORY="").exit_code == 0, host
    assert run("token", BALANCER_ADMIN=daemon.admin).stdout == f"{daemon.token}\n"
    assert daemon.token not in daemon.stdout + daemon.stderr


def test_only_the_token_shows_values_of_the_configuration(daemon: Daemon) -> None:
    text = daemon.config_path.read_text()
    daemon.config_path.write_text(text.replace("workers: 1", "workers: SECRET"))
    try:
        assert "SECRET" in run("reload", "--admin", daemon.admin).output
        assert "SECRET" in run("upgrade", "--admin", daemon.admin).output
        assert "SECRET" in run("status", "--admin", daemon.admin).output
        paths = [*READABLE, "/api/v1/pools?summary=1", "/api/v1/pools?only=origins", "/api/v1/events?fold=1"]
        assert [path for path in paths if "SECRET" in ask(daemon.admin, "GET", path)[1]] == []
        for name in ("status", "pools", "overview", "events"):
            assert "balancer.yaml:" in ask(daemon.admin, "GET", f"/api/v1/{name}")[1]
            assert "SECRET" in ask(daemon.admin, "GET", f"/api/v1/{name}", daemon.token)[1]
    finally:
        daemon.config_path.write_text(text)
    assert run("reload", "--admin", daemon.admin).exit_code == 0


@needs_root
def test_another_account_reads_and_learns_how_to_get_control(daemon: Daemon) -> None:
    commands = [("status", "--json"), ("reload",), ("token",)]
    for words in commands:  # the other account may be unable to import their modules
        assert run(*words, "--admin", daemon.admin).exit_code == 0
    with as_nobody():
        status, *refused = [run(*words, "--admin", daemon.admin) for words in commands]
    assert status.exit_code == 0
    for result in refused:
        assert (result.exit_code, result.stdout) == (1, "")
        assert "the command with sudo" in result.stderr


def test_a_relay_to_the_daemon_gets_no_token(daemon: Daemon) -> None:
    requests: list[Request] = []

    async def relay(request: Request) -> Response:
        requests.append(request)
        status, body = ask(daemon.admin, request.method, request.target)
        return Response(status, body.encode())

    with served(relay) as url:
        for command in ("reload", "token"):
            result = run(command, "--admin", url)
            assert (result.exit_code, result.stdout) == (1, "")
            assert "--token-file FILE" in result.stderr
    assert [request for request in requests if "authorization" in request.headers] == []


def test_a_written_token_is_found_with_any_runtime_directory(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("the-written-token")
    admin = {"bind": "127.0.0.1:0", "token_file": "token"}
    with Daemon(configuration(workers=1, admin=admin), tmp_path) as daemon:
        _, port = daemon.admin_address
        assert run("token", BALANCER_ADMIN=f"localhost:{port}").stdout == "the-written-token\n"
        assert not (daemon.runtime_dir / "generated-token").exists()
        for name in ("lock", "admin.url", "daemon.json"):  # as at a logout
            (daemon.runtime_dir / name).unlink()
        assert run("reload", "--admin", daemon.admin).exit_code == 0


@needs_root
def test_root_controls_a_daemon_with_user_at_each_address() -> None:
    binds = ["127.0.0.1:0", {"path": "public", "mode": "0666"}]
    with TemporaryDirectory() as name:
        os.chmod(name, 0o755)
        with Daemon(configuration(workers=1, user="nobody", admin={"bind": binds}), Path(name)) as daemon:
            for url in (daemon.admin, f"unix:{name}/public"):
                assert run("reload", "--admin", url).exit_code == 0
            as_in_a_container = ["setpriv", "--bounding-set", "-sys_ptrace", sys.executable, "-m", "balancer"]
            subprocess.run([*as_in_a_container, "reload", "--admin", daemon.admin], check=True, timeout=PATIENCE)


def default_directories(folder: Path) -> dict[str, str]:
    return {"STATE_DIRECTORY": str(folder / "state"), "XDG_RUNTIME_DIR": str(folder)}


def test_the_token_lasts_until_its_file_is_deleted_or_exposed(tmp_path: Path) -> None:
    settings, environ = configuration(workers=1, runtime_dir=None), default_directories(tmp_path)
    with Daemon(settings, tmp_path, environ=environ) as daemon:
        first = daemon.token
        [file] = tmp_path.glob("state/*/generated-token")
        for command in ("reload", "upgrade", "stop"):
            assert daemon.token == first
            assert run(command, "--admin", daemon.admin).exit_code == 0
    with Daemon(settings, tmp_path, environ=environ) as daemon:
        assert ask(daemon.admin, "POST", "/api/v1/reload", first)[0] == 200
        file.unlink()
        second = run("token", "--admin", daemon.admin).stdout.strip()
        assert [ask(daemon.admin, "POST", "/api/v1/reload", each)[0] for each in (first, second)] == [401, 200]
        daemon.stop()
    file.chmod(0o644)
    with Daemon(settings, tmp_path, environ=environ) as daemon:
        assert ask(daemon.admin, "POST", "/api/v1/reload", second)[0] == 401
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        daemon.stop()


def test_without_a_state_directory_the_daemon_serves_and_stays_closed(tmp_path: Path) -> None:
    (tmp_path / "state").touch()
    with Daemon(configuration(workers=1, runtime_dir=None), tmp_path, environ=default_directories(tmp_path)) as daemon:
        assert ask(daemon.listening["web"][0], "GET", "/hello") == (200, "hello\n")
        assert ask(daemon.admin, "POST", "/api/v1/reload")[0] == 401
        assert daemon.events("state.not_saved")
        assert run("reload", "--admin", daemon.admin).exit_code == 0
        runtime = default_path(str(daemon.config_path), default_directories(tmp_path), os.geteuid())
        shutil.rmtree(runtime)  # as at a logout; now the token cannot be saved anywhere
        assert "could not save the token" in run("reload", "--admin", daemon.admin).stderr
        assert ask(daemon.admin, "POST", "/api/v1/reload")[0] == 401
        assert "the admin token cannot be saved" in run("status", "--admin", daemon.admin).stdout
        assert daemon.stop() == 0


def test_an_upgrade_from_the_baseline_keeps_the_api_closed_and_commands_go_on(tmp_path: Path) -> None:
    installation = Installation(tmp_path / "site")
    installation.put_commit(BASELINE)
    with Daemon(configuration(workers=1), tmp_path, environ=installation.environ, current_folder=tmp_path) as daemon:
        assert ask(daemon.admin, "POST", "/api/v1/reload")[0] == 401
        token = daemon.token
        installation.put("2.0")
        upgraded = run("upgrade", "--admin", daemon.admin)
        assert (upgraded.exit_code, upgraded.stderr, daemon.token) == (0, "", token)
        assert ask(daemon.admin, "POST", "/api/v1/reload")[0] == 401
        assert [run(*words, "--admin", daemon.admin).exit_code for words in (DRAIN, ["stop"])] == [0, 0]
