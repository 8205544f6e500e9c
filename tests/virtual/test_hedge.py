"""Copies of late requests (`hedge`). The tests play both backends, so they decide each race."""

from collections import deque
from collections.abc import Iterator

import pytest

from balancer.balancing.hedge_delay import FIRST_TIMES, RISE
from tests.support.clients.frame_client import FrameClient, reset
from tests.support.daemons.scripted import request
from tests.support.virtual.backends import HOLD, RESET, Reply, Served
from tests.support.virtual.daemon import VirtualDaemon

DELAY = 0.2
FAULTS = pytest.mark.parametrize("fault", [RESET, Reply(500), Reply(503), Reply(429)], ids=lambda fault: fault.status)
EITHER = pytest.mark.parametrize("one", [0, 1], ids=["first", "copy"])
GONE, GOOD = Reply(404, b"gone"), Reply(body=b"good")
NOT_FOUND = "HTTP/1.1 404 Not Found\r\n"
FRAMED = {
    "length": (NOT_FOUND + "Content-Length: 4\r\nConnection: close\r\n\r\ngo", "ne"),
    "chunks": (
        NOT_FOUND + "Transfer-Encoding: chunked\r\nConnection: close\r\n\r\n2\r\ngo\r\n",
        "2\r\nne\r\n0\r\n\r\n",
    ),
    "close": (NOT_FOUND + "\r\ngo", "ne"),
}
UPGRADE = ("Connection: upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: a2V5")
NO_BUDGET = "retry: {budget: 0.1%, budget_min: off}"


class Pool:
    """A pool with `hedge`, whose two backends hold each request."""

    def __init__(self, virtual: VirtualDaemon) -> None:
        self.virtual = virtual
        self.held: deque[Served] = deque()

    def start(self, keys: str = "", *, hedge: str = "200ms", backends: str = "10.0.0.1:80, 10.0.0.2:80") -> None:
        self.virtual.start(f"""
            listeners: {{web: {{bind: 127.0.0.1:8080}}, h2: {{bind: 127.0.0.1:8081, http2: true}}}}
            routes:
              - {{name: once, match: {{path: /once}}, pool: app, hedge: off}}
              - {{name: search, match: {{path: /search}}, pool: app, retry_non_idempotent: true}}
              - {{name: timed, match: {{path: /timed}}, pool: app, timeout: 4s}}
              - {{name: cached, match: {{path: /cached}}, pool: app, cache: on}}
              - {{name: all, pool: app}}
            pools:
              app: {{backends: [{backends}], hedge: {hedge}, {keys}}}
        """)
        for backend in self.virtual.backends():
            backend.reply, backend.held = HOLD, self.held

    def next(self) -> Served:
        return self.virtual.backends()[0].take()

    def race(self, delay: float = DELAY) -> tuple[Served, Served]:
        """Wait for a request and its copy."""
        first, began = self.next(), self.virtual.now
        copy = self.next()
        assert self.virtual.now - began == pytest.approx(delay, abs=0.002)
        assert (first.asked.field("x-balancer-attempt"), copy.asked.field("x-balancer-attempt")) == ("", "2")
        assert first.backend is not copy.backend
        return first, copy

    def hedges(self, result: str) -> float:
        return self.virtual.metric("balancer_hedges_total", result=result)

    def in_flight(self) -> float:
        return self.virtual.metric("balancer_backend_in_flight")


@pytest.fixture
def pool(virtual: VirtualDaemon) -> Iterator[Pool]:
    made = Pool(virtual)
    yield made
    assert not made.held, "a backend got a request that the test did not expect"


def is_cancelled(served: Served) -> bool:
    return served.receive() and bool(served.ended)


def test_the_client_gets_the_response_to_the_copy_and_the_first_attempt_ends(
    virtual: VirtualDaemon, pool: Pool
) -> None:
    pool.start()
    call = virtual.begin()
    first, copy = pool.race()
    copy.answer(GOOD)
    assert call.wait().body == b"good"
    assert is_cancelled(first)
    virtual.logged(attempts=2, backend=copy.backend.address)
    assert pool.hedges("won") == 1
    assert virtual.metric("balancer_backend_requests_total") == 1, "the cancelled attempt is no error"
    assert virtual.metric("balancer_retries_total") == 0


