"""Settings, windows and the other frames of a connection (RFC 9113 sections 6.5 to 6.9)."""

from tests.conformance.build import DATE, DEFAULT_SCRIPT, reply
from tests.conformance.http2.build import OK, case, fault, forwarded
from tests.conformance.http2.frames import (
    CANCEL,
    ENABLE_PUSH,
    FLOW_CONTROL_ERROR,
    FRAME_SIZE_ERROR,
    HEADER_TABLE_SIZE,
    INITIAL_WINDOW_SIZE,
    MAX_CONCURRENT_STREAMS,
    MAX_FRAME_SIZE,
    MAX_HEADER_LIST_SIZE,
    PROTOCOL_ERROR,
    REFUSED_STREAM,
    SETTINGS_ACK,
    block,
    data,
    get,
    number,
    post,
    pseudo,
    settings,
)
from tests.conformance.http2.model import (
    AwaitContent,
    AwaitEnd,
    AwaitSettings,
    Http2Case,
    Response,
    Sent,
    StreamError,
)
from tests.conformance.model import AwaitOrigin, Partial, Send
from tests.support.clients.frames import (
    ACK,
    END_HEADERS,
    GOAWAY,
    PING,
    PREFACE,
    PUSH_PROMISE,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)

_SETTINGS = "4.5/9113-6.5-settings"
_PING = "4.5/9113-6.7-ping"
_GOAWAY = "4.5/9113-6.8-goaway"
_WINDOW = "4.5/9113-6.9-window"
_PUSH = "4.5/9113-8.4-push"
_STREAMS = "4.5/9113-5.1.2-concurrency"

_MOST = 2**31 - 1
_LARGE = b"0123456789" * 10_000
_LARGE_REPLY = reply("HTTP/1.1 200 OK", DATE, f"Content-Length: {len(_LARGE)}", body=_LARGE)


def _window(stream: int, increment: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream, number(increment))


def _set(*pairs: tuple[int, int]) -> bytes:
    """Return the first bytes of a client that sends these settings."""
    return PREFACE + settings(*pairs)


def _settings() -> list[Http2Case]:
    invalid = {
        "push-2": (ENABLE_PUSH, 2, PROTOCOL_ERROR),
        "window-too-large": (INITIAL_WINDOW_SIZE, 2**31, FLOW_CONTROL_ERROR),
        "window-largest": (INITIAL_WINDOW_SIZE, 2**32 - 1, FLOW_CONTROL_ERROR),
        "frame-too-small": (MAX_FRAME_SIZE, 16_383, PROTOCOL_ERROR),
        "frame-0": (MAX_FRAME_SIZE, 0, PROTOCOL_ERROR),
        "frame-too-large": (MAX_FRAME_SIZE, 2**24, PROTOCOL_ERROR),
    }
    valid = {
        "unknown": (0xFF, 1),
        "unknown-0": (0, 1),
        "push-0": (ENABLE_PUSH, 0),
        "push-1": (ENABLE_PUSH, 1),
        "table-0": (HEADER_TABLE_SIZE, 0),
        "table-large": (HEADER_TABLE_SIZE, 2**32 - 1),
        "window-most": (INITIAL_WINDOW_SIZE, _MOST),
        "frame-least": (MAX_FRAME_SIZE, 16_384),
        "frame-most": (MAX_FRAME_SIZE, 2**24 - 1),
        "list-size": (MAX_HEADER_LIST_SIZE, 0),
        "streams-0": (MAX_CONCURRENT_STREAMS, 0),
    }
    return [
        *(
            fault(f"settings-{name}", _SETTINGS, _set((kind, value)), code, bare=True)
            for name, (kind, value, code) in invalid.items()
        ),
        *(
            case(f"settings-{name}", _SETTINGS, _set(pair) + get(), forwarded(), (OK, Sent(SETTINGS_ACK)), bare=True)
            for name, pair in valid.items()
        ),
        case("settings-later", _SETTINGS, get() + settings((ENABLE_PUSH, 0)) + get(stream=3),
             (forwarded(), forwarded()), (OK, Response(stream=3), Sent(SETTINGS_ACK))),
        fault("settings-ack-with-payload", _SETTINGS, frame(SETTINGS, ACK, 0, bytes(6)), FRAME_SIZE_ERROR),
        case(
            "settings-last-counts",
            _SETTINGS,
            _set((INITIAL_WINDOW_SIZE, 1), (INITIAL_WINDOW_SIZE, 100)) + get(),
            forwarded(),
            bare=True,
        ),
        case("settings-many", _SETTINGS, _set(*((0x100 + n, n) for n in range(30))) + get(), forwarded(), bare=True),
    ]  # fmt: skip


def _connection_frames() -> list[Http2Case]:
    ping = b"12345678"
    goaway = frame(GOAWAY, 0, 0, bytes(8))
    promise = frame(PUSH_PROMISE, END_HEADERS, 1, number(2) + block(pseudo()))
    return [
        case("ping", _PING, frame(PING, 0, 0, ping), (), Sent(frame(PING, ACK, 0, ping))),
        case("ping-during-request", _PING, post() + frame(PING, 0, 0, ping) + data(b"x"),
             forwarded("POST /in HTTP/1.1", body=b"x", framing="chunked"), (OK, Sent(frame(PING, ACK, 0, ping)))),
        case("ping-answer-of-client", _PING, frame(PING, ACK, 0, ping) + get(), forwarded()),
        case("goaway-after-request", _GOAWAY, get() + goaway, forwarded(), probed=False),
        case("goaway-during-request", _GOAWAY,
             (Send(post()), AwaitOrigin(b"POST /in"), Send(goaway + data(b"x"))),
             forwarded("POST /in HTTP/1.1", body=b"x", framing="chunked"), probed=False),
        case("goaway-unknown-code", _GOAWAY, get() + frame(GOAWAY, 0, 0, number(0) + number(0xFF) + b"why"),
             forwarded(), probed=False),
        fault("push-promise", _PUSH, promise),
        fault("push-promise-on-request", _PUSH, post() + promise, raced=True),
    ]  # fmt: skip


