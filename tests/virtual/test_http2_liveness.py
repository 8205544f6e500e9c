"""Dead HTTP/2 connections are replaced, the streams of a frozen backend end, and quiet streams stay."""

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.http2_peers import Channel, Http2Backend, subscribe, succeed

UNAVAILABLE = 14
CHECKED = "health_check: tcp"


@pytest.fixture
def backend(virtual: VirtualDaemon):
    made = Http2Backend(virtual)
    yield made
    made.close()


def start(virtual: VirtualDaemon, pool: str = "", backends: str = "10.0.0.1:80") -> None:
    virtual.start(f"""
        listeners: {{web: {{bind: 127.0.0.1:8080, http2: on}}}}
        pools: {{app: {{protocol: http2, backends: [{backends}], {pool}}}}}
    """)


def lose_all(backend: Http2Backend) -> None:
    for link in backend.links:
        link.is_lost = True


@pytest.mark.parametrize("pool", others_in_ci(["", "http2: {share: true, max_streams: 5}"]), ids=["own", "shared"])
@pytest.mark.parametrize("timeout", others_in_ci([b"50m", b"2S", b"1H"]))
def test_silent_connections_are_replaced_within_15_s(virtual, backend, timeout: bytes, pool: str) -> None:
    start(virtual, pool)
    channels = [Channel(virtual) for _ in range(40)]
    for channel in channels:
        channel.call()
    for call in backend.calls[1:]:  # the first client keeps a stream, and the others leave idle connections
        virtual.loop.call_soon(succeed, call)
    virtual.advance(0.1)
    backend.on_call = succeed
    lose_all(backend)
    calls = []
    for number in range(40):
        calls.append(channels[number % 2].call((b"grpc-timeout", timeout)))
        virtual.advance(0.5)
    assert calls[0].status != 0
    assert [sent.status for sent in calls[30:]] == [0] * 10


def test_a_stream_on_a_lost_connection_ends_once_the_backend_answers_elsewhere(virtual, backend) -> None:
    start(virtual)
    backend.on_call = subscribe
    channel = Channel(virtual)
    subscription = channel.call()
    lose_all(backend)
    backend.on_call = succeed
    for _ in range(14):
        channel.call((b"grpc-timeout", b"1S"))
        virtual.advance(5)
    assert subscription.status == UNAVAILABLE


@pytest.mark.parametrize("port", others_in_ci(["accept", "drop", "refuse"]))
@pytest.mark.parametrize("has_head", others_in_ci([True, False]), ids=["with a head", "without"])
def test_the_streams_of_a_frozen_backend_end_within_30_s(virtual, backend, has_head: bool, port: str) -> None:
    start(virtual, CHECKED)
    if has_head:
        backend.on_call = subscribe
    streams = [Channel(virtual).call() for _ in range(3)]
    virtual.advance(100)
    backend.is_frozen, backend.port.connects = True, port
    assert virtual.until(lambda: all(sent.done for sent in streams), 30) > 10
    assert {sent.status for sent in streams} == {UNAVAILABLE}
    assert {line["reason"] for line in virtual.log()} == {"backend_frozen"}


def test_a_request_at_a_frozen_backend_keeps_its_own_timeout(virtual, backend) -> None:
    start(virtual, CHECKED)
    order = virtual.begin(method="POST", body=b"pizza")
    backend.is_frozen = True
    assert order.wait().status == 504
    virtual.logged(reason="first_byte_timeout")


def test_without_health_checks_a_busy_backend_keeps_its_streams(virtual, backend) -> None:
    start(virtual)
    sent = Channel(virtual).call()
    backend.is_frozen = True
    virtual.advance(130)
    assert not sent.done


@pytest.mark.parametrize(
    "fields", others_in_ci([(), ((b"grpc-timeout", b"1H"),)]), ids=["no deadline", "a long deadline"]
)
def test_quiet_streams_stay_and_cause_one_probe(virtual, backend, fields) -> None:
    start(virtual, CHECKED)
    streams = [Channel(virtual).call(*fields) for _ in range(6)]
    virtual.advance(130)
    assert not any(sent.done for sent in streams)
    assert max(link.controls for link in backend.links) <= 2  # the first settings, and the probe
    assert len(backend.open_links) == 6
    assert virtual.events("backend.hangs") == virtual.events("backend.fell_silent") == []


def test_a_backend_that_has_closed_its_port_keeps_its_streams(virtual, backend) -> None:
    start(virtual, CHECKED)
    backend.on_call = subscribe
    sent = Channel(virtual).call()
    backend.port.connects = "refuse"
    virtual.advance(130)
    assert not sent.done


def test_a_pause_of_the_balancer_ends_no_stream(virtual, backend) -> None:
    start(virtual, CHECKED)
    backend.on_call = subscribe
    sent = Channel(virtual).call()
    for seconds in (13, 40, 5, 70):
        with virtual.paused(seconds):
            pass
    virtual.advance(30)
    assert not sent.done


@pytest.fixture
def three(virtual: VirtualDaemon, backend: Http2Backend):
    """Each backend answers the method Get, and keeps all others waiting."""
    backends = [backend, Http2Backend(virtual, "10.0.0.2:80"), Http2Backend(virtual, "10.0.0.3:80")]
    for each in backends:
        each.on_call = lambda call: succeed(call) if call.fields[b":path"].endswith(b"/Get") else None
    start(virtual, backends="10.0.0.1:80, 10.0.0.2:80, 10.0.0.3:80")
    channel = Channel(virtual)
    assert {channel.call().status for _ in range(30)} == {0}
    yield backends
    for each in backends[1:]:
        each.close()


def backend_problems(virtual: VirtualDaemon) -> list[str]:
    kinds = [each["kind"] for each in virtual.admin("/api/v1/status")["problems"]]
    return [kind for kind in kinds if kind.startswith(("backend_", "pool_", "attempts_"))]


@pytest.mark.usefixtures("three")
@pytest.mark.parametrize("timeout", others_in_ci([b"3S", b"1H"]))
def test_subscriptions_with_a_deadline_are_no_sign_of_a_hang(virtual, timeout: bytes) -> None:
    channel = Channel(virtual)
    for _ in range(4):
        for _ in range(18):
            channel.call((b"grpc-timeout", timeout), path=b"/shop.Orders/Watch")
        virtual.advance(4)
        assert backend_problems(virtual) == []
    assert virtual.metric("balancer_backend_failed_attempts_total") == 0


def test_deadlines_of_a_unary_method_count_against_a_hanging_backend(virtual, three) -> None:
    three[0].on_call = lambda _: None
    channel = Channel(virtual)
    for _ in range(30):
        channel.call((b"grpc-timeout", b"3S"))
    virtual.advance(5)
    assert backend_problems(virtual) != []
    assert virtual.metric("balancer_backend_failed_attempts_total", backend="10.0.0.1:80") == 10


def test_a_server_of_grpc_may_reset_other_requests(virtual, three) -> None:
    for each in three:
        each.on_call = lambda call: call.abort(2)
    assert {call.wait().status for call in virtual.traffic(10, 4)} == {502}
    assert backend_problems(virtual) == []
    assert virtual.metric("balancer_backend_failed_attempts_total") == 0
