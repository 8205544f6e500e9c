"""How a connection begins, and frames of any type (RFC 9113 sections 3 to 5)."""

from tests.conformance.http2.build import OK, START, case, fault, forwarded
from tests.conformance.http2.frames import (
    CANCEL,
    FRAME_SIZE_ERROR,
    PROTOCOL_ERROR,
    SETTINGS_ACK,
    STREAM_CLOSED,
    block,
    data,
    get,
    in_frames,
    number,
    post,
    pseudo,
    settings,
)
from tests.conformance.http2.model import (
    AwaitEnd,
    AwaitSettings,
    ConnectionFault,
    Http2Case,
    Response,
    Sent,
)
from tests.conformance.model import AwaitOrigin, Partial, Send
from tests.support.clients.frames import (
    CONTINUATION,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    frame,
)

_PREFACE = "4.5/9113-3.4-preface"
_FRAME = "4.5/9113-4.1-frame"
_SIZE = "4.5/9113-4.2-size"
_BLOCK = "4.5/9113-4.3-block"
_STATES = "4.5/9113-5.1-states"
_NUMBERS = "4.5/9113-5.1.1-numbers"
_PRIORITY = "4.5/9113-5.3-priority"

_GET = block(pseudo())
_TWO_LINES = [*pseudo(), ("x-a", "1"), ("x-b", "2")]


def _preface() -> list[Http2Case]:
    return [
        case("preface", _PREFACE, get(), forwarded()),
        case("preface-settings-answered", _PREFACE, get(), forwarded(), (OK, Sent(SETTINGS_ACK))),
        case("preface-then-wait", _PREFACE, (AwaitSettings(), Send(SETTINGS_ACK + get())), forwarded()),
        fault("preface-without-settings", _PREFACE, PREFACE + get(), bare=True),
        fault("preface-then-ping", _PREFACE, PREFACE + frame(PING, 0, 0, bytes(8)), bare=True),
        fault("preface-then-ack", _PREFACE, PREFACE + SETTINGS_ACK + get(), bare=True),
        fault("preface-twice", _PREFACE, START + PREFACE, PROTOCOL_ERROR, FRAME_SIZE_ERROR, bare=True),
    ]


def _frames() -> list[Http2Case]:
    unknown = frame(0x20, 0xFF, 0, b"anything")
    return [
        case("unknown-frame", _FRAME, unknown + get(), forwarded()),
        case("unknown-frame-on-stream", _FRAME, frame(0xFE, 1, 1, b"x") + get(), forwarded()),
        case("unknown-frame-empty", _FRAME, frame(0xB0) + get(), forwarded()),
        case(
            "unknown-frame-in-request",
            _FRAME,
            post() + frame(0x20, 0, 1, b"x") + data(b"hello"),
            forwarded("POST /in HTTP/1.1", body=b"hello", framing="chunked"),
        ),
        fault("unknown-frame-in-block", f"{_FRAME} {_BLOCK}", frame(HEADERS, END_STREAM, 1, _GET) + unknown),
        case("unknown-flags", _FRAME, frame(PING, 0x16, 0, b"12345678") + get(), forwarded()),
        case("unknown-flags-headers", _FRAME, frame(HEADERS, 0xD2 | 5, 1, _GET), forwarded()),
        case("reserved-bit", _FRAME, frame(HEADERS, 5, 2**31 + 1, _GET), forwarded()),
        case("altsvc-from-client", _FRAME, frame(0x0A, 0, 0, b"\0\1ab") + get(), forwarded()),
        case("origin-from-client", _FRAME, frame(0x0C, 0, 0, b"\0\1a") + get(), forwarded()),
        fault(
            "too-long-data", _SIZE, post() + frame(0, 1, 1, bytes(16_385)), FRAME_SIZE_ERROR, splits=False, raced=True
        ),
        fault("too-long-headers", _SIZE, frame(HEADERS, 5, 1, bytes(16_385)), FRAME_SIZE_ERROR, splits=False),
        fault("too-long-unknown", _SIZE, frame(0x20, 0, 0, bytes(16_385)), FRAME_SIZE_ERROR, splits=False),
        fault("too-long-settings", _SIZE, frame(SETTINGS, 0, 0, bytes(16_386)), FRAME_SIZE_ERROR, splits=False),
        case(
            "longest-data",
            _SIZE,
            post() + data(bytes(16_384)),
            forwarded("POST /in HTTP/1.1", body=bytes(16_384), framing="chunked"),
            splits=False,
        ),
        *(
            fault(
                f"wrong-size-{name}", _SIZE, get() + frame(kind, 0, stream, bytes(size)), FRAME_SIZE_ERROR, raced=True
            )
            for name, kind, stream, size in (
                ("ping-short", PING, 0, 7),
                ("ping-long", PING, 0, 9),
                ("ping-empty", PING, 0, 0),
                ("reset-short", RST_STREAM, 1, 3),
                ("reset-long", RST_STREAM, 1, 5),
                ("settings", SETTINGS, 0, 5),
                ("window-short", WINDOW_UPDATE, 0, 3),
                ("window-long", WINDOW_UPDATE, 0, 5),
                ("window-stream", WINDOW_UPDATE, 1, 3),
                ("goaway", GOAWAY, 0, 7),
            )
        ),
        fault("headers-priority-cut", _SIZE, frame(HEADERS, 5 | WITH_PRIORITY, 1, bytes(4)), FRAME_SIZE_ERROR),
    ]


