"""The content of requests: its length, its trailers, and limits (RFC 9113 sections 6.1, 8.1 and 8.1.1)."""

from tests.conformance.http2.build import OK, case, fault, forwarded, malformed, refused
from tests.conformance.http2.cases_heads import SMUGGLED
from tests.conformance.http2.frames import PROTOCOL_ERROR, Field, block, data, get, headers, in_frames, post, pseudo
from tests.conformance.http2.model import Http2Case, Refusal, Response, StreamError
from tests.conformance.model import AwaitOrigin, Forwarded, Partial, Send
from tests.support.clients.frames import DATA, END_STREAM, HEADERS, PADDED, frame

_LENGTH = "4.6/9113-8.1.1-length"
_PADDING = "4.5/9113-6.1-padding"
_TRAILERS = "4.6/9113-8.1-trailers"
_MESSAGE = "4.6/9113-8.1-message"
_LIMITS = "4.6/limits"
_DOWNGRADE = "4.4/h2"

_GET = block(pseudo())


def _chunked(body: bytes = b"hello", *fields: str, trailers: bytes = b"") -> Forwarded:
    return forwarded("POST /in HTTP/1.1", *fields, body=body, framing="chunked", trailers=trailers)


def _counted(body: bytes, *, trailers: bytes = b"") -> Forwarded:
    length = f"content-length: {len(body)}"
    return forwarded("POST /in HTTP/1.1", length, body=body, framing="length", trailers=trailers)


def _broken(length: str | None = None, body: bytes = b"") -> Partial:
    """Return the part of a refused request that the origin may get. `length` is the value of Content-Length, and None
    for a chunked body.
    """
    if length is None:
        return Partial(_chunked().head, body)
    return Partial(
        forwarded("POST /in HTTP/1.1", f"content-length: {length}").head, body, "length", whole=len(body) == int(length)
    )


def _length(value: str) -> Field:
    return ("content-length", value)


def _lengths() -> list[Http2Case]:
    both = f"{_LENGTH} {_DOWNGRADE}"
    smuggled = SMUGGLED.encode()
    invalid = {
        "plus": "+5",
        "minus": "-5",
        "hex": "0x5",
        "list": "5, 5",
        "list-different": "5,6",
        "word": "five",
        "empty": "",
        "point": "5.0",
        "huge": "9" * 30,
        "space-inside": "5 5",
        "space-behind": "5 ",
    }
    return [
        case("length", _LENGTH, post(_length("5")) + data(b"hello"), _counted(b"hello")),
        case("length-0", _LENGTH, headers([*pseudo("POST", "/in"), _length("0")]), _counted(b"")),
        case("length-0-and-empty-data", _LENGTH, post(_length("0")) + data(), _counted(b"")),
        case(
            "length-in-parts",
            _LENGTH,
            post(_length("5")) + data(b"he", end=False) + data(end=False) + data(b"llo", end=False) + data(),
            _counted(b"hello"),
        ),
        case(
            "length-with-padding",
            f"{_LENGTH} {_PADDING}",
            post(_length("5")) + data(b"hello", pad=20),
            _counted(b"hello"),
        ),
        case("length-absent", _LENGTH, post() + data(b"hello"), _chunked()),
        case("length-absent-no-content", _LENGTH, headers(pseudo("POST", "/in")), _counted(b"")),
        # Not in pieces, because the balancer waits only a short time to learn whether a body follows.
        case("length-absent-empty-data", _LENGTH, post() + data(), _counted(b""), splits=False),
        case("content-like-request", both, post() + data(smuggled), _chunked(smuggled)),
        case("content-like-chunks", both, post() + data(b"0\r\n\r\n" + smuggled), _chunked(b"0\r\n\r\n" + smuggled)),
        case(
            "get-with-content",
            _LENGTH,
            get(_length("5"), end=False) + data(b"hello"),
            forwarded("GET / HTTP/1.1", "content-length: 5", body=b"hello", framing="length"),
        ),
        malformed("length-more-than-nothing", both, headers([*pseudo("POST", "/in"), _length("5")])),
        malformed("length-less-than-content", both, post(_length("3")) + data(b"hello"), begun=_broken("3", b"hel")),
        malformed("length-more-than-content", both, post(_length("9")) + data(b"hello"), begun=_broken("9", b"hello")),
        malformed("length-0-with-content", both, post(_length("0")) + data(smuggled), begun=_broken("0")),
        malformed(
            "length-includes-padding",
            both,
            post(_length("10")) + data(b"hello", pad=4),
            begun=_broken("10", b"hello"),
        ),
        malformed(
            "length-less-than-parts",
            both,
            post(_length("5")) + data(b"hello", end=False) + data(smuggled),
            begun=_broken("5", b"hello"),
        ),
        malformed("length-twice", both, post(_length("5"), _length("5")) + data(b"hello")),
        malformed("length-twice-different", both, post(_length("5"), _length("0")) + data(b"hello")),
        malformed("length-and-coding", both, post(_length("5"), ("transfer-encoding", "chunked")) + data(b"hello")),
        *(malformed(f"length-{name}", both, post(_length(value)) + data(b"hello")) for name, value in invalid.items()),
        case("length-leading-zero", _LENGTH, post(_length("05")) + data(b"hello"), _counted(b"hello")),
    ]


