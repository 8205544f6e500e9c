"""Makes the bytes of HTTP/2 backends for the fuzzer: valid sessions, and frames that no backend may send.

Units are as in `http2_frames`, whose `damage` works on them too.
"""

import struct
from dataclasses import dataclass, field
from random import Random

from balancer.protocols.http2.client_session import COMPLETE, OPEN
from balancer.protocols.http2.session import REFUSED_STREAM
from tests.fuzz.http2_frames import literal, pick
from tests.support.clients.frames import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    frame,
)

STREAMS = 4
_CONTENT = Random(1).randbytes(4000)
_FIELDS = ((b"content-type", b"application/grpc"), (b"set-cookie", b"a=1"), (b"empty", b""), (b"x", b"y" * 120))
_STATUSES = (b"200", b"200", b"200", b"404", b"204", b"304", b"503")
_WRONG_FIELDS = (
    *((b":status", status) for status in (b"200", b"101", b"100", b"205", b"099", b"20", b"2x0")),
    *((b"content-length", length) for length in (b"0", b"1", b"01", b"-1", b"1, 1", b"9" * 19)),
    (b"transfer-encoding", b"chunked"),
    (b"connection", b"close"),
    (b"Upper", b"x"),
    (b"a b", b"x"),
    (b"a:b", b"x"),
    (b"x", b"1\r\ncontent-length: 5"),
    (b"x", b"1\n"),
    (b"x", b"\0"),
    (b"x", b" 1"),
    (b"", b"x"),
    (b":path", b"/"),
)


@dataclass(slots=True)
class Response:
    """What the backend of a valid session sent on one stream. `lines` begin the final head."""

    method: bytes
    status: bytes = b""
    lines: bytes = b""
    interims: int = 0
    length: int | None = None
    content: bytes = b""
    trailers: bytes = b""
    state: int = OPEN


@dataclass(slots=True)
class Script:
    """The units of a session. The unit at an index needs `needs[index]` requests before it."""

    units: list[bytes] = field(default_factory=list)
    needs: list[int] = field(default_factory=list)
    responses: dict[int, Response] = field(default_factory=dict)

    def add(self, unit: bytes) -> None:
        self.units.append(unit)
        self.needs.append(len(self.responses))


def setting(name: int, value: int) -> bytes:
    return frame(SETTINGS, 0, 0, struct.pack(">HI", name, value))


def goaway(last: int, code: int = 0) -> bytes:
    return frame(GOAWAY, 0, 0, struct.pack(">II", last, code))


def write_script(rng: Random) -> Script:
    """Return a valid session. Its backend allows all streams, and its content never uses up the credit."""
    script = Script()
    script.add(setting(3, pick(rng, (STREAMS, 100))))
    script.add(frame(SETTINGS, ACK))
    responses, is_leaving = script.responses, False
    for _ in range(rng.randrange(3, 14)):
        choice = rng.random()
        running = [number for number, response in responses.items() if response.state == OPEN]
        if (choice < 0.15 or not running) and len(responses) < STREAMS and not is_leaving:
            responses[2 * len(responses) + 1] = Response(pick(rng, (b"GET", b"POST", b"POST", b"HEAD")))
        elif choice < 0.85 and running:
            number = pick(rng, running)
            script.add(_go_on(rng, number, responses[number]))
        elif choice > 0.97 and not is_leaving:
            is_leaving, last = True, pick(rng, (0, *responses))
            script.add(pick(rng, (b"", goaway(2**31 - 1))) + goaway(last, pick(rng, (0, 11))))
            for number in running:
                responses[number].state = REFUSED_STREAM if number > last else OPEN
        elif running:
            script.add(_aside(rng, pick(rng, running)))
    return script


def _headers(rng: Random, stream: int, block: bytes, flags: int) -> bytes:
    choice = rng.random()
    if choice < 0.1:
        return frame(HEADERS, flags | END_HEADERS | PADDED, stream, b"\2" + block + b"\0\0")
    if choice < 0.25:
        at = rng.randrange(len(block) + 1)
        return frame(HEADERS, flags, stream, block[:at]) + frame(CONTINUATION, END_HEADERS, stream, block[at:])
    return frame(HEADERS, flags | END_HEADERS, stream, block)


