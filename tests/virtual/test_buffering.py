"""Buffering for slow clients: where it applies by itself, and what it does at its limits."""

import gzip
import os
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection

from balancer.daemon.workers.shutdown import shut_down
from balancer.protocols.http1.framing import LAST_CHUNK, encode_chunk
from balancer.proxy.downstream import departed_client
from balancer.proxy.upstream import body_buffer, buffer_space
from balancer.proxy.upstream.backend_kinds import CLOSES_IN_A_ROW
from tests.support.daemons.scripted import CutError, request
from tests.support.virtual.backends import HOLD, RESET, Backend, Reply, Served
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import CLIENT, VirtualDaemon
from tests.support.virtual.network import Peer
from tests.support.virtual.processes import NoSockets

MIB = 1024 * 1024
BODY = Random(1).randbytes(3 * MIB)
LENGTH = f"Content-Length: {len(BODY)}"
CHUNKED = "Transfer-Encoding: chunked"
CLOSE = "Connection: close"
THREADS = ("Server: gunicorn",)
SYNC = ("Server: gunicorn", CLOSE)
ON = "buffer_responses: on"
AUTO = "buffer_requests: auto"
DEFAULT = "that is the default"
USED = "balancer_buffer_space_used_bytes"
IN_FLIGHT = "balancer_backend_in_flight"
LIMITS = "balancer_buffer_limits_reached_total"


@pytest.fixture(autouse=True)
def directory(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    made = tmp_path_factory.mktemp("bodies")
    monkeypatch.setenv("TMPDIR", str(made))
    return made


def start(virtual: VirtualDaemon, pool: str = "", *, top: str = "", route: str = "", each: str = "") -> Backend:
    virtual.start(f"""
        {top}
        routes: [{{name: all, pool: app, {route}}}]
        pools: {{app: {{backends: [{{name: a, address: 10.0.0.1:80, {each}}}], {pool}}}}}
    """)
    return virtual.backends()[0]


def introduce(virtual: VirtualDaemon, backend: Backend, fields: tuple[str, ...], status: int = 200) -> None:
    backend.reply = Reply(status, fields=fields)
    assert virtual.ask("/first", worker=0).status == status


def stalled_download(virtual: VirtualDaemon, backend: Backend, *fields: str, body: bytes = BODY) -> tuple[Peer, Served]:
    """The backend sends `body` as fast as it can, and the client reads nothing for a second."""
    backend.reply = HOLD
    client = virtual.connect().send(request("/export"))
    served = backend.take()
    served.send("\r\n".join(["HTTP/1.1 200 OK", *(fields or [LENGTH, CLOSE]), "\r\n"]).encode() + body)
    virtual.advance(1)
    return client, served


def is_streamed(virtual: VirtualDaemon, backend: Backend, *fields: str) -> bool:
    """Whether the backend gets the beginning of an upload, from the last worker."""
    backend.reply = Reply()
    before = len(backend.requests)
    beginning = encode_chunk([BODY[:20_000]]) if CHUNKED in fields else BODY[:20_000]
    client = virtual.connect(worker=len(virtual.processes.workers) - 1)
    client.send(request("/upload", *(fields or [LENGTH]), method="PUT") + beginning)
    virtual.advance(0.1)
    client.close()
    return len(backend.requests) > before


def reasons(virtual: VirtualDaemon) -> tuple[str, str]:
    [pool] = virtual.admin("/api/v1/pools")["pools"]
    return pool["buffers_requests"], pool["buffers_responses"]


# Where it applies.


@pytest.mark.parametrize("fields", [SYNC, THREADS, (CLOSE,)])
def test_with_off_a_backend_can_refuse_an_upload_early(virtual: VirtualDaemon, fields: tuple[str, ...]) -> None:
    virtual.start("pools: {app: {backends: [10.0.0.1:80], buffer_requests: off}}")
    [backend] = virtual.backends()
    introduce(virtual, backend, fields)
    requests, responses = reasons(virtual)
    assert not requests
    assert responses
    backend.reply = HOLD
    client = virtual.connect().send(request("/photo", LENGTH, method="POST") + BODY[:20_000])
    backend.take().answer(Reply(401))
    assert client.response().status == 401


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        (SYNC, "backends run gunicorn"),
        (THREADS, "backends run gunicorn"),
        (("Server: gunicorn/19.9.0",), "backends run gunicorn"),
        ((CLOSE,), "backends close each connection"),
        (("Server: uvicorn",), ""),
        (("Server: gunicorn/asgi",), ""),
        (("X-Server: gunicorn",), ""),
    ],
)
def test_all_workers_learn_the_kind_of_a_backend_from_one_response(
    virtual: VirtualDaemon, fields: tuple[str, ...], reason: str
) -> None:
    backend = start(virtual, top="workers: 2")
    introduce(virtual, backend, fields)
    assert reasons(virtual) == (reason, DEFAULT)
    assert is_streamed(virtual, backend) == (not reason)
    _, served = stalled_download(virtual, backend, LENGTH, *fields)
    assert not served.unsent


def close_after(virtual: VirtualDaemon, backend: Backend, seconds: float, status: int = 200) -> None:
    """The response promises to keep the connection."""
    backend.reply = HOLD
    asked = virtual.begin("/first", worker=0)
    served = backend.take()
    served.answer(Reply(status))
    assert asked.wait().status == status
    virtual.advance(seconds)
    served.close()
    virtual.advance(0.01)