def _padding() -> list[Http2Case]:
    return [
        case("padded-headers", _PADDING, headers(pseudo(), pad=7), forwarded()),
        case("padded-headers-255", _PADDING, headers(pseudo(), pad=255), forwarded()),
        case("padded-by-0", _PADDING, post() + data(b"hello", pad=0), _chunked()),
        case("padding-alone", _PADDING, post() + data(b"", end=False, pad=255) + data(b"hello"), _chunked()),
        fault("padding-too-long", _PADDING, post() + frame(DATA, END_STREAM | PADDED, 1, b"\6hello"), raced=True),
        fault("padding-without-length", _PADDING, post() + frame(DATA, END_STREAM | PADDED, 1), raced=True),
        fault("padded-headers-too-long", _PADDING, frame(HEADERS, 5 | PADDED, 1, b"\xff" + _GET)),
        fault("padded-headers-without-length", _PADDING, frame(HEADERS, 5 | PADDED, 1)),
    ]


def _trailers() -> list[Http2Case]:
    both = f"{_TRAILERS} 4.4/trailer-fields"
    begun = post() + data(b"hello", end=False)
    dropped = {
        "length": ("content-length", "5"),
        "host": ("host", "b"),
        "cookie": ("cookie", "a=b"),
        "authorization": ("authorization", "Basic YTpi"),
        "forwarded-for": ("x-forwarded-for", "10.0.0.1"),
        "length-twin": ("content_length", "5"),
    }
    bad = {
        "pseudo": (":path", "/private"),
        "pseudo-status": (":status", "200"),
        "upper-case": ("X-T", "1"),
        "coding": ("transfer-encoding", "chunked"),
        "connection": ("connection", "close"),
        "upgrade": ("upgrade", "h2c"),
        "te": ("te", "gzip"),
        "crlf": ("x-t", "1\r\nx: y"),
        "name-crlf": ("x-t: 1\r\nx", "y"),
        "other-length": ("content-length", "6"),
    }
    return [
        case(
            "trailers",
            _TRAILERS,
            begun + headers([("x-t", "1"), ("x-u", "2")]),
            _chunked(trailers=b"x-t: 1\r\nx-u: 2\r\n"),
        ),
        case("trailers-empty", _TRAILERS, begun + headers([]), _chunked()),
        case(
            "trailers-without-content",
            _TRAILERS,
            post() + headers([("x-t", "1")]),
            _chunked(b"", trailers=b"x-t: 1\r\n"),
        ),
        case(
            "trailers-with-length",
            _TRAILERS,
            post(_length("5")) + data(b"hello", end=False) + headers([("x-t", "1")]),
            _counted(b"hello"),
            note="a body with a length has no trailers in HTTP/1.1",
        ),
        case(
            "trailers-continued",
            _TRAILERS,
            begun + in_frames([("x-t", "1"), ("x-u", "2")], (2, 0)),
            _chunked(trailers=b"x-t: 1\r\nx-u: 2\r\n"),
        ),
        *(
            case(
                f"trailers-drop-{name}", both, begun + headers([("x-t", "1"), field]), _chunked(trailers=b"x-t: 1\r\n")
            )
            for name, field in dropped.items()
        ),
        *(
            malformed(
                f"trailers-{name}", f"{both} {_DOWNGRADE}", begun + headers([field]), begun=_broken(None, b"hello")
            )
            for name, field in bad.items()
        ),
        malformed(
            "trailers-without-end",
            _TRAILERS,
            begun + headers([("x-t", "1")], end=False),
            begun=_broken(None, b"hello"),
        ),
        malformed("second-head", _TRAILERS, post() + get(end=False), begun=_broken()),
    ]