def _go_on(rng: Random, stream: int, response: Response) -> bytes:
    """Return the next frame of a response."""
    choice = rng.random()
    if choice < 0.08:
        response.state = pick(rng, (0, 2, REFUSED_STREAM, 8, 2**32 - 1))
        return frame(RST_STREAM, 0, stream, struct.pack(">I", response.state))
    if not response.status:
        if choice < 0.2:
            response.interims += 1
            return _headers(rng, stream, literal(b":status", b"103"), 0)
        return _final_head(rng, stream, response)
    missing = None if response.length is None else response.length - len(response.content)
    if choice < 0.3 and not missing:
        response.state, response.trailers = COMPLETE, b"grpc-status: 0\r\n"
        return _headers(rng, stream, literal(b"grpc-status", b"0"), END_STREAM)
    size = pick(rng, (0, 1, 2, 100, 3000))
    size = size if missing is None else min(size, missing)
    start = rng.randrange(1000)
    content, flags = _CONTENT[start : start + size], 0
    response.content += content
    if choice < 0.6 and missing in (None, size):
        response.state, flags = COMPLETE, END_STREAM
    if rng.random() < 0.1:
        return frame(DATA, flags | PADDED, stream, b"\3" + content + b"\0\0\0")
    return frame(DATA, flags, stream, content)


def _final_head(rng: Random, stream: int, response: Response) -> bytes:
    response.status = pick(rng, _STATUSES)
    fields = rng.sample(_FIELDS, int(rng.random() * 3))
    if response.status != b"204" and rng.random() < 0.4:
        response.length = pick(rng, (0, 1, 2, 100))
        fields.append((b"content-length", b"%d" % response.length))
    if response.method == b"HEAD" or response.status in (b"204", b"304"):
        response.length = 0
    if not response.length and rng.random() < 0.25:
        response.state = COMPLETE
    response.lines = b"".join(b"%b: %b\r\n" % each for each in fields)
    block = b"".join(literal(*each) for each in ((b":status", response.status), *fields))
    if rng.random() < 0.2:
        block += b"\x40\x01k\x01v\xbe"  # the table keeps this field, and then supplies it
        response.lines += b"k: v\r\n" * 2
    return _headers(rng, stream, block, END_STREAM if response.state == COMPLETE else 0)


def _aside(rng: Random, stream: int) -> bytes:
    choice = int(rng.random() * 5)
    if choice == 0:
        return frame(PING, 0, 0, b"12345678")
    if choice == 1:
        return setting(4, pick(rng, (0, 1, 65535, 1 << 20)))
    if choice == 2:
        return setting(1, pick(rng, (0, 4096)))
    if choice == 3:
        return frame(99, 255, stream, b"unknown")
    return frame(WINDOW_UPDATE, 0, pick(rng, (0, stream)), struct.pack(">I", pick(rng, (1, 100_000))))


def surprise(rng: Random) -> bytes:
    """Return well-formed frames that are wrong or awkward in a session. Random damage would rarely make them."""
    stream, choice = pick(rng, (1, 1, 3, 5)), rng.random()
    if choice < 0.45:
        block = pick(rng, (b"\x88", b"\x88", b"")) + literal(*pick(rng, _WRONG_FIELDS))  # 0x88 is the status 200
        return _headers(rng, stream, block, int(rng.random() * 2))
    if choice < 0.6:
        return setting(3, pick(rng, (0, 1, 2**32 - 1)))
    if choice < 0.75:
        return goaway(pick(rng, (0, 1, 2, 3, 2**31 - 1)), pick(rng, (0, 1, 2**32 - 1)))
    if choice < 0.82:
        return frame(PUSH_PROMISE, END_HEADERS, stream, b"\0\0\0\2\x82\x84\x87" + literal(b":authority", b"a"))
    if choice < 0.92:
        return frame(DATA, 0, stream, _CONTENT) * pick(rng, (1, 20))
    if choice < 0.99:
        return frame(HEADERS, END_HEADERS, stream, literal(b":status", b"100")) * 25
    return frame(PING, 0, 0, b"12345678") * 1100
