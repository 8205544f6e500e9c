"""QUIC and HTTP/3 on a UDP socket. Use `Server` through `server.QuicServer`, which also describes the events."""

from collections.abc import Callable
from typing import Any

def load(ngtcp2: str, crypto: str, nghttp3: str, gnutls: str, /) -> str:
    """Load the libraries with these file names, and return their versions. Raises OSError."""

class Certificates:
    """What one server name shows. A connection keeps its certificates alive, so they can be replaced at any time."""

    def __init__(self, pairs: list[tuple[bytes, bytes]], /) -> None:
        """Take a chain and its key in PEM for each key type, the preferred type first. Raises ValueError."""

class Connection:
    """A connection whose handshake is complete, so that its client's address is validated.

    What has no description here means the same as in `protocols.http2.session`. Streams have the numbers 1, 2, 3 and
    so on, but their requests can arrive in any order. Error codes are those of HTTP/2, and are translated (RFC 9114
    appendix A.4). No method sends anything: call `QuicServer.send_soon` afterwards. All methods accept closed streams,
    and can still be called after GONE.
    """

    @property
    def peer(self) -> tuple[str, int]:
        """The latest validated address of the client. An IPv4 client of an IPv6 socket has `::ffff:` in front."""
    @property
    def local(self) -> tuple[str, int]:
        """The address to which the client has connected."""
    @property
    def server_name(self) -> str:
        """The name in the handshake, in lower case, or ""."""
    @property
    def cipher(self) -> str:
        """For example TLS_AES_128_GCM_SHA256. The version of TLS is always 1.3."""
    @property
    def resumed(self) -> bool: ...
    @property
    def unsent(self) -> int: ...
    @property
    def unacknowledged(self) -> int:
        """The bytes of content that were sent, and are kept until the client confirms them."""
    @property
    def unread(self) -> int:
        """`unsent` and `unacknowledged` of all connections of this process. HTTP/2 has its own count."""
    @property
    def discarded(self) -> int:
        """The bytes of uploads that arrived after the end of their responses."""
    @property
    def open_streams(self) -> int:
        """A stream counts for `max_streams` until its upload has ended, and the client has its whole response."""
    @property
    def completed(self) -> int: ...
    @property
    def last(self) -> int: ...
    @property
    def in_head(self) -> bool: ...
    @property
    def idle(self) -> int:
        """Resets and control frames since the last call of `counts`. Ask `Misuse` when it reaches CHECK_EVERY."""
    @property
    def fault(self) -> int:
        """PROTOCOL_ERROR or ENHANCE_YOUR_CALM if an error of the client has ended the connection, or 0."""
    @property
    def over(self) -> bool:
        """Whether the connection has ended. GONE was reported, or follows."""
    def limit_heads(self, head_bytes: int, header_count: int, /) -> None: ...
    def take(self, stream: int, /) -> tuple[bytes, bool]: ...
    def has_body(self, stream: int, /) -> bool | None: ...
    def trailers(self, stream: int, /) -> bytes: ...
    def respond(
        self,
        stream: int,
        head: bytes,
        content: bytes,
        last: bool,
        trailers: bytes,
        cuts: list[tuple[int, int]] = ...,
        /,
    ) -> int: ...
    def send(self, stream: int, content: bytes, last: bool, trailers: bytes, /) -> int: ...
    def queued(self, stream: int, /) -> int: ...
    def credit(self, stream: int, /) -> int: ...
    def reset(self, stream: int, code: int, /) -> None:
        """End a stream. With INTERNAL_ERROR, the client first gets the part of the response that it was given."""
    def stop_upload(self, stream: int, /) -> bool:
        """Send STOP_SENDING. Return False if that is too early, because the client lacks a part of the response."""
    def stalled(self) -> list[int]: ...
    def waiting(self) -> list[tuple[int, int, int]]: ...
    def counts(self) -> tuple[int, int, int, int, int, int]: ...
    def announce_end(self) -> None:
        """Ask the client to open no more streams (first GOAWAY)."""
    def end(self) -> None:
        """Refuse further streams (second GOAWAY), and close a second after the client has acknowledged all responses.

        A client can delay this for ever, so the caller needs a deadline.
        """
    def close(self, code: int, /) -> None:
        """Close now. Responses that are under way are lost."""

class Server:
    @property
    def blocked(self) -> bool:
        """Whether `send` should be called when the socket is writable."""
    def __init__(
        self, descriptor: int, id_prefix: bytes, secret: bytes, choose: Callable[[str], Certificates | None], /
    ) -> None: ...
    def configure(self, limits: tuple[int, int, int, float, float, int, int, int], /) -> None: ...
    def set_ticket_key(self, key: bytes, /) -> None: ...
    def accept(self, accepting: bool, /) -> None: ...
    def refuse(self, refusing: bool, /) -> None: ...
    def receive(self) -> None:
        """Read a bounded number of packets."""
    def send(self) -> float:
        """Run timers and send a bounded number of packets. Return the seconds until the next call, which can be inf."""
    def events(self) -> list[tuple[Connection, list[tuple[int, int, Any]]]]:
        """Return what happened since the last call. A new connection appears even if it has no events."""
    def counters(self) -> tuple[int, ...]: ...
    def close(self) -> None: ...