@pytest.mark.parametrize(
    ("seconds", "status", "streams"), [(0, 200, False), (0.2, 200, False), (2, 200, True), (0, 400, True)]
)
def test_a_backend_that_closes_without_saying_so_gets_buffered_uploads(
    virtual: VirtualDaemon, seconds: float, status: int, streams: bool
) -> None:
    backend = start(virtual, top="workers: 2")
    close_after(virtual, backend, seconds, status)
    assert is_streamed(virtual, backend) == streams


def test_a_backend_that_has_really_kept_a_connection_must_close_many_silently(virtual: VirtualDaemon) -> None:
    backend = start(virtual)
    close_after(virtual, backend, 2)
    for _ in range(CLOSES_IN_A_ROW):
        assert reasons(virtual) == ("", DEFAULT)
        close_after(virtual, backend, 0)
    assert reasons(virtual) == ("backends close each connection", DEFAULT)


@pytest.mark.parametrize("closes", [1, 30])
def test_a_kept_connection_corrects_a_close_that_was_a_restart(virtual: VirtualDaemon, closes: int) -> None:
    backend = start(virtual)
    for _ in range(closes):
        close_after(virtual, backend, 0)
    for _ in range(2):
        introduce(virtual, backend, ())
        virtual.advance(1)
    assert is_streamed(virtual, backend)


def test_a_health_check_reveals_gunicorn(virtual: VirtualDaemon) -> None:
    virtual.backend("10.0.0.1:80").check_reply = Reply(fields=SYNC)
    backend = start(virtual, "health_check: /health", top="workers: 2")
    virtual.advance(1)
    assert not is_streamed(virtual, backend)


def test_a_health_check_that_asks_for_a_close_proves_nothing(virtual: VirtualDaemon) -> None:
    virtual.backend("10.0.0.1:80").check_reply = Reply(fields=(CLOSE,))
    backend = start(virtual, "health_check: /health")
    virtual.advance(1)
    assert is_streamed(virtual, backend)


def test_a_close_after_an_error_proves_nothing(virtual: VirtualDaemon) -> None:
    backend = start(virtual)
    introduce(virtual, backend, (CLOSE,), 400)
    assert is_streamed(virtual, backend)


def test_a_backend_that_has_kept_a_connection_must_close_many_in_a_row(virtual: VirtualDaemon) -> None:
    backend = start(virtual)
    for _ in range(2):
        introduce(virtual, backend, ())
        for _ in range(CLOSES_IN_A_ROW):  # the first of them is on the kept connection
            introduce(virtual, backend, (CLOSE,))
        assert reasons(virtual) == ("", DEFAULT)
    introduce(virtual, backend, (CLOSE,))
    assert not is_streamed(virtual, backend)


def test_another_server_at_the_address_ends_the_buffering(virtual: VirtualDaemon) -> None:
    backend = start(virtual)
    introduce(virtual, backend, SYNC)
    introduce(virtual, backend, ("Server: uvicorn",))
    assert is_streamed(virtual, backend)


def test_a_new_backend_does_not_inherit_the_kind_with_the_slot(virtual: VirtualDaemon) -> None:
    introduce(virtual, start(virtual), SYNC)
    for number in (2, 3):
        virtual.reload(f"pools: {{app: {{backends: [10.0.0.{number}:80], {AUTO}}}}}")
        virtual.advance(10)
        assert reasons(virtual) == ("", DEFAULT)


def test_one_other_backend_in_the_pool_keeps_uploads_streaming(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {backends: [10.0.0.1:80, 10.0.0.2:80], buffer_requests: auto}}")
    virtual.backends()[0].reply = Reply(fields=SYNC)
    assert [virtual.ask().status for _ in range(2)] == [200, 200]
    assert reasons(virtual) == ("", DEFAULT)


def test_off_wins_over_the_kind_of_the_backend(virtual: VirtualDaemon) -> None:
    backend = start(virtual, "buffer_requests: off, buffer_responses: off")
    introduce(virtual, backend, SYNC)
    assert is_streamed(virtual, backend)
    assert stalled_download(virtual, backend, LENGTH, *SYNC)[1].unsent
    assert reasons(virtual) == ("", "")


# Uploads.


@pytest.mark.parametrize(
    ("server", "fields", "streams"),
    [
        (SYNC, (CHUNKED,), False),
        (THREADS, (CHUNKED,), False),
        ((), (CHUNKED,), False),
        ((), (CHUNKED, "Incremental: ?1"), True),
        ((), (CHUNKED, "Incremental: ?0"), False),
        ((), (CHUNKED, "Upload-Complete: ?1"), True),
        (THREADS, (LENGTH, "Expect: 100-continue"), False),
        ((CLOSE,), (LENGTH, "Expect: 100-continue"), False),
        (SYNC, (LENGTH, "Upload-Offset: 0"), True),
        (SYNC, (LENGTH, "Content-Range: bytes 0-3145727/9000000"), True),
        (SYNC, (f"Content-Length: {64 * MIB + 1}",), False),
        (SYNC, (f"Content-Length: {buffer_space.ON_DISK + 1}",), True),
    ],
)
def test_uploads_that_may_depend_on_streaming_keep_it(
    virtual: VirtualDaemon, server: tuple[str, ...], fields: tuple[str, ...], streams: bool
) -> None:
    backend = start(virtual)
    introduce(virtual, backend, server)
    assert is_streamed(virtual, backend, *fields) == streams


@pytest.mark.parametrize("limit", ["buffer_space", "disk"])
def test_an_upload_without_room_is_streamed(virtual: VirtualDaemon, directory: Path, limit: str) -> None:
    backend = start(virtual, top="buffer_space: 1MiB" if limit == "buffer_space" else "")
    introduce(virtual, backend, SYNC)
    if limit == "disk":
        directory.rmdir()
    backend.reply = HOLD
    client = virtual.connect().send(request("/photo", LENGTH, method="POST") + BODY[:-1])
    served = backend.take()
    assert virtual.metric(USED) <= MIB
    client.send(BODY[-1:])
    assert served.body() == BODY
    served.answer()
    assert client.response().status == 200
    assert (virtual.metric(LIMITS, limit=limit), virtual.metric(USED)) == (1, 0)
    virtual.advance(5)
    assert not virtual.events("upload.not_stored"), "that event means a refused request"


