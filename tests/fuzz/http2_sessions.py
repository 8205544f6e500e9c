"""`python -m tests.fuzz.http2_sessions`: sessions of HTTP/2 in memory, with damaged frames and calls in any order.

The seed and the number of an input determine the input. In a valid session, the test responds to all requests. In a
damaged one, the test cuts, repeats, moves or changes frames, and calls any method with any number. These rules must
hold:
- a session sends whole frames, and reports each request, each end and each reset at most once and in this order;
- only ConnectionError comes out of `feed`, and nothing comes out of the other methods;
- in a valid session, all responses arrive, all content was taken, and the client has its credit back;
- nothing stays in a session whose streams are closed.

`tests.fuzz.sanitized` runs this with the sanitizers for addresses and undefined behaviour.
"""

import sys
from functools import lru_cache
from random import Random

from balancer.protocols.http2.session import CLOSED, DATA, MALFORMED, REQUEST, TOO_LARGE, Session
from tests.fuzz.findings import check
from tests.fuzz.http2_frames import Conversation, converse, damage, pick
from tests.fuzz.numbered import Campaign
from tests.support.clients.frames import GOAWAY, RST_STREAM, WINDOW_UPDATE, frame

VALID = 0.2
VARIANTS = 10  # inputs made of the same session, because making one costs more than damaging it
CREDIT = 100_000
CONNECTION_CREDIT = 150_000
HEADS = (b"HTTP/1.1 200 OK\r\nA: b\r\n\r\n", b"HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\ncontent")
INTERIM = b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n"
NUMBERS = (1, 1, 3, 3, 5, 7, 9, 0, -1, 2, 99, 2**31 + 1, 2**32 + 1, 2**70)


class Watched:
    """A session, and what it has reported and sent."""

    def __init__(self, *limits: int) -> None:
        self.session = Session(*limits)
        check(self.session.unread == 0, "the last session left something")
        self.begun: dict[int, bool] = {}  # by number: whether the stream is still open
        self.credit = 0
        self.ended: set[int] = set()  # the streams whose response is complete
        self.reset: set[int] = set()
        self.left = False  # the session sent a GOAWAY frame

    def feed(self, data: bytes) -> bool:
        """Give the session bytes of the client. Returns False if it ended the connection."""
        try:
            events = self.session.feed(data)
        except ConnectionError as error:
            check(0 < error.args[0] < 14, f"the error code {error.args}")
            return False
        self._note(events)
        return True

    def _note(self, events: list[tuple[int, int, bytes | int | None]]) -> None:
        for kind, number, value in events:
            if kind in (REQUEST, TOO_LARGE):
                check(number > max(self.begun, default=0), f"request {number} comes after {self.begun}")
                check(isinstance(value, bytes) and value.endswith(b"\r\n\r\n"), f"the head {value!r}")
                self.begun[number] = True
            elif kind in (CLOSED, MALFORMED) and number not in self.begun:
                self.begun[number] = False  # reset in the same read, or never reported as a request
            else:
                check(self.begun[number], f"event {kind} for the closed stream {number}")
                self.begun[number] = kind == DATA

    def pull(self, most: int) -> int:
        """Read what the session sends."""
        data = self.session.pull(most)
        at = 0
        while at < len(data):
            size, kind, flags = int.from_bytes(data[at : at + 3], "big"), data[at + 3], data[at + 4]
            number = int.from_bytes(data[at + 5 : at + 9], "big")
            at += 9 + size
            if kind == WINDOW_UPDATE and number == 0:
                self.credit += int.from_bytes(data[at - 4 : at], "big")
            elif kind < 2 and flags & 1:
                self.ended.add(number)
            elif kind == RST_STREAM:
                self.reset.add(number)
            elif kind == GOAWAY:
                self.left = True
        check(at == len(data), "a part of a frame was sent")
        self._note(self.session.take_late())
        return len(data)


def _perhaps_compact(rng: Random) -> None:
    if rng.random() < 0.1:
        Session.compact_idle(0, 10)


# ---- valid sessions


