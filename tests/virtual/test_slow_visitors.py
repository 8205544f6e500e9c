"""Back-pressure for clients that read slowly or not at all, and what the log says about their responses."""

import gc
from collections import Counter

import pytest

from balancer.protocols.http2.session import CANCEL, INTERNAL_ERROR, REFUSED_STREAM
from balancer.proxy.downstream import unread_responses
from balancer.proxy.downstream.unread_responses import INITIAL_REQUESTS
from balancer.proxy.exchange import encoded_turns
from balancer.proxy.files.disk import evicted_contents, file_cache
from tests.support.clients.frame_client import FrameClient, credit, reset
from tests.support.clients.frames import DATA, END_STREAM, GOAWAY, HEADERS, RST_STREAM
from tests.support.daemons.scripted import CutError, request
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, SILENT, Reply
from tests.support.virtual.http2_peers import Http2Backend

KIB, MIB = 1024, 1024 * 1024
PHOTO = bytes(600_000)
SEND = 60
POOR_LINK = 20_000  # bytes per second


class Visitor:
    """A connection of HTTP/2 that reads only in `read`. `ends` has "whole" or the code of a reset."""

    def __init__(self, virtual, window=6 * MIB):
        self.virtual = virtual
        self.peer = virtual.connect()
        self.client = FrameClient(self.peer, window).send(credit(0, 2**30))
        self.sizes, self.ends, self.heads = Counter(), {}, Counter()
        self.goaways = 0
        self._next = 1

    def ask(self, path, count=1, *fields, method="GET"):
        streams = range(self._next, self._next + 2 * count, 2)
        self._next += 2 * count
        self.client.send(b"".join(self.client.request(stream, path, *fields, method=method) for stream in streams))
        return streams

    def read(self, most=MIB):
        self.peer.receive(most)
        while found := self._next_frame():
            self.heads[found.stream] += found.kind == HEADERS
            self.goaways += found.kind == GOAWAY
            if found.kind == DATA:
                self.sizes[found.stream] += len(found.payload)
            if found.kind == RST_STREAM:
                self.ends[found.stream] = int.from_bytes(found.payload)
            elif found.kind in (DATA, HEADERS) and found.flags & END_STREAM:
                self.ends[found.stream] = "whole"

    def _next_frame(self):
        try:
            return self.peer.if_complete(self.client.next)
        except CutError:
            return None

    def wait_for(self, streams, rate=10 * MIB):
        """Return the ends of `streams`."""
        step = min(0.5, 64 * KIB / rate)
        deadline = self.virtual.now + 300
        while not all(stream in self.ends for stream in streams):
            assert not self.peer.ended
            assert self.virtual.now < deadline
            self.virtual.advance(step)
            self.read(int(rate * step))
        return {self.ends[stream] for stream in streams}


def reply(head):
    return {
        "/pool": Reply(body=PHOTO, after=0.05),
        "/cache": Reply(body=PHOTO, fields=("Cache-Control: max-age=9999",)),
        "/video": Reply(body=bytes(4 * MIB)),
        "/poll": SILENT,
        "/held": HOLD,
    }.get(head.target, Reply())


@pytest.fixture
def backend(virtual, monkeypatch, tmp_path):
    """The budget has room for one photo. Clients of the listener `patient` keep it full."""
    monkeypatch.setattr(unread_responses, "BUDGET", MIB)
    (tmp_path / "www").mkdir()
    (tmp_path / "www" / "file").write_bytes(PHOTO)
    (tmp_path / "www" / "large").write_bytes(2 * PHOTO)
    virtual.start(f"""
        listeners:
          web: {{bind: 127.0.0.1:8080, http2: on}}
          patient: {{bind: 127.0.0.1:8081, http2: on, timeouts: {{send: 1h}}}}
        routes:
          - {{name: files, match: {{path_regex: "/file.*"}}, files: {tmp_path / "www"}}}
          - {{name: large, match: {{path: /large}}, files: {tmp_path / "www"}}}
          - {{name: cache, match: {{path: /cache}}, pool: app, cache: on}}
          - {{name: calls, match: {{path: /call}}, pool: calls}}
          - {{name: all, pool: app, compress: on}}
        pools:
          app: {{backends: [10.0.0.1:80]}}
          calls: {{backends: [10.0.0.2:80], protocol: http2}}
    """)
    backend = virtual.backend("10.0.0.1:80")
    backend.reply = reply
    assert virtual.ask("/cache").body == PHOTO
    return backend


@pytest.fixture
def hog(virtual, backend):
    client = FrameClient(virtual.connect("patient"), 0)
    client.send(client.request(1, "/file") + client.request(3, "/file"))
    virtual.until(lambda: server(virtual).unread_responses.is_full, within=1)
    return client.talk