def test_uploads_that_fit_only_alone_do_not_exceed_the_space(virtual: VirtualDaemon) -> None:
    backend = start(virtual, top="buffer_space: 4MiB")
    introduce(virtual, backend, SYNC)
    clients = [virtual.connect().send(request("/photo", LENGTH, method="POST")) for _ in range(2)]
    virtual.advance(0.1)
    for client in clients:
        client.send(BODY[:-1])
        virtual.advance(1)
    assert virtual.metric(USED) <= 4 * MIB
    assert (len(backend.requests), virtual.metric(LIMITS, limit="buffer_space")) == (2, 1)
    assert [client.send(BODY[-1:]).response().status for client in clients] == [200, 200]


def two_pools(target: str, before: str = "") -> str:
    """`before` has the conditions of an earlier route."""
    first = f"{{name: first, pool: green, {before}}}, " if before else ""
    return f"""
        routes: [{first}{{name: all, {target}}}]
        pools: {{blue: {{backends: [10.0.0.1:80], {AUTO}}}, green: {{backends: [10.0.0.2:80]}}}}
    """


@pytest.mark.parametrize(
    ("text", "streams"),
    [
        (two_pools("pool: green"), True),
        (two_pools("split: {weights: {blue: 0, green: 1}}"), True),
        ("routes: [{name: new, pool: green}]\npools: {green: {backends: [10.0.0.2:80]}}", True),
        (two_pools("pool: blue", before="match: {path_prefix: /photo}"), True),
        (two_pools("pool: blue", before="match: {path_prefix: /other}"), False),
        (two_pools("split: {weights: {blue: 1, green: 1}}"), False),
        (two_pools("pool: blue, timeout: 1h"), False),
    ],
    ids=["other pool", "no share", "removed", "shadowed", "other route", "smaller share", "same pool"],
)
def test_an_upload_reaches_its_backend_as_soon_as_its_pool_loses_the_route(
    virtual: VirtualDaemon, text: str, streams: bool
) -> None:
    virtual.start(two_pools("pool: blue"))
    [blue] = virtual.backends("blue")
    introduce(virtual, blue, SYNC)
    blue.reply = HOLD
    client = virtual.connect().send(request("/photo", LENGTH, method="POST") + BODY[:MIB])
    virtual.advance(1)
    assert len(blue.requests) == 1
    virtual.reload(text)
    virtual.advance(0.1)
    assert len(blue.requests) == 1 + streams
    client.send(BODY[MIB:])
    served = blue.take()
    assert served.body() == BODY
    served.answer()
    assert client.response().status == 200


def drain(virtual: VirtualDaemon, name: str = "a") -> None:
    virtual.admin(f"/api/v1/pools/app/backends/{name}", "PATCH", {"state": "drain"})
    virtual.advance(0.1)


@pytest.mark.parametrize("each", ["", "max_connections: 1"])
@pytest.mark.parametrize("framing", [LENGTH, CHUNKED])
@pytest.mark.parametrize("pool", ["", "buffer_requests: on"])
def test_the_drain_of_the_last_backend_waits_for_an_upload(
    virtual: VirtualDaemon, pool: str, framing: str, each: str
) -> None:
    backend = start(virtual, pool, each=each)
    introduce(virtual, backend, SYNC)
    backend.reply = HOLD
    body = encode_chunk([BODY]) + LAST_CHUNK if framing == CHUNKED else BODY
    client = virtual.connect().send(request("/photo", framing, method="POST") + body[:MIB])
    virtual.advance(1)
    assert len(backend.requests) == 1
    drain(virtual)
    assert virtual.metric(IN_FLIGHT) == 1
    client.send(body[MIB:])
    served = backend.take()
    assert virtual.metric(IN_FLIGHT) == 1
    assert served.body() == BODY
    if pool:
        assert backend.requests[-1].field("content-length") == str(len(BODY))
    served.answer()
    assert client.response().status == 200
    assert virtual.metric(IN_FLIGHT) == 0


def begin_chunks(virtual: VirtualDaemon) -> Peer:
    client = virtual.connect().send(request("/photo", CHUNKED, method="POST") + encode_chunk([b"a"]))
    virtual.advance(1)
    return client


def test_a_drain_does_not_wait_for_an_upload_whose_client_has_left(virtual: VirtualDaemon) -> None:
    start(virtual, "buffer_requests: on")
    client = begin_chunks(virtual)
    drain(virtual)
    client.close()
    virtual.advance(0.1)
    assert virtual.metric(IN_FLIGHT) == 0


def test_an_upload_that_begins_after_a_drain_does_not_reach_the_backend(virtual: VirtualDaemon) -> None:
    backend = start(virtual, "buffer_requests: on")
    drain(virtual)
    client = begin_chunks(virtual)
    virtual.admin("/api/v1/pools/app/backends/a", "PATCH", {"weight": 5})
    virtual.advance(0.1)
    assert client.send(LAST_CHUNK).response().status == 503
    assert not backend.requests


def test_a_drain_leaves_an_upload_to_the_other_backends(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {buffer_requests: on, backends: [{name: a, address: 10.0.0.1:80}, 10.0.0.2:80]}}")
    client = begin_chunks(virtual)
    drain(virtual)
    assert virtual.metric(IN_FLIGHT) == 0
    assert client.send(LAST_CHUNK).response().status == 200
    assert [backend.targets for backend in virtual.backends()] == [[], ["/photo"]]


