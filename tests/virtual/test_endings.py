"""An end waits behind the data for a slow reader, but not for ever."""

import asyncio
import zlib

import pytest
from hpack import Encoder

from balancer.daemon.workers.shutdown import finish
from tests.support.clients.frames import DATA, END_HEADERS, HEADERS, frame
from tests.support.daemons.scripted import Talk, request
from tests.support.origins.cached_site import chunk, chunked
from tests.support.virtual.backends import HOLD, Backend
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.http2_peers import Http2Backend

FLUSH = 30
MESSAGE = b"x" * 170_000  # more than a socket takes, and less than pauses the sender


@pytest.fixture
def backend(virtual: VirtualDaemon) -> Backend:
    virtual.start("pools: {app: {backends: [10.0.0.1:80]}}")
    [backend] = virtual.backends()
    backend.reply = HOLD
    return backend


@pytest.mark.parametrize(("pause", "waits"), [(FLUSH - 1, True), (FLUSH + 2, False)])
def test_the_last_data_of_a_tunnel_waits_for_the_backend(
    virtual: VirtualDaemon, backend: Backend, pause: int, waits: bool
) -> None:
    client = virtual.connect().send(request("/", "Connection: upgrade", "Upgrade: websocket"))
    served = backend.take().send("HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert client.head().status == 101
    client.send(MESSAGE).reset()
    virtual.advance(pause)
    assert virtual.metric("balancer_backend_in_flight") == waits
    data, how = served.rest()
    assert (data == MESSAGE and how == "fin") == waits


@pytest.mark.parametrize("removed", [False, True])
@pytest.mark.parametrize("reads", [False, True])
def test_a_stop_waits_for_the_last_data_of_a_tunnel_until_tunnel_grace(
    virtual: VirtualDaemon, backend: Backend, reads: bool, removed: bool
) -> None:
    client = virtual.connect().send(request("/", "Connection: upgrade", "Upgrade: websocket"))
    served = backend.take().send("HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert client.head().status == 101
    client.send(MESSAGE).reset()
    if removed:
        virtual.reload("pools: {app: {backends: [10.0.0.2:80]}}")
    virtual.advance(5)

    async def stop() -> asyncio.Task[None]:
        return asyncio.create_task(finish(virtual.components.workers, 1, 10))

    stopping = virtual.run(stop())
    virtual.advance(5)
    assert not stopping.done()
    if reads:
        assert served.rest() == (MESSAGE, "fin")
        virtual.until(stopping.done, within=1)
    else:
        virtual.until(stopping.done, within=6)
        assert served.rest()[0] != MESSAGE


def test_a_slow_client_gets_the_part_of_a_response_before_the_reset(virtual: VirtualDaemon, backend: Backend) -> None:
    client = virtual.connect().send(request("/"))
    backend.take().send(b"HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n" + MESSAGE).reset()
    virtual.advance(10)
    assert client.head().status == 200
    assert client.rest() == (MESSAGE, "reset")


def compressing(protocol: str) -> str:
    return f"""
        routes: [{{name: all, pool: app, compress: on}}]
        pools: {{app: {{protocol: {protocol}, backends: [10.0.0.1:80]}}}}
    """


def content_before_reset(client: Talk) -> bytes:
    head = client.head()
    assert head.status == 200
    size = int(client.until(b"\r\n"), 16)
    content = client.exactly(size)
    assert client.rest() == (b"\r\n", "reset")
    return zlib.decompressobj(wbits=31).decompress(content) if head.field("content-encoding") else content


@pytest.mark.parametrize("media_type", ["image/png", "text/html"], ids=["plain", "compressed"])
def test_content_that_is_read_with_the_head_and_an_invalid_chunk_arrives(
    virtual: VirtualDaemon, media_type: str
) -> None:
    virtual.start(compressing("http1"))
    [backend] = virtual.backends()
    backend.reply = HOLD
    client = virtual.connect().send(request("/", "Accept-Encoding: gzip"))
    backend.take().send(chunked(f"Content-Type: {media_type}") + chunk(b"begin") + b"zz\r\n" + chunk(b"never"))
    assert content_before_reset(client) == b"begin"
    assert virtual.logged(target="/")["reason"] == "bad_response_body"


@pytest.mark.parametrize("media_type", ["image/png", "text/html"], ids=["plain", "compressed"])
@pytest.mark.parametrize("fault", ["second head", "content without a stream"])
def test_content_that_is_read_with_the_head_and_an_invalid_frame_arrives(
    virtual: VirtualDaemon, media_type: str, fault: str
) -> None:
    backend = Http2Backend(virtual)
    virtual.start(compressing("http2"))
    fields = Encoder().encode([(":status", "200"), ("content-type", media_type)])
    head = frame(HEADERS, END_HEADERS, 1, fields)
    invalid = head if fault == "second head" else frame(DATA, 0, 0, b"never")
    backend.on_call = lambda call: call.peer.write(head + frame(DATA, 0, 1, b"begin") + invalid)
    client = virtual.connect().send(request("/", "Accept-Encoding: gzip"))
    assert content_before_reset(client) == b"begin"
    assert virtual.logged(target="/")["reason"] == "bad_response_body"
    backend.close()
