"""Hostile clients of HTTP/2, for `floods.py`. Each one opens a new connection as soon as the last one ended."""

import struct
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from tests.support.clients.frame_client import FrameClient, credit, reset
from tests.support.clients.frames import CONTINUATION, DATA, END_STREAM, HEADERS, PING, SETTINGS, frame
from tests.support.daemons.scripted import CutError, Talk

type Connect = Callable[[], Talk]
STREAMS: Final = 100  # that a client may have at the same time
HELD: Final = 20  # connections that a client keeps open, if its flood is to occupy memory
HELD_SECONDS: Final = 3.0
MOST_CREDIT: Final = 2**31 - 1


def _first(count: int) -> range:
    return range(1, 2 * count, 2)


def _requests(client: FrameClient, target: str, *fields: tuple[str, str]) -> bytes:
    return b"".join(client.request(stream, target, *fields) for stream in _first(STREAMS))


def _resets(connect: Connect) -> None:
    """The client resets requests that have reached a backend, and opens others."""
    with FrameClient(connect()) as client:
        for number in range(50):
            streams = range(200 * number + 1, 200 * number + 201, 2)
            client.send(b"".join(client.request(stream, "/64") for stream in streams))
            client.send(b"".join(reset(stream) for stream in streams))


def _provoked(connect: Connect) -> None:
    """The client makes errors, so that the server resets the requests."""
    with FrameClient(connect()) as client:
        for stream in _first(5000):
            client.send(client.request(stream, "/64", method="POST") + credit(stream, MOST_CREDIT))


def _repeated(data: bytes) -> Callable[[Connect], None]:
    def flood(connect: Connect) -> None:
        with FrameClient(connect()) as client:
            client.send(client.request(1, "/64", method="POST"))
            client.flood(data * (16_384 // len(data)))

    return flood


def _head_without_end(connect: Connect) -> None:
    with FrameClient(connect()) as client:
        client.send(frame(HEADERS, END_STREAM, 1, client.head("/64")))
        client.flood(frame(CONTINUATION, 0, 1, b"\x82" * 100))


def _small_fields(connect: Connect) -> None:
    """Each byte becomes a field."""
    with FrameClient(connect()) as client:
        client.send(client.request(1, "/64", ("a", "")))
        for stream in _first(10_000)[1:]:
            client.send(frame(HEADERS, 5, stream, client.head("/64", ("a", "")) + b"\xbe" * 10_000))


def _large_heads(connect: Connect) -> None:
    """Each head has 60 KiB, and takes a few bytes."""
    with FrameClient(connect()) as client:
        for number in range(1000):
            client.send(client.request(2 * number + 1, "/64", *[("a", "v" * 3000)] * 20))


def _credit_of_one_byte(connect: Connect) -> None:
    with FrameClient(connect(), window=0) as client:
        client.send(_requests(client, "/1m"))
        client.flood(b"".join(credit(stream, 1) for stream in _first(STREAMS)))


def _held(window: int) -> Callable[[Connect], None]:
    """The client asks for much and reads nothing. With a `window`, it gives credit and does not read its socket."""

    def flood(connect: Connect) -> None:
        clients = []
        for _ in range(HELD):
            client = FrameClient(connect(), window)
            clients.append(client)
            if window:
                client.send(credit(0, MOST_CREDIT - 65_535))
            client.send(_requests(client, "/1m"))
        time.sleep(HELD_SECONDS)
        for client in clients:
            client.close()

    return flood


FLOODS: Final[dict[str, Callable[[Connect], None]]] = {
    "resets": _resets,
    "provoked_resets": _provoked,
    "continuation": _head_without_end,
    "settings": _repeated(frame(SETTINGS)),
    "ping": _repeated(frame(PING, payload=b"12345678")),
    "empty_data": _repeated(frame(DATA, 0, 1)),
    "priority": _repeated(frame(2, 0, 1, struct.pack(">IB", 3, 1))),
    "credit_of_one_byte": _credit_of_one_byte,
    "small_fields": _small_fields,
    "large_heads": _large_heads,
    "no_credit": _held(0),
    "unread_socket": _held(MOST_CREDIT),
}


def attack(name: str, connect: Connect) -> None:
    """Flood until the process is ended."""
    while True:
        with suppress(OSError, CutError):
            FLOODS[name](connect)