def test_a_removed_pool_counts_an_upload_that_needs_its_length(virtual: VirtualDaemon) -> None:
    backend = start(virtual, "buffer_requests: on", each="max_connections: 1")
    client = begin_chunks(virtual)
    virtual.reload("routes: [{name: all, pool: other}]\npools: {other: {backends: [10.0.0.2:80]}}")
    virtual.advance(10)
    assert [each["in_flight"] for each in virtual.admin("/api/v1/pools")["removed"]["app"]] == [1]
    assert client.send(LAST_CHUNK).response().status == 200
    assert backend.requests[-1].field("content-length") == "1"


def upload_while_stopping(virtual: VirtualDaemon, backend: Backend, *fields: str, seconds: float = 2) -> Peer:
    """The backend stops during an upload of `seconds`, which it would have finished if it had seen it."""
    client = virtual.connect(worker=0).send(request("/photo", "Content-Length: 2", *fields, method="POST") + b"a")
    virtual.advance(seconds / 2)
    backend.crash()
    virtual.advance(seconds / 2)
    return client.send("b")


@pytest.mark.parametrize("restart", [7, 50])
@pytest.mark.parametrize("pool", ["", "health_check: {path: /health, interval: 1s}", "sticky: cookie"])
def test_an_upload_outlasts_a_slow_restart_that_began_while_it_was_held_back(
    virtual: VirtualDaemon, pool: str, restart: int
) -> None:
    backend = start(virtual, pool)
    backend.reply = backend.check_reply = Reply(fields=SYNC)
    cookie = virtual.ask("/first", worker=0).field("set-cookie")
    client = upload_while_stopping(virtual, backend, *([f"Cookie: {cookie.partition(';')[0]}"] if cookie else []))
    virtual.advance(restart)
    backend.connects = "accept"
    backend.reply = HOLD
    served = backend.take()
    assert served.body() == b"ab"
    served.answer()
    assert client.response().status == 200


@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("pool", ["", "health_check: {path: /health, interval: 1s}"])
def test_a_drain_waits_for_an_upload_that_waits_for_a_restart(virtual: VirtualDaemon, pool: str, returns: bool) -> None:
    backend = start(virtual, pool)
    backend.reply = backend.check_reply = Reply(fields=SYNC)
    assert virtual.ask("/first").status == 200
    client = upload_while_stopping(virtual, backend)
    virtual.advance(7)
    drain(virtual)
    virtual.advance(7)
    assert virtual.metric(IN_FLIGHT) >= 1
    if returns:
        backend.connects = "accept"
    assert (client.response().status == 200) == returns
    assert virtual.metric(IN_FLIGHT) == 0


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("pool", ["", "health_check: {path: /health, interval: 1s}"])
def test_a_graceful_stop_waits_for_a_buffered_upload(virtual: VirtualDaemon, pool: str, restarts: bool) -> None:
    backend = start(virtual, pool)
    backend.reply = backend.check_reply = Reply(fields=SYNC)
    assert virtual.ask("/first").status == 200
    if restarts:
        client = upload_while_stopping(virtual, backend)
    else:
        client = virtual.connect().send(request("/photo", "Content-Length: 2", method="POST") + b"a")
    virtual.advance(5)
    parts = virtual.components
    stop = virtual.loop.create_task(shut_down(parts.config, parts.workers, NoSockets(), bool, parts.reloader.close))
    virtual.advance(15)
    assert not stop.done()
    backend.connects = "accept"
    assert (client if restarts else client.send("b")).response().status == 200


@pytest.mark.parametrize(
    ("pool", "seconds", "wait"),
    [("", 2, 60), ("", 0.1, 3), ("buffer_requests: on", 2, 3), ("retry: {wait: off}", 2, 0)],
)
def test_an_upload_waits_only_so_long_for_a_restart(
    virtual: VirtualDaemon, pool: str, seconds: float, wait: int
) -> None:
    backend = start(virtual, pool)
    introduce(virtual, backend, SYNC)
    client = upload_while_stopping(virtual, backend, seconds=seconds)
    assert client.response().status == 502
    assert virtual.logged(target="/photo")["total_ms"] == pytest.approx(1000 * (seconds + wait), abs=500)


def test_an_upload_that_begins_in_an_outage_waits_no_longer_than_others(virtual: VirtualDaemon) -> None:
    backend = start(virtual)
    introduce(virtual, backend, SYNC)
    backend.crash()
    assert virtual.ask("/", worker=0).status == 502
    assert upload_while_stopping(virtual, backend).response().status == 502
    assert virtual.logged(target="/photo")["total_ms"] < 6000


def test_a_fallback_pool_gets_an_upload_after_the_usual_wait(virtual: VirtualDaemon) -> None:
    virtual.start("""
        routes: [{name: all, pool: app, fallback: spare}]
        pools: {app: {backends: [10.0.0.1:80], buffer_requests: auto}, spare: {backends: [10.0.0.2:80]}}
    """)
    backend = virtual.backend("10.0.0.1:80")
    introduce(virtual, backend, SYNC)
    assert upload_while_stopping(virtual, backend).response().status == 200
    assert virtual.logged(target="/photo")["total_ms"] < 6000


