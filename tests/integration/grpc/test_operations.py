"""Unary calls of grpcio over two connections to four real servers, while operators work and servers die."""

import http.client
import json
import socket
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import eventually
from tests.support.daemons.upgrades import upgrade
from tests.support.real_parts.grpc_programs import GRPCIO, grpc_js, printed, started
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.ci

NAMES = ("a", "b", "c", "d")
CONNECTIONS, AT_ONCE, WORKERS = 2, 10, 2
SMALL, FULL = 2000, scaled(10_000)
LONG = [pytest.mark.full, pytest.mark.timeout(1800)]
SIZES = [SMALL, pytest.param(FULL, marks=LONG)]
STEP_SECONDS = 280.0


class Service:
    """The servers, the daemon and the client. Each server writes the numbers of its calls into a journal."""

    daemon: Daemon
    client: subprocess.Popen[str]

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder = folder
        self._stack = stack
        self.program: Sequence[str] = GRPCIO  # of the servers
        self.options: dict[str, object] = {}  # of that program
        self.log = folder / "access.log"
        self.ports = {name: self._reserve_port() for name in NAMES}
        self.servers: dict[str, subprocess.Popen[str]] = {}

    def _reserve_port(self) -> int:
        """No other program gets the port while its server restarts."""
        holder = self._stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    def start_server(self, name: str, dies_at: int = 0) -> None:
        journal = str(self._folder / name)
        server = started(self.program, "serve", port=self.ports[name], journal=journal, dies_at=dies_at, **self.options)
        self.servers[name] = self._stack.enter_context(server)

    def configuration(self, **pool: object) -> dict[str, Any]:
        backends = [{"name": name, "address": f"127.0.0.1:{port}"} for name, port in self.ports.items()]
        return {
            "workers": WORKERS,
            "log": {"access": str(self.log)},
            "listeners": {"web": {"bind": "127.0.0.1:0", "http2": "on"}},
            "routes": [{"name": "calls", "pool": "servers"}],
            "pools": {"servers": {"protocol": "http2", "backends": backends, **pool}},
        }

    def begin(self, calls: int, *, first_dies_at: int = 0, **pool: object) -> None:
        for name in NAMES:
            self.start_server(name, first_dies_at if name == NAMES[0] else 0)
        for server in self.servers.values():
            printed(server)
        self.daemon = self._stack.enter_context(Daemon(self.configuration(**pool), self._folder))
        target = "{}:{}".format(*self.daemon.address("web"))
        load = started(GRPCIO, "load", target=target, calls=calls, connections=CONNECTIONS, at_once=AT_ONCE)
        self.client = self._stack.enter_context(load)

    def served(self, *names: str) -> list[str]:
        return [number for name in names for number in (self._folder / name).read_text().split()]

    def count(self, *names: str) -> int:
        return sum((self._folder / name).read_bytes().count(b"\n") for name in names)

    def let_pass(self, calls: int, *names: str) -> None:
        """Wait until these servers, or all, have got so many further calls."""
        goal = self.count(*names or NAMES) + calls
        assert wait_until(lambda: self.count(*names or NAMES) >= goal, STEP_SECONDS), self.daemon.stderr

    def set_state(self, name: str, state: str) -> None:
        with closing(http.client.HTTPConnection(*self.daemon.admin_address, timeout=STEP_SECONDS)) as connection:
            path = f"/api/v1/pools/servers/backends/{name}"
            connection.request("PATCH", path, json.dumps({"state": state}), self.daemon.admin_headers)
            response = connection.getresponse()
            assert response.status == 200, response.read()

    def health(self, name: str) -> str:
        (pool,) = json.loads(get(self.daemon.admin_address, "/api/v1/pools")[1])["pools"]
        return next(str(backend["health"]) for backend in pool["backends"] if backend["name"] == name)

    def logged_failures(self, made: int) -> list[dict[str, Any]]:
        assert eventually(lambda: self.log.read_bytes().count(b"\n") >= made)
        return [line for line in map(json.loads, self.log.read_text().splitlines()) if line["grpc_status"]]

    def finish(self) -> tuple[int, dict[str, str]]:
        """Return the number of calls, and the errors by the number of their call."""
        assert self.client.stdin is not None
        self.client.stdin.close()
        result = printed(self.client)
        shares = {name: self.count(name) for name in NAMES}
        print(f"{result['made']} calls, served {shares}, failed {Counter(result['failed'].values())}")
        assert "Traceback" not in self.daemon.stderr
        return result["made"], result["failed"]


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    with ExitStack() as stack:
        yield Service(tmp_path, stack)