def _windows() -> list[Http2Case]:
    rest = len(_LARGE) - 65_535
    return [
        case(
            "window-of-stream",
            _WINDOW,
            (Send(_window(0, 100_000) + get()), AwaitContent(1, 65_535), Send(_window(1, rest))),
            forwarded(),
            Response(body=_LARGE),
            script=_LARGE_REPLY,
            splits=False,
        ),
        case(
            "window-of-connection",
            _WINDOW,
            (
                Send(_set((INITIAL_WINDOW_SIZE, 200_000)) + get()),
                AwaitContent(1, 65_535),
                Send(_window(0, 1)),
                AwaitContent(1, 65_536),
                Send(_window(0, rest + 100)),
            ),
            forwarded(),
            Response(body=_LARGE),
            script=_LARGE_REPLY,
            splits=False,
            bare=True,
        ),
        case(
            "window-0-at-first",
            _WINDOW,
            (
                Send(_set((INITIAL_WINDOW_SIZE, 0)) + get()),
                AwaitContent(1, 0),
                Send(_window(1, 1)),
                AwaitContent(1, 1),
                Send(_window(1, 1)),
            ),
            forwarded(),
            bare=True,
            probed=False,
        ),
        case(
            "window-grows-by-settings",
            _WINDOW,
            (
                Send(_set((INITIAL_WINDOW_SIZE, 1)) + get()),
                AwaitContent(1, 1),
                Send(settings((INITIAL_WINDOW_SIZE, 9))),
            ),
            forwarded(),
            bare=True,
        ),
        case(
            "window-below-0",
            _WINDOW,
            (
                Send(_set((INITIAL_WINDOW_SIZE, 1)) + get()),
                AwaitContent(1, 1),
                Send(settings((INITIAL_WINDOW_SIZE, 0)) + _window(1, 1)),
                AwaitContent(1, 1),
                Send(settings((INITIAL_WINDOW_SIZE, 9))),
            ),
            forwarded(),
            bare=True,
        ),
    ]


def _window_errors() -> list[Http2Case]:
    overflow = _window(1, _MOST)
    return [
        fault("window-0-of-connection", _WINDOW, _window(0, 0)),
        fault("window-0-of-stream", _WINDOW, post() + _window(1, 0), raced=True),
        fault("window-too-large-of-connection", _WINDOW, _window(0, _MOST), FLOW_CONTROL_ERROR),
        case(
            "window-too-large-of-stream",
            _WINDOW,
            (Send(post()), AwaitOrigin(b"POST /in"), Send(overflow)),
            Partial(forwarded("POST /in HTTP/1.1", framing="chunked").head),
            StreamError((FLOW_CONTROL_ERROR,), or_fault=True),
            probed=False,
        ),
        case(
            "window-too-large-by-settings",
            _WINDOW,
            post() + _window(1, _MOST - 65_535) + settings((INITIAL_WINDOW_SIZE, 65_536)),
            (),
            StreamError((FLOW_CONTROL_ERROR,), or_fault=True),
            probed=False,
            raced=True,
            note="RFC 9113 asks for a connection error",
        ),
        case(
            "upload-larger-than-window",
            _WINDOW,
            (
                AwaitSettings(),
                Send(SETTINGS_ACK + post() + b"".join(data(bytes(16_000), end=False) for _ in range(4))),
                AwaitOrigin(bytes(60_000)),
                Send(b"".join(data(bytes(16_000), end=n == 3) for n in range(4))),
            ),
            forwarded("POST /in HTTP/1.1", body=bytes(128_000), framing="chunked"),
            splits=False,
        ),
        case(
            "window-of-next-stream",
            _WINDOW,
            (Send(get()), AwaitEnd(), Send(get(stream=3))),
            (forwarded(), forwarded()),
            (OK, Response(stream=3)),
        ),
    ]


def _concurrency() -> list[Http2Case]:
    bodies = [post(path=f"/{n}", stream=n) for n in (1, 3, 5)]
    heads = tuple(forwarded(f"POST /{n} HTTP/1.1", body=b"x", framing="chunked") for n in (1, 3, 5))
    ends = b"".join(data(b"x", stream=n) for n in (1, 3, 5))
    results = (OK, Response(stream=3), Response(stream=5))
    return [
        case("streams-all", _STREAMS, b"".join(bodies) + ends, heads, results, variant="http2tight"),
        case(
            "streams-one-more",
            _STREAMS,
            b"".join(bodies) + get(stream=7) + ends,
            heads,
            (*results, StreamError((REFUSED_STREAM,), 7)),
            variant="http2tight",
        ),
        fault(
            "streams-one-more-than-known",
            _STREAMS,
            (AwaitSettings(), Send(SETTINGS_ACK + b"".join(bodies) + get(stream=7))),
            PROTOCOL_ERROR,
            REFUSED_STREAM,
            variant="http2tight",
            raced=True,
        ),
        case(
            "streams-after-reset",
            _STREAMS,
            b"".join(bodies) + frame(3, 0, 5, number(CANCEL)) + get(path="/7", stream=7) + ends[:-10],
            (*heads[:2], forwarded("GET /7 HTTP/1.1")),
            (*results[:2], Response(stream=7)),
            script=DEFAULT_SCRIPT * 4,
            variant="http2tight",
            raced=True,
        ),
    ]


CASES = [*_settings(), *_connection_frames(), *_windows(), *_window_errors(), *_concurrency()]
