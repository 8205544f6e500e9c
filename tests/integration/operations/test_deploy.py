"""`balancer deploy` with real processes: gunicorn at the usual site, kills, signals and an upgrade."""

import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from tests.support.daemons.daemon import READY_SECONDS, Daemon, is_alive, wait_until
from tests.support.daemons.usual_site import SHOP, usual_site
from tests.support.network.ports import free_ports, is_listening
from tests.support.origins import session_app
from tests.support.real_parts.programs import RECIPES_PYTHON, require_program

STEPS = ("--steps", "5,25,100", "--step-time", "0.5", "--step-timeout", "0.5")
PACE = 0.05  # seconds between a visitor's requests
HANDSHAKE = (
    f"GET /chat HTTP/1.1\r\nHost: {SHOP}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
STAGES = ("start", "5", "25", "100", "drain")


@contextmanager
def gunicorn(port: int, version: str) -> Iterator[None]:
    """It ends by SIGKILL, so that any work that is left there fails."""
    options = f"-m gunicorn session_app --workers 2 --threads 6 --keep-alive 30 --bind 127.0.0.1:{port}"
    command = [str(require_program(RECIPES_PYTHON)), *options.split(), "--log-level", "warning"]
    folder = Path(session_app.__file__).parent
    with subprocess.Popen(command, cwd=folder, env={**os.environ, "VERSION": version}, process_group=0) as server:
        try:
            assert wait_until(lambda: is_listening(port), READY_SECONDS)
            yield
        finally:
            os.killpg(server.pid, signal.SIGKILL)


def run(daemon: Daemon, *words: str) -> Result:
    result = CliRunner().invoke(main, [*words, "--admin", daemon.admin], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def visit(port: int, stop: threading.Event) -> list[bytes]:
    """Make sessions of five POSTs and a WebSocket. Each must stay with its version. Return their versions."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    versions = []
    while not stop.is_set():
        with closing(http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=60)) as client:
            client.request("POST", "/api/login", b"", {"Host": SHOP})
            response = client.getresponse()
            assert response.status == 200
            versions.append(response.read())
            cookie = {"Cookie": response.headers["Set-Cookie"].partition(";")[0]}
            with (
                tls.wrap_socket(socket.create_connection(("127.0.0.1", port), 60)) as chat,
                chat.makefile("rb") as echo,
            ):
                chat.sendall(f"{HANDSHAKE}Cookie: {cookie['Cookie']}\r\n\r\n".encode())
                assert echo.readline().startswith(b"HTTP/1.1 101")
                http.client.parse_headers(echo)
                for _ in range(4):
                    client.request("POST", "/api/cart", b"item", {"Host": SHOP, **cookie})
                    assert client.getresponse().read() == versions[-1] + b"item"
                    chat.sendall(b"\x81\x85\0\0\0\0hello")
                    assert echo.read(7) == b"\x81\x05hello"
                    stop.wait(PACE)
    return versions


@pytest.mark.real_part("nginx")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("count", [1, pytest.param(10, marks=pytest.mark.full)])
def test_deployments_of_gunicorn_fail_no_request(count: int) -> None:
    ports, stop = free_ports(2), threading.Event()

    def edit(settings: dict[str, Any]) -> None:
        settings["workers"] = 2
        settings["pools"]["app"] |= {"backends": [f"127.0.0.1:{ports[0]}"], "sticky": {"ends_after": "2s"}}

    with ExitStack() as stack:
        servers = [stack.enter_context(ExitStack()) for _ in ports]
        servers[0].enter_context(gunicorn(ports[0], "0"))
        site = stack.enter_context(usual_site(edit))
        threads = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        visitors = [threads.submit(visit, site.port, stop) for _ in range(2)]
        assert wait_until(site.log, READY_SECONDS)
        for version in range(1, count + 1):
            side = version % 2
            servers[side].enter_context(gunicorn(ports[side], str(version)))
            run(site.daemon, "deploy", "app", f"127.0.0.1:{ports[side]}", *(STEPS if side else ()))
            servers[1 - side].close()
        stop.set()
        sessions = [version for each in visitors for version in each.result()]
        assert set(map(int, sessions)) == set(range(count + 1))
        assert {line["status"] for line in site.log()} == {101, 200}
        print(f"{len(sessions)} sessions, {len(site.log())} requests")


class BlueGreen:
    """A daemon with a token, and two servers. `serving` and `idle` are their addresses, and also their versions."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        admin, *ports = free_ports(3)
        self.serving, self.idle = (f"127.0.0.1:{port}" for port in ports)
        for port in ports:
            stack.enter_context(gunicorn(port, f"127.0.0.1:{port}"))
        self._settings = {
            "workers": 1,
            "admin": {"bind": f"127.0.0.1:{admin}", "token_file": os.environ["BALANCER_ADMIN_TOKEN_FILE"]},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "app"}],
            "pools": {"app": {"backends": [self.serving], "sticky": "cookie"}},
        }
        self._stack = stack
        self.daemon = stack.enter_context(Daemon(self._settings, folder))

    def kill_and_start(self) -> None:
        processes = [self.daemon.pid, *self.daemon.workers().values()]
        self.daemon.kill()
        assert wait_until(lambda: not any(map(is_alive, processes)), READY_SECONDS)
        self.daemon = self._stack.enter_context(Daemon(self._settings, self.daemon.folder))

    def deploy_until(self, stage: str) -> subprocess.Popen[bytes]:
        """Start a command that stays at `stage`: for a server that is down, for a verdict, or for sessions."""
        self.versions()  # these clients get sessions
        words = [f"127.0.0.1:{free_ports(1)[0]}" if stage == "start" else self.idle]
        words += ["--steps", stage] if stage.isdigit() else ["--no-verdict"]
        command = [sys.executable, "-m", "balancer", "deploy", "app", *words, "--admin", self.daemon.admin]
        process = self._stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        self._stack.callback(process.kill)
        percent = {"start": "0", "drain": "100"}.get(stage, stage)
        assert wait_until(lambda: f"at {percent} %" in self.pool()["deployment"], READY_SECONDS)
        return process

    def pool(self) -> Any:
        return json.loads(run(self.daemon, "status", "--json").stdout)["pools"][0]

    def versions(self) -> set[str]:
        versions = set()
        with closing(http.client.HTTPConnection(*self.daemon.address("web"), timeout=60)) as client:
            for ticket in range(0, 100, 5):
                client.request("POST", "/", b"", {"Cookie": f"balancer-version={ticket}"})
                versions.add(client.getresponse().read().decode().strip())
        return versions

    def end(self, way: str) -> None:
        assert self.versions() <= {self.serving, self.idle}
        assert f"balancer deploy app {way} --admin {self.daemon.admin}" in run(self.daemon, "status").output
        run(self.daemon, "deploy", "app", way, "--move-sessions", "--end-tunnels")
        if way == "--finish":
            self.serving, self.idle = self.idle, self.serving
        assert (self.versions(), self.pool()["deployment"]) == ({self.serving}, "")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BlueGreen]:
    token = tmp_path_factory.mktemp("deploy") / "token"
    token.touch(0o600)
    token.write_text("0123456789abcdef" * 2)
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setenv("BALANCER_ADMIN_TOKEN_FILE", str(token))
        yield BlueGreen(token.parent, stack)


