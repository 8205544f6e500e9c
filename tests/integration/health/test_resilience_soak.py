"""Many rounds of faults of clients and backends. Each fault ends as the table of outcomes states, and leaves nothing
behind.
"""

import asyncio
import gc
import os
import socket
import stat
import sys
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import uvloop
import yaml

from balancer.balancing.backend import LoadTable
from balancer.config.load import load
from balancer.config.model import ResolvedBackend
from balancer.proxy.downstream.downstream import Downstream
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.telemetry.registry import Registry
from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.origins.echo_origin import pattern, running_origins
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.ci
FULL = (pytest.mark.full, pytest.mark.timeout(3600))
PATIENCE = 60.0
BODY = 200_000
HUGE = 64 * 1024 * 1024  # more than all buffers between origin and client hold


def before(ports: list[int], **listener: object) -> dict[str, object]:
    """The configuration of a daemon. It soon closes idle connections to backends, so that their descriptors are free
    again.
    """
    return {
        "listeners": {"web": {"bind": "127.0.0.1:0", **listener}},
        "routes": [{"name": "all", "pool": "web"}],
        "pools": {"web": {"backends": [f"127.0.0.1:{port}" for port in ports], "keepalive": {"idle": "300ms"}}},
    }


def run(scenario: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(scenario)


# What is left behind.


def descriptors(daemon: Daemon) -> int:
    """The number of open file descriptors of all workers."""
    return sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in daemon.workers().values())


def leftovers(daemon: Daemon) -> dict[str, float]:
    """The metrics that must be 0 when the daemon has no clients."""
    families = ("balancer_backend_in_flight", "balancer_downstream_connections", "balancer_upstream_connections")
    return {family: scrape(daemon.admin, family) for family in families}


async def quiet(daemon: Daemon, descriptors_due: int | None = None) -> None:
    """Wait until no connection and no exchange is left, and the number of descriptors is that of the beginning."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + PATIENCE
    while True:
        left = await asyncio.to_thread(leftovers, daemon)
        open_now = descriptors(daemon)
        if not any(left.values()) and descriptors_due in (None, open_now):
            return
        assert loop.time() < deadline, f"left behind: {left}, {open_now} descriptors of {descriptors_due}"
        await asyncio.sleep(0.05)


async def baseline(daemon: Daemon) -> int:
    """The number of descriptors of a daemon that has served requests and is idle again."""
    port = daemon.address("web")[1]
    for _ in range(8):
        assert (await answer_to(port, b"GET /x?size=10 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"))[0] == 200
    await quiet(daemon)
    return descriptors(daemon)


def ended(daemon: Daemon, *reasons: str) -> float:
    return sum(scrape(daemon.admin, "balancer_terminations_total", reason=reason) for reason in reasons)


# The client's side.


async def answer_to(port: int, request: bytes) -> tuple[int, bytes]:
    """The status, and everything after the head until the connection ends. The status is 0 if nothing arrives."""
    async with asyncio.timeout(PATIENCE):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(request)
        got = bytearray()
        try:
            while piece := await reader.read(65536):
                got += piece
        except ConnectionResetError:
            got += b"<reset>"
        finally:
            writer.transport.abort()
    head, _, body = bytes(got).partition(b"\r\n\r\n")
    return (int(head.split(b" ")[1]) if head.startswith(b"HTTP/1.1 ") else 0), body


async def backend_dies_in_body(port: int, framing: str) -> None:
    """The client has already received the head. It must be able to notice that the body is incomplete."""
    die = 100_000
    target = f"/x?size={BODY}&die={die}&as={framing}"
    status, body = await answer_to(port, f"GET {target} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
    assert status == 200
    assert not body.endswith(b"0\r\n\r\n"), "the last chunk would say that the body is whole"
    assert len(body) < BODY


async def backend_dies_before_head(port: int) -> None:
    status, _ = await answer_to(port, b"GET /x?die=-1 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    assert status == 502


async def _begin_upload(port: int, size: int) -> asyncio.StreamWriter:
    """Begin an upload. Returns when the backend has received the head and has answered with status 100."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    head = f"PUT /x?wait=20 HTTP/1.1\r\nHost: a\r\nContent-Length: {size}\r\nExpect: 100-continue\r\n\r\n"
    writer.write(head.encode())
    async with asyncio.timeout(PATIENCE):
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 100 ")
    return writer