def _limits() -> list[Http2Case]:
    return [
        refused("limit-field", _LIMITS, get(("x-a", "v" * 3000)), 431, variant="http2tight"),
        refused("limit-fields", _LIMITS, get(*((f"x-{n}", "v") for n in range(25))), 431, variant="http2tight"),
        refused("limit-cookies", _LIMITS, get(*(("cookie", f"c{n}=v") for n in range(60))), 431, variant="http2tight"),
        refused("limit-target", _LIMITS, get(path="/" + "p" * 300), 414, variant="http2tight"),
        refused(
            "limit-field-usual",
            _LIMITS,
            in_frames([*pseudo(), ("x-a", "v" * 40_000), ("x-b", "w" * 40_000)], (16_000,) * 3),
            431,
            splits=False,
        ),
        refused("limit-length", _LIMITS, post(_length("1001")) + data(bytes(1001)), 413, variant="http2tight"),
        case(
            "limit-content",
            _LIMITS,
            post() + data(bytes(1001)),
            Partial(_chunked().head, bytes(1000)),
            Refusal((413,)),
            variant="http2tight",
        ),
        case(
            "limit-reached",
            _LIMITS,
            post(_length("1000")) + data(bytes(1000)),
            _counted(bytes(1000)),
            variant="http2tight",
        ),
        case(
            "limit-then-next",
            _LIMITS,
            get(("x-a", "v" * 3000)) + get(stream=3),
            forwarded(),
            (Refusal((431,)), Response(stream=3)),
            variant="http2tight",
        ),
    ]


def _messages() -> list[Http2Case]:
    bad = headers([*pseudo(), ("connection", "close")])
    return [
        case(
            "malformed-between-others",
            _MESSAGE,
            get(path="/1") + headers([*pseudo(), ("Bad", "1")], stream=3) + get(path="/2", stream=5),
            (forwarded("GET /1 HTTP/1.1"), forwarded("GET /2 HTTP/1.1")),
            (OK, StreamError((PROTOCOL_ERROR,), 3), Response(stream=5)),
        ),
        case(
            "malformed-during-upload",
            _MESSAGE,
            (
                Send(post()),
                AwaitOrigin(b"POST /in"),
                Send(headers([*pseudo(), ("Bad", "1")], stream=3) + data(b"hello")),
            ),
            _chunked(),
            (OK, StreamError((PROTOCOL_ERROR,), 3)),
        ),
        malformed("malformed-then-data", _MESSAGE, post(("connection", "close")) + data(b"hello")),
        case(
            "malformed-keeps-table",
            f"{_MESSAGE} 4.7/7541-2.3-tables",
            bad + headers([*pseudo()], stream=3),
            forwarded(),
            (StreamError((PROTOCOL_ERROR,)), Response(stream=3)),
        ),
        case(
            "expect-continue",
            _MESSAGE,
            post(("expect", "100-continue")) + data(b"hello"),
            _chunked(b"hello", "expect: 100-continue"),
        ),
        refused("expect-other", _MESSAGE, post(("expect", "x")) + data(b"hello"), 417),
    ]


CASES = [*_lengths(), *_padding(), *_trailers(), *_limits(), *_messages()]
