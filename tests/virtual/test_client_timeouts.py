"""The timeouts for clients, with their default lengths. The client gets the right answer, and the log the reason."""

import pytest

from tests.support.clients.frame_client import FrameClient, credit
from tests.support.clients.frames import ACK, DATA, GOAWAY, PING, RST_STREAM, frame
from tests.support.daemons.scripted import request
from tests.support.virtual.backends import HOLD, Backend, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon

HEAD, BODY_IDLE, KEEPALIVE_IDLE, SEND = 10, 30, 75, 60
BIG = b"x" * 2**21  # more than fits into the buffers between a backend and a client that does not read


@pytest.fixture
def backend(virtual: VirtualDaemon) -> Backend:
    virtual.start("""
        listeners:
          web: {bind: 127.0.0.1:8080}
          h2: {bind: 127.0.0.1:8081, http2: true}
          brief: {bind: 127.0.0.1:8083, http2: {max_streams: 1}, limits: {max_requests_per_connection: 1}}
          behind: {bind: 127.0.0.1:8082, proxy_protocol: 198.51.100.7}
        pools: {app: {backends: [10.0.0.1:80]}}
    """)
    return virtual.backends()[0]


pytestmark = pytest.mark.usefixtures("backend")


@pytest.mark.parametrize(("begin", "piece"), [("GET / HTTP/1.1\r\nX-Slow: ", "a"), ("GET / HTTP/1.1\r\n", "A: 1\r\n")])
def test_a_head_that_arrives_too_slowly_causes_408(virtual: VirtualDaemon, begin: str, piece: str) -> None:
    client, began = virtual.connect().send(begin), virtual.now
    for _ in range(HEAD - 1):
        virtual.advance(1)
        client.send(piece)
    answer = client.response()
    assert (answer.status, answer.field("connection"), virtual.now - began) == (408, "close", on_time(HEAD))
    assert virtual.logged(reason="head_timeout")["status"] == 408
    assert virtual.metric("balancer_terminations_total", listener="web", reason="head_timeout") == 1


def test_the_timeout_for_a_second_request_head_starts_with_its_first_byte(virtual: VirtualDaemon) -> None:
    client = virtual.connect()
    client.send(request()).response()
    virtual.advance(2 * HEAD)
    began = virtual.now
    assert client.send("GET /b HTTP/1.1\r\n").response().status == 408
    assert virtual.now - began == on_time(HEAD)


def test_a_connection_without_a_request_is_closed_without_a_response(virtual: VirtualDaemon) -> None:
    began = virtual.now
    assert virtual.connect().rest() == (b"", "fin")
    assert virtual.now - began == on_time(HEAD)


def test_empty_lines_do_not_extend_the_time_limit_for_a_head(virtual: VirtualDaemon) -> None:
    client, began = virtual.connect(), virtual.now
    virtual.advance(HEAD / 2)
    client.send("\r\n").rest()
    assert virtual.now - began == on_time(HEAD)


def test_an_idle_connection_is_closed_without_a_response(virtual: VirtualDaemon) -> None:
    client = virtual.connect()
    virtual.advance(HEAD / 2)
    began = virtual.now
    client.send(request()).response()
    assert client.rest() == (b"", "fin")
    assert virtual.now - began == on_time(KEEPALIVE_IDLE)


@pytest.mark.parametrize("framing", ["Content-Length: 10", "Transfer-Encoding: chunked"])
def test_a_long_pause_in_a_request_body_causes_408(virtual: VirtualDaemon, framing: str, backend: Backend) -> None:
    backend.reply = Reply(fields=("Server: gunicorn",))  # it gets no stream, whose start would restart the timeout
    began = virtual.now
    answer = virtual.connect().send(request("/", framing, method="POST") + b"3\r\n").response()
    assert (answer.status, answer.field("connection"), virtual.now - began) == (408, "close", on_time(BODY_IDLE))
    line = virtual.logged(status=408, reason="body_timeout", ended_by="downstream", phase="request_body")
    assert line["bytes_out"] > 0, "the answer was sent, so it counts"


def test_an_upload_without_long_pauses_is_not_interrupted(virtual: VirtualDaemon) -> None:
    client = virtual.connect().send(request("/", "Content-Length: 3", method="POST"))
    for _ in range(3):
        virtual.advance(BODY_IDLE - 0.1)
        client.send("a")
    assert client.response().status == 200


def test_a_client_can_stop_its_upload_when_the_response_begins(virtual: VirtualDaemon, backend: Backend) -> None:
    """RFC 9112 section 9.5 recommends this to clients. The response may still take its time."""
    backend.reply = HOLD
    client = virtual.connect().send(request("/", "Content-Length: 100", method="POST") + b"half")
    served = backend.take().send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
    for _ in range(2):
        virtual.advance(BODY_IDLE + 1)
        served.send("a")
    answer = client.response()
    assert (answer.body, answer.field("connection")) == (b"aa", "close")


