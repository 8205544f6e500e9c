"""The status names `http2.max_streams` if it keeps a client from beginning requests."""

from typing import Any

import pytest

from tests.support.clients.frame_client import FrameClient, reset
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import VirtualDaemon

SECONDS = "balancer_http2_streams_full_seconds_total"


@pytest.fixture
def client(virtual: VirtualDaemon) -> FrameClient:
    virtual.start("""
        listeners: {web: {bind: 127.0.0.1:8080, http2: {max_streams: 3}}}
        pools: {app: {backends: [10.0.0.1:80], timeouts: {first_byte: 1h}}}
    """)
    virtual.backends()[0].reply = HOLD
    return FrameClient(virtual.connect())


def hints(virtual: VirtualDaemon) -> list[dict[str, Any]]:
    return [each for each in virtual.admin("/api/v1/status")["problems"] if each["kind"] == "streams_full"]


@pytest.mark.parametrize("relief", others_in_ci(["a stream ends", "the client leaves"]))
def test_a_connection_at_its_limit_is_reported_until_a_minute_later(
    virtual: VirtualDaemon, client: FrameClient, relief: str
) -> None:
    client.send(client.request(1) + client.request(3))
    virtual.advance(2)
    assert not hints(virtual)
    client.send(client.request(5))
    virtual.advance(100.5)
    [hint] = hints(virtual)
    assert (hint["listener"], "`http2.max_streams`" in hint["text"]) == ("web", True)
    if relief == "a stream ends":
        client.send(reset(5))
    else:
        client.talk.close()
    virtual.advance(80)
    assert not hints(virtual)
    assert virtual.metric(SECONDS, listener="web") == 100


def test_a_client_that_keeps_all_its_streams_busy_is_not_reported(virtual: VirtualDaemon, client: FrameClient) -> None:
    virtual.backends()[0].reply = lambda head: HOLD if head.target == "/long" else Reply(after=0.3)
    client.send(client.request(1, "/long") + client.request(3, "/long"))
    for stream in range(5, 45, 2):
        assert client.ask(stream)[0] == 200
    assert virtual.metric(SECONDS) == 0
