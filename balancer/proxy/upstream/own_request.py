"""A request that the balancer itself sends to a pool while a client waits for the result, such as to a login service.

The health checks, retries, queues, timeouts and metrics of the pool apply. The request has no body, and its response is
collected. Client metrics and access logs do not contain it.

Invariant: a request has exactly one result, unless it is cancelled. After its result, the request does not occupy a
backend any more.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import CLIENT_GONE, Outcome
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.upstream.client import DetachedClient
from balancer.proxy.upstream.connections.login_connections import KEEPS_NONE
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.requester import Requester
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.proxy.upstream.pool_plan import Destination

# The maximum size of a response body in bytes. Login pages are much smaller. Each waiting client can occupy this much
# memory.
BODY_MAX: Final = 256 * 1024


class OwnResponse:
    """A response. `body` is None if it is longer than BODY_MAX."""

    __slots__ = ("body", "head")

    def __init__(self, head: ResponseHead, body: bytes | None) -> None:
        self.head: Final = head
        self.body: Final = body


class OwnRequest(Requester):
    """A request on behalf of `waiting`. Call `send` once.

    If the pool uses the PROXY protocol, the header has the address of the waiting client, and only this client may use
    the connection.
    """

    __slots__ = ("_body", "_response", "_result", "_values")

    _response: ResponseHead

    def __init__(self, waiting: Requester, head: RequestHead, destination: Destination) -> None:
        client = waiting.client
        is_private = destination.pool.reports_clients
        ends = client.ends_for(waiting.head) if is_private else None
        logins = client.begin_login(waiting.head) if is_private else None
        super().__init__(waiting.context, DetachedClient(ends, logins=logins, connection_id=client.connection_id))
        self._values = waiting.values()
        self._body = bytearray()
        self._result: asyncio.Future[OwnResponse | Outcome] = self.context.loop.create_future()
        self.head = head
        self.destination = destination
        self.request_id = self._values.request_id

    async def send(self, request: BackendRequest, seconds: float) -> OwnResponse | Outcome:
        """Wait for at most `seconds`. Return the response, or the reason why there is none."""
        assert self.destination is not None
        self.started = now = monotonic()
        self.limit_time(seconds)
        if self._values.head.rare.login:
            request.expect_login()
        self.dispatch.start(self.destination, request, now)
        try:
            return await self._result
        except asyncio.CancelledError:
            self.status = 0  # an incomplete response does not count as a failure of the backend
            self.dispatch.cancel(CLIENT_GONE, monotonic())
            self._finish(CLIENT_GONE)
            raise
        finally:
            self.free()

    def values(self) -> RequestValues:
        """Return the values of the client's request."""
        return self._values

    def on_head(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        if self._values.head.rare.login:  # the client may now be logged in on this connection
            KEEPS_NONE.reserve(self.attempt.stream)
        if head.status >= 400 and self.dispatch.replace_response(head, content, last, trailers):
            return
        if head.names_file:
            head.hide_file()
        self._response, self.status = head, head.status
        self.dispatch.accept(monotonic())
        if last:
            self.on_end(content, trailers)
        else:
            self.watch_body(head)
            self.on_data(content)

    def on_data(self, content: bytes) -> None:
        self._body += content
        if len(self._body) > BODY_MAX:  # the rest is not needed
            self.on_end(b"", b"")

    def on_end(self, content: bytes, trailers: bytes) -> None:
        self._body += content
        self.dispatch.complete(monotonic())
        self._finish(OwnResponse(self._response, bytes(self._body) if len(self._body) <= BODY_MAX else None))

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        self._finish(outcome)

    def _finish(self, result: OwnResponse | Outcome) -> None:
        self.dispatch.forget()
        self.stop_timers()
        if not self._result.done():
            self._result.set_result(result)
