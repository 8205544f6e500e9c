"""A request that the balancer itself sends to a pool, while the request of a client waits for the result.

It is an exchange whose client is in memory. So the health checks, retries, queues, timeouts and metrics of the pool
apply. The request has no body, and its response is collected.

Invariant: a request has exactly one result, unless it is cancelled. After its result, the request does not occupy a
backend any more.
"""

import asyncio
from typing import TYPE_CHECKING, Final, cast

from balancer.clock import monotonic
from balancer.errors import BAD_RESPONSE, CLIENT_GONE, COMPLETED, Outcome
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.exchange.exchange import Exchange
from balancer.routing.edits import RouteEdits
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.protocols.http1.forwarding import Edit
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.proxy.upstream.login_connections import LoginConnections
    from balancer.proxy.upstream.pool_plan import Destination
    from balancer.proxy.upstream.upstream import Upstream
    from balancer.proxy.worker_context import WorkerContext
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

_NO_EDITS: Final = RouteEdits(None, None, None)
# The maximum size of a response body in bytes. Login pages are much smaller. Each waiting client can occupy this much
# memory.
BODY_MAX: Final = 256 * 1024


class OwnResponse:
    """A response. `body` is None if it is longer than BODY_MAX."""

    __slots__ = ("body", "head")

    def __init__(self, head: ResponseHead, body: bytes | None) -> None:
        self.head: Final = head
        self.body: Final = body


class _MemoryClient:
    """The client's side of a request that the balancer itself sends. It keeps the response in memory.

    If the pool uses the PROXY protocol, the PROXY header has the address of the real client, and only this client may
    use the backend connection.
    """

    __slots__ = ("_values", "content", "head", "logins", "size")

    closed = False
    behind = False
    may_log_in = True
    ends = "", ""

    def __init__(self, values: RequestValues) -> None:
        self._values = values
        self.logins: LoginConnections | None = None
        self.head: ResponseHead | None = None
        self.content: list[bytes] = []
        self.size = 0

    def _real(self) -> "ClientSide":
        return cast("ClientSide", self._values.client)  # the values of a request refer to its `ClientSide`

    def use_logins(self) -> None:
        """Use the backend connections that belong to the real client."""
        self.logins = self._real().logins

    def ends_for(self, _: RequestHead) -> "ConnectionEnds | None":
        return self._real().ends_for(self._values.head)

    def begin_login(self, _: RequestHead) -> "LoginConnections":
        self.logins = logins = self._real().begin_login(self._values.head)
        return logins

    def pause_reading(self) -> None:
        """Do nothing."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def send_interim(self, head: ResponseHead) -> None:
        """Ignore an interim response."""

    def send_head(
        self, head: ResponseHead, edit: "Edit | None", content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        self.head = head
        self.send_body(content)

    def send_body(self, content: bytes) -> None:
        self.content.append(content)
        self.size += len(content)

    def end_body(self, content: bytes, trailers: bytes) -> None:
        self.send_body(content)

    def abort(self) -> None:
        """Do nothing, because `OwnRequest` returns the reason."""


class OwnRequest(Exchange):
    """One request of the balancer itself. Call `send` once. Client metrics and access logs do not contain it."""

    __slots__ = ("_client", "_result", "_values")

    has_client = False

    def __init__(self, server: "WorkerContext", head: RequestHead, values: RequestValues) -> None:
        client = _MemoryClient(values)
        super().__init__(cast("ClientSide", client), server)
        self._client = client
        self._values = values
        self._result: asyncio.Future[OwnResponse | Outcome] = server.loop.create_future()
        self.head = head
        self.edits = _NO_EDITS
        self.request_id = values.request_id

    async def send(self, destination: "Destination", payload: bytes, seconds: float) -> OwnResponse | Outcome:
        """Send `payload`, and wait for at most `seconds`. Return the response, or the reason why there is none."""
        self.started = now = monotonic()
        self.destination = destination
        if destination.pool.reports_clients:
            self._client.use_logins()
        self.limit_time(seconds)
        unavailable = self.attempt.first(destination, payload, now)
        if unavailable is not None:
            self.reply(unavailable)
        try:
            return await self._result
        except asyncio.CancelledError:
            self.status = 0  # an incomplete response does not count as a failure of the backend
            self.cancel(CLIENT_GONE)
            raise
        finally:
            self.free()

    def values(self) -> RequestValues:
        """Return the values of the client's request."""
        return self._values

    def respond(self, upstream: "Upstream", head: ResponseHead, data: bytes, end: int) -> None:
        if self._values.head.rare.login:  # the client may now be logged in on this connection
            upstream.retire()
        if head.status == 101:
            self.fail(BAD_RESPONSE, "a 101 response without an upgrade")
            return
        super().respond(upstream, head, data, end)

    def response_data(self, data: bytes, start: int) -> None:
        """Stop when the body is too long, because the rest is not needed."""
        super().response_data(data, start)
        if self._client.size > BODY_MAX and not self._result.done():
            self.complete(False, monotonic())

    def reply(self, outcome: Outcome) -> None:
        self.outcome = outcome
        self._finish(monotonic())

    def complete(self, clean: bool, now: float, whole: bool = False) -> None:
        """Called when the response, or enough of it, has arrived."""
        self.attempt.complete(self.status, now, clean and self.persists, whole)
        self._finish(now)

    def _finish(self, now: float) -> None:
        self.attempt.forget()
        self.stop_timers()
        if self._result.done():
            return
        client = self._client
        if self.outcome is COMPLETED and client.head is not None:
            body = b"".join(client.content)
            self._result.set_result(OwnResponse(client.head, body if len(body) <= BODY_MAX else None))
        else:
            self._result.set_result(self.outcome)
