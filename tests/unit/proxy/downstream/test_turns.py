"""A client that sends much at once does not delay other clients."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.proxy.downstream import listeners
from balancer.proxy.downstream.downstream import REQUESTS_PER_TURN
from balancer.telemetry.registry import Registry
from balancer.transport.sockets.transports import transports
from balancer.transport.tls.handshake_queue import HANDSHAKES_PER_TURN, TlsHandshakeQueue
from tests.fuzz.in_memory import InMemoryLoop, Proxy, end_wire, wire_of

OWN = b"OPTIONS * HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n\r\n"  # answered without a backend
CHUNKS = b"1\r\na\r\n" * 20_000
UPLOAD = b"POST /some HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
DOWNLOAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def run(story: Callable[[Proxy], Awaitable[None]]) -> None:
    async def whole() -> None:
        proxy = Proxy()
        await story(proxy)
        for client in [*proxy.clients]:
            proxy.gone(client)
        proxy.connections.close_idle()
        assert not proxy.leaks()

    with asyncio.Runner(loop_factory=InMemoryLoop) as runner:
        runner.run(whole())


def test_many_simultaneous_requests_are_answered_over_several_loop_iterations() -> None:
    async def story(proxy: Proxy) -> None:
        client = proxy.connect("plain")
        wire = wire_of(client)
        client.data_received(OWN * (2 * REQUESTS_PER_TURN + 5))
        answered = [wire.written.count(b"HTTP/1.1 200")]
        while wire.paused:
            await asyncio.sleep(0)
            answered.append(wire.written.count(b"HTTP/1.1 200"))
        assert answered == [REQUESTS_PER_TURN, 2 * REQUESTS_PER_TURN, 2 * REQUESTS_PER_TURN + 5]
        client.data_received(OWN)
        assert wire.written.count(b"HTTP/1.1 200") == answered[-1] + 1

    run(story)


def test_other_tasks_run_after_a_read_with_many_chunks() -> None:
    async def story(proxy: Proxy) -> None:
        upstream = proxy.idle_upstream()
        client = proxy.connect("plain")
        client.data_received(UPLOAD)
        for connection, first in ((client, b""), (upstream, DOWNLOAD)):
            wire = wire_of(connection)
            if first:
                client.data_received(b"0\r\n\r\n")
                connection.data_received(first)
            connection.data_received(CHUNKS)
            assert wire.paused
            await asyncio.sleep(0)
            assert not wire.paused
            connection.data_received(b"2\r\nbc\r\n")
            assert not wire.paused
        upstream.data_received(b"0\r\n\r\n")
        assert wire_of(client).written.endswith(b"\r\n0\r\n\r\n")
        assert client.exchange is None, "an idle connection keeps the heads of its last exchange"
        end_wire(upstream)

    run(story)


def test_simultaneous_handshakes_begin_over_several_loop_iterations() -> None:
    async def story() -> None:
        hellos = TlsHandshakeQueue()
        pairs = [socket.socketpair() for _ in range(3 * HANDSHAKES_PER_TURN + 1)]
        silent = socket.socketpair()
        for ours, theirs in (*pairs, silent):
            ours.setblocking(False)
            if ours is not silent[0]:
                theirs.send(b"\x16")
        waiting = [asyncio.ensure_future(hellos.first_bytes(ours, 20.0)) for ours, _ in pairs]
        nobody = asyncio.ensure_future(hellos.first_bytes(silent[0], 0.01))
        done = 0
        while done < len(pairs):
            await asyncio.sleep(0)
            before, done = done, sum(each.done() for each in waiting)
            assert done - before <= HANDSHAKES_PER_TURN
        assert {each.result() for each in waiting} == {b"\x16"}
        with pytest.raises(TimeoutError):
            await nobody
        for each in (*pairs, silent):
            for sock in each:
                sock.close()

    asyncio.run(story())


@pytest.mark.parametrize("waiting", [True, False])
def test_a_stopping_worker_serves_its_waiting_clients_before_it_ends(
    waiting: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listeners, "GREETING_SECONDS", 0.01)

    async def story() -> None:
        server: Any = SimpleNamespace(
            registry=Registry(),
            recorder=None,
            hellos=None,
            wheel=None,
            transports=transports(),
            is_busy=lambda: waiting,
        )
        made = listeners.WorkerListeners(server)
        served = asyncio.create_task(asyncio.sleep(0.05 if waiting else 20.0))
        made._greetings.add(served)
        served.add_done_callback(made._greetings.discard)
        await made.greeted(grace=20.0)
        assert served.done() == waiting
        served.cancel()

    asyncio.run(story())
