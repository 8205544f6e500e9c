"""Faults that users of other proxies have reported with gRPC. Each test names its report.

The tests steer both ends, step by step. If a report is about a timeout, the test sets it to `SHORT` and waits longer.
"""

import itertools
import re
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.call_client import CallClient, Reply
from tests.support.clients.frame_client import CANCEL, NO_ERROR, credit, reset
from tests.support.clients.frames import DATA, HEADERS, SETTINGS, frame
from tests.support.clients.load_client import scrape
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import configuration
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Talk, eventually
from tests.support.origins.http2_origin import ALL_STREAMS, Call, Http2Origin, echo, message

pytestmark = pytest.mark.ci

OK, DEADLINE_EXCEEDED, PERMISSION_DENIED, RESOURCE_EXHAUSTED, UNAVAILABLE = 0, 4, 7, 8, 14
REFUSED_STREAM = 7
HELLO = message(b"hello")
SUCCESS = ("grpc-status", "0")
SHORT = "200ms"
LONGER = 0.7  # seconds
IMPATIENT: dict[str, Any] = {
    "listener": {"timeouts": {"body_idle": SHORT, "send": SHORT}},
    "pool": {"timeouts": {"first_byte": SHORT, "body_idle": SHORT}},
}
PATIENT = {"timeouts": {"connect": "60s"}, "keepalive": {"idle": "10m"}}  # tests count connections
EJECTING = {"outlier_detection": {"consecutive_failures": 2}}
POOL_NAMES = (f"servers-{number}" for number in itertools.count())
type Settings = dict[str, Any] | None


class Stage:
    """The backends and clients of one test. Its pool has a new name, so that it inherits nothing from other tests."""

    def __init__(self, daemon: Daemon, folder: Path, stack: ExitStack) -> None:
        self.daemon = daemon
        self._stack = stack
        self.pool = next(POOL_NAMES)
        self.log = folder / "access.log"

    def origin(self, script: Callable[[Call], object] | None = None, max_streams: int = 1000) -> Http2Origin:
        return self._stack.enter_context(Http2Origin(script, max_streams=max_streams))

    def begin(
        self,
        *origins: Http2Origin,
        listener: Settings = None,
        route: Settings = None,
        pool: Settings = None,
        file: Settings = None,
    ) -> CallClient:
        backends = [origin.address for origin in origins]
        self.daemon.write(
            {
                **(file or {}),
                "workers": 1,
                "log": {"access": str(self.log)},
                "listeners": {"web": {"bind": "127.0.0.1:0", "http2": "on", **(listener or {})}},
                "routes": [{"name": "calls", "pool": self.pool, **(route or {})}],
                "pools": {self.pool: {"protocol": "http2", "backends": backends, **PATIENT, **(pool or {})}},
            }
        )
        reloaded = by_request(self.daemon)
        assert reloaded.ok, reloaded
        return self.client()

    def connect(self) -> Talk:
        return self._stack.enter_context(Talk(socket.create_connection(self.daemon.address("web"), PATIENCE)))

    def client(self) -> CallClient:
        return CallClient(self.connect())

    def logged(self, text: str) -> bool:
        return eventually(lambda: self.log.exists() and text in self.log.read_text())


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with Daemon(configuration(workers=1), tmp_path_factory.mktemp("reports")) as running:
        yield running


@pytest.fixture
def stage(daemon: Daemon, tmp_path: Path) -> Iterator[Stage]:
    daemon.forget()
    with ExitStack() as stack:
        yield Stage(daemon, tmp_path, stack)
    assert "Traceback" not in daemon.stderr


def succeeds(client: CallClient) -> bool:
    reply = client.finish(client.call(HELLO))
    return (reply.status, reply.body) == (OK, HELLO)


# ---- connections to backends


