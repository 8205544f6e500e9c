"""`python -m tests.fuzz.http2_backends`: sessions of HTTP/2 with a backend, with damaged frames and calls in any order.

This is the counterpart of `http2_sessions` for `ClientSession`. These rules must hold:
- a session sends whole frames, and the content of a request as it was given;
- a stream reports interim heads, one head, content and an end, in this order, and nothing after its end or its reset;
- a head is refused or has the lines that it seems to have, and the content fits its framing and the window;
- a stream that the session resets by itself is reported as ended;
- in a valid session, each response arrives as it was sent;
- no method raises an exception, and the session keeps no reference to the bodies of ended streams.

`tests.fuzz.sanitized --peer backend` runs this with the sanitizers for addresses and undefined behaviour.
"""

import re
import struct
import sys
from functools import lru_cache
from random import Random

from balancer.errors import ProtocolError
from balancer.protocols.http1.response import parse_response_head
from balancer.protocols.http2.client_session import COMPLETE, OPEN, TOO_LARGE, ClientSession
from balancer.protocols.http2.session import CANCEL
from tests.fuzz.findings import FindingError, check
from tests.fuzz.http2_frames import damage, pick
from tests.fuzz.http2_responses import Script, setting, surprise, write_script
from tests.fuzz.http2_sessions import NUMBERS
from tests.fuzz.numbered import Campaign
from tests.support.clients.frames import DATA, END_STREAM, HEADERS, PREFACE, RST_STREAM, WINDOW_UPDATE, frame

VALID = 0.2
VARIANTS = 20  # inputs made of the same script, because making one costs more than damaging it
WINDOW = 65535  # applies until the backend has confirmed our settings
FRAME_BYTES = 16384
BODIES = tuple(Random(size).randbytes(size) for size in (5, 6, 100, 101, 20_000))
TRAILERS = bytes(bytearray(b"Sum: 1\r\n"))  # no constant, so that only sessions change its number of references
LINES = (b"\r\nHost: a\r\n", b"\r\nA: b\r\nConnection: x\r\nhost:a\r\nte: trailers\r\n", b"\r\n")
MANY_LINES = b"\r\nA: " + b"b" * 5000 + b"\r\nc: d" * 70 + b"\r\nHost: a\r\n"  # more than `Fields` holds in itself
_FIELD_LINES = rb"(?:[-!#$%&'*+.^_`|~0-9a-z]+: [^\r\n\0]*\r\n)*"
_IS_HEAD = re.compile(rb"HTTP/1\.1 [0-9]{3} (?:OK)?\r\n" + _FIELD_LINES + rb"\r\n").fullmatch
_ARE_TRAILERS = re.compile(_FIELD_LINES).fullmatch
_FRAME_HEAD = struct.Struct(">IBI").unpack_from
_ALL_CREDIT = setting(4, 1 << 24) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 24))


class Stream:
    """What the test gave to a stream, what the session sent on it, and what it reported."""

    given = written = head = content = trailers = b""
    is_given = is_written = is_reset = is_forgotten = False
    interims = consumed = 0
    length = -1  # that the head announces; negative without one
    state = OPEN

    def __init__(self, method: bytes) -> None:
        self.method = method


