"""An exchange works with every `ClientSide`, also with one that does not speak HTTP/1.1."""

from balancer.clock import monotonic
from balancer.config import model
from balancer.errors import CLIENT_GONE_IN_REQUEST, COMPLETED, NO_ROUTE, TUNNEL_CLOSED
from balancer.health.retry import RetryRule
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.upstream.connections.upstream import FLUSH_SECONDS, Upstream
from tests.fuzz.in_memory import Proxy, end_wire, run, wire_of
from tests.unit.proxy.fake_client import FakeClient

GET = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
UPLOAD = b"POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 6\r\n\r\n"


class Scene:
    """One exchange, and the idle backend connection that it takes."""

    def __init__(self, proxy: Proxy, request: bytes, first: bytes = b"") -> None:
        self.proxy = proxy
        self.upstream: Upstream = proxy.idle_upstream()
        self.client = FakeClient(proxy.server.snapshot.listeners["plain"], first)
        self.exchange = Exchange(self.client, proxy.server)
        self.exchange.begin(parse_request_head(request, model.ListenerLimits(uri_bytes=200, header_count=24)))

    @property
    def sent(self) -> bytes:
        """Return what the backend received."""
        return bytes(wire_of(self.upstream).written)


def test_a_get_request_is_answered_by_the_backend() -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy, GET)
        assert scene.sent.startswith(b"GET /a HTTP/1.1\r\n")
        scene.upstream.data_received(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        assert (scene.client.status, scene.client.content, scene.client.ended) == (200, b"ok", True)
        assert scene.exchange.outcome is COMPLETED

    run(story)


def test_bodies_are_streamed_both_ways_and_a_slow_side_pauses_the_other() -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy, UPLOAD, b"ab")
        assert scene.sent.endswith(b"\r\n\r\nab")
        scene.upstream.pause_writing()
        assert scene.client.paused
        scene.upstream.resume_writing()
        assert not scene.client.paused
        scene.exchange.request_data(b"cdef", True)
        assert scene.sent.endswith(b"abcdef")
        scene.upstream.data_received(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nxy\r\n")
        scene.exchange.attempt.client_is_slow()
        assert wire_of(scene.upstream).paused
        scene.exchange.attempt.client_caught_up()
        assert not wire_of(scene.upstream).paused
        scene.upstream.data_received(b"1\r\nz\r\n0\r\nX-Sum: 1\r\n\r\n")
        assert (scene.client.content, scene.client.got_trailers) == (b"xyz", b"X-Sum: 1\r\n")
        assert scene.client.ended

    run(story)


def test_a_client_does_not_notice_a_retry() -> None:
    async def story(proxy: Proxy) -> None:
        proxy.server.snapshot.pools["p"].policy.retry = RetryRule(model.Retry(attempts=2, when=("503",)))
        scene = Scene(proxy, GET)
        scene.upstream.data_received(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")
        assert (scene.client.status, scene.exchange.attempt.number) == (0, 2)
        assert b"\r\nX-Balancer-Attempt: 2\r\n" in scene.sent
        scene.upstream.data_received(b"HTTP/1.1 204 No Content\r\n\r\n")
        assert (scene.client.status, scene.client.ended) == (204, True)

    run(story)


def test_a_request_without_a_route_gets_a_response_of_the_balancer() -> None:
    async def story(proxy: Proxy) -> None:
        plan = proxy.server.snapshot.listeners["plain"]
        plan.table = type(plan.table)()
        scene = Scene(proxy, GET)
        assert scene.client.reply is not None
        assert (scene.client.reply.outcome, scene.client.status) == (NO_ROUTE, 404)
        assert (scene.sent, scene.client.ended, scene.client.unread) == (b"", True, False)

    run(story)


def test_a_client_that_leaves_ends_the_attempt() -> None:
    async def story(proxy: Proxy) -> None:
        scene = Scene(proxy, UPLOAD, b"ab")
        scene.client.closed = True
        scene.exchange.cancel()
        assert scene.exchange.outcome is CLIENT_GONE_IN_REQUEST
        assert wire_of(scene.upstream).aborted
        end_wire(scene.upstream)
        assert (scene.client.status, scene.client.ended) == (0, False)

    run(story)


def test_after_both_fins_a_slow_backend_has_the_time_of_the_tunnel_to_read_the_rest() -> None:
    async def story(proxy: Proxy) -> None:
        upgrade = b"Connection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        scene = Scene(proxy, GET[:-2] + upgrade)
        scene.upstream.data_received(b"HTTP/1.1 101 Switching Protocols\r\n" + upgrade)
        tunnel, wire = scene.exchange.tunnel, wire_of(scene.upstream)
        assert tunnel is not None
        now = monotonic()
        assert tunnel.client_ended()
        assert not scene.upstream.eof_received()
        assert (wire.closed, wire.aborted, scene.client.closed) == (True, False, False)
        assert scene.upstream.deadline > now + FLUSH_SECONDS + 1
        end_wire(scene.upstream)
        assert (scene.exchange.outcome, scene.client.closed) == (TUNNEL_CLOSED, True)

    run(story)
