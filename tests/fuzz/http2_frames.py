"""Makes the bytes of HTTP/2 clients for the fuzzer: valid sessions, and sessions with damaged frames.

A session is a list of units. A unit is one frame, or a head with its CONTINUATION frames. Most fields do not use the
changing table of HPACK, so most units stay valid when others are missing.
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

from tests.support.clients.frames import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY,
    PRIORITY_UPDATE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    WITH_PRIORITY,
    frame,
)

TYPES = (*range(11), PRIORITY_UPDATE, 99)
_GET, _POST, _PATH, _HTTPS = b"\x82", b"\x83", b"\x84", b"\x87"


def literal(name: bytes, value: bytes) -> bytes:
    """Return a field that HPACK does not store in a table. Its name and its value have fewer than 127 bytes each."""
    return b"\x00%c%b%c%b" % (len(name), name, len(value), value)


_AUTHORITY = literal(b":authority", b"a.example")
_REQUESTS = (_GET + _PATH + _HTTPS + _AUTHORITY, _POST + _PATH + _HTTPS + _AUTHORITY)
_FIELDS = (
    literal(b"accept", b"*/*"),
    literal(b"cookie", b"a=1"),
    literal(b"cookie", b""),
    literal(b"host", b"a.example"),
    literal(b"priority", b"u=1, i"),
    literal(b"priority", b"u=9;x=,,i=?0"),
    literal(b"te", b"trailers"),
    literal(b"expect", b"100-continue"),
    literal(b"x", b"y" * 120),
    b"\x40\x01k\x01v",  # the table keeps it
)
_BAD_FIELDS = (
    literal(b"Upper", b"x"),
    literal(b"connection", b"close"),
    literal(b"transfer-encoding", b"chunked"),
    literal(b":path", b"/twice"),
    literal(b"content-length", b"7"),
    literal(b"x", b"\r\n"),
    literal(b"", b""),
    b"\xbe",  # the first entry of the table, if there is one
    b"\x3f\xff\xff\xff\xff\x7f",
    b"\x00\x7f",
)


def pick[T](rng: Random, items: Sequence[T]) -> T:
    """Return one of the items. `Random.choice` takes three times as long."""
    return items[int(rng.random() * len(items))]


@dataclass(slots=True)
class Sent:
    """What the client of a valid session sent on one stream."""

    content: int = 0
    ended: bool = False
    reset: bool = False


@dataclass(slots=True)
class Conversation:
    """The units of a session, and what they mean if all of them arrive as they are."""

    units: list[bytes] = field(default_factory=list)
    streams: dict[int, Sent] = field(default_factory=dict)


def converse(rng: Random) -> Conversation:
    """Return a valid session. Its client uses at most 8 streams, and its content never uses up the credit."""
    talk = Conversation([PREFACE + frame(SETTINGS, 0, 0, b""), frame(SETTINGS, 1, 0, b"")])
    running: list[int] = []
    latest = -1
    for _ in range(rng.randrange(3, 25)):
        choice = rng.random()
        if (choice < 0.35 or not running) and len(talk.streams) < 8:
            latest += 2
            ended = rng.random() < 0.5
            talk.streams[latest] = Sent(ended=ended)
            talk.units.append(_head(rng, latest, pick(rng, _REQUESTS), ended))
            if not ended:
                running.append(latest)
        elif choice < 0.8 and running:
            number = pick(rng, running)
            talk.units.append(_go_on(rng, number, talk.streams[number]))
            if talk.streams[number].ended or talk.streams[number].reset:
                running.remove(number)
        else:
            talk.units.append(_aside(rng, max(latest, 1)))
    return talk


def _head(rng: Random, stream: int, block: bytes, ended: bool) -> bytes:
    block += b"".join(rng.sample(_FIELDS, int(rng.random() * 4)))
    flags = END_STREAM if ended else 0
    if rng.random() < 0.1:
        flags |= WITH_PRIORITY
        block = b"\0\0\0\0\x10" + block
    if rng.random() < 0.1:
        flags |= PADDED
        block = b"\x05" + block + b"\0" * 5
    elif rng.random() < 0.2:
        at, last = rng.randrange(6, len(block)), rng.randrange(6, len(block))
        at, last = min(at, last), max(at, last)
        return (
            frame(HEADERS, flags, stream, block[:at])
            + frame(CONTINUATION, 0, stream, block[at:last])
            + frame(CONTINUATION, END_HEADERS, stream, block[last:])
        )
    return frame(HEADERS, flags | END_HEADERS, stream, block)


def _go_on(rng: Random, stream: int, sent: Sent) -> bytes:
    """Return content, its end, trailer fields or a reset."""
    choice = rng.random()
    if choice < 0.1:
        sent.reset = True
        return frame(RST_STREAM, 0, stream, b"\0\0\0\x08")
    sent.ended = choice < 0.4
    if choice < 0.2:
        return frame(HEADERS, END_STREAM | END_HEADERS, stream, literal(b"checksum", b"1"))
    size = pick(rng, (0, 1, 1, 2, 100, 3000))
    flags = END_STREAM if sent.ended else 0
    sent.content += size
    if choice > 0.9:
        return frame(DATA, flags | PADDED, stream, b"\x03" + b"x" * size + b"\0\0\0")
    return frame(DATA, flags, stream, b"x" * size)


def _aside(rng: Random, stream: int) -> bytes:
    """Return a frame that belongs to no request and no content."""
    choice = int(rng.random() * 8)
    if choice == 0:
        return frame(PING, 0, 0, b"12345678")
    if choice == 1:
        return frame(SETTINGS, 0, 0, struct.pack(">HI", 4, pick(rng, (0, 1, 65535, 1 << 20))))
    if choice == 2:
        return frame(SETTINGS, 0, 0, struct.pack(">HIHI", 1, pick(rng, (0, 100, 4096)), 5, 16384))
    if choice == 3:
        return frame(PRIORITY, 0, stream, b"\0\0\0\0\x10")
    if choice < 6:
        number = pick(rng, (stream, stream + 2, stream + 8))
        return frame(PRIORITY_UPDATE, 0, 0, struct.pack(">I", number) + pick(rng, (b"u=0", b"i", b"")))
    if choice == 6:
        return frame(99, 255, stream, b"unknown")
    return frame(WINDOW_UPDATE, 0, pick(rng, (0, stream)), struct.pack(">I", pick(rng, (1, 1000, 100_000))))


# ---- damage

DAMAGES = (
    "cut",
    "missing",
    "repeated",
    "moved",
    "flipped",
    "replaced",
    "retyped",
    "renumbered",
    "bad fields",
    "random",
)


def damage(rng: Random, units: list[bytes]) -> str:
    """Damage one of the units after the preface. Returns the kind of the damage."""
    kind = pick(rng, DAMAGES)
    at = rng.randrange(1, len(units))
    unit = bytearray(units[at])
    if kind == "cut":
        units[at] = bytes(unit[: rng.randrange(len(unit)) or 1])
    elif kind == "missing":
        del units[at]
    elif kind == "repeated":
        units[at:at] = [units[at]] * pick(rng, (1, 2, 150))
    elif kind == "moved":
        units.insert(rng.randrange(1, len(units)), units.pop(at))
    elif kind == "flipped":
        unit[rng.randrange(len(unit))] ^= 1 << int(rng.random() * 8)
        units[at] = bytes(unit)
    elif kind == "replaced":
        payload = rng.randbytes(pick(rng, (0, 1, 4, 5, 8, 30)))
        units[at] = frame(pick(rng, TYPES), int(rng.random() * 256), int(rng.random() * 20), payload)
    elif kind == "retyped":
        unit[3:4] = bytes([pick(rng, TYPES)])
        units[at] = bytes(unit)
    elif kind == "renumbered":
        unit[5:9] = pick(rng, (0, 1, 2, 3, 99, 2**31 - 1, 2**32 - 1)).to_bytes(4, "big")
        units[at] = bytes(unit)
    elif kind == "bad fields":
        number = pick(rng, (1, 3, 99))
        block = pick(rng, (*_REQUESTS, b"")) + pick(rng, _BAD_FIELDS) + pick(rng, (*_FIELDS, b""))
        units.insert(at, frame(HEADERS, END_HEADERS | int(rng.random() * 2), number, block))
    else:
        units.insert(at, rng.randbytes(rng.randrange(1, 40)))
    return kind