def server(virtual):
    [worker] = virtual.processes.workers.values()
    return worker.server


def unread(virtual):
    return sum(each.session.unsent for each in server(virtual).downstreams if each.listener.name == "web")


def reasons(virtual, target):
    return Counter(line["reason"] for line in virtual.log(target=target, listener="web"))


# ---- back-pressure


@pytest.mark.parametrize("path", others_in_ci(["/pool", "/file", "/cache"]))
def test_a_visitor_on_a_poor_link_loses_nothing(virtual, hog, path):
    visitor = Visitor(virtual)
    assert visitor.wait_for(visitor.ask(path, 3), POOR_LINK) == {"whole"}
    assert set(visitor.sizes.values()) == {len(PHOTO)}
    assert set(reasons(virtual, path)) == {"ok"}
    assert virtual.events("listener.flood_stopped") == []


@pytest.mark.parametrize("window", others_in_ci([6 * MIB, 64 * KIB, 0]))
@pytest.mark.parametrize("path", others_in_ci(["/file", "/pool", "/large", "/cache"], 2))
def test_a_client_that_reads_nothing_gets_little_and_ends(virtual, hog, path, window):
    most = INITIAL_REQUESTS * len(PHOTO) if path == "/file" else 256 * KIB  # all clients share a file in memory
    before = reasons(virtual, path)
    Visitor(virtual, window).ask(path, 100)
    virtual.advance(SEND - 1)
    assert 0 < unread(virtual) <= most
    virtual.advance(10)
    assert unread(virtual) == 0
    cut = reasons(virtual, path) - before
    assert set(cut) == {"client_stalled"}
    assert virtual.metric("balancer_terminations_total", reason="client_stalled") == cut.total()


def test_the_held_requests_of_a_stalled_client_can_be_repeated(virtual, hog):
    visitor = Visitor(virtual, 0)
    visitor.wait_for(visitor.ask("/file", 10), POOR_LINK)
    assert Counter(visitor.ends.values()) == {CANCEL: 1, REFUSED_STREAM: 9}


def test_an_urgent_request_overtakes_the_held_ones(virtual, hog):
    visitor = Visitor(virtual)
    visitor.ask("/file", 20, ("priority", "i"))
    assert visitor.wait_for(visitor.ask("/click", 1, ("priority", "u=0, i"))) == {"whole"}
    assert len(visitor.ends) <= INITIAL_REQUESTS + 1


@pytest.mark.parametrize(("path", "count"), [("/video", 10), ("/poll", 30)])
def test_long_responses_do_not_block_their_connection(virtual, hog, path, count):
    visitor = Visitor(virtual)
    visitor.ask(path, count)
    visitor.wait_for(visitor.ask("/click"), MIB)
    assert list(visitor.ends.values()) == ["whole"]


def test_a_paused_response_does_not_block_its_connection(virtual, hog):
    visitor = Visitor(virtual, 64 * KIB)
    [paused] = visitor.ask("/file")
    assert visitor.wait_for(visitor.ask("/click", 20)) == {"whole"}
    assert paused not in visitor.ends


def test_a_proxy_that_has_taken_many_responses_is_not_paced(virtual, backend, hog):
    proxy = Visitor(virtual)
    proxy.wait_for(proxy.ask("/click", 60))
    proxy.ask("/poll", 60)
    assert backend.targets.count("/poll") == 60


def test_a_cancellation_makes_room_for_a_held_request(virtual, hog):
    visitor = Visitor(virtual, 0)
    first, second = visitor.ask("/file", 2)
    virtual.advance(0.1)
    visitor.client.send(reset(first))
    virtual.advance(0.1)
    visitor.read()
    assert visitor.heads[second] == 1
    assert reasons(virtual, "/file") == {"client_gone_in_response": 1}


def test_held_requests_are_served_after_the_goaway(virtual, hog):
    visitor = Visitor(virtual, 0)
    visitor.ask("/poll")
    streams = visitor.ask("/file", 10)
    for connection in server(virtual).downstreams:
        if connection.listener.name == "web":
            virtual.loop.call_soon(connection.close_in_order, 0.0)
    visitor.client.send(credit(streams[0], MIB))
    visitor.wait_for(streams[:1])
    virtual.advance(10)
    visitor.read()
    assert (visitor.goaways, unread(virtual)) == (2, len(PHOTO))
    visitor.client.send(b"".join(credit(stream, MIB) for stream in streams[1:]))
    assert visitor.wait_for(streams) == {"whole"}