def test_a_reload_keeps_buffering_for_the_pool_of_a_listener(virtual: VirtualDaemon) -> None:
    text = """
        listeners: {web: {bind: "127.0.0.1:8080", pool: app}}
        pools: {app: {backends: [10.0.0.1:80], buffer_requests: auto, tunnel_idle: %s}}
    """
    virtual.start(text % "1h")
    [backend] = virtual.backends()
    introduce(virtual, backend, SYNC)
    client = virtual.connect().send(request("/photo", LENGTH, method="POST") + BODY[:MIB])
    virtual.advance(1)
    virtual.reload(text % "2h")
    virtual.advance(1)
    assert len(backend.requests) == 1
    assert client.send(BODY[MIB:]).response().status == 200


@pytest.mark.parametrize("pool", ["", "timeouts: {attempt: 60s, first_byte: off}"])
@pytest.mark.parametrize("answers", [True, False])
def test_a_backend_has_the_time_of_the_upload_to_read_it(virtual: VirtualDaemon, pool: str, answers: bool) -> None:
    backend = start_gunicorn(virtual, pool)
    client = virtual.connect().send(request("/import", "Content-Length: 10", method="POST"))
    for _ in range(10):
        virtual.advance(10)
        client.send("x")
    served = backend.take()
    began = virtual.now
    if answers:
        virtual.advance(159)
        assert served.body() == b"x" * 10
        served.answer()
    assert client.response().status == (200 if answers else 504)
    assert virtual.now - began == on_time(159 if answers else 160)


