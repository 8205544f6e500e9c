"""`python -m tests.fuzz.plain_heads`: heads that the parser of plain heads accepts, given to llhttp.

No other parser reads a plain head, so llhttp must accept every one of them, and find the same in it: method, target,
version or status, fields, the end of the body, and whether the connection stays open. Half of the inputs are changed
heads of usual clients and backends, and the others are generated. The seed and the number of an input determine it.
"""

import sys
from functools import lru_cache
from random import Random
from typing import Final

from httptools import HttpRequestParser, HttpResponseParser

from balancer.protocols.http1.message import CHUNKED
from balancer.protocols.http1.plain_heads import plain_request, plain_response
from tests.fuzz.drafts import one
from tests.fuzz.findings import check
from tests.fuzz.numbered import Campaign
from tests.support.samples.usual_heads import REQUESTS, RESPONSES

URI_BYTES, HEADER_COUNT = 200, 30
BLOCK = 100  # inputs from the same generator of random numbers, because making one takes longer than making a head

_REQUESTS: Final = tuple(REQUESTS.values())
_RESPONSES: Final = tuple(RESPONSES.values())
_METHODS: Final = (b"GET",) * 6 + (b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE", b"OPTIONS", b"PROPFIND", b"CONNECT")
_TARGETS: Final = (b"/", b"/a/b?c=d", b"/%2fa%C3?b=%0a", b"//x/../y;z", b"/~!$&'()*+,;=:@[]^`{|}\"<>", b"/?a?b/")
_VERSIONS: Final = (b"HTTP/1.1", b"HTTP/1.1", b"HTTP/1.1", b"HTTP/1.0")
_STATUSES: Final = (b"200 OK", b"200 OK", b"404 Not Found", b"206 ", b"500 \t~", b"599 x", b"204 No Content", b"205 x")
_LINES: Final = (
    b"Accept: */*", b"X-Empty:", b"X-Spaces: \t ", b"X-Text:\x80\xa0\xff\t.", b"!#$%&'*+-.^_`|~09azAZ: x", b"Date: x",
    b"Cookie: a=b; c=d ", b"Connections: close", b"Connection: close", b"connection: Keep-Alive", b"CONNECTION: CLOSE",
    b"Keep-Alive: timeout=5", b"X-Request-Id: a1-b2", b"Authorization: Basic eA==",
    b"X-Forwarded-For: 192.0.2.1, x ", b"via:",
)  # fmt: skip
_FRAMING: Final = (
    b"Content-Length: 0", b"Content-Length: 5", b"content-length: 123456789012345678", b"Transfer-Encoding: chunked",
    b"transfer-encoding: Chunked",
)  # fmt: skip
_ODD_LINES: Final = (
    b"Connection:close", b"Connection: close\t", b"Connection: x", b"Content-Length: 05", b"Content-Length:5",
    b"Transfer-Encoding: chunked\t", b"Transfer-Encoding: x", b"TE: trailers", b"Upgrade: x", b"Host: b",
    b"Proxy-Connection: close", *_FRAMING,
)  # fmt: skip
_PIECES: Final = (
    b"\r", b"\n", b"\r\n", b"\n\r", b"\r\r\n", b"\0", b"\x0b", b"\x1f", b"\x7f", b"\x85", b" ", b"\t", b":", b",", b"_",
    b"#", b"%", b"%00", b"\\", b"?", b"0", b"\r\n ", b"\r\n\t", b"\r\n\r\n", b"close", b"HTTP/1.1",
)  # fmt: skip


def make_head(rng: Random, *, is_request: bool) -> bytes:
    """A head that is plain in about half of all cases, and almost plain in most others."""
    if rng.random() < 0.5:
        raw = one(rng, _REQUESTS if is_request else _RESPONSES)
    else:
        if is_request:
            lines = [b"%b %b %b" % (one(rng, _METHODS), one(rng, _TARGETS), one(rng, _VERSIONS)), b"Host: a.example"]
        else:
            lines = [b"HTTP/1.1 " + one(rng, _STATUSES), one(rng, _FRAMING)]
        for _ in range(int(rng.random() * 4)):
            lines.append(one(rng, _LINES))
        if rng.random() < 0.3:
            lines.append(one(rng, _ODD_LINES))
        raw = b"\r\n".join(lines) + b"\r\n\r\n"
    while rng.random() < 0.4:
        at = int(rng.random() * len(raw))
        piece = one(rng, _PIECES) if rng.random() < 0.4 else bytes((int(rng.random() * 256),))
        raw = raw[:at] + piece + raw[at + int(rng.random() * 3) :]
    return raw


class Heard:
    """What llhttp reports about one message."""

    __slots__ = ("ended", "fields", "keep_alive", "parser", "target")

    def __init__(self, *, is_request: bool) -> None:
        self.parser = HttpRequestParser(self) if is_request else HttpResponseParser(self)
        self.target = b""
        self.fields: list[tuple[bytes, bytes]] = []
        self.keep_alive: bool | None = None
        self.ended = False

    def on_url(self, target: bytes) -> None:
        """Keep it."""
        self.target += target

    def on_header(self, name: bytes, value: bytes | None) -> None:
        """Keep it, without the whitespace that llhttp leaves behind a value."""
        self.fields.append((name, (value or b"").rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        """Store what the parser knows now, because it forgets this at the end of the message."""
        self.keep_alive = self.parser.should_keep_alive()

    def on_message_complete(self) -> None:
        """Note it."""
        self.ended = True

    def check_body(self, length: int) -> None:
        """Check that llhttp expects a body of this length. For a long body, send only its beginning."""
        body = b"0\r\n\r\n" if length == CHUNKED else b"x" * min(length, 50)
        if body:
            check(not self.ended, "llhttp expects no body")
            self.parser.feed_data(body[:-1])
            check(not self.ended, "llhttp expects a shorter body")
            self.parser.feed_data(body[-1:])
        check(self.ended == (length <= 50), "llhttp expects a longer body, or a shorter one")


def _check(raw: bytes, line_end: int, length: int, keep_alive: bool, heard: Heard) -> None:
    """Compare the properties that requests and responses share. Raises the error of llhttp if it refuses the head."""
    heard.parser.feed_data(raw)
    lines = (line.partition(b":") for line in raw[line_end + 2 : -4].split(b"\r\n"))
    fields = [(name, value.strip(b" \t")) for name, colon, value in lines if colon]
    check(heard.fields == fields, f"llhttp finds the fields {heard.fields}")
    check(heard.keep_alive is keep_alive, f"llhttp finds keep-alive: {heard.keep_alive}")
    heard.check_body(length)


def judge_head(raw: bytes, *, is_request: bool) -> bool:
    """Whether the head is plain. Raises FindingError, or the error of llhttp, if llhttp reads it in another way."""
    if not is_request:
        answer = plain_response(raw)
        if answer is None:
            return False
        status, line_end, length, _, _, keep_alive = answer
        heard = Heard(is_request=False)
        _check(raw, line_end, length, keep_alive, heard)
        check(heard.parser.get_status_code() == status, "llhttp finds another status")  # type: ignore[union-attr]
        check(heard.parser.get_http_version() == "1.1", "llhttp finds another version")
        return True
    request = plain_request(raw, URI_BYTES, HEADER_COUNT)
    if request is None:
        return False
    line_end, method, target, minor, host, _, length, _, keep_alive, _, _ = request
    heard = Heard(is_request=True)
    _check(raw, line_end, length, keep_alive, heard)
    found = heard.parser.get_method(), heard.target, heard.parser.get_http_version()  # type: ignore[union-attr]
    check(found == (method, target, f"1.{minor}"), f"llhttp finds {found}")
    hosts = [value for name, value in heard.fields if name.lower() == b"host"]
    check(hosts == [host], f"llhttp finds the hosts {hosts}")
    return True


@lru_cache(maxsize=1)
def _block(seed: int, block: int) -> list[bytes]:
    """The heads of a block. Those with even numbers are requests."""
    rng = Random((seed << 64) + block)
    return [make_head(rng, is_request=number % 2 == 0) for number in range(BLOCK)]


def judge(seed: int, number: int) -> str:
    """Make and judge the input with this number."""
    is_request = number % 2 == 0
    raw = _block(seed, number // BLOCK)[number % BLOCK]
    try:
        plain = judge_head(raw, is_request=is_request)
    except Exception as error:
        error.add_note(repr(raw))
        raise
    return f"{'request' if is_request else 'response'}, {'plain' if plain else 'not plain'}"


CAMPAIGN = Campaign("tests.fuzz.plain_heads", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
