"""Stands in for a client that has left before the backend had its buffered upload.

Devices and beacons close right after their last byte. Without `buffer_requests: auto`, the backend would have the
upload by then. So the exchange goes on with a `DepartedClient`, which drops the response, and leaves in its turn as
soon as the upload is delivered. Until then, the timeouts, the queue and the limits apply as to any other exchange.

Invariant: a departed client owns its exchange, and is in `ConnectionServer.departed` until it has freed it.
"""

from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.errors import Outcome
from balancer.protocols.http1.forwarding import Edit
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.exchange.client_side import ClientSide
from balancer.proxy.exchange.exchange import ENDED, Exchange
from balancer.proxy.upstream.buffer_space import COUNT

if TYPE_CHECKING:
    from balancer.protocols.http1.client_view import ClientView
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.transport.scheduling.timers import Deadline
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

DEPARTED_MAX: Final = 1000  # per worker; no limit of connections or streams counts these uploads any more
CHECK_EVERY: Final = 1.0  # seconds; no event says that a backend has received everything
DELIVERY_MAX: Final = 3600.0  # seconds, in case the timeouts are off; 64 MiB take that long at 19 kB/s


def try_outlive_client(exchange: Exchange, server: ConnectionServer) -> bool:
    """Called when the client of `exchange` has left. True means that the caller must neither cancel nor free it."""
    destination = exchange.destination
    if destination is None or not exchange.dispatch.owes_upload(monotonic()):
        return False
    if len(server.departed) >= DEPARTED_MAX:
        server.upstream.buffer_space.count_limit(destination.pool.name, COUNT)
        return False
    client = DepartedClient(exchange, server)
    server.departed.add(client)
    client.check_later()
    exchange.replace_client(client)
    return True


class DepartedClient(ClientSide):
    """Has copies of all that a backend or the log may still want to know about the client."""

    __slots__ = ("_ends", "_left_at", "_reported", "_server", "_timer", "_values", "exchange")

    def __init__(self, exchange: Exchange, server: ConnectionServer) -> None:
        super().__init__()
        client = exchange.downstream
        self.exchange = exchange
        self.closed = True
        self.listener = client.listener
        self.forwarder = client.forwarder
        self.peer = client.peer
        self.peer_bytes = client.peer_bytes
        self.trusted = client.trusted
        self.needs_view = client.needs_view
        self.connection_id = client.connection_id
        self.bytes_in = client.bytes_in
        self.bytes_out = client.bytes_out
        self.head_out = client.head_out
        self._values = exchange.values().detached(exchange.head)
        self._ends = client.ends
        self._reported = client.ends_for(exchange.head)
        self._server = server
        self._left_at = monotonic()
        self._timer: Deadline | None = None

    def check_later(self) -> None:
        self._timer = self._server.deadlines.at(monotonic() + CHECK_EVERY, self._check)

    def _check(self) -> None:
        self._timer = None
        exchange = self.exchange
        if exchange.state != ENDED and exchange.dispatch.is_delivering() and monotonic() < self._left_at + DELIVERY_MAX:
            self.check_later()
        else:
            self.leave(None)

    def leave(self, outcome: Outcome | None) -> None:
        """See `Exchange.cancel`."""
        self.exchange.cancel(outcome)
        self._release()

    def _release(self) -> None:
        if self not in self._server.departed:
            return
        self._server.departed.remove(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._server.loop.call_soon(self._free)  # the attempt may still be in the call that has led here

    def _free(self) -> None:
        self.exchange.leave_client()
        self.exchange.free()

    # What the exchange sees of the client: see ClientSide.

    def view(self, head: RequestHead) -> ClientView:
        return self._values.view

    def certificate_value(self, name: str) -> bytes:
        return self._values.client.certificate_value(name)

    @property
    def ends(self) -> tuple[str, str]:
        return self._ends

    def ends_for(self, head: RequestHead) -> ConnectionEnds | None:
        return self._reported

    def exchange_ended(self, unread: bool, now: float) -> None:
        self._release()

    def abort(self) -> None:
        self._release()

    def close(self) -> None:
        self._release()

    # Nobody reads the response.

    def send_continue(self) -> None:
        pass

    def send_interim(self, head: ResponseHead) -> None:
        pass

    def send_head(
        self, head: ResponseHead, edit: Edit | None, content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        pass

    def send_body(self, content: bytes) -> None:
        pass

    def end_body(self, content: bytes, trailers: bytes) -> None:
        pass

    def send_reply(self, reply: LocalReply | ReadyFile) -> None:
        pass

    def open_tunnel(self, head: ResponseHead, edit: Edit | None, early: bytes) -> bytes:
        return b""

    def end_sending(self) -> bool:
        return False
