"""At an HTTP/2 backend, one client cannot harm another."""

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from tests.support.daemons.scripted import request
from tests.support.origins.manual_http2 import Http2Call
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, RESET
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.http2_peers import GRPC, Channel, Http2Backend, Link, subscribe, succeed

CALM, UNAVAILABLE = ErrorCodes.ENHANCE_YOUR_CALM, 14
COOKIE = "Cookie: a=" + "x" * 14_000
UPGRADE = ("Upgrade: websocket", "Connection: Upgrade")


def configuration(pool: str = "", backends: str = "10.0.0.1:80") -> str:
    return f"""
        listeners: {{web: {{bind: 127.0.0.1:8080, http2: on}}}}
        pools: {{app: {{protocol: http2, backends: [{backends}], {pool}}}}}
    """


@pytest.fixture
def backend(virtual: VirtualDaemon):
    made = Http2Backend(virtual)
    yield made
    made.close()


@pytest.fixture
def pair(virtual: VirtualDaemon, backend: Http2Backend):
    other = Http2Backend(virtual, "10.0.0.2:80")
    virtual.start(configuration(backends="10.0.0.1:80, 10.0.0.2:80"))
    yield backend, other
    other.close()


def streams(backend: Http2Backend) -> list[int]:
    """Return how many streams each connection has had."""
    return [len(link.calls) for link in backend.links]


def go_away(call: Http2Call, *, processed: bool) -> None:
    assert isinstance(call.peer, Link)
    call.peer.go_away(call.number if processed else max(call.number - 2, 0), CALM)


# ---- whose connection it is


@pytest.mark.parametrize(
    ("pool", "expected"),
    [("", [3, 3, 1, 1]), ("http2: {share: true}", [8]), ("http2: {max_streams: 2}", [2, 2, 1, 1, 1, 1])],
)
def test_the_streams_of_a_connection_belong_to_one_client(virtual, backend, pool: str, expected: list[int]) -> None:
    virtual.start(configuration(pool))
    channels = Channel(virtual), Channel(virtual)
    for channel in channels * 3:
        channel.call()
    virtual.begin()
    virtual.begin()
    assert streams(backend) == expected


def test_calls_that_arrive_together_wait_for_one_connection_of_their_client(virtual, backend) -> None:
    virtual.start(configuration())
    channels = Channel(virtual), Channel(virtual)
    with virtual.paused(0):
        for channel in channels * 20:
            channel.call()
    assert streams(backend) == [20, 20]


def test_any_client_gets_an_idle_connection(virtual, backend) -> None:
    virtual.start(configuration())
    backend.on_call = succeed
    assert [Channel(virtual).call().status for _ in range(3)] == [0, 0, 0]
    assert virtual.ask().status == 200
    assert streams(backend) == [4]


def test_max_idle_bounds_the_connections_that_clients_leave_behind(virtual, backend) -> None:
    virtual.start(configuration("keepalive: {max_idle: 3}"))
    channels = [Channel(virtual) for _ in range(10)]
    calls = [channel.call() for channel in channels]
    for channel, sent in zip(channels[:5], calls, strict=False):
        channel.cancel(sent)
    assert len(backend.open_links) == 5 + 3
    for call in backend.calls[5:]:
        virtual.loop.call_soon(succeed, call)
    virtual.advance(0.1)
    assert len(backend.open_links) <= 3
    virtual.advance(61)
    assert backend.open_links == []


def test_a_reload_switches_sharing(virtual, backend) -> None:
    virtual.start(configuration("http2: {share: true}"))
    shared = [Channel(virtual).call(), Channel(virtual).call()]
    virtual.reload(configuration())
    Channel(virtual).call()
    assert streams(backend) == [2, 1]
    assert not any(sent.done for sent in shared)


def test_after_a_cancellation_only_the_same_client_gets_the_connection(virtual, backend) -> None:
    virtual.start(configuration())
    backend.on_call = subscribe
    first = Channel(virtual)
    first.cancel(first.call())
    Channel(virtual).call()
    first.cancel(first.call())
    assert streams(backend) == [2, 1]
    virtual.advance(1.1)
    assert backend.open_links == backend.links[1:]


def test_an_unread_upload_closes_the_connection(virtual, backend) -> None:
    virtual.start(configuration())
    backend.on_call = lambda call: call.head(401, last=True)
    assert virtual.connect().send(request("/", "Content-Length: 9", method="POST")).response().status == 401
    virtual.advance(0.1)
    assert backend.open_links == []


# ---- what the server announces or shows