def test_nginx_1431_a_graceful_goaway_fails_no_call_and_ejects_no_backend(stage: Stage) -> None:
    def leave(call: Call) -> None:
        call.connection.goaway(call.number)
        echo(call)

    leaving, other = stage.origin(leave), stage.origin(echo)
    client = stage.begin(leaving, other, pool={"retry": "off", **EJECTING})
    assert all(succeeds(client) for _ in range(12))
    assert len(leaving.connections) == len(leaving.calls) == 6
    assert stage.pool not in [event["pool"] for event in stage.daemon.events("backend.ejected")]


def test_nginx_929_frames_do_not_close_an_idle_connection(stage: Stage) -> None:
    origin = stage.origin(echo)
    client = stage.begin(origin)
    assert succeeds(client)
    origin.connections[0].send_raw(frame(SETTINGS) + credit(0, 1000) + frame(0x77, payload=b"an extension"))
    origin.connections[0].ping()
    assert succeeds(client)
    assert len(origin.connections) == 1


def test_haproxy_2853_no_stream_exceeds_a_limit_that_is_announced_late(stage: Stage) -> None:
    origin = stage.origin(max_streams=4)
    origin.may_greet.clear()
    client = stage.begin(origin, pool={"retry": "off"})
    replies = [client.call(HELLO) for _ in range(40)]
    assert eventually(lambda: scrape(stage.daemon.admin, "balancer_backend_in_flight", pool=stage.pool) == len(replies))
    origin.may_greet.set()
    for call in [origin.next_call() for _ in replies]:
        echo(call)
    assert {client.finish(reply).status for reply in replies} == {OK}
    assert not any(connection.error for connection in origin.connections)


def test_envoy_2941_one_connection_does_not_cap_the_calls(stage: Stage) -> None:
    origin = stage.origin(max_streams=2)
    client = stage.begin(origin)
    begun = [(client.call(HELLO), origin.next_call()) for _ in range(6)]
    assert [len(connection.calls) for connection in origin.connections] == [2, 2, 2]
    for reply, call in begun:
        echo(call)
        assert client.finish(reply).status == OK


def test_haproxy_1006_a_connection_that_refuses_all_streams_is_replaced(stage: Stage) -> None:
    origin = stage.origin(echo)
    client = stage.begin(origin)
    assert succeeds(client)
    dead = origin.connections[0]
    origin.script = lambda call: call.reset(REFUSED_STREAM) if call.connection is dead else echo(call)
    assert all(succeeds(client) for _ in range(5))
    dead.wait(lambda: dead.closed)


def test_haproxy_3414_refused_streams_are_counted_and_logged(stage: Stage) -> None:
    origin = stage.origin(lambda call: call.reset(REFUSED_STREAM))
    client = stage.begin(origin)
    count = partial(scrape, stage.daemon.admin, "balancer_terminations_total", reason="stream_refused")
    before = count()
    assert client.finish(client.call(HELLO)).reset_code == REFUSED_STREAM
    assert stage.logged("stream_refused")
    assert eventually(lambda: count() > before)


@pytest.mark.parametrize("announced", [False, True], ids=["one step", "two steps"])
def test_envoy_36450_streams_above_the_id_of_a_goaway_are_sent_again(stage: Stage, announced: bool) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    replies = [client.call(message(b"%d" % number)) for number in range(60)]  # more than the budget for retries
    first, *_ = [origin.next_call() for _ in replies]
    origin.script = echo
    if announced:
        first.connection.goaway()
        first.connection.ping()
    first.connection.goaway(first.number)
    echo(first)
    for number, reply in enumerate(replies):
        assert (client.finish(reply).status, reply.body) == (OK, message(b"%d" % number))
    assert len(origin.calls) == 2 * len(replies) - 1