class Watched:
    def __init__(self, window: int, connection_window: int, head_bytes: int) -> None:
        self.session = ClientSession(window, connection_window, head_bytes)
        self.streams: dict[int, Stream] = {}
        self._window = window
        self._most_content = max(window, WINDOW) + FRAME_BYTES
        self._most_head = head_bytes + 50  # the status line and the framing are added
        self._has_begun = False
        self._sent = 0
        self._unreported = 0  # bytes that were fed since the last report
        self._just_reset: list[Stream] = []
        self._reset_by_session: list[Stream] = []

    def request(self, rng: Random, method: bytes) -> None:
        body, last, trailers = _body(rng) if method == b"POST" else (b"", True, b"")
        lines = MANY_LINES if rng.random() < 0.01 else pick(rng, LINES)
        number = self.session.request(method, b"http", b"/", lines, body, last, trailers)
        if number == -1:
            most = len(lines) + 64 * (lines.count(b"\n") + 4)  # each field counts 32 more, and there are pseudo-fields
            check(self.session.head_limit < most, "a head below the backend's limit was refused")
        elif number:
            check(number == 2 * len(self.streams) + 1, "a wrong number for a new stream")
            stream = self.streams[number] = Stream(method)
            stream.given, stream.is_given = bytearray(body), last
        else:
            check(self.session.over, "a session that goes on has refused a request")

    def send(self, number: int, body: bytes, last: bool, trailers: bytes) -> None:
        queued = self.session.send(number, body, last, trailers)
        stream = self.streams.get(number)
        if stream is None:
            check(queued == 0, "content waits on an unknown stream")
        elif not stream.is_given:
            stream.given, stream.is_given = stream.given + body, last
            check(queued in (0, len(stream.given) - len(stream.written)), "`send` miscounts")

    def feed(self, data: bytes) -> None:
        self._unreported += len(data)
        self.session.feed(data)

    def consume(self, number: int) -> None:
        stream = self.streams.get(number)
        self.session.refill(number, self._window)
        if stream is not None:
            stream.consumed = len(stream.content) + self._unreported  # the credit begins after all that has arrived

    def reset(self, number: int, code: int) -> None:
        self.session.reset(number, code)
        if number in self.streams:
            self.streams[number].is_reset = True
            self._just_reset.append(self.streams[number])

    def pull(self, most: int) -> None:
        data = self.session.pull(most)
        at = 0
        if data and not self._has_begun:
            check(data.startswith(PREFACE), "the preface is missing")
            self._has_begun, at = True, len(PREFACE)
        while at < len(data):
            first, flags, number = _FRAME_HEAD(data, at)
            kind, start, at = first & 255, at + 9, at + 9 + (first >> 8)
            if kind <= HEADERS:
                stream = self.streams[number]
                check(not stream.is_written and not stream.is_reset, "a frame follows the end of a request")
                stream.is_written = bool(flags & END_STREAM)
                self._sent = max(self._sent, number)
                if kind == DATA:
                    stream.written += data[start:at]
                    check(stream.given.startswith(stream.written), "a request has other content")
                if stream.is_written:
                    check(stream.is_given and stream.given == stream.written, "a request ends too early")
            elif kind == RST_STREAM and number in self.streams:
                self._reset_by_session.append(self.streams[number])
        check(at == len(data), "a part of a frame was sent")
        check(self.session.sent == self._sent, "`sent` is wrong")

    def report(self) -> None:
        self._unreported = 0
        for number, head, content, trailers, state in self.session.events():
            stream = self.streams[number]
            if stream.state != OPEN or stream.is_forgotten:
                raise FindingError(f"an event follows the end of stream {number}")
            if head:
                self._note_head(stream, head)
            if content:
                stream.content += content
                check(stream.head, "content precedes the head")
                check(not 0 <= stream.length < len(stream.content), "more content than the head announces")
                check(len(stream.content) - stream.consumed <= self._most_content, "more content than the window")
            if state == COMPLETE:
                check(stream.head and stream.length in (-1, len(stream.content)), "an incomplete response is complete")
            if trailers:
                check(state == COMPLETE and _ARE_TRAILERS(trailers) and len(trailers) < self._most_head, "bad trailers")
            check(state >= TOO_LARGE, "an unknown state")
            stream.state, stream.trailers = state, trailers
        while self._just_reset:
            self._just_reset.pop().is_forgotten = True
        while self._reset_by_session:
            stream = self._reset_by_session.pop()
            check(stream.is_reset or stream.state != OPEN, "a stream was reset, but its end is not reported")

    def _note_head(self, stream: Stream, raw: bytes) -> None:
        check(not stream.head, "a head follows the final one")
        check(len(raw) <= self._most_head, "a head is over the limit")
        length = _length_of(raw, stream.method)
        if raw[9:10] == b"1":
            stream.interims += 1
            check(stream.interims <= 21, "too many interim responses")
        else:
            stream.head, stream.length = raw, length

    def finish(self) -> None:
        """End all streams, after which the session must hold nothing of their requests."""
        for number in self.streams:
            self.reset(number, CANCEL)
        self.pull(1 << 24)
        self.report()
        check(not self.session.pending, "something cannot be sent")


@lru_cache(64)
def _length_of(raw: bytes, method: bytes) -> int:
    """Return the length of the body, or -1 if it is open or if Python refuses the head or its body."""
    check(_IS_HEAD(raw), f"the head {raw!r}")
    try:
        head = parse_response_head(raw, method)
    except ProtocolError:
        return -1
    return -1 if head.status == 205 else max(head.length, -1)


def _body(rng: Random) -> tuple[bytes, bool, bytes]:
    choice = rng.random()
    return b"" if rng.random() < 0.3 else pick(rng, BODIES), choice < 0.5, TRAILERS if choice < 0.15 else b""