@pytest.mark.parametrize("leaves", [False, True], ids=["reads slowly", "leaves"])
def test_no_stream_joins_a_large_response_that_is_not_read(virtual, backend, leaves: bool) -> None:
    virtual.start(configuration("http2: {share: true}, buffer_responses: off"))
    Channel(virtual).call()
    backend.on_call = lambda call: call.answer(bytes(2**22))
    reader = virtual.connect().send(request("/big"))
    virtual.advance(1)
    if leaves:
        reader.reset()
    backend.on_call = succeed
    assert Channel(virtual).call().status == 0
    assert streams(backend) == [2, 1]


def test_no_stream_joins_an_upload_that_has_used_all_credit(virtual, backend) -> None:
    virtual.start(configuration())
    channel = Channel(virtual)
    channel.call()
    backend.links[0].h2.acknowledge_received_data = lambda *_: None
    channel.call(body=bytes(100_000))
    backend.on_call = succeed
    assert channel.call().status == 0
    assert streams(backend) == [2, 1]


def test_a_connection_is_replaced_before_its_resets_reach_the_limit_of_netty(virtual, backend) -> None:
    virtual.start(configuration())
    backend.on_call = subscribe
    channel = Channel(virtual)
    subscription = channel.call()
    for _ in range(250):
        sent = channel.call()
        virtual.advance(0.03)
        channel.cancel(sent)
    assert streams(backend) == [101, 100, 50]
    assert not subscription.done


def test_a_server_that_allows_few_resets_gets_fewer(virtual, backend) -> None:
    virtual.start(configuration())
    channel = Channel(virtual)
    for _ in range(4):
        channel.cancel(channel.call())
    backend.links[0].go_away(7, CALM)
    virtual.advance(0.1)
    for _ in range(4):
        channel.cancel(channel.call())
    assert streams(backend) == [4, 2, 2]


def test_a_connection_that_is_told_to_calm_down_is_replaced(virtual, backend) -> None:
    virtual.start(configuration())
    channel = Channel(virtual)
    channel.call()
    backend.on_call = lambda call: call.abort(CALM)
    assert channel.call().status == 8
    channel.call()
    assert streams(backend) == [2, 1]


def test_a_head_above_the_announced_size_gets_431_and_is_not_sent(virtual, pair) -> None:
    for backend in pair:
        backend.origin.settings = {SettingCodes.MAX_HEADER_LIST_SIZE: 8192}
        backend.on_call = succeed
    assert [virtual.ask("/", COOKIE).status for _ in range(20)] == [431] * 20
    assert {(line["reason"], line["attempts"]) for line in virtual.log()} == {("backend_head_limit", 1)}
    assert [virtual.ask("/", COOKIE[:7500]).status for _ in pair] == [200, 200]
    assert [streams(backend) for backend in pair] == [[1], [1]]


def test_without_an_announced_size_a_large_head_is_alone(virtual, backend) -> None:
    virtual.start(configuration())
    channel = Channel(virtual)
    channel.call()
    channel.call((b"cookie", b"x" * 9000))
    channel.call()
    assert streams(backend) == [2, 1]


@pytest.mark.parametrize("processed", others_in_ci([False, True]), ids=["as Netty", "as nginx"])
def test_a_request_that_causes_a_goaway_stays_at_one_backend_and_ejects_none(virtual, pair, processed: bool) -> None:
    def serve(call: Http2Call) -> None:
        if b"cookie" in call.fields:
            go_away(call, processed=processed)
        else:
            succeed(call)

    for backend in pair:
        backend.on_call = serve
    for number in range(30):
        before = [len(backend.calls) for backend in pair]
        assert virtual.ask(f"/{number}", COOKIE).status == 502
        got = sorted(len(backend.calls) - count for backend, count in zip(pair, before, strict=True))
        assert got in ([0, 1], [0, 2])
        assert [virtual.ask().status for _ in pair] == [200, 200]
    assert {line["reason"] for line in virtual.log(status=502)} == {"goaway_error"}
    assert virtual.events("backend.ejected") == []


def test_a_backend_that_answers_everything_with_a_goaway_is_ejected(virtual, pair) -> None:
    pair[0].on_call, pair[1].on_call = lambda call: go_away(call, processed=False), succeed
    virtual.traffic(10, 5)
    assert [event["backend"] for event in virtual.events("backend.ejected")] == ["10.0.0.1:80"]