def test_throttling_ends_with_its_cause(virtual, hog):
    gc.collect()  # sessions of earlier tests count, too
    visitor = Visitor(virtual, 0)
    visitor.ask("/click")
    hog.close()
    virtual.until(lambda: not server(virtual).unread_responses.is_full, within=SEND / 6)


@pytest.mark.parametrize(("size", "reason"), [(40_000, None), (200_000, "unread_flood")])
def test_paused_calls_stay_unless_they_fill_the_budget(virtual, backend, size, reason):
    gc.collect()  # sessions of earlier tests count, too
    calls = Http2Backend(virtual, "10.0.0.2:80")
    calls.on_call = lambda call: call.answer(bytes(size))
    Visitor(virtual, 0).ask("/call", 10, ("content-type", "application/grpc"), ("te", "trailers"), method="POST")
    virtual.advance(2 * SEND)
    assert next(iter(reasons(virtual, "/call")), None) == reason
    assert len(virtual.events("listener.flood_stopped")) == bool(reason)
    calls.close()


def test_without_room_for_an_encoder_a_response_is_not_compressed(virtual, backend, monkeypatch):
    monkeypatch.setattr(encoded_turns, "ENCODERS", 2)
    visitor = Visitor(virtual)

    def begin_page():
        [stream] = visitor.ask("/held", 1, ("accept-encoding", "gzip"))
        backend.take().send(b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n" + bytes(5000))
        visitor.read()
        return "compressed" if visitor.sizes[stream] < 5000 else "plain"

    assert [begin_page() for _ in range(3)] == ["compressed", "compressed", "plain"]
    visitor.client.send(reset(1))
    assert begin_page() == "compressed"


def test_a_gallery_that_exceeds_the_file_cache_is_not_copied_for_each_visitor(virtual, backend, monkeypatch, tmp_path):
    monkeypatch.setattr(file_cache, "BYTES_MAX", MIB)
    monkeypatch.setattr(evicted_contents, "EVICTED_MAX", MIB)
    tag = virtual.ask("/file").field("etag")
    visitors = [Visitor(virtual) for _ in range(12)]
    for number, visitor in enumerate(visitors):
        (tmp_path / "www" / f"file{number}").write_bytes(PHOTO)
        visitor.ask(f"/file{number}")
    assert unread(virtual) < 3 * len(PHOTO)
    assert virtual.ask("/file9").field("etag") == tag
    for visitor in visitors:
        assert (visitor.wait_for([1]), visitor.sizes[1]) == ({"whole"}, len(PHOTO))
    virtual.until(lambda: not evicted_contents.EVICTED.is_full, within=2)


# ---- reports and ends


def test_only_the_stream_without_progress_is_reset(virtual, backend):
    visitor = Visitor(virtual, 0)
    stalled, moving = visitor.ask("/pool", 2)
    virtual.advance(SEND - 1)
    visitor.client.send(credit(moving, 10))
    visitor.read()
    assert visitor.ends == {}
    virtual.advance(10)
    visitor.read()
    assert visitor.ends == {stalled: CANCEL}


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("reason", ["ok", "client_stalled", "client_gone_in_response", "shutdown"])
def test_a_response_is_reported_when_its_fate_is_known(virtual, backend, version, reason):
    if version == 1:
        peer = virtual.connect().send(request("/file"))
    else:
        visitor = Visitor(virtual)
        visitor.ask("/file")
        peer = visitor.peer
    virtual.advance(1)
    assert reasons(virtual, "/file") == {}
    if reason == "ok":
        peer.watch(lambda: None)
    elif reason == "shutdown":
        virtual.run(server(virtual).finish(0, 0))
    elif reason == "client_gone_in_response":
        peer.reset()
    virtual.advance(SEND + 5)
    assert reasons(virtual, "/file") == {reason: 1}


def test_a_pipelined_request_follows_a_response_that_had_to_wait(virtual, backend):
    client = virtual.connect().send(request("/file") * 2 + request("/click"))
    assert [client.response().body for _ in range(3)] == [PHOTO, PHOTO, b"ok"]


@pytest.mark.parametrize("size", [0, 20_000])
def test_what_has_arrived_precedes_the_reset(virtual, backend, size):
    visitor = Visitor(virtual, 0)
    [stream] = visitor.ask("/held")
    served = backend.take()
    with virtual.paused(0):
        served.send(b"HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n" + bytes(size)).close()
    virtual.advance(1)
    if size:
        visitor.client.send(credit(stream, size))
    assert visitor.wait_for([stream]) == {INTERNAL_ERROR}
    assert (visitor.heads[stream], visitor.sizes[stream]) == (1, size)
