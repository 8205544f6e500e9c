"""Whether a backend had received a request when it ended a reused connection."""

import asyncio
import math
import socket
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.balancing.backend import Address, BackendState
from balancer.clock import monotonic
from balancer.config.model import Keepalive
from balancer.proxy.upstream.connections.pool import BackendConnections
from balancer.proxy.upstream.connections.stale_connections import (
    COUNTED_MAX,
    FORGOTTEN_AFTER,
    REMEMBERED,
    IdleClosings,
    dropped_request,
)
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import TimerWheel
from balancer.transport.sockets.socket_state import unsent

REQUEST = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"


@pytest.fixture
def ends() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Both ends of a TCP connection: ours, and that of the backend."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as ours:
        theirs, _ = listener.accept()
        with theirs:
            yield ours, theirs


def lost(sock: socket.socket | None = None, error: Exception | None = None, idle: float = 0.01) -> Any:
    transport = SimpleNamespace(get_write_buffer_size=lambda: 0, get_extra_info=lambda _: sock)
    connections = SimpleNamespace(closings=IdleClosings(), answered=1)
    since = monotonic() - idle
    return SimpleNamespace(unsent=lambda: unsent(transport), error=error, idle_since=since, connections=connections)


def dropped(upstream: Any, size: int, sent_at: float) -> bool:
    return dropped_request(upstream, upstream.error, size, sent_at)


def test_a_backend_that_closed_before_the_request_arrived_has_not_failed(
    ends: tuple[socket.socket, socket.socket],
) -> None:
    ours, theirs = ends
    theirs.close()
    ours.send(REQUEST)
    assert ours.recv(1) == b""
    assert not dropped(lost(ours), len(REQUEST), monotonic())


def test_a_backend_that_read_the_request_and_then_closed_has_failed(ends: tuple[socket.socket, socket.socket]) -> None:
    ours, theirs = ends
    ours.send(REQUEST)
    assert theirs.recv(1000) == REQUEST
    theirs.close()
    assert ours.recv(1) == b""
    assert dropped(lost(ours), len(REQUEST), monotonic())


async def test_a_request_that_cannot_be_repeated_avoids_a_connection_that_just_closed(
    ends: tuple[socket.socket, socket.socket],
) -> None:
    ours, theirs = ends
    connections = BackendConnections(
        BackendState(pool="web", name="a", address=Address("h", 1), slot=0),
        keepalive=Keepalive(),
        tls=None,
        registry=Registry(),
        wheel=TimerWheel(),
        factory=lambda connections: Upstream(connections, math.inf),
    )
    loop = asyncio.get_running_loop()
    _, upstream = await loop.create_connection(lambda: Upstream(connections, math.inf), sock=ours.dup())
    connections.give_back(upstream, monotonic())
    assert connections.take(monotonic(), poll=True) is upstream
    connections.give_back(upstream, monotonic())
    theirs.close()  # the event loop has not reported it yet
    assert connections.take(monotonic(), poll=True) is None
    assert upstream.closed


def test_a_reset_is_a_failure_unless_the_connection_was_long_idle_or_already_closed() -> None:
    now = monotonic()
    assert dropped(lost(error=ConnectionResetError()), 1, now)
    assert not dropped(lost(error=ConnectionResetError(), idle=FORGOTTEN_AFTER), 1, now)
    assert dropped(lost(error=ConnectionResetError(), idle=FORGOTTEN_AFTER), 1, now - 2.0), "it took the request"
    assert not dropped(lost(error=BrokenPipeError()), 1, now)


def test_a_reset_after_the_usual_idle_time_of_a_backend_is_no_failure() -> None:
    closings = IdleClosings()
    closings.add(5.0, 0.0)
    closings.add(0.002, 1.0)
    closings.add(5.0, 2.0)
    assert [closings.explain(idle, 3.0) for idle in (0.001, 0.002, 5.0)] == [False, True, True]
    assert not closings.explain(5.0, 2.0 + REMEMBERED)
    closings.add(5.0, 2.0 + REMEMBERED)
    assert [closings.explain(idle, 3.0 + REMEMBERED) for idle in (0.002, 5.0)] == [False, True]


def test_connections_that_are_lost_together_count_as_only_a_few_failures() -> None:
    """A server that replaces a process ends all its connections at once. After that, it works as before."""
    closings = IdleClosings()
    assert [closings.counts(7, 1.0 + n / 100) for n in range(9)] == [True] * COUNTED_MAX + [False] * (9 - COUNTED_MAX)
    assert closings.counts(8, 1.1), "it has answered, so this is another loss"


def test_the_safe_idle_time_follows_what_the_backend_does() -> None:
    closings = IdleClosings()
    assert closings.safe_idle == math.inf
    closings.add(2.0, 100.0)
    closings.add(2.9, 101.0)
    closings.stayed_open(2.5)
    assert closings.safe_idle == 1.0
    closings.add(0.5, 102.0)
    assert closings.safe_idle == 0.25
    closings.stayed_open(4.0)
    assert closings.safe_idle == math.inf
    closings.add(3.0, 103.0)
    assert closings.safe_idle == 2.0
    closings.add(60.0, 103.0 + REMEMBERED)
    assert closings.safe_idle == 59.0
