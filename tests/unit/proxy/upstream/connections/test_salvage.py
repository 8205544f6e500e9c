"""A backend answers an upload and resets the connection, and the balancer writes again before it reads."""

import asyncio
import math
import select
import socket
import ssl

import pytest
import uvloop

from balancer.balancing.backend import Address, BackendState
from balancer.clock import monotonic
from balancer.config import model
from balancer.errors import Outcome
from balancer.protocols.http1.message import CHUNKED, ResponseHead
from balancer.proxy.upstream.connections.http1 import Http1Upstream
from balancer.proxy.upstream.connections.pool import BackendConnections
from balancer.proxy.upstream.connections.upstream import LARGE_REQUEST
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.stream import ResponseReceiver
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import TimerWheel
from balancer.transport.sockets.socket_state import RESET
from balancer.transport.tls.contexts import client_context
from tests.support.network.certificates import issued
from tests.support.running.polling import until
from tests.support.samples.cache_store import DEADLINE

HEAD = b"HTTP/1.1 413 Content Too Large\r\nContent-Length: 9\r\n\r\n"
HEAD_WITHOUT_LENGTH = b"HTTP/1.1 413 Content Too Large\r\n\r\n"
BODY = b"too large"

pytestmark = pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])


class Response(ResponseReceiver):
    """`end` becomes "complete", or the reason of the error."""

    def __init__(self) -> None:
        self.status, self.body, self.end = 0, b"", ""

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        self.status, self.body, self.end = head.status, content, "complete" if last else ""

    def on_data(self, content: bytes) -> None:
        self.body += content

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self.body += content
        self.end = "complete"

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self.end = outcome.reason


def accept(listening: socket.socket, tls: bool) -> socket.socket:
    listening.settimeout(DEADLINE)
    far, _ = listening.accept()
    far.settimeout(DEADLINE)
    far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if not tls:
        return far
    pair = issued("api.internal")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    return context.wrap_socket(far, server_side=True)


async def begin_upload(response: Response, tls: bool) -> tuple[Http1Upstream, socket.socket]:
    """Return both ends of a connection on which the backend has read the beginning of a large request."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = Address("127.0.0.1", listening.getsockname()[1])
        connections = BackendConnections(
            BackendState(pool="p", name="a", address=address, slot=0, weight=1, max_connections=None),
            keepalive=model.Keepalive(),
            tls=(client_context(model.PoolTls(verify=False), {}), "api.internal", False) if tls else None,
            registry=Registry(),
            wheel=TimerWheel(monotonic()),
            factory=lambda connections: Http1Upstream(connections, DEADLINE),
        )
        stream, far = await asyncio.gather(
            connections.connect(DEADLINE, None), asyncio.to_thread(accept, listening, tls)
        )
    assert isinstance(stream, Http1Upstream)
    stream.send_head(BackendRequest(b"POST", b"/", b"\r\nHost: a", length=CHUNKED), response, monotonic(), math.inf)
    stream.send_data(b"u" * LARGE_REQUEST + b".")
    received = b""
    while not received.endswith(b"u.\r\n"):
        received += await asyncio.to_thread(far.recv, LARGE_REQUEST)
    return stream, far


def refusal(read: bytes, unread: bytes, tls: bool) -> tuple[int, bytes, str]:
    """The backend sends `read`, which the event loop reads, and then `unread` and a reset."""
    response = Response()

    async def main() -> None:
        stream, far = await begin_upload(response, tls)
        with far:
            if read:
                far.sendall(read)
                await until(lambda: response.status)
            far.sendall(unread)
            far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        reset = select.poll()
        reset.register(stream.transport.get_extra_info("socket").fileno(), select.POLLHUP)
        assert reset.poll(DEADLINE * 1000)
        stream.send_data(b"u" * LARGE_REQUEST)
        await until(lambda: response.end)
        stream.release(monotonic())
        assert not stream.connections.idle

    uvloop.run(main())
    return response.status, response.body, response.end


def test_a_whole_response_is_read(tls: bool) -> None:
    assert refusal(b"", HEAD + BODY, tls) == (413, BODY, "complete")


def test_the_rest_of_a_response_is_read(tls: bool) -> None:
    assert refusal(HEAD, BODY, tls) == (413, BODY, "complete")


def test_the_reset_does_not_complete_a_body_without_a_length(tls: bool) -> None:
    assert refusal(HEAD_WITHOUT_LENGTH, BODY, tls) == (413, BODY, "upstream_truncated")


def test_the_second_descriptor_does_not_keep_a_cancelled_connection_open(tls: bool) -> None:
    async def main() -> None:
        stream, far = await begin_upload(Response(), tls)
        with far:
            stream.cancel()
            assert await asyncio.to_thread(socket.socket.recv, far, 1) == b""

    uvloop.run(main())