def judge_valid(rng: Random, talk: Conversation) -> str:
    """Serve all requests of a valid session. Raises FindingError."""
    watched = Watched(8, CREDIT, CONNECTION_CREDIT, 4000, 50)
    session = watched.session
    content: dict[int, int] = {}
    waiting: list[int] = []
    data = b"".join(talk.units)
    at = 0
    while at < len(data) or waiting:
        if at < len(data):
            step = pick(rng, (1, 9, 50, 1000, 5000))
            check(watched.feed(data[at : at + step]), "a valid session ended")
            at += step
            if at >= len(data):  # the client reads all that follows
                watched.feed(_windows(talk))
            waiting += [number for number, is_open in watched.begun.items() if is_open and number not in content]
        if at >= len(data):
            waiting = [number for number in waiting if talk.streams[number].ended or talk.streams[number].reset]
        _perhaps_compact(rng)
        for number in waiting[:]:
            part, last = session.take(number)
            content[number] = content.get(number, 0) + len(part)
            if (last or not watched.begun[number]) and rng.random() < 0.7:
                waiting.remove(number)
                _serve(rng, session, number)
        watched.pull(pick(rng, (1, 1000, 100_000)))
    session.end(0)
    while watched.pull(100_000):
        pass
    for number, sent in talk.streams.items():
        if not sent.reset and sent.ended:
            check(content[number] == sent.content, f"{content[number]} bytes of {sent.content} arrived on {number}")
            check(number in watched.ended and number not in watched.reset, f"the response on {number} is missing")
    used = sum(sent.content for sent in talk.streams.values()) - (watched.credit - CONNECTION_CREDIT + 65535)
    check(used < CONNECTION_CREDIT / 2, f"the client has lost credit for {used} bytes")
    check(session.unsent == 0, "something was not sent")
    check(session.over or any(not sent.ended and not sent.reset for sent in talk.streams.values()), "a stream stays")
    return "valid"


def _windows(talk: Conversation) -> bytes:
    size = (1 << 24).to_bytes(4, "big")
    return b"".join(frame(WINDOW_UPDATE, 0, number, size) for number in (0, *talk.streams))


def _serve(rng: Random, session: Session, number: int) -> None:
    head, rest = pick(rng, HEADS), b"x" * pick(rng, (0, 1, 40_000))
    trailers = pick(rng, (b"", b"", b"Sum: 1\r\n"))
    if rng.random() < 0.2:
        session.respond(number, INTERIM, b"", False, b"")
    if rng.random() < 0.5:
        session.respond(number, head, rest, True, trailers)
    else:
        session.respond(number, head, b"", False, b"")
        session.send(number, rest, False, b"")
        session.send(number, b"", True, trailers)


# ---- damaged sessions


def judge_damaged(rng: Random, talk: Conversation) -> str:
    """Damage a session, and call any method between its frames. Raises FindingError."""
    limits = pick(rng, (1, 8, 100)), pick(rng, (0, 1000, CREDIT)), pick(rng, (0, CONNECTION_CREDIT))
    watched = Watched(*limits, pick(rng, (100, 4000)), pick(rng, (3, 50)))
    units = talk.units[:]
    kind = damage(rng, units)
    if rng.random() < 0.3:
        damage(rng, units)
    alive = True
    for unit in units:
        at = rng.randrange(len(unit) + 1) if rng.random() < 0.2 else len(unit)
        alive = watched.feed(unit[:at]) and (at == len(unit) or watched.feed(unit[at:]))
        if not alive:
            break
        for _ in range(int(rng.random() * 4)):
            _call(rng, watched)
    for number in watched.begun:
        watched.session.reset(number, 8)
    check(not alive or watched.session.unsent == 0, "content of closed streams stays")
    while watched.pull(100_000):
        pass
    end = "refused" if not alive else "ended" if watched.left else "open"
    return f"{kind}: {end}"


def _call(rng: Random, watched: Watched) -> None:
    session = watched.session
    number = pick(rng, NUMBERS)
    _perhaps_compact(rng)
    choice = int(rng.random() * 12)
    if choice < 3:
        watched.pull(pick(rng, (0, 1, 20_000, 100_000)))
    elif choice < 5:
        session.take(number)
    elif choice < 7:
        last = rng.random() < 0.5
        session.respond(number, pick(rng, (*HEADS, INTERIM)), b"x" * pick(rng, (0, 100, 40_000)), last, b"")
    elif choice < 9:
        session.send(number, b"x" * pick(rng, (0, 100, 40_000)), rng.random() < 0.5, pick(rng, (b"", b"A: b\r\n")))
    elif choice == 9:
        session.reset(number, pick(rng, (0, 8, 2**32 - 1)))
    elif choice == 10:
        for read in (session.trailers, session.queued):
            read(number)
        for count in (session.stalled, session.waiting, session.counts):
            count()
    elif rng.random() < 0.2:
        (session.announce_end if rng.random() < 0.5 else lambda: session.end(0))()
    else:
        session.hold_ends(rng.random() < 0.5)
        assert session.holds in (False, True)


# ---- many of them


@lru_cache(1)
def _conversation(seed: int, number: int) -> Conversation:
    return converse(Random((seed << 65) + number))


def judge(seed: int, number: int) -> str:
    """Make and run the input with this number. Returns its label. Raises FindingError or any other exception that
    occurs.
    """
    rng = Random((seed << 64) + number)
    talk = _conversation(seed, number // VARIANTS)
    return judge_valid(rng, talk) if rng.random() < VALID else judge_damaged(rng, talk)


CAMPAIGN = Campaign("tests.fuzz.http2_sessions", judge)

if __name__ == "__main__":
    sys.exit(CAMPAIGN.main(__doc__))
