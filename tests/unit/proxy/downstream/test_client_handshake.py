"""The beginning of TLS connections in a worker with the socket layer. The tests turn the timer wheel themselves."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest
import uvloop

from balancer.balancing.backend import LoadTable
from balancer.clock import monotonic
from balancer.config import model
from balancer.errors import TLS_CLIENT_GONE, TLS_HANDSHAKE_TIMEOUT, TLS_NOT_SPOKEN, Outcome
from balancer.proxy.downstream import handshakes
from balancer.proxy.server import ProxyServer
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry
from balancer.transport.sockets.connection_balancing import ConnectionBalancing, Loads, pair
from balancer.transport.sockets.layer.extension import TLS_MISSING
from balancer.transport.sockets.listening import bind_sockets
from balancer.transport.tls.handshake_queue import HANDSHAKES_PER_TURN
from tests.support.network.certificates import issued
from tests.support.network.readable import is_readable
from tests.support.network.wire_peer import NAME, WirePeer, peer_context
from tests.support.running import polling

pytestmark = pytest.mark.skipif(bool(TLS_MISSING), reason=TLS_MISSING)

PATIENCE = 30.0
HEAD = 1000.0  # seconds; so long that real time does not matter


class Worker:
    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.server = server = ProxyServer(
            loads=LoadTable([0]),
            connections=LoadTable([0, 0]),
            registry=Registry(),
            access_log=None,
            connection_budget=100,
        )
        bind, keys = model.Bind(host="127.0.0.1", port=0), issued(NAME)
        tls = model.ListenerTls(certificates=(model.Certificate(cert="c", key="k"),))
        web = model.Listener(name="web", bind=(bind,), routes=(), tls=tls, timeouts=model.ListenerTimeouts(head=HEAD))
        config = model.Config(listeners=(web,), routes=(), pools=())
        server.commit(server.prepare(config, [], {"c": keys.cert, "k": keys.key}, generation=1, columns={"web": 1}))
        server.wheel.stop()
        [self.sock] = bind_sockets(bind, 1)
        self._skipped = 0.0

    @property
    def under_way(self) -> int:
        return self.server.listeners._handshakes.under_way

    def failures(self, outcome: Outcome) -> float:
        return self.server.registry.cells(metrics.TERMINATIONS, "web", outcome.source, outcome.phase, outcome.reason)[0]

    def dial(self) -> socket.socket:
        return self.stack.enter_context(socket.create_connection(self.sock.getsockname(), PATIENCE))

    async def accepted(self) -> socket.socket:
        before, sock = self.under_way, self.dial()
        await until(lambda: self.under_way > before)
        return sock

    def time_out(self) -> None:
        self._skipped += HEAD + 1
        self.server.wheel.advance(monotonic() + self._skipped)

    async def served(self, peer: WirePeer) -> None:
        await until(lambda: not peer.pump() and self.server.downstreams)


def hello(sock: socket.socket) -> WirePeer:
    return WirePeer(sock, peer_context("1.3", server_side=False))


until = partial(polling.until, pause=0)


def run(story: Callable[[Worker], Awaitable[None]]) -> None:
    async def main() -> None:
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        with ExitStack() as stack:
            worker = Worker(stack)
            await worker.server.listen("web", worker.sock)
            await story(worker)
        await until(lambda: not worker.under_way and not worker.server.downstreams)
        await worker.server.stop_listening()
        assert (errors, len(worker.server.wheel)) == ([], 0)

    uvloop.run(main())


def test_a_handshake_has_no_task_but_a_stopping_worker_waits_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("balancer.proxy.downstream.listeners.GREETING_SECONDS", PATIENCE)

    async def story(worker: Worker) -> None:
        tasks = asyncio.all_tasks()
        sock = await worker.accepted()
        assert asyncio.all_tasks() == tasks
        stopping = asyncio.create_task(worker.server.listeners.greeted())
        await asyncio.sleep(0)
        assert not stopping.done()
        await worker.served(hello(sock))
        await stopping

    run(story)


@pytest.mark.parametrize("busy", [False, True])
@pytest.mark.parametrize("silent", [False, True])
def test_a_slow_client_gets_its_time_twice_at_a_busy_worker(silent: bool, busy: bool) -> None:
    async def story(worker: Worker) -> None:
        sock = await worker.accepted()
        if not silent:
            hello(sock)
            await until(lambda: is_readable(sock, 0))
        if busy:
            worker.server.hellos.enter(lambda: False)
            worker.time_out()
            assert worker.failures(TLS_HANDSHAKE_TIMEOUT) == 0
        worker.time_out()
        await until(lambda: not worker.under_way)
        assert (worker.failures(TLS_HANDSHAKE_TIMEOUT), worker.failures(TLS_CLIENT_GONE)) == (1, 0)

    run(story)


def test_the_time_in_the_queue_does_not_count() -> None:
    async def story(worker: Worker) -> None:
        peer = hello(worker.dial())
        await until(worker.server.is_busy)
        for _ in range(3):
            worker.time_out()
        await worker.served(peer)

    run(story)


def test_a_client_that_leaves_the_queue_costs_no_handshake(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(worker: Worker) -> None:
        queued: list[Any] = []
        monkeypatch.setattr(worker.server.hellos, "enter", queued.append)
        sock = hello(worker.dial()).sock
        await until(lambda: queued)
        [take_turn] = queued
        sock.shutdown(socket.SHUT_WR)
        await until(take_turn.__self__._transport.may_have_ended)
        take_turn()
        await until(lambda: is_readable(sock, 0))
        assert (sock.recv(1), worker.failures(TLS_CLIENT_GONE)) == (b"", 1)

    run(story)


def test_a_turn_begins_only_a_few_handshakes() -> None:
    async def story(worker: Worker) -> None:
        for _ in range(3 * HANDSHAKES_PER_TURN):
            worker.dial().sendall(b"SSH-2.0\r\n")
        while (before := worker.failures(TLS_NOT_SPOKEN)) < 3 * HANDSHAKES_PER_TURN:
            await until(lambda: worker.failures(TLS_NOT_SPOKEN) > before)
            assert worker.failures(TLS_NOT_SPOKEN) - before <= HANDSHAKES_PER_TURN

    run(story)


def test_a_refused_client_that_stays_is_closed_and_counts_once() -> None:
    async def story(worker: Worker) -> None:
        sock = worker.dial()
        sock.sendall(b"GET / HTTP/1.1\r\n")
        await until(lambda: is_readable(sock, 0))
        assert sock.recv(12) == b"HTTP/1.1 400"
        assert worker.under_way == 1
        worker.time_out()
        await until(lambda: not worker.under_way)
        assert list(map(worker.failures, (TLS_NOT_SPOKEN, TLS_HANDSHAKE_TIMEOUT, TLS_CLIENT_GONE))) == [1, 0, 0]

    run(story)


def test_handshakes_count_for_the_budget_and_for_the_load_of_the_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handshakes, "SPARE", 0)

    async def story(worker: Worker) -> None:
        server, loads = worker.server, Loads([[0]], [[0]], [[0]], [[1]])
        inbox, outlet = (worker.stack.enter_context(end) for end in pair())
        server.handover = ConnectionBalancing(0, loads, inbox=inbox, outlets=[outlet], take=server.listeners.adopt)
        server.connection_budget = 2
        staying, leaving, refused = await worker.accepted(), await worker.accepted(), worker.dial()
        await until(lambda: is_readable(refused, 0))
        assert (refused.recv(1), loads.of(0)) == (b"", 2)
        hello(leaving).sock.close()
        await until(lambda: worker.failures(TLS_CLIENT_GONE))
        await worker.served(hello(staying))
        assert loads.given == loads.taken == [[2]]

    run(story)