def _references() -> list[int]:
    return [sys.getrefcount(each) for each in (*BODIES, TRAILERS)]


# ---- valid sessions


def judge_valid(rng: Random, script: Script) -> str:
    watched = Watched(WINDOW, 1 << 20, 4000)
    session, streams = watched.session, watched.streams
    watched.pull(1 << 24)
    for unit, needed in zip(script.units, script.needs, strict=True):
        while len(streams) < needed:
            watched.request(rng, script.responses[2 * len(streams) + 1].method)
            watched.pull(1 << 24)
        at = int(rng.random() * len(unit))
        watched.feed(unit[:at])
        choice = rng.random()
        if choice < 0.3:
            watched.report()
        elif choice < 0.5:
            watched.send(pick(rng, (1, 3, 5)), *_body(rng))
        elif choice < 0.6:
            watched.pull(pick(rng, (1, 100_000)))
        elif choice < 0.63:
            watched.reset(pick(rng, (1, 3, 5)), CANCEL)
        watched.feed(unit[at:])
    watched.feed(_ALL_CREDIT)
    watched.pull(1 << 24)
    watched.report()
    check(session.ready and not session.fault, "a valid session has failed")
    for number, stream in streams.items():
        sent = script.responses[number]
        if stream.is_reset:
            continue
        expected = sent.interims, sent.status, sent.content, sent.trailers, sent.state
        found = stream.interims, stream.head[9:12], stream.content, stream.trailers, stream.state
        check(found == expected and stream.head.partition(b"\n")[2].startswith(sent.lines), f"the response on {number}")
        if sent.state == OPEN:
            check((stream.written, stream.is_written) == (stream.given, stream.is_given), f"the request on {number}")
    watched.finish()
    session.end()
    watched.pull(1 << 24)
    check(session.over, "a stream stays")
    return "valid"


# ---- damaged sessions


def judge_damaged(rng: Random, script: Script) -> str:
    """Damage a session, and call any method between its frames."""
    references = _references()
    watched = Watched(pick(rng, (0, 1000, 100_000)), pick(rng, (WINDOW, 1 << 30)), pick(rng, (100, 4000, 4000)))
    session, units = watched.session, script.units[:]
    kind = damage(rng, units) if rng.random() < 0.6 else "surprise"
    if kind == "surprise" or rng.random() < 0.2:
        units.insert(rng.randrange(1, len(units) + 1), surprise(rng))
    for response in script.responses.values():
        watched.request(rng, response.method)
    watched.pull(1 << 24 if rng.random() < 0.95 else 100)
    for unit in units:
        at = int(rng.random() * len(unit)) if rng.random() < 0.2 else 0
        if at:
            watched.feed(unit[:at])
        while rng.random() < 0.5:
            _call(rng, watched)
        watched.feed(unit[at:])
    watched.pull(1 << 24)
    watched.report()
    end = "refused" if session.fault else "ended" if session.over else "open"
    if rng.random() < 0.5:  # the other sessions are freed with all that they hold
        watched.finish()
        check(session.over or _references() == references, "a body of an ended stream stays")
    return f"{kind}: {end}"


def _call(rng: Random, watched: Watched) -> None:
    number = pick(rng, NUMBERS)
    choice = int(rng.random() * 16)
    if choice < 4:
        watched.pull(pick(rng, (0, 1, 20_000, 100_000)))
    elif choice < 7:
        watched.report()
    elif choice < 10:
        watched.send(number, *_body(rng))
    elif choice < 12:
        watched.request(rng, pick(rng, (b"GET", b"POST")))
    elif choice < 14:
        watched.reset(number, pick(rng, (0, CANCEL, 2**32 - 1)))
    elif choice == 14 or rng.random() < 0.8:
        watched.consume(number)
        watched.session.queued(number)
    else:
        watched.session.end()


# ---- many of them


@lru_cache(1)
def _script(seed: int, number: int) -> Script:
    return write_script(Random((seed << 65) + number))


def judge(seed: int, number: int) -> str:
    """Make and run the input with this number. Returns its label. Raises FindingError or any other exception that
    occurs.
    """
    rng = Random((seed << 64) + number)
    script = _script(seed, number // VARIANTS)
    references = _references()
    label = judge_valid(rng, script) if rng.random() < VALID else judge_damaged(rng, script)
    check(_references() == references, "a freed session has left references")
    return label


CAMPAIGN = Campaign("tests.fuzz.http2_backends", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
