"""Finds out whether the backends of a pool can read a chunked body, when an upload waits for that knowledge.

A probe sends two harmless requests on one connection, whose code then notes the kind (see `backend_kinds`). It counts
for no request metric and no health state.

Invariant: however many uploads wait, a worker has at most one probe for each backend, with a pause after each.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import Outcome
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.upstream.backend_kinds import POOL_SAMPLE, Kind, can_read_chunks
from balancer.proxy.upstream.connections.pool import BackendConnections, ConnectError
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import BackendStream, ResponseReceiver

if TYPE_CHECKING:
    from balancer.balancing.backend import BackendState
    from balancer.balancing.pool import PoolState

ANSWER_WITHIN: Final = 2.5  # seconds for which uploads wait for a probe; it goes on without them
TIMEOUT: Final = 30.0  # seconds for a connection, and for each response
PAUSE: Final = 60.0  # seconds after an answer
PAUSE_AFTER_FAILURE: Final = 2.0
BODY_MAX: Final = 256 * 1024  # the page may be an endless stream
# `OPTIONS /` is also HAProxy's default check. Some servers refuse it, and close the connection because of that.
_METHODS: Final = (b"OPTIONS", b"GET")


class ServerProbes:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        # Each probe stays here during its pause, with the time until which uploads wait for it.
        self._probes: dict[BackendConnections, tuple[asyncio.Task[bool], float]] = {}

    async def can_read_chunks(self, pool: PoolState, upload: BackendRequest) -> bool:
        """Probe the backends whose kind could change the answer. Takes at most ANSWER_WITHIN seconds."""
        backends = _candidates(pool)
        if any(_kind(backend) is Kind.GUNICORN for backend in backends):
            return False
        unproven = [backend for backend in backends if backend.connections and _kind(backend) is not Kind.KEEPING]
        probes = [self._probe_of(backend, upload) for backend in unproven]
        for probe, deadline in probes:
            if not probe.done() and deadline > monotonic():
                await asyncio.wait([probe], timeout=deadline - monotonic())
        return are_known_to_read_chunks(pool)

    def _probe_of(self, backend: BackendState, upload: BackendRequest) -> tuple[asyncio.Task[bool], float]:
        connections: BackendConnections = backend.connections
        if connections not in self._probes:
            task = self._loop.create_task(_probe(backend, upload.host))
            task.add_done_callback(partial(self._pause, connections))
            self._probes[connections] = task, monotonic() + ANSWER_WITHIN
        return self._probes[connections]

    def _pause(self, connections: BackendConnections, task: asyncio.Task[bool]) -> None:
        if not task.cancelled():
            self._loop.call_later(PAUSE if task.result() else PAUSE_AFTER_FAILURE, self._probes.pop, connections)


def are_known_to_read_chunks(pool: PoolState) -> bool:
    return can_read_chunks(map(_kind, _candidates(pool)))


def _candidates(pool: PoolState) -> Sequence[BackendState]:
    return (pool.eligible or pool.backends)[:POOL_SAMPLE]


def _kind(backend: BackendState) -> Kind:
    return Kind.UNKNOWN if backend.connections is None else backend.connections.kind()


async def _probe(backend: BackendState, host: bytes) -> bool:
    """Return whether the backend has answered."""
    connections: BackendConnections = backend.connections
    status = 0
    for method in _METHODS:
        request = BackendRequest(method, b"/", b"\r\nHost: " + host + b"\r\nUser-Agent: balancer-probe")
        request.name_backend(backend.host_field)
        status = await _ask_twice(connections, request) or status
        if 0 < status < 400 or connections.kind() in (Kind.KEEPING, Kind.GUNICORN):
            break
    if status and connections.kind_cell is not None:
        connections.kind_cell.note_no_second_response()
    return status != 0


async def _ask_twice(connections: BackendConnections, request: BackendRequest) -> int:
    """Return the status of the first response, or 0 if there is none."""
    name = connections.name_for(request) if connections.follows_host else None
    try:
        stream = await connections.connect(TIMEOUT, TIMEOUT, server_name=name)
    except ConnectError:  # the backend's requests and health checks report that
        return 0
    try:
        first = _Answer()
        await first.ask(stream, request)
        if first.is_reusable and not stream.closed and connections.kind() is not Kind.GUNICORN:
            await _Answer().ask(stream, request)
        return first.status
    finally:
        stream.cancel()


class _Answer(ResponseReceiver):
    """Drops a response. `is_reusable` means that it is complete, and has promised to keep its connection."""

    __slots__ = ("_ended", "_keeps", "_size", "is_reusable", "status")

    def __init__(self) -> None:
        self.status = 0
        self.is_reusable = False
        self._keeps = False
        self._size = 0
        self._ended = asyncio.Event()

    async def ask(self, stream: BackendStream, request: BackendRequest) -> None:
        now = monotonic()
        stream.send_head(request, self, now, now + TIMEOUT)
        await self._ended.wait()

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        self.status = head.status
        self._keeps = head.keep_alive
        if last:
            self.on_end(content, trailers)

    def on_data(self, content: bytes) -> None:
        self._size += len(content)
        if self._size > BODY_MAX:
            self._ended.set()

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self.is_reusable = self._keeps
        self._ended.set()

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self._ended.set()

    def on_timeout(self, now: float) -> None:
        self._ended.set()
