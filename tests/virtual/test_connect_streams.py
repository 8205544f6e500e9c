"""Streams of the Connect protocol at a pool with HTTP/2 have the limits of calls of gRPC."""

import pytest

from tests.support.clients.frame_client import FrameClient
from tests.support.clients.frames import DATA, END_HEADERS, END_STREAM, HEADERS, frame
from tests.support.origins.manual_http2 import Http2Call
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.http2_peers import Http2Backend

STREAM = "application/connect+proto"


@pytest.fixture
def backend(virtual: VirtualDaemon):
    made = Http2Backend(virtual)
    yield made
    made.close()


def begin(virtual, backend, kind: str, route: str = "", *, uploads: bool = False) -> tuple[FrameClient, Http2Call]:
    virtual.start(f"""
        listeners: {{web: {{bind: 127.0.0.1:8080, limits: {{max_body: 10B}}}}}}
        routes: [{{name: all, pool: app, {route}}}]
        pools: {{app: {{protocol: http2, backends: [{{name: a, address: 10.0.0.1:80}}]}}}}
    """)
    client = FrameClient(virtual.connect())
    head = frame(HEADERS, END_HEADERS, 1, client.head("/a.B/C", ("content-type", kind), method="POST"))
    client.send(head + frame(DATA, 0 if uploads else END_STREAM, 1, bytes(5)))
    virtual.until(lambda: backend.calls)
    return client, backend.calls[0]


@pytest.mark.parametrize("uploads", others_in_ci([False, True]))
def test_a_stream_may_be_quiet_before_and_after_its_head(virtual, backend, uploads: bool) -> None:
    client, call = begin(virtual, backend, STREAM, uploads=uploads)
    virtual.advance(100)
    if uploads:
        client.send(frame(DATA, END_STREAM, 1, bytes(100)))
    virtual.loop.call_soon(call.head)
    virtual.advance(100)
    virtual.loop.call_soon(call.end, b"last")
    assert client.answer(1) == (200, b"last")


def test_quiet_streams_are_no_sign_of_a_hang(virtual, backend) -> None:
    begin(virtual, backend, STREAM)
    backend.on_call = lambda call: call.answer() if call.fields[b":method"] == b"GET" else None
    virtual.traffic(10, 3)
    for _ in range(6):
        virtual.begin("/a.B/C", f"Content-Type: {STREAM}", method="POST", body=bytes(5))
    virtual.advance(20)
    assert virtual.events("backend.hangs") == []


@pytest.mark.parametrize(
    ("kind", "route"),
    others_in_ci([("application/proto", ""), (STREAM, "timeouts: {body_idle: 5s}")], unpack=True),
    ids=["unary", "route"],
)
def test_unary_calls_and_the_timeouts_of_a_route_keep_their_limit(virtual, backend, kind: str, route: str) -> None:
    backend.on_call = Http2Call.head
    begin(virtual, backend, kind, route)
    virtual.advance(70)
    assert virtual.logged()["reason"] == "body_idle_timeout"


def test_a_drain_can_end_a_stream(virtual, backend) -> None:
    backend.on_call = Http2Call.head
    begin(virtual, backend, STREAM)
    virtual.admin("/api/v1/pools/app/backends/a", "PATCH", {"state": "drain", "tunnels": "end"})
    virtual.until(virtual.log, 6)
    assert virtual.logged()["reason"] == "drained"