def _blocks() -> list[Http2Case]:
    long = [*pseudo(), *((f"x-{n}", "v" * 50) for n in range(20))]
    lines = [f"x-{n}: {'v' * 50}" for n in range(20)]
    first = frame(HEADERS, END_STREAM, 1, _GET[:2])
    return [
        case("continued", _BLOCK, in_frames(_TWO_LINES, (3,)), forwarded("GET / HTTP/1.1", "x-a: 1", "x-b: 2")),
        case("continued-7", _BLOCK, in_frames(long, (9, 1, 30, 100, 100, 1)), forwarded("GET / HTTP/1.1", *lines)),
        case("continued-empty-first", _BLOCK, in_frames(pseudo(), (0,)), forwarded()),
        case("continued-empty-last", _BLOCK, in_frames(pseudo(), (len(_GET),)), forwarded()),
        case("continued-empty-middle", _BLOCK, in_frames(pseudo(), (2, 0, 0)), forwarded()),
        case(
            "continued-with-body",
            _BLOCK,
            in_frames(pseudo("POST", "/in"), (3, 2), end=False) + data(b"hello"),
            forwarded("POST /in HTTP/1.1", body=b"hello", framing="chunked"),
        ),
        fault("block-broken-by-priority", _BLOCK, first + frame(PRIORITY, 0, 1, bytes(5))),
        fault("block-broken-by-data", _BLOCK, first + data(b"x")),
        fault("block-broken-by-ping", _BLOCK, first + frame(PING, 0, 0, bytes(8))),
        fault("block-broken-by-settings", _BLOCK, first + settings()),
        fault("block-broken-by-headers", _BLOCK, first + get()),
        fault("block-broken-by-other-headers", _BLOCK, first + get(stream=3)),
        fault("block-of-other-stream", _BLOCK, first + frame(CONTINUATION, END_HEADERS, 3, _GET[2:])),
        fault("continuation-alone", _BLOCK, frame(CONTINUATION, END_HEADERS, 1, _GET)),
        fault("continuation-after-end", _BLOCK, get() + frame(CONTINUATION, END_HEADERS, 1, _GET), raced=True),
        fault(
            "continuation-after-two", _BLOCK, in_frames(_TWO_LINES, (3,)) + frame(CONTINUATION, 4, 1, _GET), raced=True
        ),
        fault(
            "continuation-after-data",
            _BLOCK,
            post() + data(b"x", end=False) + frame(CONTINUATION, 4, 1, _GET),
            raced=True,
        ),
        fault("continuation-on-0", _BLOCK, first + frame(CONTINUATION, END_HEADERS, 0, _GET[2:])),
    ]


_UPLOAD = Partial(forwarded("POST /in HTTP/1.1", framing="chunked").head)


