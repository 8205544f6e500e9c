"""A body of unknown length gets a Content-Length. Only a server that reads chunks ever gets it as a stream."""

from pathlib import Path
from random import Random

import pytest

from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk
from balancer.proxy.upstream import body_buffer
from tests.support.daemons.scripted import Message, request
from tests.support.virtual.backends import HOLD, SILENT, Backend, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.network import Peer

MIB = 1024 * 1024
BODY = Random(1).randbytes(3 * MIB)
CHUNKED = "Transfer-Encoding: chunked"
CLOSE = "Connection: close"
NODE = Reply()
NEED_LENGTH = {
    "gunicorn sync": Reply(fields=("Server: gunicorn", CLOSE)),
    "gunicorn threads": Reply(fields=("Server: gunicorn",)),
    "gunicorn without the page": Reply(404, fields=("Server: gunicorn",)),
    "closing": Reply(fields=(CLOSE,)),
    "closing after errors": Reply(400, fields=(CLOSE,)),
    "silent": SILENT,
}


@pytest.fixture(autouse=True)
def directory(tmp_path_factory, monkeypatch) -> Path:
    made = tmp_path_factory.mktemp("bodies")
    monkeypatch.setenv("TMPDIR", str(made))
    return made


def start(virtual: VirtualDaemon, *servers: Reply, pool: str = "", top: str = "") -> Backend:
    addresses = ", ".join(f"10.0.0.{number + 1}:80" for number in range(len(servers)))
    virtual.start(f"{top}\npools: {{app: {{backends: [{addresses}], {pool}}}}}")
    for backend, reply in zip(virtual.backends(), servers, strict=True):
        hold_uploads(backend, reply)
    return virtual.backends()[0]


def hold_uploads(backend: Backend, others: Reply) -> None:
    backend.reply = lambda head: HOLD if head.method == "POST" else others


def begin(virtual: VirtualDaemon, content: bytes = b"a", *fields: str) -> Peer:
    return virtual.connect().send(request("/photo", CHUNKED, *fields, method="POST") + encode_chunk([content]))


def uploads(virtual: VirtualDaemon) -> list[Message]:
    return [head for backend in virtual.backends() for head in backend.requests if head.method == "POST"]