def test_the_bystanders_of_a_goaway_are_sent_again_alone_if_that_is_safe(virtual, backend) -> None:
    virtual.start(configuration("http2: {share: true}"))
    processed, page, refused = Channel(virtual).call(), virtual.begin(), Channel(virtual).call()
    backend.on_call = succeed
    backend.links[0].go_away(3, CALM)
    virtual.advance(0.1)
    assert (processed.status, page.status, refused.status) == (UNAVAILABLE, 200, 0)
    assert streams(backend) == [3, 1, 1]


# ---- what ordinary programs do


def refuse_complete(virtual: VirtualDaemon, backend: Http2Backend) -> None:
    virtual.until(lambda: backend.calls[-1].trailers is not None)
    backend.links[-1].go_away(0, 0)
    virtual.advance(0.1)


def test_an_unprocessed_call_that_is_too_large_to_repeat_is_refused(virtual, backend) -> None:
    virtual.start(configuration())
    sent = Channel(virtual).call(body=bytes(100_000))
    refuse_complete(virtual, backend)
    assert (sent.reset, sent.fields) == (ErrorCodes.REFUSED_STREAM, {})
    virtual.logged(reason="stream_refused")
    upload = virtual.begin(method="POST", body=bytes(100_000))
    refuse_complete(virtual, backend)
    assert upload.status == 502


def test_a_call_is_not_refused_if_an_earlier_attempt_may_have_processed_it(virtual, backend) -> None:
    virtual.start(
        configuration("retry: {attempts: 2}") + "    routes: [{name: all, pool: app, retry_non_idempotent: true}]"
    )
    backend.on_call = lambda call: call.abort(2 if len(backend.calls) == 1 else ErrorCodes.REFUSED_STREAM)
    sent = Channel(virtual).call()
    virtual.until(lambda: sent.done)
    assert len(backend.calls) > 1
    assert (sent.reset, sent.status) == (None, UNAVAILABLE)


def crash(backend: Http2Backend) -> None:
    backend.port.crash()
    backend.close()


def test_a_request_that_crashes_backends_on_reused_connections_ends_only_two(virtual) -> None:
    addresses = [f"10.0.0.{number}:80" for number in range(1, 5)]
    backends = [Http2Backend(virtual, address) for address in addresses]
    virtual.start(configuration(backends=", ".join(addresses)))
    for each in backends:
        each.on_call = succeed
    assert [virtual.ask().status for _ in backends] == [200] * 4
    for each in backends:
        each.on_call = lambda _, victim=each: crash(victim)
    status = virtual.ask().status
    for each in backends:
        each.close()
    assert (status, sorted(len(each.calls) for each in backends)) == (502, [1, 1, 2, 2])


def test_a_request_on_a_stale_connection_waits_for_the_restart_of_the_only_backend(virtual, backend) -> None:
    virtual.start(configuration())
    backend.on_call = succeed
    virtual.ask()
    backend.links[0].is_lost = True
    page = virtual.begin()
    crash(backend)
    virtual.advance(2)
    backend.port.connects = "accept"
    assert page.wait().status == 200


def test_spaces_at_the_edges_of_a_response_value_are_removed(virtual, backend) -> None:
    def serve(call: Http2Call) -> None:
        call.head(200, [*GRPC[:1], (b"x-name", b" Ann \t"), (b"x-empty", b" ")])
        call.end(b"", [(b"grpc-status", b"0"), (b"x-last", b"a b ")])

    virtual.start(configuration())
    backend.on_call = serve
    fields = Channel(virtual).call().fields
    assert [fields[name] for name in (b"x-name", b"x-empty", b"x-last", b"grpc-status")] == [b"Ann", b"", b"a b", b"0"]
    assert virtual.ask().status == 200


def test_a_websocket_uses_http1_to_the_same_backend(virtual) -> None:
    virtual.start(configuration())
    [backend] = virtual.backends()
    backend.reply = HOLD
    client = virtual.connect().send(request("/ws", *UPGRADE))
    served = backend.take()
    served.send("\r\n".join(["HTTP/1.1 101 Switching Protocols", *UPGRADE, "", ""]))
    assert client.head().status == 101
    client.send("hello")
    served.more()
    assert served.buffer == b"hello"


def test_websockets_eject_no_backend_that_speaks_only_http2(virtual) -> None:
    virtual.start(configuration(backends="10.0.0.1:80, 10.0.0.2:80"))
    for backend in virtual.backends():
        backend.reply = RESET
    calls = virtual.traffic(10, 10, "/ws", *UPGRADE)
    assert {call.status for call in calls} == {502}
    assert virtual.events("backend.ejected") == []
    assert virtual.metric("balancer_backend_failed_attempts_total") == 0