def _states() -> list[Http2Case]:
    answered = (Send(get()), AwaitEnd())
    reset = frame(RST_STREAM, 0, 1, number(CANCEL))
    begun = (Send(post()), AwaitOrigin(b"POST /in"))
    closed = (STREAM_CLOSED, PROTOCOL_ERROR)
    return [
        fault("idle-data", _STATES, data(b"x")),
        fault("idle-reset", _STATES, frame(RST_STREAM, 0, 1, number(CANCEL))),
        fault("idle-window", _STATES, frame(WINDOW_UPDATE, 0, 1, number(100))),
        fault("idle-later-stream", _STATES, get() + data(b"x", stream=5), PROTOCOL_ERROR, raced=True),
        case("idle-priority", _STATES, frame(PRIORITY, 0, 1, b"\0\0\0\0\x10") + get(), forwarded()),
        case("ended-window", _STATES, get() + frame(WINDOW_UPDATE, 0, 1, number(100)), forwarded()),
        case("ended-priority", _STATES, get() + frame(PRIORITY, 0, 1, b"\0\0\0\0\x10"), forwarded()),
        case("ended-data", _STATES, get() + data(b"x"), (), ConnectionFault((STREAM_CLOSED,)), raced=True),
        case("ended-headers", _STATES, get() + get(), (), ConnectionFault((STREAM_CLOSED,)), raced=True),
        case("closed-data", _STATES, (*answered, Send(data(b"x"))), forwarded(), (OK, ConnectionFault(closed))),
        case("closed-headers", _STATES, (*answered, Send(get())), forwarded(), (OK, ConnectionFault(closed))),
        case("closed-window", _STATES, (*answered, Send(frame(WINDOW_UPDATE, 0, 1, number(9)))), forwarded()),
        case("closed-reset", _STATES, (*answered, Send(reset)), forwarded()),
        case("closed-priority", _STATES, (*answered, Send(frame(PRIORITY, 0, 1, b"\0\0\0\0\x10"))), forwarded()),
        case("reset-before-answer", _STATES, (*begun, Send(reset)), _UPLOAD, ()),
        case("reset-then-data", _STATES, (*begun, Send(reset + data(b"x"))), _UPLOAD, ConnectionFault(closed)),
        case("reset-then-headers", _STATES, (*begun, Send(reset + get())), _UPLOAD, ConnectionFault(closed)),
        case("reset-twice", _STATES, (*begun, Send(reset + reset)), _UPLOAD, ()),
        case("reset-unknown-code", _STATES, (*begun, Send(frame(RST_STREAM, 0, 1, number(0xFF)))), _UPLOAD, ()),
        fault("even-stream", _NUMBERS, get(stream=2)),
        fault("lower-stream", _NUMBERS, get(stream=5) + get(stream=3), raced=True),
        fault("stream-0-headers", _NUMBERS, frame(HEADERS, 5, 0, _GET)),
        fault("stream-0-data", _NUMBERS, frame(0, 1, 0, b"x")),
        fault("stream-0-reset", _NUMBERS, frame(RST_STREAM, 0, 0, number(CANCEL))),
        fault("stream-0-priority", _NUMBERS, frame(PRIORITY, 0, 0, b"\0\0\0\1\x10")),
        fault("stream-1-settings", _NUMBERS, frame(SETTINGS, 0, 1)),
        fault("stream-1-ping", _NUMBERS, frame(PING, 0, 1, bytes(8))),
        fault("stream-1-goaway", _NUMBERS, frame(GOAWAY, 0, 1, bytes(8))),
        case("skipped-streams", _NUMBERS, get(stream=101), forwarded(), Response(stream=101)),
        case(
            "two-streams",
            _NUMBERS,
            get(path="/1") + get(path="/2", stream=3),
            (forwarded("GET /1 HTTP/1.1"), forwarded("GET /2 HTTP/1.1")),
            (OK, Response(stream=3)),
        ),
    ]


def _priorities() -> list[Http2Case]:
    weighed = frame(HEADERS, 5 | WITH_PRIORITY, 1, b"\x80\0\0\0\xff" + _GET)
    return [
        case("priority-in-headers", _PRIORITY, weighed, forwarded()),
        case(
            "priority-in-headers-padded",
            _PRIORITY,
            frame(HEADERS, 5 | WITH_PRIORITY | PADDED, 1, b"\3\0\0\0\0\x10" + _GET + bytes(3)),
            forwarded(),
        ),
        case("priority-unknown-stream", _PRIORITY, get() + frame(PRIORITY, 0, 9, b"\0\0\0\7\x10"), forwarded()),
        case("priority-update", _PRIORITY, frame(0x10, 0, 0, number(1) + b"u=1, i") + get(), forwarded()),
        case("priority-update-invalid", _PRIORITY, frame(0x10, 0, 0, number(1) + b"u=99,,") + get(), forwarded()),
        case(
            "priority-field",
            _PRIORITY,
            get(("priority", "u=0, i")),
            forwarded("GET / HTTP/1.1", "priority: u=0, i"),
        ),
    ]


CASES = [*_preface(), *_frames(), *_blocks(), *_states(), *_priorities()]