def trickle(virtual: VirtualDaemon, client: Peer, seconds: int) -> bytes:
    for _ in range(seconds // 10):
        virtual.advance(10)
        client.send(encode_chunk([b"x"]))
    return b"x" * (seconds // 10)


def problems(virtual: VirtualDaemon) -> dict[str, dict]:
    virtual.advance(3)
    return {each["kind"]: each for each in virtual.admin("/api/v1/status")["problems"]}


@pytest.mark.parametrize("size", [0, 5, 200_000])
@pytest.mark.parametrize("ends_later", [False, True])
def test_the_first_request_gets_a_length_without_a_probe(virtual, size, ends_later):
    backend = start(virtual, NODE)
    beginning = request("/photo", CHUNKED, method="POST") + (encode_chunk([BODY[:size]]) if size else b"")
    client = virtual.connect()
    if ends_later:
        client.send(beginning)
        virtual.advance(1)
    client.send(LAST_CHUNK if ends_later else beginning + LAST_CHUNK)
    assert backend.take().body() == BODY[:size]
    [head] = backend.requests
    assert (head.field("content-length"), head.field("transfer-encoding")) == (str(size), "")


def test_a_small_body_touches_no_disk(virtual, monkeypatch):
    backend = start(virtual, NEED_LENGTH["gunicorn threads"])
    monkeypatch.setattr(body_buffer, "TemporaryFile", lambda: pytest.fail("a file is opened"))
    client = begin(virtual, BODY[: body_buffer.MEMORY_BYTES])
    virtual.advance(4)
    client.send(LAST_CHUNK)
    assert backend.take().body() == BODY[: body_buffer.MEMORY_BYTES]


@pytest.mark.parametrize("server", NEED_LENGTH)
def test_a_server_that_may_need_the_length_waits_for_the_end(virtual, server):
    backend = start(virtual, NEED_LENGTH[server], top="buffer_space: 4MiB")
    client = begin(virtual, BODY)
    rest = trickle(virtual, client, 120)
    assert len(backend.requests) <= 6, "probes are rare"
    client.send(LAST_CHUNK)
    assert backend.take().body() == BODY + rest
    assert uploads(virtual)[0].field("content-length") == str(len(BODY + rest))


@pytest.mark.parametrize("status", [200, 404])
@pytest.mark.parametrize("cleans_up_for", [0, 3])
def test_uwsgi_is_not_believed_that_it_keeps_its_connection(virtual, status, cleans_up_for):
    backend = start(virtual, HOLD)
    client = begin(virtual)
    for _ in range(1 if status == 200 else 2):
        served = backend.take()
        served.send(f"HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n")
        virtual.advance(cleans_up_for)
        served.close()
    trickle(virtual, client, 30)
    assert not uploads(virtual)


@pytest.mark.parametrize("pool", ["buffer_requests: on", "buffer_requests: 1KiB"])
def test_with_a_size_every_server_gets_the_length(virtual, pool):
    backend = start(virtual, NODE, pool=pool)
    client = begin(virtual, BODY)
    rest = trickle(virtual, client, 30)
    client.send(LAST_CHUNK)
    assert backend.take().body() == BODY + rest
    assert [head.field("content-length") for head in backend.requests] == [str(len(BODY + rest))]


@pytest.mark.parametrize(("pool", "seconds"), [("", 5), ("buffer_requests: off", 0)])
@pytest.mark.parametrize("size", [4, 100_000])
def test_a_client_that_waits_for_an_answer_to_its_chunk_gets_it(virtual, size, pool, seconds):
    backend = start(virtual, NODE, pool=pool)
    began = virtual.now
    client = begin(virtual, BODY[:size])
    served = backend.take()
    assert virtual.now - began == on_time(seconds)
    served.send(f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n\r\n4\r\npong\r\n")
    client.until(b"pong")
    client.send(encode_chunk([b"more"]) + LAST_CHUNK)
    assert served.body() == BODY[:size] + b"more"


def test_many_uploads_share_one_probe_that_counts_as_no_request(virtual):
    backend = start(virtual, NODE)
    clients = [begin(virtual) for _ in range(10)]
    virtual.advance(4)
    assert [(head.method, head.target) for head in backend.requests] == [("OPTIONS", "/")] * 2
    assert backend.requests[0].field("host") == "a"
    assert virtual.metric("balancer_backend_in_flight") == 0
    virtual.advance(2)
    assert len(uploads(virtual)) == len(clients)


def test_a_server_that_closes_after_refusing_options_is_asked_with_get(virtual):
    backend = start(virtual, NODE)
    backend.reply = lambda head: {"POST": HOLD, "GET": NODE}.get(head.method, Reply(501, fields=(CLOSE,)))
    begin(virtual)
    virtual.advance(5.1)
    assert [head.method for head in backend.requests] == ["OPTIONS", "GET", "GET", "POST"]


@pytest.mark.parametrize(("other", "streams"), [("gunicorn threads", False), ("closing", False), ("silent", True)])
def test_one_backend_that_needs_the_length_decides_for_its_pool(virtual, other, streams):
    start(virtual, NODE, NEED_LENGTH[other])
    begin(virtual)
    virtual.advance(5.1)
    assert bool(uploads(virtual)) == streams


def test_a_stream_begins_when_its_server_is_up(virtual):
    backend = start(virtual, NODE)
    backend.connects = "refuse"
    client = begin(virtual)
    rest = trickle(virtual, client, 20)
    backend.connects = "accept"
    served = backend.take()
    client.send(LAST_CHUNK)
    assert served.body() == b"a" + rest


def test_a_fallback_pool_that_needs_the_length_gets_it(virtual):
    virtual.start("""
        routes: [{name: all, pool: app, fallback: spare}]
        pools: {app: {backends: [10.0.0.1:80]}, spare: {backends: [10.0.0.2:80]}}
    """)
    node, gunicorn = virtual.backend("10.0.0.1:80"), virtual.backend("10.0.0.2:80")
    hold_uploads(gunicorn, NEED_LENGTH["gunicorn threads"])
    client = begin(virtual)
    virtual.advance(4)
    node.crash()
    rest = trickle(virtual, client, 20)
    client.send(LAST_CHUNK)
    assert gunicorn.take().body() == b"a" + rest
    assert gunicorn.requests[-1].field("content-length") == "3"


@pytest.mark.parametrize("limit", ["buffer_space", "disk"])
def test_at_a_limit_a_server_that_reads_chunks_gets_them_at_once(virtual, directory, limit):
    backend = start(virtual, NODE, top="buffer_space: 8MiB")
    if limit == "disk":
        directory.rmdir()
    began = virtual.now
    client = begin(virtual, BODY)
    served = backend.take()
    assert virtual.now - began < 1
    client.send(LAST_CHUNK)
    assert served.body() == BODY
    assert virtual.metric("balancer_buffer_limits_reached_total", limit=limit) == 1
    assert ("not_saved" in problems(virtual)) == (limit == "disk")


@pytest.mark.parametrize("limit", ["buffer_space", "disk"])
@pytest.mark.parametrize("server", [*NEED_LENGTH, "on"])
def test_at_a_limit_the_client_of_other_servers_gets_an_error(virtual, directory, server, limit):
    pool = "buffer_requests: 100KiB" if server == "on" else ""
    start(virtual, NEED_LENGTH.get(server, NODE), pool=pool, top="buffer_space: 1MiB")
    if limit == "disk":
        directory.rmdir()
    assert begin(virtual, BODY).response().status == 503
    assert virtual.logged(target="/photo")["reason"] == "upload_not_stored"
    assert not uploads(virtual)
    assert str(directory) in problems(virtual)["not_saved"]["text"]
    assert virtual.metric("balancer_buffer_space_used_bytes") == 0


@pytest.mark.parametrize("pause", [0, 1, 10])
def test_a_server_that_reads_chunks_gets_the_trailers(virtual, pause):
    backend = start(virtual, NODE)
    client = begin(virtual, b"a", "Trailer: X-Sum")
    virtual.advance(pause)
    client.send(b"0\r\nX-Sum: 1\r\n\r\n")
    assert backend.take().until(b"\r\n\r\n") == b"1\r\na\r\n0\r\nX-Sum: 1\r\n\r\n"


def test_gunicorn_gets_the_length_in_place_of_trailers(virtual):
    backend = start(virtual, NEED_LENGTH["gunicorn threads"])
    begin(virtual, b"a", "Trailer: X-Sum").send(b"0\r\nX-Sum: 1\r\n\r\n")
    assert backend.take().body() == b"a"
    assert uploads(virtual)[0].field("content-length") == "1"


@pytest.mark.parametrize("seconds", [10, 70])
def test_status_names_the_line_for_bodies_that_often_wait(virtual, seconds):
    start(virtual, NODE)
    for _ in range(3):
        assert "uploads_delayed" not in problems(virtual)
        client = begin(virtual)
        trickle(virtual, client, seconds)
        client.close()
    delayed = problems(virtual)["uploads_delayed"]
    assert delayed["pool"] == "app"
    assert "buffer_requests: off" in delayed["remedy"]


def test_an_unusable_directory_is_a_problem_from_the_start(virtual, directory):
    directory.rmdir()
    start(virtual, NODE)
    assert str(directory) in problems(virtual)["part_missing"]["text"]
    directory.mkdir()
    assert "part_missing" not in problems(virtual)
