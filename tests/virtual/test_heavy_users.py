"""No guard against floods ends the HTTP/2 connection of a CDN, or of a browser that scrolls fast."""

from collections.abc import Iterator
from itertools import count, islice

import pytest

from tests.support.clients.frame_client import FrameClient, reset
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import SILENT
from tests.support.virtual.daemon import VirtualDaemon


@pytest.fixture
def client(virtual: VirtualDaemon) -> FrameClient:
    virtual.start("""
        listeners: {web: {bind: 127.0.0.1:8080, http2: on}}
        routes:
          - {name: quick, match: {path: /quick}, respond: {status: 204}}
          - {name: slow, pool: app}
        pools: {app: {backends: [10.0.0.1:80]}}
    """)
    [backend] = virtual.backends()
    backend.reply = SILENT
    return FrameClient(virtual.connect())


@pytest.fixture
def streams() -> Iterator[int]:
    return count(1, 2)


def assert_connected(virtual: VirtualDaemon, client: FrameClient, stream: int) -> None:
    assert virtual.events("listener.flood_stopped") == []
    assert client.ask(stream, "/quick")[0] == 204


@pytest.mark.parametrize(
    ("fields", "is_cancelled"),
    others_in_ci([([], True), ([("x-name", "a\x01b")], False), ([("x-name", "a")] * 120, False)], unpack=True),
    ids=["cancelled", "malformed", "too many fields"],
)
def test_a_tenth_of_the_requests_of_a_cdn_may_fail(
    virtual: VirtualDaemon,
    client: FrameClient,
    streams: Iterator[int],
    fields: list[tuple[str, str]],
    is_cancelled: bool,
) -> None:
    """The CDN sends 1,000 requests per second."""
    for _ in range(200):
        *usual, odd = islice(streams, 10)
        frames = [client.request(stream, "/quick") for stream in usual]
        frames.append(client.request(odd, "/slow", *fields))
        if is_cancelled:
            frames.append(reset(odd))
        client.send(b"".join(frames))
        virtual.advance(0.01)
        client.talk.receive()  # unread responses would count for `max_streams`
    assert_connected(virtual, client, next(streams))


@pytest.mark.parametrize("frames_per_read", [1, 6], ids=["steady link", "link that delivers every 100 ms"])
def test_a_browser_may_cancel_a_screen_of_images_in_each_frame(
    virtual: VirtualDaemon, client: FrameClient, streams: Iterator[int], frames_per_read: int
) -> None:
    """The user drags the scroll bar of a grid with 30 images for a second."""
    visible: list[int] = []
    for _ in range(60 // frames_per_read):
        data = b""
        for _ in range(frames_per_read):
            data += b"".join(map(reset, visible))
            visible = list(islice(streams, 30))
            data += b"".join(client.request(stream, "/slow") for stream in visible)
        client.send(data)
        virtual.advance(frames_per_read / 60)
    assert_connected(virtual, client, next(streams))