KILLS = [
    pytest.param(stage, way, marks=() if (stage, way) == ("25", "--finish") else pytest.mark.full)
    for stage, way in product(STAGES, ("--finish", "--undo"))
    if (stage, way) != ("start", "--finish")  # its server is down; tests/virtual/test_deploy.py has this case
]


@pytest.mark.parametrize(("stage", "way"), KILLS)
def test_one_command_ends_the_deployment_of_a_killed_command(site: BlueGreen, stage: str, way: str) -> None:
    site.deploy_until(stage).kill()
    site.end(way)


@pytest.mark.parametrize(("stage", "way"), KILLS)
def test_one_command_ends_the_deployment_of_a_killed_daemon(site: BlueGreen, stage: str, way: str) -> None:
    command = site.deploy_until(stage)
    site.kill_and_start()
    site.end(way)
    assert command.wait(READY_SECONDS) == 4


def test_a_command_outlives_an_upgrade_and_goes_back_without_its_terminal(site: BlueGreen) -> None:
    command = site.deploy_until("25")
    run(site.daemon, "upgrade")
    assert site.versions() == {site.serving, site.idle}
    assert command.stdout is not None
    command.stdout.close()
    command.terminate()
    assert command.wait(READY_SECONDS) == 1
    assert wait_until(lambda: site.versions() == {site.serving}, READY_SECONDS)
    assert site.pool()["deployment"] == ""
