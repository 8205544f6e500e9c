"""A head of HTTP/2 that arrives in parts, while another request of the connection is open."""

import pytest

from tests.support.clients.frame_client import FrameClient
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


@pytest.mark.parametrize("per_second", [400, 5, 0], ids=["floods", "drips", "stalls"])
def test_a_head_ends_the_connection_after_its_timeout(
    virtual: VirtualDaemon, client: FrameClient, per_second: int
) -> None:
    head = client.request(3, "/", COOKIE)
    client.send(head[:100])
    if per_second:
        drip(virtual, client, head[100 : 100 + per_second * (HEAD - 1)], per_second)
    else:
        virtual.advance(HEAD - 1)
    assert not virtual.log(target="/long")
    virtual.advance(1.2)
    assert virtual.logged(target="/long")["reason"] == "head_timeout"
    assert client.end_code() == 0


def test_a_head_behind_a_request_in_the_same_read_has_the_timeout(virtual: VirtualDaemon, client: FrameClient) -> None:
    client.send(client.request(3, "/") + client.request(5, "/", COOKIE)[:100])
    virtual.advance(HEAD + 0.2)
    assert virtual.logged(target="/long")["reason"] == "head_timeout"


def test_each_head_has_its_own_time(virtual: VirtualDaemon, client: FrameClient) -> None:
    for stream in (3, 5, 7):
        drip(virtual, client, client.request(stream, "/", COOKIE), 1000)
        assert client.answer(stream)[0] == 200
    assert client.answer(1)[0] == 200


def test_a_malformed_head_is_complete(virtual: VirtualDaemon, client: FrameClient) -> None:
    head = client.request(3, "/", ("connection", "close"), COOKIE)
    client.send(head[:100])
    virtual.advance(1)
    client.send(head[100:])
    assert client.answer(1)[0] == 200
