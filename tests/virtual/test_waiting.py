"""What happens to requests, their bodies and their retries while all backends are at `max_connections`."""

from random import Random

import pytest

from tests.support.daemons.scripted import request
from tests.support.virtual.backends import HOLD, Backend, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

QUEUE_TIMEOUT = 5
BODY = Random(1).randbytes(200_000)


def occupied(virtual: VirtualDaemon, keys: str = "", route: str = "") -> Backend:
    """Start a pool with one place, which the request `/first` takes."""
    [backend] = Site(virtual, 1, keys, route=route, each="max_connections: 1").backends
    backend.reply = HOLD
    virtual.begin("/first")
    return backend


def test_several_workers_together_respect_the_limit_of_each_backend(virtual: VirtualDaemon) -> None:
    limits, rng = [1, 1, 2], Random(1)
    entries = (f"{{address: 10.0.0.{number}:80, max_connections: {most}}}" for number, most in enumerate(limits, 1))
    virtual.start(f"workers: 4\npools: {{app: {{backends: [{', '.join(entries)}]}}}}")
    backends = virtual.backends()
    for backend in backends:
        backend.reply = HOLD
    for _ in range(30):
        virtual.begin()
    for _ in range(25):
        assert [len(backend.held) for backend in backends] == limits
        rng.choice(backends).take().answer()
        virtual.advance(0.02)


def test_a_full_queue_refuses_further_requests_and_serves_its_own_in_order(virtual: VirtualDaemon) -> None:
    backend = occupied(virtual, "queue_max: 3")
    calls = [virtual.begin(f"/{number}") for number in range(4)]
    assert [call.status for call in calls] == [0, 0, 0, 503]
    for _ in range(4):
        backend.take().answer()
    assert backend.targets == ["/first", "/0", "/1", "/2"]
    assert [call.status for call in calls] == [200, 200, 200, 503]


def test_a_body_that_arrives_while_its_request_waits_reaches_the_backend_whole(virtual: VirtualDaemon) -> None:
    backend, data = occupied(virtual), request(method="POST", body=BODY)
    virtual.connect().send(data[:200]).send(data[200:])
    backend.take().answer()
    assert backend.take().body() == BODY


def test_an_upload_is_not_buffered_in_the_queue_or_while_the_balancer_connects(virtual: VirtualDaemon) -> None:
    Site(virtual, 1, "retry: off", each="max_connections: 1").backends[0].connects = "drop"
    virtual.begin("/first")
    assert virtual.ask("/upload", method="POST", body=bytes(2**22)).status == 504
    assert virtual.logged(target="/upload", reason="connect_timeout")["bytes_in"] < 2**20


def test_a_client_can_use_its_connection_again_after_a_timeout_in_the_queue(virtual: VirtualDaemon) -> None:
    backend, client = occupied(virtual), virtual.connect()
    answer = client.send(request()).response()
    assert (answer.status, answer.field("retry-after")) == (503, "5")
    virtual.logged(reason="queue_timeout", attempts=0, status=503)
    backend.reply = Reply()
    backend.take().answer()
    assert client.send(request()).response().status == 200


def test_the_log_shows_a_client_that_has_left_the_queue(virtual: VirtualDaemon) -> None:
    occupied(virtual)
    virtual.begin().leave()
    virtual.logged(reason="client_gone_in_queue", status=499, ended_by="downstream", phase="pick", attempts=0)


@pytest.mark.parametrize("body", [b"", BODY], ids=["GET", "POST"])
def test_the_fallback_serves_waiting_requests_if_the_pool_fails(virtual: VirtualDaemon, body: bytes) -> None:
    backend = occupied(virtual, "health_check: /healthz, queue_timeout: 1m", "fallback: sorry")
    [sorry] = virtual.backends("sorry")
    sorry.reply = HOLD
    virtual.begin("/waits", method="POST" if body else "GET", body=body)
    virtual.advance(1)
    assert sorry.requests == [], "a pool that is only full keeps its requests"
    backend.check_reply = Reply(503)
    virtual.until(lambda: virtual.events("backend.became_unhealthy"))
    assert virtual.until(lambda: sorry.held) == on_time(0)
    served = sorry.take()
    assert (served.asked.field("host"), served.body()) == ("sorry.test", body)
    served.answer()
    backend.take().answer()
    virtual.logged(target="/waits", pool="sorry", status=200, attempts=1)
    virtual.logged(target="/first", pool="app", status=200)


def test_the_timeout_of_a_route_includes_the_time_in_the_queue(virtual: VirtualDaemon) -> None:
    virtual.start("""
        routes: [{name: timed, match: {path: /timed}, pool: app, timeout: 2s}, {name: all, pool: app}]
        pools: {app: {backends: [{address: 10.0.0.1:80, max_connections: 1}]}}
    """)
    [backend] = virtual.backends()
    backend.reply = Reply(after=3)
    first, timed = virtual.begin("/first"), virtual.begin("/timed")
    virtual.advance(4)
    assert (first.status, timed.status, timed.seconds, backend.targets) == (200, 504, on_time(2), ["/first"])
    virtual.logged(reason="exchange_timeout", attempts=0)


# ---- retries


def behind_a_failure(virtual: VirtualDaemon, keys: str = "", *, refuses: bool = True) -> Backend:
    """Start a pool whose requests all fail at one backend first. Return the other one, whose only place is taken."""
    virtual.start(f"""
        routes: [{{name: saved, match: {{path: /saved}}, pool: app, fallback: sorry}}, {{name: all, pool: app}}]
        pools:
          sorry: {{backends: [10.0.1.1:80]}}
          app:
            strategy: weighted
            outlier_detection: off
            backends:
              - {{address: 10.0.0.1:80, weight: 65535}}
              - {{name: full, address: 10.0.0.2:80, max_connections: 1}}
            {keys}
    """)
    bad, full = virtual.backends("app")
    bad.connects, bad.reply, full.reply = "refuse" if refuses else "accept", Reply(503), HOLD
    virtual.begin("/first")
    virtual.until(lambda: full.held)
    return full


@pytest.mark.parametrize("refuses", [True, False])
@pytest.mark.parametrize(("method", "body"), [("GET", b""), ("PUT", b"abc")])
def test_a_retry_waits_if_the_other_backend_is_full(
    virtual: VirtualDaemon, refuses: bool, method: str, body: bytes
) -> None:
    full = behind_a_failure(virtual, refuses=refuses)
    virtual.begin("/waits", method=method, body=body)
    virtual.advance(QUEUE_TIMEOUT - 0.1)
    assert full.targets == ["/first"]
    full.take().answer()
    served = full.take()
    assert (served.body(), served.asked.field("x-balancer-attempt")) == (body, "2")
    served.answer()
    virtual.logged(target="/waits", attempts=2, backend="full", status=200)


def test_a_retry_that_waits_too_long_gets_503(virtual: VirtualDaemon) -> None:
    full, call = behind_a_failure(virtual), virtual.begin()
    assert (call.wait().field("retry-after"), call.seconds) == ("5", on_time(QUEUE_TIMEOUT))
    virtual.logged(reason="queue_timeout", attempts=1, status=503)
    full.take().answer()
    assert full.targets == ["/first"]


def test_without_a_queue_a_failed_request_goes_to_the_fallback_or_fails(virtual: VirtualDaemon) -> None:
    behind_a_failure(virtual, "queue_timeout: off")
    assert [virtual.ask(target).status for target in ("/", "/saved")] == [502, 200]
    virtual.logged(target="/saved", pool="sorry")