def test_a_response_in_time_causes_no_copy(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    virtual.begin()
    only = pool.next()
    virtual.advance(DELAY - 0.001)
    only.answer()
    virtual.advance(DELAY)
    virtual.logged(status=200, attempts=1)


@pytest.mark.parametrize("keys", ["", "strategy: adaptive"])
@EITHER
def test_the_first_head_wins_although_its_body_is_late(virtual: VirtualDaemon, pool: Pool, keys: str, one: int) -> None:
    pool.start(keys)
    client = virtual.connect()
    for _ in range(2):  # the second request shows that the client's connection still works
        client.send(request())
        both = pool.race()
        both[one].send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\nbo")
        assert is_cancelled(both[1 - one])
        both[one].send("dy")
        assert client.response().body == b"body"
    assert pool.hedges("won" if one else "lost") == 2


@FAULTS
@EITHER
def test_the_client_gets_the_other_response_if_one_attempt_fails(
    virtual: VirtualDaemon, pool: Pool, one: int, fault: Reply
) -> None:
    pool.start()
    call = virtual.begin()
    both = pool.race()
    both[one].answer(fault)
    assert pool.in_flight() == 1
    both[1 - one].answer(GOOD)
    assert (call.wait().body, virtual.logged()["attempts"]) == (b"good", 2)


def test_the_client_gets_the_last_failure_if_both_attempts_fail(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start("retry: {attempts: 2}")
    call = virtual.begin()
    first, copy = pool.race()
    copy.answer(Reply(503, b"copy", ("Connection: close",)))
    assert is_cancelled(copy)
    first.answer(Reply(503, b"first"))
    assert call.wait().body == b"first"


def test_a_500_of_the_copy_is_not_held(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start("retry: {attempts: 2}")
    call = virtual.begin()
    first, copy = pool.race()
    copy.answer(Reply(500))
    first.reset()
    assert call.wait().status == 502


@pytest.mark.parametrize("status", [302, 403])
@EITHER
def test_a_4xx_does_not_win_and_does_not_count_against_its_backend(
    virtual: VirtualDaemon, pool: Pool, one: int, status: int
) -> None:
    pool.start("strategy: adaptive, outlier_detection: {consecutive_failures: 1}")
    for _ in range(2):
        call = virtual.begin()
        both = pool.race()  # a failing backend would get no copy
        both[one].answer(Reply(400, b"used already"))
        assert pool.in_flight() == 1
        both[1 - one].answer(Reply(status, b"true"))
        assert call.wait().body == b"true"
    virtual.advance(1)
    assert virtual.metric("balancer_backend_ejections_total") == 0


@pytest.mark.parametrize(
    ("target", "fault"), [("/cached", 0), *(("/", status) for status in (RESET.status, 500, 503, 429))]
)
@EITHER
def test_the_client_gets_the_4xx_if_the_other_attempt_fails(
    virtual: VirtualDaemon, pool: Pool, one: int, target: str, fault: int
) -> None:
    pool.start()
    client = virtual.connect().send(request(target))
    both = pool.race()
    both[one].answer(GONE)
    assert pool.in_flight() == 1
    both[1 - one].answer(Reply(fault))
    response = client.response()
    assert (response.status, response.body) == (404, b"gone")
    virtual.logged(attempts=2, backend=both[one].backend.address)
    client.send(request("/once"))  # the client's connection still works
    pool.next().answer()
    assert client.response().status == 200


@pytest.mark.parametrize("framing", FRAMED)
@pytest.mark.parametrize("is_complete", [False, True], ids=["first_incomplete", "copy_complete"])
def test_a_held_response_keeps_its_body(virtual: VirtualDaemon, pool: Pool, is_complete: bool, framing: str) -> None:
    pool.start()
    call, (begin, rest) = virtual.begin(), FRAMED[framing]
    first, copy = pool.race()
    holder, other = (copy, first) if is_complete else (first, copy)
    holder.send(begin)
    if not is_complete:
        other.reset()
    holder.send(rest).close()
    other.reset()
    assert (call.wait().body, call.status) == (b"gone", 404)


@pytest.mark.parametrize("other_fails", [False, True])
def test_a_large_held_response_waits_at_its_backend(virtual: VirtualDaemon, pool: Pool, other_fails: bool) -> None:
    pool.start()
    call, body = virtual.begin(), bytes(range(256)) * 4000
    first, copy = pool.race()
    copy.answer(Reply(404, body))
    assert (pool.hedges("lost"), pool.in_flight()) == (1, 2)
    assert copy.unsent
    first.answer(RESET if other_fails else GOOD)
    assert call.wait().body == (body if other_fails else b"good")
    assert pool.in_flight() == 0


def test_a_held_response_that_breaks_off_does_not_affect_the_other_attempt(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    call = virtual.begin()
    first, copy = pool.race()
    first.send(FRAMED["length"][0]).close()
    assert pool.in_flight() == 1
    copy.answer(GOOD)
    assert call.wait().body == b"good"


@pytest.mark.parametrize("sent", ["", FRAMED["length"][0]], ids=["no response", "held response"])
def test_both_attempts_end_when_the_client_leaves(virtual: VirtualDaemon, pool: Pool, sent: str) -> None:
    pool.start()
    client = virtual.connect().send(request())
    both = pool.race()
    both[0].send(sent)
    client.reset()
    assert all(map(is_cancelled, both))


@pytest.mark.parametrize(("attempts", "status"), [(2, 429), (3, 200)])
def test_the_client_gets_a_held_429_only_if_no_retry_is_possible(
    virtual: VirtualDaemon, pool: Pool, attempts: int, status: int
) -> None:
    pool.start(f"retry: {{attempts: {attempts}}}")
    call = virtual.begin()
    first, copy = pool.race()
    copy.answer(Reply(429))
    first.reset()
    if status == 200:
        pool.next().answer()
    assert call.wait().status == status


def test_the_client_gets_the_4xx_at_the_timeout_of_the_route(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    call = virtual.begin("/timed")
    first, copy = pool.race()
    copy.answer(GONE)
    assert (call.wait().body, round(call.seconds, 1)) == (b"gone", 4)
    assert is_cancelled(first)


def test_the_timeout_of_the_route_ends_both_attempts(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    call = virtual.begin("/timed")
    both = pool.race()
    assert (call.wait().status, round(call.seconds, 1)) == (504, 4)
    assert all(map(is_cancelled, both))


def test_each_stream_of_an_http2_connection_is_hedged_separately(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    client = FrameClient(virtual.connect("h2"))
    races = []
    for stream in (1, 3, 5):
        client.send(client.request(stream))
        races.append(pool.race())
    client.send(reset(5))
    assert all(map(is_cancelled, races[2]))
    for winner, stream in enumerate((1, 3)):
        races[winner][winner].answer(Reply(body=b"%d" % winner))
        assert client.answer(stream) == (200, b"%d" % winner)


def test_a_post_is_copied_with_its_body_if_the_route_allows_it(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    call = virtual.begin("/search", method="POST", body=b"q=1")
    _, copy = pool.race()
    assert copy.body() == b"q=1"
    copy.answer()
    assert call.status == 200


@pytest.mark.parametrize(
    "sent",
    [
        request("/", method="POST", body=b"x"),
        request("/", method="PUT", body=b"x"),
        request("/", method="DELETE"),
        request("/", *UPGRADE),
        request("/", "Authorization: NTLM TlRMTVNTUAABAAAA"),
        request("/search", method="POST", body=b"x" * 70_000),
        request("/once"),
    ],
    ids=["POST", "PUT", "DELETE", "WebSocket", "login", "large body", "hedge off"],
)
def test_a_request_that_is_not_safe_to_send_twice_gets_no_copy(virtual: VirtualDaemon, pool: Pool, sent: bytes) -> None:
    pool.start()
    client = virtual.connect().send(sent)
    only = pool.next()
    only.body()
    virtual.advance(10 * DELAY)
    assert not pool.held
    only.answer()
    assert client.response().status == 200


@pytest.mark.parametrize(
    ("keys", "second", "result"),
    [(NO_BUDGET, "10.0.0.2:80", "no_budget"), ("", "{address: 10.0.0.2:80, backup: true}", "no_backend")],
)
def test_no_copy_is_sent_without_a_free_budget_and_another_eligible_backend(
    virtual: VirtualDaemon, pool: Pool, keys: str, second: str, result: str
) -> None:
    """Later requests use the same objects. They must not regard the backends of earlier requests as tried."""
    pool.start(keys, backends=f"10.0.0.1:80, {second}")
    client = virtual.connect()
    for count in (1, 2, 3):
        client.send(request())
        virtual.advance(2 * DELAY)
        assert pool.hedges(result) == count
        pool.next().answer()
        assert client.response().status == 200


def test_a_copy_counts_toward_max_connections_until_it_ends(virtual: VirtualDaemon, pool: Pool) -> None:
    limited = ", ".join(f"{{address: 10.0.0.{number}:80, max_connections: 1}}" for number in (1, 2))
    pool.start("queue_timeout: off", backends=limited)
    for winner in (0, 1, 0):
        call = virtual.begin()
        both = pool.race()
        assert virtual.ask().status == 503
        both[winner].answer()
        assert call.status == 200


def test_hedge_on_copies_requests_only_after_it_has_learned_the_usual_time(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start(hedge="on")
    for seconds in (3.0, 0.3, *[0.1] * (FIRST_TIMES - 2)):  # the longest time does not count
        virtual.begin()
        virtual.advance(seconds)
        pool.next().answer()
    call = virtual.begin()
    pool.race(0.3)[1].answer(GOOD)
    assert call.wait().body == b"good"


@pytest.mark.parametrize(("status", "delay"), [(404, DELAY * RISE), (429, DELAY)])
def test_a_late_4xx_raises_the_learned_time_unless_it_is_a_refusal(
    virtual: VirtualDaemon, pool: Pool, status: int, delay: float
) -> None:
    pool.start(hedge="on", backends="10.0.0.1:80, 10.0.0.2:80, 10.0.0.3:80")
    for _ in range(FIRST_TIMES):
        virtual.begin()
        virtual.advance(DELAY)
        pool.next().answer()
    virtual.begin()
    first, copy = pool.race()
    first.answer(Reply(status))
    copy.answer(GOOD)
    virtual.begin()
    pool.race(delay)[0].answer()


def test_the_log_has_the_time_that_the_backend_took_for_a_held_response(virtual: VirtualDaemon, pool: Pool) -> None:
    pool.start()
    virtual.begin()
    first, copy = pool.race()
    first.answer(GONE)
    virtual.advance(1)
    copy.reset()
    assert virtual.logged(status=404)["first_byte_ms"] == pytest.approx(1000 * DELAY, abs=2)