async def client_resets_in_upload(port: int) -> None:
    writer = await _begin_upload(port, BODY)
    writer.write(pattern(0, BODY // 2))
    await writer.drain()
    writer.transport.abort()


async def client_closes_in_upload(port: int) -> None:
    writer = await _begin_upload(port, BODY)
    writer.write(pattern(0, BODY // 2))
    writer.close()
    await writer.wait_closed()


async def client_gone_while_waiting(port: int) -> None:
    writer = await _begin_upload(port, 3)
    writer.write(b"abc")
    writer.close()
    await writer.wait_closed()


async def client_gone_in_download(port: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET /x?size={HUGE} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
    async with asyncio.timeout(PATIENCE):
        await reader.readexactly(100_000)
    writer.transport.abort()


async def one_round(port: int) -> None:
    """Cause every fault once, all at the same time. Another exchange must not be affected."""
    async with asyncio.TaskGroup() as group:
        for framing in ("length", "chunked", "close"):
            group.create_task(backend_dies_in_body(port, framing))
        for fault in (
            backend_dies_before_head,
            client_resets_in_upload,
            client_closes_in_upload,
            client_gone_while_waiting,
            client_gone_in_download,
        ):
            group.create_task(fault(port))
        group.create_task(_unharmed(port))


async def _unharmed(port: int) -> None:
    status, body = await answer_to(
        port, f"GET /x?size={BODY} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode()
    )
    assert (status, body) == (200, pattern(0, BODY))


@pytest.mark.parametrize("rounds", [20, pytest.param(scaled(100), marks=FULL)])
def test_faults_end_as_specified_and_leave_nothing(rounds: int, tmp_path: Path) -> None:
    with running_origins(2) as ports, Daemon({**before(ports), "workers": 2}, tmp_path) as daemon:

        async def scenario() -> None:
            open_before = await baseline(daemon)
            for _ in range(rounds):
                await one_round(daemon.address("web")[1])
            await quiet(daemon, open_before)
            assert ended(daemon, "upstream_truncated") == 3 * rounds
            assert ended(daemon, "upstream_reset", "stale_connection") == rounds
            # Whether the three bytes or the FIN were read first decides between the two.
            assert ended(daemon, "client_gone", "client_gone_in_request") == 3 * rounds
            assert ended(daemon, "client_gone_in_response") == rounds
            assert scrape(daemon.admin, "balancer_terminations_total") == 8 * rounds
            assert scrape(daemon.admin, "balancer_worker_restarts_total") == 0

        run(scenario())


# Tasks and objects, which only the loop that has them can count.


class DataPath:
    """The data path of one worker, in the loop of the test."""

    def __init__(self, ports: list[int]) -> None:
        text = yaml.safe_dump(before(ports)).encode()
        config = load(text, "soak.yaml", {}).config
        table, connections = LoadTable([0] * len(ports)), LoadTable([0] * 2)
        self.server = ProxyServer(
            loads=table, connections=connections, registry=Registry(), access_log=None, connection_budget=1000
        )
        backends = [
            ResolvedBackend(
                pool="web", name=f"127.0.0.1:{port}", host="127.0.0.1", address=("127.0.0.1", port, ""), slot=n
            )
            for n, port in enumerate(ports)
        ]
        self.server.commit(self.server.prepare(config, backends, {}))
        self.socket = socket.socket()
        self.socket.bind(("127.0.0.1", 0))
        self.bind = config.listeners[0].bind[0]

    def left(self) -> dict[str, int]:
        """The connections, exchanges in flight, tasks and objects of the data path that still exist."""
        self.server.free_spares()
        gc.collect()
        kinds = [type(one).__name__ for one in gc.get_objects() if isinstance(one, Downstream | Upstream | Exchange)]
        return {
            "clients": len(self.server.downstreams),
            "in flight": self.server.in_flight(),
            "tasks": len(asyncio.all_tasks()) - 1,
            "objects": len(kinds),
        }


@pytest.mark.parametrize("rounds", [10, pytest.param(scaled(50), marks=FULL)])
def test_faults_leave_no_task_and_no_object(rounds: int) -> None:
    with running_origins(2) as ports:

        async def scenario() -> None:
            path = DataPath(ports)
            await path.server.listen("web", path.socket)
            for _ in range(rounds):
                await one_round(path.socket.getsockname()[1])
            loop = asyncio.get_running_loop()
            deadline = loop.time() + PATIENCE
            while any(left := path.left().values()):
                assert loop.time() < deadline, path.left()
                await asyncio.sleep(0.1)
            assert not any(left)
            await path.server.stop_listening()

        run(scenario())


# Slowloris.


async def slowloris(port: int, go_on: asyncio.Event) -> bytes:
    """Send a head byte by byte without an end. Returns what the balancer sends before it closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nX-Slow: ")
    reading = asyncio.create_task(reader.read(-1))
    try:
        async with asyncio.timeout(PATIENCE * 2):
            while not reading.done():
                writer.write(b"a")  # keeps an idle timeout from firing: only an absolute one ends this
                await asyncio.wait({reading}, timeout=0.4)
        return reading.result()
    except ConnectionResetError:
        return b"<reset>"
    finally:
        reading.cancel()
        writer.transport.abort()
        go_on.set()


@pytest.mark.parametrize("count", [200, pytest.param(scaled(1_000), marks=FULL)])
def test_clients_that_never_finish_their_head_get_408_and_others_are_served(count: int, tmp_path: Path) -> None:
    with running_origins(1) as ports, Daemon(before(ports, timeouts={"head": "2s"}), tmp_path) as daemon:
        port = daemon.address("web")[1]

        async def scenario() -> None:
            open_before = await baseline(daemon)
            first_ended = asyncio.Event()
            attacks = [asyncio.create_task(slowloris(port, first_ended)) for _ in range(count)]
            served = 0
            while not first_ended.is_set():
                await _unharmed(port)
                served += 1
            answers = await asyncio.gather(*attacks)
            assert served > 0, "nothing was asked for while the attack went on"
            refused = [answer for answer in answers if answer.startswith(b"HTTP/1.1 408 ")]
            assert len(refused) == count, next(answer for answer in answers if answer not in refused)
            await quiet(daemon, open_before)
            assert ended(daemon, "head_timeout") == count

        run(scenario())


# Descriptors.

LIMIT = 400
BUDGET = (LIMIT - 256) // 2  # what is left of the limit, two for each client


def limited_python(folder: Path) -> Path:
    """A Python with LIMIT as its hard limit of descriptors. The daemon cannot raise its soft limit above this."""
    script = folder / "python"
    script.write_text(f'#!/bin/sh\nulimit -n {LIMIT}\nexec "{sys.executable}" "$@"\n')
    script.chmod(script.stat().st_mode | stat.S_IXUSR)
    return script


async def storm(port: int, clients: int) -> None:
    """Open far more connections than there are descriptors, with one request on each. Some may get no answer."""

    async def one() -> None:
        try:
            status, _ = await answer_to(port, b"GET /x?size=10 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        except ConnectionError, BrokenPipeError:
            return
        assert status in (0, 200, 503)

    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(one())


async def exhaust(daemon: Daemon, clients: int) -> tuple[int, int]:
    """Open `clients` connections, and keep each open after its answer. Returns how many got 200, and how many 503."""
    port = daemon.address("web")[1]
    rejections = partial(scrape, daemon.admin, "balancer_limit_rejections_total", limit="descriptors")
    expected = rejections() + clients - BUDGET
    connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(clients)]
    statuses = []
    try:
        # An answered connection is idle, and would make room for a connection that the worker has not accepted yet.
        assert wait_until(lambda: rejections() >= expected, PATIENCE)
        for reader, writer in connections:
            writer.write(b"GET /x?size=10 HTTP/1.1\r\nHost: a\r\n\r\n")
            async with asyncio.timeout(PATIENCE):
                statuses.append((await reader.readuntil(b"\r\n\r\n"))[9:12])
    finally:
        for _, writer in connections:
            writer.transport.abort()
    return statuses.count(b"200"), statuses.count(b"503")


@pytest.mark.parametrize("rounds", [1, pytest.param(scaled(3), marks=FULL)])
def test_connections_beyond_the_descriptors_get_503(
    rounds: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_origins(1) as ports:
        monkeypatch.setattr("sys.executable", str(limited_python(tmp_path)))
        with Daemon(before(ports), tmp_path) as daemon:
            clients = BUDGET + 60

            async def scenario() -> None:
                open_before = await baseline(daemon)
                for _ in range(rounds):
                    rejected_before = scrape(daemon.admin, "balancer_limit_rejections_total", limit="descriptors")
                    served, refused = await exhaust(daemon, clients)
                    assert (served, refused) == (BUDGET, clients - BUDGET)
                    rejected = scrape(daemon.admin, "balancer_limit_rejections_total", limit="descriptors")
                    assert rejected - rejected_before == clients - BUDGET
                    await storm(daemon.address("web")[1], 2 * LIMIT)
                    await quiet(daemon, open_before)
                    await _unharmed(daemon.address("web")[1])
                await quiet(daemon, open_before)
                assert scrape(daemon.admin, "balancer_worker_restarts_total") == 0

            run(scenario())
