"""Priorities (RFC 9218): a client decides which responses it gets first."""

import struct

import pytest

from balancer.protocols.http2 import session
from balancer.protocols.http2.session import PROTOCOL_ERROR
from tests.support.clients.session_client import GET, Client

VERSION = session.VERSION.split(".")
pytestmark = pytest.mark.skipif(VERSION[:1] == ["1"] and int(VERSION[1]) < 48, reason="libnghttp2 knows no priorities")

SIZE = 3 * 16384
OK = b"HTTP/1.1 200 OK\r\n\r\n"


def update(number: int, value: bytes, stream: int = 0) -> bytes:
    """Return a PRIORITY_UPDATE frame."""
    return struct.pack(">IxII", (4 + len(value)) << 8 | 16, stream, number) + value


def order(client: Client, *numbers: int) -> list[int]:
    """Respond on all streams, and return the streams of the DATA frames."""
    client.h2.increment_flow_control_window(10 * SIZE)
    client.talk()
    for number in numbers:
        client.session.respond(number, OK, b"x" * SIZE, True, b"")
    client.talk()
    return client.order


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (b"", b"", [1, 3, 1, 3, 1, 3]),
        (b"u=3", b"u=3", [1, 1, 1, 3, 3, 3]),
        (b"u=3, i", b"i", [1, 3, 1, 3, 1, 3]),
        (b"", b"u=2", [3, 3, 3, 1, 1, 1]),
        (b"u=4", b"", [3, 3, 3, 1, 1, 1]),
        (b"i=?0 ,u=2;x=1, y", b"u=1,u=x", [3, 3, 3, 1, 1, 1]),
    ],
)
def test_the_field_priority_decides_the_order(first: bytes, second: bytes, expected: list[int]) -> None:
    """Without priorities, responses share the connection, so that a long response does not delay the others."""
    client = Client()
    numbers = [client.request([*GET, (b"priority", value)] if value else GET) for value in (first, second)]
    assert order(client, *numbers) == expected


@pytest.mark.parametrize("early", [False, True])
def test_a_priority_frame_overrides_the_field_priority(early: bool) -> None:
    client = Client()
    if early:
        client.session.feed(update(3, b"u=5") + update(3, b"u=1") + update(1, b"u=6"))
    numbers = [client.request([*GET, (b"priority", b"u=2")]) for _ in range(2)]
    client.talk()
    if not early:
        client.session.feed(update(3, b"u=1"))
    assert order(client, *numbers) == [3, 3, 3, 1, 1, 1]


def test_priorities_may_arrive_before_their_requests() -> None:
    """In some versions of libnghttp2, these frames led to the use of freed memory."""
    client = Client()
    for number in range(1, 401, 2):
        client.session.feed(update(number, b"u=1") + update(number + 2, b"u=1"))
        assert client.request(GET) == number
        client.talk()
        client.session.respond(number, OK, b"", True, b"")
    client.talk()
    assert all(response.ended for number, response in client.responses.items() if number)


@pytest.mark.parametrize("frame", [update(0, b"u=1"), update(2, b"u=1"), update(1, b"u=1", stream=1)])
def test_a_priority_frame_with_a_wrong_stream_number_ends_the_connection(frame: bytes) -> None:
    client = Client()
    with pytest.raises(ConnectionError) as caught:
        client.session.feed(frame)
    assert caught.value.args == (PROTOCOL_ERROR,)


def test_a_very_long_priority_frame_is_ignored() -> None:
    client = Client()
    client.session.feed(update(1, b"u=7" + b" " * 1000))
    numbers = client.request(GET), client.request([*GET, (b"priority", b"u=4")])
    assert order(client, *numbers) == [1, 1, 1, 3, 3, 3]