@pytest.mark.parametrize("calls", SIZES)
def test_each_backend_gets_its_share_of_the_calls(service: Service, calls: int) -> None:
    # On a busy machine, a server can pause for long enough to lose a part of a small share.
    service.begin(calls, **({"outlier_detection": "off"} if calls < 100_000 else {}))
    made, failed = service.finish()
    assert not failed
    assert [service.count(name) for name in NAMES] == pytest.approx([made / len(NAMES)] * len(NAMES), rel=0.02)


@pytest.mark.real_part("node", "npm")
@pytest.mark.parametrize(("calls", "work"), [(SMALL, 0.1), pytest.param(FULL, 0.0, marks=LONG)])
def test_no_call_fails_in_a_reload_an_upgrade_a_drain_and_a_rolling_restart(
    service: Service, calls: int, work: float, tmp_path: Path
) -> None:
    # A server of grpcio cannot show this. At a graceful stop, it fails the calls that it has read but not begun.
    service.program = grpc_js(tmp_path / "npm")
    service.options = {"work": work}  # slow answers limit the rate, and keep as many calls in flight
    service.begin(calls)
    daemon, step = service.daemon, calls // 10
    service.let_pass(step)

    daemon.write(service.configuration(keepalive={"idle": "50s"}, strategy="least_connections"))
    assert by_request(daemon).ok
    service.let_pass(step)

    old = daemon.pid
    assert upgrade(daemon)[0] == 200
    assert eventually(lambda: old not in daemon.supervisors())
    service.let_pass(step)

    service.set_state("a", "drain")
    assert eventually(lambda: service.health("a") == "drained")
    service.let_pass(step)
    drained = service.count("a")
    service.let_pass(step)
    assert service.count("a") == drained
    service.set_state("a", "active")

    for name in NAMES:
        service.let_pass(step // 10, name)
        service.servers[name].terminate()
        assert service.servers[name].wait(STEP_SECONDS) == 0
        service.start_server(name)
        printed(service.servers[name])
        service.let_pass(step // 10, name)

    made, failed = service.finish()
    assert not failed, service.logged_failures(made)
    assert sorted(map(int, service.served(*NAMES))) == list(range(made))


@pytest.mark.parametrize("calls", SIZES)
def test_a_killed_backend_costs_only_the_calls_that_were_sent_to_it(service: Service, calls: int) -> None:
    service.begin(calls, first_dies_at=calls // 8)
    service.servers["a"].wait(3 * STEP_SECONDS)
    service.let_pass(calls // 10)
    made, failed = service.finish()

    assert service.served("a")[-1] in failed
    assert len(failed) <= CONNECTIONS * AT_ONCE * WORKERS  # each worker notices the death by itself
    assert {error.partition(":")[0] for error in failed.values()} == {"UNAVAILABLE"}
    assert not failed.keys() & set(service.served(*NAMES[1:]))
    assert len(set(service.served(*NAMES))) == service.count(*NAMES)
    lines = service.logged_failures(made)
    assert [line["backend"] for line in lines] == ["a"] * len(failed)
    assert {line["reason"] for line in lines} <= {"upstream_reset", "upstream_truncated", "stale_connection"}