@pytest.mark.parametrize(
    ("framing", "per_second", "seconds"),
    [
        ("Content-Length: 800000", 8000, 130),
        ("Content-Length: 800000", 1, 30),
        ("Transfer-Encoding: chunked", 8000, 30),
    ],
)
def test_only_a_steady_upload_of_known_length_outlasts_its_answer_for_long(
    virtual: VirtualDaemon, backend: Backend, framing: str, per_second: int, seconds: int
) -> None:
    backend.reply = HOLD
    client = virtual.connect().send(request("/", framing, "Incremental: ?1", method="POST") + b"1\r\na\r\n")
    backend.take().answer(Reply(403))
    assert client.response().status == 403
    began = virtual.now
    [worker] = virtual.processes.workers.values()
    while worker.server.downstreams and virtual.now < began + 200:
        client.send(bytes(per_second))
        virtual.advance(1)
    assert virtual.now - began == pytest.approx(seconds, abs=2)
    assert virtual.metric("balancer_downstream_connections", listener="web") == 0


def test_an_answered_upload_keeps_its_http2_connection_until_it_stalls(
    virtual: VirtualDaemon, backend: Backend
) -> None:
    backend.reply = HOLD
    client = FrameClient(virtual.connect("h2"))
    client.send(client.request(1, "/", ("content-length", "800000"), method="POST")).upload(1, b"a")
    backend.take().answer(Reply(403))
    assert client.answer(1)[0] == 403
    for _ in range(20):
        virtual.advance(SEND / 2)
        client.upload(1, bytes(1000))
    assert virtual.metric("balancer_downstream_connections", listener="h2") == 1
    client.until(GOAWAY)
    virtual.advance(2 * SEND + 1)
    assert virtual.metric("balancer_downstream_connections", listener="h2") == 0


def test_a_client_that_stops_reading_is_disconnected(virtual: VirtualDaemon, backend: Backend) -> None:
    backend.reply = Reply(body=BIG)
    client = virtual.connect().send(request())
    assert virtual.until(virtual.log) == on_time(SEND)
    virtual.logged(reason="client_stalled", status=200, ended_by="downstream")
    assert len(client.rest()[0]) < len(BIG)


def test_a_stalled_body_without_a_length_ends_with_a_reset(virtual: VirtualDaemon, backend: Backend) -> None:
    """The body lasts until the end of the connection. After a FIN, the client would take it for complete."""
    backend.reply = HOLD
    client = virtual.connect().send("GET / HTTP/1.0\r\nHost: a\r\n\r\n")
    backend.take().send(b"HTTP/1.1 200 OK\r\n\r\n" + BIG)
    virtual.until(lambda: virtual.log(reason="client_stalled"))
    assert client.rest()[1] == "reset"


def test_a_client_that_never_reads_its_responses_is_disconnected(virtual: VirtualDaemon, backend: Backend) -> None:
    """If the whole response is in our buffer, the limit is still `send`, and not `keepalive_idle`."""
    backend.reply = Reply(body=b"y" * 30_000)
    virtual.connect().send(request() * 50)
    virtual.advance(SEND - 0.1)
    assert virtual.metric("balancer_downstream_connections") == 1
    virtual.advance(0.2)
    assert virtual.metric("balancer_downstream_connections") == 0


def test_a_client_that_reads_slowly_is_not_disconnected(virtual: VirtualDaemon, backend: Backend) -> None:
    backend.reply = Reply(body=BIG)
    client = virtual.connect().send(request())
    for _ in range(3):
        virtual.advance(SEND - 1)
        client.receive(70_000)
    assert client.response().body == BIG


def test_a_response_that_waits_for_another_response_does_not_time_out(virtual: VirtualDaemon, backend: Backend) -> None:
    """The client of HTTP/2 reads one answer after another, and needs more time than `send` for the first one."""
    backend.reply = Reply(body=BIG)
    client = FrameClient(virtual.connect("h2"), window=2**24)
    client.send(client.request(1) + client.request(3))
    began, got = virtual.now, 0
    while got < 2 * len(BIG):
        found = client.next()
        assert found.kind != RST_STREAM
        if found.kind == DATA:
            got += len(found.payload)
            if virtual.now - began < 3 * SEND:
                virtual.advance(SEND / 10)
            client.send(credit(0, len(found.payload)))


@pytest.mark.parametrize(("answers", "seconds"), [(True, 3.5), (False, 10)])
def test_a_goaway_waits_until_a_client_with_a_queue_has_read_its_responses(
    virtual: VirtualDaemon, answers: bool, seconds: float
) -> None:
    client = FrameClient(virtual.connect("brief"))
    assert client.ask(1)[0] == 200
    ping = client.until(PING)
    began = virtual.now
    virtual.advance(3)
    if answers:
        client.send(frame(PING, ACK, 0, ping.payload))
    client.until(GOAWAY)
    assert virtual.now - began == pytest.approx(seconds, abs=0.4)


def test_clients_do_not_time_out_because_the_worker_was_paused(virtual: VirtualDaemon) -> None:
    """The worker stops for longer than all timeouts. Meanwhile, the clients send the data for which it waits."""
    upload = request(method="POST", body=b"whole")
    idle = virtual.connect()
    idle.send(request()).response()
    rests = {
        idle: request(),
        virtual.connect(): request(),
        virtual.connect().send("GET / HT"): b"TP/1.1\r\nHost: a\r\n\r\n",
        virtual.connect().send(upload[:-3]): upload[-3:],
        virtual.connect("behind").send("PROXY TCP4 192.0.2.1"): b" 192.0.2.2 1 2\r\n" + request(),
    }
    with virtual.paused(KEEPALIVE_IDLE + 1):
        for client, rest in rests.items():
            client.send(rest)
    assert [client.response().status for client in rests] == [200] * len(rests)
