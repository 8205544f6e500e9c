"""Reads the rare request fields that affect framing, forwarding, or the client's address."""

from typing import Final

from balancer.errors import BAD_REQUEST, CODING_UNKNOWN, EXPECTATION_FAILED, ProtocolError
from balancer.protocols.http1.message import (
    CHUNKED,
    NO_BODY,
    PLAIN_LENGTH,
    WEBSOCKET,
    RareFields,
    RequestHead,
    cut_nominated,
)


class RequestFields:
    """Reads framing, connection options and forwarding information of a head that has such fields."""

    __slots__ = ("expect", "has_coding", "has_length", "head", "nominated", "options", "upgrades")

    def __init__(self, head: RequestHead) -> None:
        self.head = head
        head.rare = RareFields()
        self.options: list[bytes] = []
        self.has_length = False
        self.has_coding = False
        self.upgrades: list[bytes] = []
        self.expect: tuple[bytes, int, int] | None = None

    def read(self, fields: list[tuple[bytes, int, int, bytes]]) -> None:
        head = self.head
        for name, start, end, value in fields:
            handler = _HANDLERS.get(name)
            if handler is not None:
                handler(self, start, end, value, name)
                continue
            if name in _FRAMING_TWINS:
                raise ProtocolError(BAD_REQUEST, "a framing field is written with '_'")
            head.cuts.append((start, end))
            # A field with "_" in its name is removed, because backends may read "_" as "-". Its value is not used.
            if b"_" not in name:
                head.rare.forwarding.append((name, value, start))
        if self.options:
            self._connection_options()
        if self.has_coding and self.has_length:
            raise ProtocolError(BAD_REQUEST, "Transfer-Encoding and Content-Length together")
        if self.upgrades:
            self._upgrade()
        if self.expect is not None:
            self._settle_expect(*self.expect)
        if len(head.cuts) > 1:
            head.cuts.sort()

    def _connection(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        self.head.cuts.append((start, end))
        self.options.extend(option.strip(b" \t").lower() for option in value.split(b","))

    def _connection_options(self) -> None:
        head = self.head
        options = self.options
        if b"close" in options:
            head.keep_alive = False
        elif head.minor == 0 and b"keep-alive" in options:
            head.keep_alive = True  # the listener decides whether to keep the connection open
        cut_nominated(head.raw.lower(), options, head.cuts)

    def _content_length(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        head = self.head
        if self.has_length or not PLAIN_LENGTH.fullmatch(value):
            raise ProtocolError(BAD_REQUEST, "Content-Length is repeated or not a plain number")
        self.has_length = True
        head.length = int(value)
        # Keep the line if it has exactly the form that we would write. Otherwise remove it and write it again.
        if head.raw[start + len(b"\r\ncontent-length") : end] != b": " + value:
            head.cuts.append((start, end))
            head.rare.rewritten_length = True

    def _transfer_encoding(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        head = self.head
        if head.minor == 0:
            raise ProtocolError(BAD_REQUEST, "Transfer-Encoding in HTTP/1.0")
        if self.has_coding or value.lower() != b"chunked":
            raise ProtocolError(CODING_UNKNOWN, "only the one transfer coding 'chunked' is understood")
        self.has_coding = True
        head.length = CHUNKED
        head.cuts.append((start, end))

    def _te(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        self.head.cuts.append((start, end))
        if b"trailers" in (coding.strip(b" \t").lower() for coding in value.split(b",")):
            self.head.rare.te_trailers = self.head.minor == 1

    def _upgrade_field(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        self.head.cuts.append((start, end))
        self.upgrades.append(value)

    def _upgrade(self) -> None:
        """Only WebSocket passes on all routes. A server may ignore any upgrade (RFC 9110 section 7.8)."""
        head = self.head
        if len(self.upgrades) > 1 or b"upgrade" not in self.options or head.minor == 0:
            return
        if self.upgrades[0].lower() != WEBSOCKET:
            head.rare.offer = self.upgrades[0]
        elif head.length != NO_BODY:
            raise ProtocolError(BAD_REQUEST, "an upgrade with a body")
        elif head.method == b"GET":
            head.rare.upgrade = WEBSOCKET

    def _expect(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        if self.head.minor == 0:  # ignored in HTTP/1.0 (RFC 9110 section 10.1.1)
            self.head.cuts.append((start, end))
            return
        if self.expect is not None:
            raise ProtocolError(EXPECTATION_FAILED, "Expect is repeated")
        self.expect = (value, start, end)

    def _settle_expect(self, value: bytes, start: int, end: int) -> None:
        head = self.head
        if value.lower() != b"100-continue":
            raise ProtocolError(EXPECTATION_FAILED, "only 100-continue can be expected")
        if head.length == NO_BODY:
            head.cuts.append((start, end))
        else:
            head.rare.continues = True

    def _via(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        head = self.head
        head.cuts.append((start, end))
        head.rare.via = head.rare.via + b", " + value if head.rare.via else value

    def _cdn_loop(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        head = self.head
        head.cuts.append((start, end))
        head.rare.cdn_loop = head.rare.cdn_loop + b", " + value if head.rare.cdn_loop else value

    def _drop(self, start: int, end: int, _value: bytes, _name: bytes) -> None:
        self.head.cuts.append((start, end))

    def _login(self, _start: int, _end: int, _value: bytes, _name: bytes) -> None:
        self.head.rare.login = True

    def _max_forwards(self, start: int, end: int, value: bytes, _name: bytes) -> None:
        head = self.head
        if head.method != b"OPTIONS":
            return
        if head.rare.max_forwards >= 0 or not PLAIN_LENGTH.fullmatch(value):
            raise ProtocolError(BAD_REQUEST, "Max-Forwards is repeated or not a number")
        head.rare.max_forwards = int(value)
        head.cuts.append((start, end))


_FRAMING_TWINS: Final = frozenset((b"content_length", b"transfer_encoding"))
_HANDLERS: Final = {
    b"authorization": RequestFields._login,
    b"proxy-authorization": RequestFields._login,
    b"connection": RequestFields._connection,
    b"content-length": RequestFields._content_length,
    b"transfer-encoding": RequestFields._transfer_encoding,
    b"te": RequestFields._te,
    b"upgrade": RequestFields._upgrade_field,
    b"expect": RequestFields._expect,
    b"via": RequestFields._via,
    b"cdn-loop": RequestFields._cdn_loop,
    b"x-request-id": RequestFields._drop,  # only request ids that are not kept reach this handler
    b"keep-alive": RequestFields._drop,
    b"proxy-connection": RequestFields._drop,
    b"max-forwards": RequestFields._max_forwards,
}
"""`read` also gets fields that are not listed here: those in `proxy_fields`, and names with "_" instead of "-"."""
