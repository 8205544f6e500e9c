"""A head of HTTP/2 that arrives in parts, while another request of the connection is open."""

import pytest

from tests.support.clients.frame_client import ENHANCE_YOUR_CALM, FrameClient
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon

HEAD = 10
COOKIE = ("cookie", "x" * 6000)


@pytest.fixture
def client(virtual: VirtualDaemon) -> FrameClient:
    """The response of stream 1 takes 50 s."""
    virtual.start("""
        listeners: {web: {bind: 127.0.0.1:8080, http2: true}}
        pools: {app: {backends: [10.0.0.1:80], timeouts: {first_byte: 60s}}}
    """)
    virtual.backends()[0].reply = lambda head: Reply(after=50 if head.target == "/long" else 0)
    made = FrameClient(virtual.connect())
    return made.send(made.request(1, "/long"))


def drip(virtual: VirtualDaemon, client: FrameClient, data: bytes, per_second: int) -> None:
    for at in range(len(data)):
        client.send(data[at : at + 1])
        virtual.advance(1 / per_second)


def floods(virtual: VirtualDaemon) -> int:
    return len(virtual.events("listener.flood_stopped", reason="frame_flood"))


@pytest.mark.parametrize("later_rate", [400, 5], ids=["steady", "slows down"])
def test_a_head_that_floods_ends_after_its_timeout(
    virtual: VirtualDaemon, client: FrameClient, later_rate: int
) -> None:
    head = client.request(3, "/", COOKIE)
    in_time = 400 * (HEAD - 1)
    drip(virtual, client, head[:in_time], 400)
    assert floods(virtual) == 0
    drip(virtual, client, head[in_time : in_time + later_rate * 3 // 2], later_rate)
    assert floods(virtual) == 1
    assert client.end_code() == ENHANCE_YOUR_CALM


def test_each_head_has_its_own_time(virtual: VirtualDaemon, client: FrameClient) -> None:
    for stream in (3, 5, 7):
        drip(virtual, client, client.request(stream, "/", COOKIE), 1000)
        assert client.answer(stream)[0] == 200
    assert client.answer(1)[0] == 200


def test_a_late_head_within_the_allowance_is_served(virtual: VirtualDaemon, client: FrameClient) -> None:
    head = client.request(3, "/", COOKIE)
    drip(virtual, client, head[:2000], 80)
    assert client.send(head[2000:]).answer(3)[0] == 200
    assert client.answer(1)[0] == 200


def test_a_stalled_head_is_not_blamed_for_the_parts_of_an_earlier_one(
    virtual: VirtualDaemon, client: FrameClient
) -> None:
    drip(virtual, client, client.request(3, "/", COOKIE), 2000)
    assert client.answer(3)[0] == 200
    head = client.request(5, "/", COOKIE)
    client.send(head[:1000])
    virtual.advance(3 * HEAD)
    drip(virtual, client, head[1000:1200], 1000)
    assert client.send(head[1200:]).answer(5)[0] == 200
    assert client.answer(1)[0] == 200