def test_a_hanging_disk_stops_neither_the_event_loop_nor_new_bodies(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = start_gunicorn(virtual)
    hanging = []
    run_in_executor = virtual.loop.run_in_executor

    def hang_on_disk(executor, function, *arguments):
        if executor is not body_buffer.THREADS:
            return run_in_executor(executor, function, *arguments)
        hanging.append(virtual.loop.create_future())
        return hanging[-1]

    monkeypatch.setattr(virtual.loop, "run_in_executor", hang_on_disk)
    monkeypatch.setattr(body_buffer, "folder", lambda: pytest.fail("the event loop opens a file"))
    download, _ = stalled_download(virtual, backend, LENGTH, *SYNC)
    upload = virtual.connect().send(request("/photo", LENGTH, method="POST") + BODY)
    virtual.advance(1)
    assert len(hanging) == 2
    backend.reply = Reply(fields=SYNC)
    assert virtual.ask("/page").status == 200
    assert upload.response().status == 200
    assert virtual.metric(LIMITS, limit="disk") == 1
    download.close()


# Clients that leave after their last byte.


def start_gunicorn(virtual: VirtualDaemon, pool: str = "", *, each: str = "") -> Backend:
    backend = start(virtual, pool, each=each, top="listeners: {web: {bind: 127.0.0.1:8080, http2: on}}")
    introduce(virtual, backend, SYNC)
    backend.reply = HOLD
    return backend


def begin_upload(virtual: VirtualDaemon, size: int = 2000, seconds: float = 1) -> Peer:
    """The last 1,000 bytes are still missing."""
    client = virtual.connect().send(request("/reading", f"Content-Length: {size}", method="POST") + BODY[: size - 1000])
    virtual.advance(seconds)
    return client


def fire_and_forget(virtual: VirtualDaemon, size: int = 2000) -> None:
    begin_upload(virtual, size).send(BODY[size - 1000 : size]).close()
    virtual.advance(1.1)  # a paused connection is checked once per second


def leave_http2(virtual: VirtualDaemon, size: int, missing: int, way: str) -> None:
    h2 = H2Connection(H2Configuration(client_side=True))
    h2.initiate_connection()
    pseudo = [(":method", "POST"), (":scheme", "http"), (":authority", "a"), (":path", "/reading")]
    h2.send_headers(1, [*pseudo, ("content-length", str(size))])
    client = virtual.connect().send(h2.data_to_send())
    virtual.advance(1)
    client.receive()
    h2.receive_data(client.buffer)
    body = BODY[: size - missing]
    for offset in range(0, len(body), 10_000):
        h2.send_data(1, body[offset : offset + 10_000], end_stream=offset + 10_000 >= size and not missing)
    client.send(h2.data_to_send())
    if way == "cancel":
        virtual.advance(0.1)
        h2.reset_stream(1)
        client.send(h2.data_to_send())
        return
    if way == "goaway":
        h2.close_connection()
        client.send(h2.data_to_send())
    leave(virtual, client, way)


def leave(virtual: VirtualDaemon, client: Peer, way: str) -> None:
    if way == "reset":
        virtual.advance(0.1)  # a reset destroys what has not been read yet
        client.reset()
    elif way == "finish":
        client.finish()
    else:
        client.close()


@pytest.mark.parametrize("missing", [0, 1])
@pytest.mark.parametrize(
    ("protocol", "way"),
    [("http1", way) for way in ("close", "finish", "reset")]
    + [("http2", way) for way in ("close", "finish", "reset", "goaway", "cancel")],
)
def test_only_a_complete_upload_outlives_its_client(
    virtual: VirtualDaemon, protocol: str, way: str, missing: int
) -> None:
    backend = start_gunicorn(virtual, each="max_connections: 1")
    other = virtual.begin("/other")
    busy = backend.take()
    if protocol == "http2":
        leave_http2(virtual, 2000, missing, way)
    else:
        leave(virtual, begin_upload(virtual).send(BODY[1000 : 2000 - missing]), way)
    virtual.advance(2)
    busy.answer(Reply(fields=SYNC))
    assert other.wait().status == 200
    if missing:
        assert virtual.logged(target="/reading")["reason"] == "client_gone_in_request"
        assert "/reading" not in backend.targets
        return
    served = backend.take()
    assert served.body() == BODY[:2000]
    served.answer(Reply(201))
    virtual.advance(0.1)
    line = virtual.logged(target="/reading")
    assert (line["status"], line["bytes_out"], line["client"]) == (201, 0, CLIENT)
    assert virtual.metric("balancer_backend_in_flight") == 0


def test_an_upload_keeps_its_place_until_a_slow_backend_has_all_of_it(virtual: VirtualDaemon) -> None:
    backend = start_gunicorn(virtual)
    fire_and_forget(virtual, len(BODY))
    served = backend.take()
    virtual.advance(30)
    assert virtual.metric("balancer_backend_in_flight") == 1
    assert served.body() == BODY
    virtual.advance(1.1)
    assert virtual.logged(target="/reading")["reason"] == "client_gone"
    assert (virtual.metric("balancer_backend_in_flight"), virtual.metric(USED)) == (0, 0)


def test_a_backend_can_answer_while_it_reads_the_upload_of_a_departed_client(virtual: VirtualDaemon) -> None:
    backend = start_gunicorn(virtual)
    client = begin_upload(virtual, len(BODY)).send(BODY[-1000:])
    served = backend.take().send(f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n\r\n".encode() + encode_chunk([BODY]))
    virtual.advance(1)
    client.reset()
    virtual.advance(5)
    assert not served.unsent
    assert served.body() == BODY
    virtual.advance(1.1)
    assert virtual.logged(target="/reading")["reason"] == "client_gone_in_response"


@pytest.mark.parametrize(
    ("pool", "reason"), [("", "first_byte_timeout"), ("timeouts: {first_byte: off}", "client_gone")]
)
def test_a_backend_that_reads_nothing_does_not_keep_the_upload(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, pool: str, reason: str
) -> None:
    monkeypatch.setattr(departed_client, "DELIVERY_MAX", 70)
    start_gunicorn(virtual, pool)
    fire_and_forget(virtual, len(BODY))
    virtual.advance(72)
    assert virtual.logged(target="/reading")["reason"] == reason
    assert (virtual.metric("balancer_backend_in_flight"), virtual.metric(USED)) == (0, 0)


@pytest.mark.parametrize("failure", ["refuse", "reset", "503"])
def test_the_upload_of_a_departed_client_is_repeated_only_if_no_backend_has_seen_it(
    virtual: VirtualDaemon, failure: str
) -> None:
    virtual.start("pools: {app: {strategy: first, buffer_requests: auto, backends: [10.0.0.1:80, 10.0.0.2:80]}}")
    first, second = virtual.backends()
    introduce(virtual, first, SYNC)
    first.reply = second.reply = HOLD
    if failure == "refuse":
        first.connects = "refuse"
    client = virtual.connect().send(request("/reading", "Content-Length: 2", method="PUT") + b"a")
    virtual.advance(1)
    client.send("b").close()
    virtual.advance(0.1)
    if failure == "refuse":
        assert second.take().body() == b"ab"
        return
    first.take().answer(RESET if failure == "reset" else Reply(503))
    virtual.advance(5)
    assert not second.requests
    assert virtual.logged(target="/reading")["attempts"] == 1


def test_a_client_that_gives_up_in_the_queue_cancels_its_upload(virtual: VirtualDaemon) -> None:
    backend = start_gunicorn(virtual, each="max_connections: 1")
    virtual.begin("/other")
    backend.take()
    client = begin_upload(virtual).send(BODY[1000:2000])
    virtual.advance(2.5)
    client.close()
    virtual.advance(0.1)
    assert virtual.logged(target="/reading")["reason"] == "client_gone_in_queue"


def test_a_written_buffer_does_not_outlive_its_client(virtual: VirtualDaemon) -> None:
    start_gunicorn(virtual, "buffer_requests: on")
    fire_and_forget(virtual, len(BODY))
    assert virtual.logged(target="/reading")["reason"] == "client_gone"


def test_a_worker_keeps_a_limited_number_of_uploads_without_clients(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(departed_client, "DEPARTED_MAX", 1)
    start_gunicorn(virtual)
    for _ in range(2):
        fire_and_forget(virtual, len(BODY))
    assert virtual.logged(target="/reading")["reason"] == "client_gone"
    assert (virtual.metric("balancer_backend_in_flight"), virtual.metric(LIMITS, limit="count")) == (1, 1)


def test_a_queued_upload_without_a_client_outlasts_its_pool(virtual: VirtualDaemon) -> None:
    backend = start_gunicorn(virtual, "queue_timeout: 30s", each="max_connections: 1")
    virtual.begin("/other")
    busy = backend.take()
    fire_and_forget(virtual, len(BODY))
    fire_and_forget(virtual)
    virtual.reload("routes: [{name: all, pool: other}]\npools: {other: {backends: [10.0.0.2:80]}}")
    busy.answer(Reply(fields=SYNC))
    served = backend.take()
    virtual.advance(10)
    assert served.body() == BODY
    served.answer(Reply(fields=SYNC))
    assert backend.take().body() == BODY[:2000]


@pytest.mark.parametrize("reads", [True, False])
def test_a_graceful_stop_waits_for_an_upload_without_a_client(virtual: VirtualDaemon, reads: bool) -> None:
    backend = start_gunicorn(virtual)
    fire_and_forget(virtual, len(BODY))
    [worker] = virtual.processes.workers.values()
    stop = virtual.loop.create_task(worker.server.finish(10, 10))
    virtual.advance(5)
    assert not stop.done()
    if reads:
        assert backend.take().body() == BODY
    virtual.advance(1.2 if reads else 5.2)
    assert stop.done()
    assert virtual.logged(target="/reading")["reason"] == ("client_gone" if reads else "shutdown")


# Responses.


@pytest.mark.parametrize("route", ["", "cache: on"])
@pytest.mark.parametrize("framing", [LENGTH, CHUNKED, CLOSE])
def test_a_buffered_response_frees_its_backend(virtual: VirtualDaemon, framing: str, route: str) -> None:
    backend = start(virtual, ON, route=route, each="max_connections: 1")
    body = encode_chunk([BODY]) + LAST_CHUNK if framing == CHUNKED else BODY
    client, served = stalled_download(virtual, backend, framing, body=body)
    served.close()
    backend.reply = Reply()
    assert virtual.ask("/page").status == 200
    assert virtual.metric("balancer_backend_in_flight") == 0
    assert 2 * MIB < virtual.metric(USED) <= len(BODY)
    assert 2 * MIB < virtual.metric("balancer_buffered_response_bytes_total", pool="app") <= len(BODY)
    assert client.response().body == BODY
    assert client.send(request("/next")).response().status == 200
    assert virtual.logged(target="/export")["reason"] == "ok"
    assert virtual.metric(USED) == 0


def test_a_compressed_response_frees_its_backend(virtual: VirtualDaemon) -> None:
    backend = start(virtual, ON, route="compress: on")
    backend.reply = Reply(body=BODY, fields=("Content-Type: text/plain",))
    client = virtual.connect().send(request("/", "Accept-Encoding: gzip"))
    virtual.advance(1)
    assert virtual.metric("balancer_backend_in_flight") == 0
    assert gzip.decompress(client.response().body) == BODY


def test_a_response_that_outgrows_the_cache_is_buffered(virtual: VirtualDaemon) -> None:
    backend = start(virtual, ON, route="cache: on", top="cache: {size: 4MiB}")
    body = encode_chunk([BODY, BODY]) + LAST_CHUNK
    client, _ = stalled_download(virtual, backend, CHUNKED, "Cache-Control: max-age=60", body=body)
    assert virtual.metric("balancer_backend_in_flight") == 0
    assert client.response().body == BODY * 2


def test_trailers_follow_the_buffered_body(virtual: VirtualDaemon) -> None:
    backend = start(virtual, ON)
    backend.reply = HOLD
    client = virtual.connect().send(request("/", "TE: trailers"))
    head = f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n\r\n".encode()
    backend.take().send(head + encode_chunk([bytes(MIB)]) + b"0\r\nDigest: x\r\n\r\n")
    virtual.advance(1)
    assert virtual.metric(USED) > 0
    assert client.until(b"\r\n0\r\nDigest: x\r\n\r\n").count(0) == MIB


def test_no_byte_waits_for_the_rest_of_the_response(virtual: VirtualDaemon) -> None:
    client, served = stalled_download(virtual, start(virtual, ON), body=BODY[:MIB])
    client.head()
    began = virtual.now
    assert client.exactly(MIB) == BODY[:MIB]
    served.send(BODY[MIB : MIB + 1])
    assert client.exactly(1) == BODY[MIB : MIB + 1]
    assert virtual.now - began == on_time(0)


def test_short_pauses_add_up(virtual: VirtualDaemon) -> None:
    start(virtual).reply = Reply(body=BODY)
    client = virtual.connect().send(request())
    for _ in range(8):
        virtual.advance(0.02)
        client.receive(256 * 1024)
    assert virtual.metric(IN_FLIGHT) == 0
    assert client.response().body == BODY


@pytest.mark.parametrize(
    ("backend", "fields", "seconds"),
    [
        ("127.0.0.1:80", (), 10),
        ("127.0.0.1:80", (CLOSE,), 0),
        ("{address: 127.0.0.1:80, max_connections: 9}", (), 0),
        ("10.0.0.1:80", (), 0),
    ],
)
def test_a_rest_that_the_kernel_holds_goes_to_a_file_later(
    virtual: VirtualDaemon, backend: str, fields: tuple[str, ...], seconds: int
) -> None:
    virtual.start(f"pools: {{app: {{backends: [{backend}]}}}}")
    client, _ = stalled_download(virtual, virtual.backends()[0], f"Content-Length: {MIB}", *fields, body=BODY[:MIB])
    assert (virtual.metric(USED) == 0) == bool(seconds)
    virtual.advance(seconds)
    assert virtual.metric(IN_FLIGHT) == 0
    assert client.response().body == BODY[:MIB]


def test_a_client_that_keeps_up_needs_no_file(virtual: VirtualDaemon) -> None:
    start(virtual, ON).reply = Reply(body=BODY)
    assert virtual.connect().send(request()).response().body == BODY
    assert virtual.metric("balancer_buffered_response_bytes_total") == 0


@pytest.mark.parametrize(
    "fields",
    [
        ("Content-Type: text/event-stream",),
        ("Content-Type: application/x-ndjson",),
        ("Content-Type: multipart/x-mixed-replace; boundary=a",),
        ("Content-Type: audio/mpeg",),
        (LENGTH, "X-Accel-Buffering: no"),
        (f"Content-Length: {1024 * MIB + 1}",),
    ],
)
def test_streams_and_oversized_responses_are_not_buffered(virtual: VirtualDaemon, fields: tuple[str, ...]) -> None:
    _, served = stalled_download(virtual, start(virtual, ON), *fields)
    assert len(served.unsent) > 2 * MIB
    assert virtual.metric(USED) == 0


def test_an_early_answer_is_not_buffered_while_the_upload_goes_on(virtual: VirtualDaemon) -> None:
    backend = start(virtual, ON)
    backend.reply = HOLD
    client = virtual.connect().send(request("/", "Content-Length: 4", method="POST") + b"ab")
    served = backend.take().send(f"HTTP/1.1 200 OK\r\n{LENGTH}\r\n\r\n".encode() + BODY)
    virtual.advance(1)
    assert virtual.metric(USED) == 0
    client.send("cd")
    assert served.body() == b"abcd"
    assert client.response().body == BODY


@pytest.mark.parametrize("limit", ["buffer_responses", "buffer_space", "disk"])
def test_at_a_limit_the_backend_goes_on_at_the_speed_of_the_client(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    def nearly_full(descriptor: int) -> SimpleNamespace:
        return SimpleNamespace(f_frsize=1, f_blocks=20 * MIB, f_bavail=2 * MIB - os.fstat(descriptor).st_size)

    if limit == "disk":
        monkeypatch.setattr(os, "fstatvfs", nearly_full)
    pool = "buffer_responses: 1MiB" if limit == "buffer_responses" else ON
    backend = start(virtual, pool, top="buffer_space: 1MiB" if limit == "buffer_space" else "")
    body = BODY * 2
    client, served = stalled_download(virtual, backend, CHUNKED, body=encode_chunk([body]) + LAST_CHUNK)
    assert MIB // 2 < virtual.metric(USED) <= MIB
    while served.unsent:
        unsent = len(served.unsent)
        for _ in range(8):
            client.receive(64 * 1024)
            virtual.advance(2)
        assert len(served.unsent) < unsent
        assert virtual.metric(USED) <= MIB
    assert client.response().body == body
    assert virtual.samples(LIMITS) == [({"pool": "app", "limit": limit}, 1)]


def test_the_space_is_for_all_workers_together(virtual: VirtualDaemon) -> None:
    backend = start(virtual, ON, top="workers: 2\n        buffer_space: 4MiB")
    clients = [stalled_download(virtual, backend)[0] for _ in range(4)]
    assert virtual.metric(USED) == 4 * MIB
    assert all(client.response().body == BODY for client in clients)


def test_a_directory_in_memory_gets_less_space(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", "/dev/shm")
    monkeypatch.setattr(buffer_space, "IN_MEMORY", MIB)
    stalled_download(virtual, start(virtual, ON))
    assert virtual.metric(USED) == MIB
    assert not buffer_space.is_in_memory("/proc")


def test_a_worker_buffers_a_limited_number_of_responses(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(buffer_space, "RESPONSES_MAX", 1)
    backend = start(virtual, ON)
    first, _ = stalled_download(virtual, backend)
    assert stalled_download(virtual, backend)[1].unsent
    assert virtual.metric(LIMITS, limit="count") == 1
    first.close()
    assert not stalled_download(virtual, backend)[1].unsent


def test_many_responses_take_turns_at_the_disk(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buffer_space, "WRITES_MAX", 1)
    start(virtual).reply = Reply(body=BODY[:MIB])
    clients = [virtual.connect().send(request()) for _ in range(6)]
    virtual.advance(1)
    assert virtual.metric(IN_FLIGHT) == 0
    assert all(client.response().body == BODY[:MIB] for client in clients)


def test_without_the_directory_the_backend_waits(virtual: VirtualDaemon, directory: Path) -> None:
    directory.rmdir()
    client, served = stalled_download(virtual, start(virtual, ON))
    assert served.unsent
    assert client.response().body == BODY
    assert virtual.metric(LIMITS, limit="disk") == 1


def test_a_file_that_cannot_be_read_cuts_the_response(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    client, _ = stalled_download(virtual, start(virtual, ON))
    monkeypatch.setattr(os, "pread", lambda *_: b"")
    with pytest.raises(CutError):
        client.response()
    assert virtual.logged(target="/export")["reason"] == "buffer_lost"
    assert virtual.metric("balancer_backend_failed_attempts_total") == 0


def test_what_has_arrived_is_delivered_before_the_error_of_the_backend(virtual: VirtualDaemon) -> None:
    client, served = stalled_download(virtual, start(virtual, ON), body=BODY[:MIB])
    served.close()
    assert virtual.metric("balancer_backend_in_flight") == 0
    assert virtual.metric("balancer_backend_failed_attempts_total") == 1
    client.head()
    assert client.rest()[0] == BODY[:MIB]
    assert virtual.logged(target="/export")["reason"] == "upstream_truncated"


def test_the_time_of_a_quiet_backend_runs_when_the_buffer_is_empty(virtual: VirtualDaemon) -> None:
    client, _ = stalled_download(virtual, start(virtual, f"{ON}, timeouts: {{body_idle: 5s}}"), body=BODY[:MIB])
    virtual.advance(30)
    client.head()
    client.exactly(MIB)
    began = virtual.now
    client.rest()
    assert virtual.now - began == on_time(5)
    assert virtual.logged(target="/export")["reason"] == "body_idle_timeout"


@pytest.mark.parametrize("size", [MIB, len(BODY)])
@pytest.mark.parametrize("reason", ["client_gone_in_response", "client_stalled"])
def test_a_client_that_leaves_or_stalls_frees_everything(virtual: VirtualDaemon, size: int, reason: str) -> None:
    client, _ = stalled_download(virtual, start(virtual, ON), body=BODY[:size])
    if reason == "client_gone_in_response":
        client.reset()
    virtual.until(lambda: virtual.log(target="/export"))
    assert virtual.logged(target="/export")["reason"] == reason
    assert (virtual.metric(USED), virtual.metric("balancer_backend_in_flight")) == (0, 0)


def test_a_buffered_response_outlasts_its_pool(virtual: VirtualDaemon) -> None:
    client, _ = stalled_download(virtual, start(virtual, ON))
    virtual.reload("routes: [{name: all, pool: other}]\npools: {other: {backends: [10.0.0.2:80]}}")
    virtual.advance(10)
    assert client.response().body == BODY