def test_backends_get_no_pings_even_if_the_client_sends_some(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    reply, call = client.call(HELLO), origin.next_call()
    for _ in range(200):
        client.ping()
    echo(call)
    assert client.finish(reply).status == OK
    assert (call.connection.pings, client.goaways) == (0, [])


# ---- the form of responses


def test_ingress_nginx_5470_an_early_status_arrives(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    reply = client.begin()
    client.write(reply, HELLO)
    call = origin.next_call()
    call.trailers_only(PERMISSION_DENIED)
    call.connection.send_raw(reset(call.number, NO_ERROR) + credit(call.number, 10) + reset(call.number, NO_ERROR))
    assert client.finish(reply).status == PERMISSION_DENIED
    client.send(frame(DATA, 0, reply.number, HELLO))  # it was on its way
    origin.script = echo
    assert succeeds(client)
    assert len(origin.connections) == 1


def test_haproxy_1219_a_status_during_a_stalled_upload_is_not_lost(stage: Stage) -> None:
    origin = stage.origin()
    origin.gives_credit = False
    client = stage.begin(origin)
    reply = client.begin()
    client.write(reply, bytes(200_000))
    call = origin.next_call()
    call.wait(lambda: len(call.body) == 65_535)
    answer = message(bytes(100_000))  # more than the client allows at once
    call.head().send(answer).end(("grpc-status", str(RESOURCE_EXHAUSTED)))
    call.connection.send_raw(reset(call.number, NO_ERROR))
    client.finish(reply)
    client.write(reply, bytes(4_000_000))  # the balancer drops this, because some clients lose answers at a reset
    client.ping()
    assert (reply.status, reply.body, client.goaways) == (RESOURCE_EXHAUSTED, answer, [])
    assert reply.reset_code in (None, NO_ERROR)


def test_haproxy_736_a_cut_response_ends_with_trailers(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    reply, call = client.call(HELLO), origin.next_call()
    call.head().send(HELLO)
    client.wait(lambda: reply.body)
    call.connection.close()
    assert (client.finish(reply).status, reply.kinds) == (UNAVAILABLE, [HEADERS, DATA, HEADERS])
    assert reply.heads[1]["grpc-message"]


def test_traefik_4181_trailers_only_keeps_its_form_and_its_status(stage: Stage) -> None:
    fields = {"grpc-message": "not%20for%20you", "grpc-status-details-bin": "CAcSAQ"}
    client = stage.begin(stage.origin(lambda call: call.trailers_only(PERMISSION_DENIED, *fields.items())))
    reply = client.finish(client.call(HELLO))
    assert (reply.status, reply.kinds[0], len(reply.heads)) == (PERMISSION_DENIED, HEADERS, 1)
    assert fields.items() <= reply.heads[0].items()
    assert "content-length" not in reply.heads[0]


def test_caddy_3561_heads_do_not_wait_for_the_first_message(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    client.call(HELLO)
    origin.next_call()  # calls keep their order only if none of them has to wait for a connection
    reply = client.begin()
    client.ping()
    # A call that was held for its first message would be overtaken by this one.
    client.call(HELLO, path="/test.Service/Later")
    call = origin.next_call()
    assert (call.fields[":path"], call.fields["te"]) == ("/test.Service/Method", "trailers")
    call.head()
    client.wait(lambda: reply.heads)
    client.write(reply, b"", end=True)
    assert call.read() == b""
    call.end(SUCCESS)
    assert client.finish(reply).status == OK


def converse(client: CallClient, origin: Http2Origin, pauses: list[float]) -> None:
    """Exchange messages in turns, so that one which is held back stops the call."""
    reply = client.begin(("accept-encoding", "gzip"))
    call = origin.next_call().head()
    for pause in pauses:
        time.sleep(pause)
        client.write(reply, HELLO)
        call.wait(lambda: len(call.body) > call.sent)
        call.send(HELLO)
        client.wait(lambda: len(reply.body) == call.sent or reply.ended)
    client.write(reply, b"", end=True)
    call.read()
    call.end(SUCCESS)
    assert (client.finish(reply).status, reply.body) == (OK, HELLO * len(pauses))


def test_traefik_4007_small_messages_are_not_held_back(stage: Stage) -> None:
    origin = stage.origin()
    converse(stage.begin(origin), origin, [0.0] * 100)


def test_traefik_13081_calls_skip_buffers_cache_and_compression(stage: Stage) -> None:
    origin = stage.origin()
    route = {"cache": "on", "compress": {"types": ["application/grpc"], "min_size": "1B"}}
    converse(stage.begin(origin, route=route, pool={"buffer_requests": "1MiB"}), origin, [0.0] * 3)


# ---- streams that last


def test_ingress_nginx_12434_silent_streams_stay_open(stage: Stage) -> None:
    origin = stage.origin()
    converse(stage.begin(origin, **IMPATIENT), origin, [0.0, LONGER])


def test_envoy_17697_only_the_deadline_of_the_client_ends_the_wait_for_a_head(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin, **IMPATIENT)
    uploading, uploaded = client.begin(), client.call(HELLO)
    calls = [origin.next_call(), origin.next_call()]
    limited = client.call(HELLO, ("grpc-timeout", f"{LONGER * 1000:.0f}m"))
    assert client.finish(limited).status == DEADLINE_EXCEEDED
    for call in calls:
        call.answer()
    assert (client.finish(uploading).status, client.finish(uploaded).status) == (OK, OK)


def test_traefik_10652_busy_streams_have_no_total_limit(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin, **IMPATIENT)
    converse(client, origin, [LONGER / 10] * 10)


def test_neon_3078_the_body_limit_of_the_listener_does_not_end_a_stream(stage: Stage) -> None:
    client = stage.begin(stage.origin(echo), listener={"limits": {"max_body": "10KiB"}})
    reply = client.finish(client.call(message(bytes(1000)) * 500))
    assert (reply.status, len(reply.body)) == (OK, 1005 * 500)


def test_neon_3078_the_body_limit_of_a_route_gives_a_status_instead_of_html(stage: Stage) -> None:
    client = stage.begin(stage.origin(), route={"max_body": "10KiB"})
    reply = client.finish(client.call(message(bytes(1000)) * 50))
    assert (reply.status, reply.body, reply.heads[0][":status"]) == (RESOURCE_EXHAUSTED, b"", "200")
    assert reply.heads[0]["content-type"] == "application/grpc"


LIMITS_OF_CONNECTIONS: dict[str, dict[str, Any]] = {
    "requests": {"limits": {"max_requests_per_connection": 2}},
    "age": {"http2": {"max_age": "1s"}},
}


@pytest.mark.parametrize("limit", LIMITS_OF_CONNECTIONS)
def test_grpc_java_8310_a_connection_ends_in_two_steps_and_its_streams_go_on(stage: Stage, limit: str) -> None:
    origin = stage.origin()
    client = stage.begin(origin, listener=LIMITS_OF_CONNECTIONS[limit])
    stream, streaming = client.begin(), origin.next_call().head()
    origin.script = echo
    while not client.goaways:
        time.sleep(0.05)
        late = client.call(HELLO)
        client.wait(lambda: late.ended or len(client.goaways) == 2)  # noqa: B023
    client.wait(lambda: len(client.goaways) == 2)
    first, (last, code) = client.goaways
    assert (first, code) == ((ALL_STREAMS, NO_ERROR), NO_ERROR)
    assert {client.finish(reply).status for reply in client.replies.values() if 1 < reply.number <= last} == {OK}
    streaming.send(HELLO).end(SUCCESS)
    assert (client.finish(stream).status, stream.body) == (OK, HELLO)


def test_the_idle_limit_of_a_connection_does_not_end_its_stream(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin, listener={"timeouts": {"keepalive_idle": SHORT, "head": "60s"}})
    converse(client, origin, [LONGER])
    client.wait(lambda: client.goaways)
    assert client.goaways[0] == (ALL_STREAMS, NO_ERROR)


def has_keep_alive(client: CallClient) -> bool:
    """Whether the balancer's end of this connection has the kernel's timer for keep-alive."""
    ends = [f"{end[1]:04X}" for end in (client.talk.sock.getpeername(), client.talk.sock.getsockname())]
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return any([row[1][-4:], row[2][-4:]] == ends and row[5].startswith("02:") for row in rows)


def test_traefik_5181_the_kernel_looks_for_dead_clients_of_silent_streams(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    assert not has_keep_alive(client)
    client.call(HELLO)
    call = origin.next_call()
    assert eventually(lambda: has_keep_alive(client))
    client.talk.reset()  # what the kernel reports after its probes
    call.wait(lambda: call.reset_code == CANCEL)


def test_haproxy_2853_a_slow_client_stalls_only_its_own_stream(stage: Stage) -> None:
    origin = stage.origin()
    slow = stage.begin(origin, **IMPATIENT)
    reply, call = slow.call(HELLO), origin.next_call().head()
    reply.reads = False
    while call.credit():
        while call.credit():
            call.send_allowed(bytes(16_384))
        call.connection.ping()
        assert call.sent < 8_000_000, "the backend is not slowed down"
    origin.script = echo
    other, large = stage.client(), message(bytes(1_000_000))
    assert other.finish(other.call(large)).body == large
    assert succeeds(slow)
    time.sleep(LONGER)  # gRPC's flow control is how a busy client pauses a stream, so `timeouts.send` must not end it
    slow.resume(reply)
    call.end(SUCCESS)
    assert (slow.finish(reply).status, len(reply.body)) == (OK, call.sent)


def test_timeouts_send_still_ends_other_responses_on_a_connection_with_calls(stage: Stage) -> None:
    origin = stage.origin(echo)
    client = stage.begin(origin, listener={"timeouts": {"send": SHORT}})
    assert succeeds(client)
    origin.script = None
    download = client.replies[3] = Reply(3, reads=False)
    client.send(client.request(download.number))
    origin.next_call().head(("content-type", "text/plain")).send(bytes(65_536))  # one more than the credit
    assert client.finish(download).reset_code == CANCEL


def test_a_stop_ends_streams_as_unavailable(tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path) as own, ExitStack() as stack:
        stage = Stage(own, tmp_path, stack)
        origin = stage.origin()
        client = stage.begin(origin, file={"shutdown_grace": SHORT})
        reply = client.begin()
        origin.next_call().head()
        client.wait(lambda: reply.heads)
        own.process.terminate()
        assert client.finish(reply).status == UNAVAILABLE
        client.wait(lambda: client.goaways)
        assert own.process.wait(PATIENCE) == 0


# ---- cancellation and deadlines


@pytest.mark.parametrize("answered", [False, True], ids=["before the head", "after the head"])
def test_haproxy_172_a_cancellation_reaches_the_backend(stage: Stage, answered: bool) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    reply, call = client.call(HELLO), origin.next_call()
    if answered:
        call.head()
        client.wait(lambda: reply.heads)
    client.cancel(reply)
    call.wait(lambda: call.reset_code == CANCEL)
    assert not call.connection.closed


def test_envoy_6566_a_hanging_backend_is_ejected_although_clients_cancel_first(stage: Stage) -> None:
    hanging = stage.origin()
    client = stage.begin(hanging, stage.origin(echo), pool=EJECTING)

    def is_ejected_after_a_round() -> bool:
        replies = [client.call(HELLO, ("grpc-timeout", "1S")) for _ in range(6)]
        client.ping()
        time.sleep(0.91)
        client.ping()
        for reply in replies:
            if not reply.ended:
                client.cancel(reply)
        return hanging.address in [event["backend"] for event in stage.daemon.events("backend.ejected")]

    assert eventually(is_ejected_after_a_round)


def test_many_expired_deadlines_do_not_end_the_connection_of_the_client(stage: Stage) -> None:
    origin = stage.origin()
    client = stage.begin(origin)
    stream, streaming = client.call(HELLO), origin.next_call().head()
    for _ in range(10):
        replies = [client.call(HELLO, ("grpc-timeout", "1H")) for _ in range(90)]
        for _ in replies:
            origin.next_call()
        time.sleep(0.03)
        for reply in replies:
            client.cancel(reply)
    client.ping()
    streaming.end(SUCCESS)
    assert (client.finish(stream).status, client.goaways) == (OK, [])


def seconds_of(timeout: str) -> float:
    found = re.fullmatch(r"(\d{1,8})([HMSmun])", timeout)
    assert found is not None
    return int(found[1]) * {"H": 3600, "M": 60, "S": 1, "m": 1e-3, "u": 1e-6, "n": 1e-9}[found[2]]


def test_the_time_in_the_queue_is_taken_from_the_deadline(stage: Stage) -> None:
    origin = stage.origin()
    pool = {"backends": [{"address": origin.address, "max_connections": 1}], "queue_timeout": "10m"}
    client = stage.begin(origin, pool=pool)
    client.call(HELLO)
    first = origin.next_call()
    began = time.monotonic()
    client.call(HELLO, ("grpc-timeout", "600S"))
    assert client.finish(client.call(HELLO, ("grpc-timeout", "300m"))).status == DEADLINE_EXCEEDED
    first.answer()
    left = seconds_of(origin.next_call().fields["grpc-timeout"])
    assert 600 - (time.monotonic() - began) - 0.01 <= left <= 599.75
    assert "grpc-timeout" not in first.fields


# ---- retries


def crash(call: Call) -> None:
    call.read()
    call.connection.close()


@pytest.mark.parametrize("used", [False, True], ids=["new connection", "idle connection"])
def test_envoy_39800_a_call_that_a_backend_may_have_run_is_not_repeated(stage: Stage, used: bool) -> None:
    origins = [stage.origin(echo), stage.origin(echo)]
    client = stage.begin(*origins)
    assert all(succeeds(client) for _ in range(2 * used))
    for origin in origins:
        origin.calls.clear()
        origin.script = crash
    reply = client.finish(client.call(HELLO))
    assert (reply.status, reply.kinds) == (UNAVAILABLE, [HEADERS])  # after REFUSED_STREAM, the client would repeat it
    assert reply.heads[0]["grpc-message"]
    assert sum(len(origin.calls) for origin in origins) == 1


def test_envoy_39800_the_unavailable_of_a_backend_is_passed_on_as_its_own(stage: Stage) -> None:
    origin = stage.origin(lambda call: call.trailers_only(UNAVAILABLE, ("grpc-message", "mine")))
    client = stage.begin(origin)
    reply = client.finish(client.call(HELLO))
    assert (reply.status, reply.heads[0]["grpc-message"], len(origin.calls)) == (UNAVAILABLE, "mine", 1)


def test_a_route_can_allow_to_repeat_calls(stage: Stage) -> None:
    crashing = stage.origin(crash)
    client = stage.begin(crashing, stage.origin(echo), route={"retry_non_idempotent": True})
    assert all(succeeds(client) for _ in range(4))
    assert crashing.calls


# ---- clients of HTTP/1.1


def test_a_client_of_http1_sends_and_gets_bodies_and_trailers(stage: Stage) -> None:
    origin = stage.origin()
    stage.begin(origin)
    talk = stage.connect()
    talk.send("POST /a?b HTTP/1.1\r\nHost: site\r\nTE: trailers\r\nTransfer-Encoding: chunked\r\n\r\n")
    talk.send("3\r\nabc\r\n2\r\nde\r\n0\r\nX-Sum: 5\r\n\r\n")
    call = origin.next_call()
    assert (call.read(), call.trailers) == (b"abcde", {"x-sum": "5"})
    assert (call.fields[":path"], call.fields[":authority"]) == ("/a?b", "site")
    call.head(("content-type", "text/plain")).send(b"answer").end(("x-sum", "6"))
    assert talk.head().field("transfer-encoding") == "chunked"
    assert talk.until(b"\r\n\r\n") == b"6\r\nanswer\r\n0\r\nx-sum: 6\r\n\r\n"

    body = bytes(range(256)) * 2000
    talk.send(b"PUT / HTTP/1.1\r\nHost: site\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
    call = origin.next_call()
    assert (call.read(), call.fields["content-length"]) == (body, str(len(body)))
    call.head(("content-length", "2"), status=201).send(b"ok").end()
    response = talk.response()
    assert (response.status, response.body, len(origin.connections)) == (201, b"ok", 1)
