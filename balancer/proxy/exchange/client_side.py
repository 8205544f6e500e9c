"""The client's side of one exchange, as the exchange sees it.

An exchange gets the request from a `ClientSide`, and gives it the response. The client side belongs to a client
connection, and only this connection decides what goes to its transport. An HTTP/1.1 connection has one exchange at a
time, so one `Downstream` is the client side of all its exchanges. An HTTP/2 connection has no exchanges itself:
it passes its attributes on to its streams.

`ClientSide` is a class and no Protocol, because compiled code uses the attributes and methods of classes directly.
"""

import asyncio
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.proxy.upstream.client import Client

if TYPE_CHECKING:
    from balancer.protocols.http1.client_fields import Forwarder
    from balancer.protocols.http1.client_view import ClientView
    from balancer.protocols.http1.forwarding import Edit
    from balancer.protocols.http1.message import RequestHead, ResponseHead
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.files.file_responses import ReadyFile


class ClientSide(Client):
    """A client with any protocol. The exchange changes none of the attributes.

    - `peer` is the address that connected to us, or "" for a Unix socket. `peer_bytes` is that for the access log.
    - `trusted` means that the peer is a trusted proxy. Each request can then come from another client.
    - `forwarder` writes the header fields that describe the client to backends.
    - `needs_view` means that the route depends on more than the request's head and the peer: the peer is a trusted
      proxy, or a route condition tests values of the request.
    - `counted_for` is the listener and the client for which `ClientConnections` counts this object now.
    - `bytes_in` and `bytes_out` count the bytes of the current or last exchange, framing included. `head_out` of the
      `bytes_out` belong to the head of the final response; this is only valid after such a response.

    Invariant: only the client side decides how messages to the client are framed, and whether the connection stays
    open.
    """

    __slots__ = (
        "bytes_in",
        "bytes_out",
        "counted_for",
        "forwarder",
        "head_out",
        "listener",
        "needs_view",
        "peer",
        "peer_bytes",
        "trusted",
    )

    may_log_in: ClassVar[bool] = True  # for its whole connection, as with NTLM; if not, call `require_http1`
    knows_refusals: ClassVar[bool] = False  # whether the protocol has a way for `refuse_unprocessed`
    forwarder: Forwarder
    listener: ListenerPlan
    needs_view: bool
    peer: str
    peer_bytes: bytes
    trusted: bool

    def __init__(self) -> None:
        super().__init__()
        self.counted_for: tuple[str, str] | None = None
        self.bytes_in = self.bytes_out = self.head_out = 0

    def view(self, head: RequestHead) -> ClientView:
        """Return the address, scheme and host that the client of `head` used, as trusted proxies report them."""
        raise NotImplementedError

    def certificate_value(self, name: str) -> bytes:
        """Return a value of the client's certificate, such as its `subject`, or b"" if there is no such value."""
        raise NotImplementedError

    def send_body(self, content: bytes) -> None:
        """Send more content of the response. In a tunnel, send any bytes."""
        raise NotImplementedError

    def splice_target(self) -> asyncio.Transport | None:
        """Return the transport if `send_body` would now write to it without framing."""
        return None

    def count_out(self, size: int) -> None:
        """Count bytes that were sent to `splice_target`."""
        raise NotImplementedError

    def end_sending(self) -> bool:
        """Signal to the client that the backend has stopped sending. Return False if only a close can signal this."""
        raise NotImplementedError

    def close(self) -> None:
        """Close the connection when everything is sent."""
        raise NotImplementedError

    def abort(self) -> None:
        """End a response that cannot be completed, in a way that the client notices."""
        raise NotImplementedError

    def reset(self) -> None:
        """Like `abort`, but behind the data that is under way, if the protocol allows that."""
        self.abort()

    # Only for HTTP.

    def may_connect(self, client: str) -> bool:
        """Count this connection from a trusted proxy towards the limit of `client`. Return False if it exceeds the
        limit.
        """
        raise NotImplementedError

    def note_call(self, is_web: bool) -> None:
        """Called when the request is a call of gRPC or gRPC-Web, which may be silent for days."""
        raise NotImplementedError

    # The request.

    @property
    def trailers(self) -> bytes:
        """The trailer fields of the request, each ended by CRLF. They are complete when the body has ended."""
        raise NotImplementedError

    def received(self) -> tuple[bytes, bool]:
        """Return the part of the body that arrived together with the head, and whether it is the whole body.

        Call this at most once, while `Exchange.begin` runs, and only for a request with a body. Later content goes to
        `Exchange.request_data`. Raises ProtocolError.
        """
        raise NotImplementedError

    # The response.

    def send_continue(self) -> None:
        """Send a 100 response of our own."""
        raise NotImplementedError

    def send_interim(self, head: ResponseHead) -> None:
        """Send a backend's 1xx response, if the client's protocol version has such responses."""
        raise NotImplementedError

    def send_head(
        self, head: ResponseHead, edit: Edit | None, content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        """Send the head of the final response, changed by `edit`, and its first content. `last` means that no more
        follows.
        """
        raise NotImplementedError

    def end_body(self, content: bytes, trailers: bytes) -> None:
        """Send the last content of the response and its trailer fields, each ended by CRLF."""
        raise NotImplementedError

    def send_reply(self, reply: LocalReply | ReadyFile) -> None:
        """Send a whole response of our own."""
        raise NotImplementedError

    def defers_report(self, now: float) -> bool:
        """Called when the response is complete. Return True if a part of it may still wait, and so could be cut.
        Then `exchange_ended` is not called, and the client side later calls `Exchange.report_sent` or `cancel`.
        """
        return False

    def exchange_ended(self, unread: bool, now: float) -> None:
        """Called when the response is complete. `unread` means that a part of the request was not read."""
        raise NotImplementedError

    def require_http1(self) -> None:
        """Ask the client to repeat the request over HTTP/1.1. The client has received nothing yet."""
        raise NotImplementedError

    def refuse_unprocessed(self) -> None:
        """Tell the client that nobody has processed the request, so that it may repeat it."""
        raise NotImplementedError

    # A tunnel.

    def open_tunnel(self, head: ResponseHead, edit: Edit | None, early: bytes) -> bytes:
        """Send the backend's 101 response, followed by `early`, the data that came after that response. Return what the
        client has already sent. Later bytes of the client go to the exchange's tunnel.
        """
        raise NotImplementedError


NO_CLIENT: Final = ClientSide()
"""Stands in for the client of an unused exchange, which must not keep a connection in memory."""
