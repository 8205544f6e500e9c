"""The client's side of one exchange, as the exchange sees it.

An exchange gets the request from a `ClientSide`, and gives it the response. The client side belongs to a client
connection, and only this connection writes to the client's transport. An HTTP/1.1 connection has one exchange at a
time, so one `Downstream` is the client side of all its exchanges.
"""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from balancer.protocols.http1.client_fields import Forwarder
    from balancer.protocols.http1.client_view import ClientView
    from balancer.protocols.http1.forwarding import Edit
    from balancer.protocols.http1.message import RequestHead, ResponseHead
    from balancer.proxy.exchange.listener_plan import ListenerPlan
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.files.file_responses import ReadyFile
    from balancer.proxy.upstream.connections.login_connections import LoginConnections
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds


class Client(Protocol):
    """A client with any protocol, also plain TCP."""

    @property
    def listener(self) -> "ListenerPlan":
        """The listener that accepted the connection."""

    @property
    def peer(self) -> str:
        """The address that connected to us, or "" for a Unix socket."""

    @property
    def trusted(self) -> bool:
        """Whether the peer is a trusted proxy. Each request can then come from another client."""

    @property
    def forwarder(self) -> "Forwarder":
        """Writes the header fields that describe the client to backends."""

    @property
    def logins(self) -> "LoginConnections | None":
        """The backend connections that only this client may use, or None if there never was such a connection."""

    def view(self, head: "RequestHead") -> "ClientView":
        """Return the address, scheme and host that the client of `head` used, as trusted proxies report them."""

    @property
    def peer_bytes(self) -> bytes:
        """The peer's address, for the access log."""

    def certificate_value(self, name: str) -> bytes:
        """Return a value of the client's certificate, such as its `subject`, or b"" if there is no such value."""

    @property
    def ends(self) -> tuple[str, str]:
        """The address to which the client connected, and the port of the client. Both are "" for a Unix socket."""

    def ends_for(self, head: "RequestHead") -> "ConnectionEnds | None":
        """Return the addresses for the PROXY protocol, or None if the address of the client of `head` is unknown."""

    def client_bytes(self, head: "RequestHead") -> bytes:
        """Return the client's address for the access log, if `head` came through a trusted proxy."""

    def begin_login(self, head: "RequestHead") -> "LoginConnections":
        """Return the backend connections that belong to this client connection. Call this when `head` contains a login,
        or when a backend connection begins with a PROXY header.
        """

    @property
    def bytes_in(self) -> int:
        """Bytes that the client sent for this exchange, framing included."""

    @property
    def bytes_out(self) -> int:
        """Bytes that were written to the client for this exchange, framing included."""

    @property
    def head_out(self) -> int:
        """How many of the `bytes_out` belong to the head of the final response. Only valid after a final response."""

    def pause_reading(self) -> None:
        """Stop reading from the client until `resume_reading`."""

    def resume_reading(self) -> None:
        """Read from the client again."""

    @property
    def closed(self) -> bool:
        """Whether the client is gone, so that nothing can be sent any more."""

    def send_body(self, content: bytes) -> None:
        """Send more content of the response. In a tunnel, send any bytes."""

    def end_sending(self) -> bool:
        """Signal to the client that the backend has stopped sending. Return False if only a close can signal this."""

    def close(self) -> None:
        """Close the connection when everything is sent."""

    def abort(self) -> None:
        """End a response that cannot be completed, in a way that the client notices."""


class ClientSide(Client, Protocol):
    """A client of HTTP. The exchange changes none of the attributes.

    Invariant: only the client side decides how messages to the client are framed, and whether the connection stays
    open.
    """

    # The client.

    @property
    def needs_view(self) -> bool:
        """Whether the route depends on more than the request's head and the peer. True if the peer is a trusted proxy,
        or if a route condition tests values of the request.
        """

    @property
    def may_log_in(self) -> bool:
        """Whether the client can log in for its whole connection, as with NTLM. If not, call `require_http1`."""

    def may_connect(self, client: str) -> bool:
        """Count this connection from a trusted proxy towards the limit of `client`. Return False if it exceeds the
        limit.
        """

    def note_call(self, is_web: bool) -> None:
        """Called when the request is a call of gRPC or gRPC-Web, which may be silent for days."""

    # The request.

    @property
    def trailers(self) -> bytes:
        """The trailer fields of the request, each ended by CRLF. They are complete when the body has ended."""

    def received(self) -> tuple[bytes, bool]:
        """Return the part of the body that arrived together with the head, and whether it is the whole body.

        Call this at most once, while `Exchange.begin` runs, and only for a request with a body. Later content goes to
        `Exchange.request_data`. Raises ProtocolError.
        """

    def silence(self, now: float) -> float:
        """Return the seconds since the client last sent a part of an incomplete body, or 0 while reading is paused."""

    # The response.

    @property
    def behind(self) -> bool:
        """Whether this response would have to wait, because the client has not read other responses yet."""

    def send_continue(self) -> None:
        """Send a 100 response of our own."""

    def send_interim(self, head: "ResponseHead") -> None:
        """Send a backend's 1xx response, if the client's protocol version has such responses."""

    def send_head(
        self, head: "ResponseHead", edit: "Edit | None", content: bytes, last: bool, trailers: bytes = b""
    ) -> None:
        """Send the head of the final response, changed by `edit`, and its first content. `last` means that no more
        follows.
        """

    def end_body(self, content: bytes, trailers: bytes) -> None:
        """Send the last content of the response and its trailer fields, each ended by CRLF."""

    def send_reply(self, reply: "LocalReply | ReadyFile") -> None:
        """Send a whole response of our own."""

    def exchange_ended(self, unread: bool, now: float) -> None:
        """Called when the response is complete. `unread` means that a part of the request was not read."""

    def require_http1(self) -> None:
        """Ask the client to repeat the request over HTTP/1.1. The client has received nothing yet."""

    # A tunnel.

    def open_tunnel(self, head: "ResponseHead", edit: "Edit | None", early: bytes) -> bytes:
        """Send the backend's 101 response, followed by `early`, the data that came after that response. Return what the
        client has already sent. Later bytes of the client go to the exchange's tunnel.
        """
