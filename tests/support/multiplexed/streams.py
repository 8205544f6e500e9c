"""The multiplexed protocol as a protocol for backends. It shows that the interface of streams is enough for one.

It overrides only what the product offers for that: `BackendStream`; `take`, `connect` and `close_idle` of
`BackendConnections`; and `_new_connections` of `ProxyServer`.
"""

import asyncio
import itertools
from typing import NoReturn

from balancer.balancing.backend import BackendState
from balancer.config import model
from balancer.errors import STREAM_REFUSED, UPSTREAM_RESET, UPSTREAM_TRUNCATED
from balancer.protocols.http1.response import parse_response_head
from balancer.proxy.server import ProxyServer
from balancer.proxy.upstream.connections.pool import BackendConnections, ConnectError, Tls
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import HIGH_WATER, BackendStream, ResponseReceiver
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import TimerWheel
from balancer.transport.sockets.proxy_protocol import ConnectionEnds
from tests.support.multiplexed.frames import Flow, Frame, Peer


class MultiplexedStream(BackendStream):
    """A pause keeps the window of this stream shut, and the connection is still read."""

    def __init__(self, connection: "SharedConnection", number: int) -> None:
        super().__init__(connection.pool.wheel)
        self._connection, self._number = connection, number
        self._flow = Flow(connection, number)
        self._method = b""
        self._has_head = self._is_answered = False

    # The request.

    def send_head(self, request: BackendRequest, receiver: ResponseReceiver, now: float, deadline: float) -> None:
        self.receiver, self._method = receiver, request.method
        self.watch_until(deadline)
        line = b"%b %b HTTP/1.1" % (request.method, request.target)
        self._flow.send(Frame.HEAD, line + request.fields + request.proxy_fields + b"\r\n\r\n")
        self._put(request.body, request.trailers if request.ended else None)

    def send_data(self, content: bytes) -> None:
        self._put(content, None)

    def send_end(self, content: bytes, trailers: bytes) -> None:
        self._put(content, trailers)

    def _put(self, content: bytes, trailers: bytes | None) -> None:
        self._flow.put(content, trailers)
        if self.unsent() > HIGH_WATER and not self.congested and self.receiver is not None:
            self.congested = True
            self.receiver.pause_upload()

    def unsent(self) -> int:
        return len(self._flow.waiting)

    # The response.

    def frame_received(self, kind: Frame, payload: bytes) -> None:
        receiver = self.receiver
        assert receiver is not None
        if kind is Frame.HEAD or kind is Frame.WHOLE:
            self._head_received(receiver, payload, last=kind is Frame.WHOLE)
        elif kind is Frame.DATA:
            self._flow.received(len(payload))
            receiver.on_data(payload)
            if not self.paused and not self.closed:
                self._flow.grant()
        elif kind is Frame.END:
            self._is_answered = True
            receiver.on_end(b"", payload)
        elif kind is Frame.WINDOW:
            self._flow.widen(payload)
            if self.congested and not self.unsent():
                self.congested = False
                receiver.resume_upload()
        elif kind is Frame.REFUSED:
            self.fail(STREAM_REFUSED)
        else:
            self.cut("the backend reset the stream")

    def _head_received(self, receiver: ResponseReceiver, payload: bytes, *, last: bool) -> None:
        end = payload.index(b"\r\n\r\n") + 4
        head = parse_response_head(payload[:end], self._method)
        if head.status < 200:
            receiver.on_interim(head)
        else:
            self._has_head, self._is_answered = True, last
            receiver.on_head(head, payload[end:], last, b"")

    def cut(self, detail: str) -> None:
        if not self._is_answered:
            self.fail(UPSTREAM_TRUNCATED if self._has_head else UPSTREAM_RESET, detail)

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False
        if not self.closed:
            self._flow.grant()

    # The end.

    def release(self, now: float) -> None:
        if self._is_answered and self._flow.has_ended:
            self._close()
        else:
            self.cancel()

    def cancel(self) -> None:
        if self.receiver is not None:
            self._flow.send(Frame.RESET)
            self._close()

    def _close(self) -> None:
        if not self.closed:
            self.closed, self.receiver = True, None
            self._wheel.forget(self)
            del self._connection.streams[self._number]
            self._connection.pool.released()


class SharedConnection(Peer):
    def __init__(self, pool: "MultiplexedConnections") -> None:
        super().__init__()
        self.pool = pool
        self.streams: dict[int, MultiplexedStream] = {}
        self._numbers = itertools.count(1)

    def new_stream(self) -> MultiplexedStream:
        number = next(self._numbers)
        self.streams[number] = stream = MultiplexedStream(self, number)
        return stream

    def frame_received(self, kind: Frame, number: int, payload: bytes) -> None:
        stream = self.streams.get(number)
        if stream is not None:  # otherwise the frame has crossed our RESET
            stream.frame_received(kind, payload)

    def connection_lost(self, exc: Exception | None) -> None:
        for stream in list(self.streams.values()):
            stream.cut("the connection was lost")


def _no_single_streams(connections: BackendConnections) -> NoReturn:
    raise AssertionError("a multiplexed backend has no connection for a single stream")


class MultiplexedConnections(BackendConnections):
    """One connection for all streams to a backend. `active` counts the streams."""

    def __init__(self, backend: BackendState, registry: Registry, wheel: TimerWheel) -> None:
        super().__init__(
            backend, keepalive=model.Keepalive(), tls=None, registry=registry, wheel=wheel, factory=_no_single_streams
        )
        self._shared: SharedConnection | None = None
        self._dialing = asyncio.Lock()

    def take(
        self, now: float, server_name: str | None = None, poll: bool = False, owner: int = 0
    ) -> BackendStream | None:
        if self._shared is None or self._shared.transport.is_closing():
            return None
        self.active += 1
        return self._shared.new_stream()

    async def connect(
        self,
        within: float,
        most: float | None,
        *,
        server_name: str | None = None,
        client: ConnectionEnds | None = None,
        for_tcp: bool = False,
        upgrade: bool = False,
        alone: bool = False,
        owner: int = 0,
    ) -> BackendStream:
        async with self._dialing:  # requests that arrive together wait for the same connection
            if self._shared is None or self._shared.transport.is_closing():
                self._shared = await self.dial(lambda: SharedConnection(self), within, most)
        stream = self.take(0.0)
        if stream is None:
            raise ConnectError(UPSTREAM_RESET, "the backend closed the connection right after it was opened")
        return stream

    def close_idle(self) -> None:
        if self._shared is not None and not self._shared.streams:
            self._shared.transport.abort()


class MultiplexingServer(ProxyServer):
    """Speaks the multiplexed protocol with all backends."""

    def _new_connections(self, pool: model.Pool, backend: BackendState, tls: Tls | None) -> BackendConnections:
        return MultiplexedConnections(backend, self.registry, self.wheel)
