"""The queue for full backends: its order and its time limits. No later request may get a reserved place."""

from random import Random
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import PoolState, make_strategy
from balancer.balancing.queue.board import QueueBoard
from balancer.balancing.queue.bounds import QueueBounds
from balancer.config import model
from balancer.errors import COMPLETED, QUEUE_TIMEOUT, STALE_CONNECTION, UPSTREAM_RESET, UPSTREAM_TRUNCATED, Outcome
from balancer.health.retry_budget import RetryBudget
from balancer.health.standing import HealthState, Standing
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.plans.live_states import LiveStates, private_tables
from balancer.proxy.upstream import dispatch as dispatch_module
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.connections.http1 import request_head
from balancer.proxy.upstream.pool_plan import AttemptTimeouts, Destination, PoolPlan
from balancer.proxy.upstream.request import BackendRequest
from balancer.proxy.upstream.wait_queue import WaitQueue
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import Deadlines
from tests.support.samples.backends import make_backends
from tests.unit.proxy.fake_client import FakeClient
from tests.unit.proxy.fake_stream import FakeStream

PATIENT = 2.5  # seconds: half of the time in the queue. Until then, a request waits for a backend that works.


class Connections:
    """The connections to a backend. There is always an idle one."""

    follows_host = False
    multiplexes = False
    fastcgi = None

    def __init__(self) -> None:
        self.stale = [0]

    def take(self, now: float, server_name: str | None, poll: bool, owner: object) -> Any:
        return FakeStream()


class Scene:
    """A pool of backends that take `limit` exchanges each, and the server around it."""

    def __init__(self, count: int, limit: int = 1) -> None:
        self.homes: dict[int, BackendState | None] = {}  # the backend of the session, by the id of the request's head
        self.other_worker = [0] * count
        self.loads = LoadTable([0] * count, [self.other_worker])
        self.backends = make_backends([1] * count, limit)
        for backend in self.backends:
            backend.connections = Connections()
            backend.counters = BackendCounters(Registry(), "p", backend.name)
        self.failures: list[tuple[BackendState, str, int]] = []
        self.returned: list[BackendState] = []
        reports = SimpleNamespace(
            failed=lambda *each: self.failures.append(each),
            succeeded=lambda *_: None,
            failing=lambda *_: None,
            answered=self.returned.append,
        )
        self.server = SimpleNamespace(
            loads=self.loads,
            rng=Random(1),
            reports=reports,
            loop=SimpleNamespace(create_task=lambda task: task.close()),
            registry=Registry(),
            count_retry=lambda *_: None,
            log_failure=lambda *_: None,
        )
        strategy = make_strategy("round_robin", self.loads, Random(1))
        state = PoolState("p", strategy, self.backends, self.loads)
        self.pool = PoolPlan(model.Pool(name="p", retry=model.Retry(when=("500",))), state, strategy)
        board = QueueBoard(private_tables(1), 0)
        self.queue = WaitQueue(
            self.pool, Deadlines(), board, QueueBounds(model.Pool(name="p", queue_timeout=5.0, queue_max=10))
        )
        self.pool.attach(None, self.queue)
        self.destination = Destination(self.pool, AttemptTimeouts(model.PoolTimeouts(), {}), [], b"")

    def exchange(self, now: float = 0.0, method: bytes = b"GET") -> WaitingExchange:
        """Return an exchange that has just begun."""
        exchange = WaitingExchange(self, method)
        assert exchange.dispatch.enter_pool(self.destination, BackendRequest(b"GET", b"/"), now) is None
        return exchange

    def retry(self, exchange: WaitingExchange, now: float = 0.0) -> bool:
        """Let the backend answer with 500, so that the exchange may try another backend."""
        response: Any = SimpleNamespace(status=500, length=0, keep_alive=True)
        with patch.object(dispatch_module, "monotonic", lambda: now):
            return exchange.dispatch.replace_response(response, b"", True, b"")

    def other(self, exchange: WaitingExchange) -> BackendState:
        """Return the other one of two backends."""
        [other] = [backend for backend in self.backends if backend is not exchange.backend]
        return other

    def eject(self, backend: BackendState) -> None:
        """Make a backend ineligible."""
        backend.eligible = False
        self.pool.state.rebuild()

    def wake(self, now: float = 0.0) -> None:
        """Wake the queue, as each tick does."""
        self.queue.wake(now)


class WaitingExchange(Exchange):
    """An exchange that writes no answer."""

    def __init__(self, scene: Scene, method: bytes = b"GET") -> None:
        super().__init__(FakeClient(), cast("Any", SimpleNamespace(upstream=scene.server)))
        self.destination = scene.destination
        self.head = RequestHead(b"", 0, method, b"/", 1, host_field=b"x")
        self.failure: Outcome | None = None

    def values(self) -> Any:
        return SimpleNamespace(view=SimpleNamespace(address="192.0.2.1"))

    def on_error(self, outcome: Outcome, detail: str, status: int) -> None:
        """Record how the exchange ends."""
        self.failure = outcome

    @property
    def backend(self) -> BackendState | None:
        """The backend of the current attempt."""
        return self.attempt.backend


# ---- the order


def test_the_first_request_in_the_queue_is_served_first() -> None:
    scene = Scene(1)
    [served, first, second] = [scene.exchange() for _ in range(3)]
    served.attempt.end(QUEUE_TIMEOUT, 0, 0.0)
    assert (first.backend, second.backend) == (scene.backends[0], None)
    assert len(scene.queue) == 1


def test_a_request_is_refused_after_the_queue_timeout() -> None:
    scene = Scene(1)
    scene.exchange()
    waits = scene.exchange(1.0)
    scene.wake(5.9)
    assert waits.failure is None
    scene.wake(6.0)
    assert waits.failure is QUEUE_TIMEOUT


@pytest.mark.parametrize("seconds", [1.0, 20.0])
def test_a_changed_queue_timeout_applies_to_waiting_requests(seconds: float) -> None:
    scene = Scene(1)
    scene.exchange()
    waits = scene.exchange(1.0)
    scene.queue.configure(scene.pool, QueueBounds(model.Pool(name="p", queue_timeout=seconds, queue_max=10)))
    scene.wake(0.9 + seconds)
    assert waits.failure is None
    scene.wake(1.0 + seconds)
    assert waits.failure is QUEUE_TIMEOUT


def test_a_shorter_queue_timeout_also_ends_the_wait_of_new_requests() -> None:
    scene = Scene(1)
    scene.exchange()
    scene.exchange()
    scene.queue.configure(scene.pool, QueueBounds(model.Pool(name="p", queue_timeout=0.5, queue_max=10)))
    later = scene.exchange(0.1)
    scene.wake(0.6)
    assert later.failure is QUEUE_TIMEOUT


# ---- places that other requests took: bugs that the simulation found


def test_a_trial_waits_until_its_backend_has_room() -> None:
    scene = Scene(2)
    full, _ = scene.backends
    scene.other_worker[full.slot] = 1
    scene.pool.state.offer_trial(full, 0.0, 1.0)
    scene.exchange()
    assert scene.loads.total(full.slot) == 1
    assert list(scene.pool.state.trials) == [full]


def test_a_request_resent_on_a_new_connection_stays_ahead_of_waiting_requests() -> None:
    scene = Scene(1)
    stale, waits = scene.exchange(), scene.exchange()
    stale.attempt.stream.fail(STALE_CONNECTION)
    assert stale.attempt.number == 2
    assert waits.backend is None
    assert scene.loads.total(0) == 1


def test_another_worker_cannot_take_the_capacity_of_a_request_that_is_sent_again() -> None:
    scene = Scene(1)
    stale = scene.exchange()
    counts: list[int] = []
    scene.server.log_failure = lambda *_: counts.append(scene.loads.total(0))  # after the end of the first attempt
    stale.attempt.stream.fail(STALE_CONNECTION)
    assert (counts, scene.loads.total(0)) == ([1], 1)
    stale.attempt.end(COMPLETED, 200, 0.0)
    assert scene.loads.total(0) == 0


def test_a_request_that_cannot_be_sent_again_frees_its_capacity_at_the_backend() -> None:
    scene = Scene(1)
    stale, waits = scene.exchange(), scene.exchange()
    stale.head = RequestHead(b"", 0, b"POST", b"/", 1, host_field=b"x")
    stale.attempt.stream.fail(STALE_CONNECTION)
    assert (stale.attempt.number, waits.backend, scene.loads.total(0)) == (1, scene.backends[0], 1)


@pytest.mark.parametrize("queue", [True, False])
def test_a_retry_waits_or_ends_if_another_worker_fills_its_backend(
    queue: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene = Scene(2)
    failing = scene.exchange()
    if not queue:
        scene.pool.attach(None, None)
    monkeypatch.setattr(PoolState, "claim", lambda *_: False)  # another worker takes the place after `has_free`
    assert scene.retry(failing) == queue
    assert (len(scene.queue), failing.attempt.number) == (int(queue), 1)


def test_a_retry_after_an_error_status_keeps_the_backend_that_was_reserved_for_it() -> None:
    scene = Scene(2)
    failing = scene.exchange()
    other = scene.other(failing)
    scene.other_worker[other.slot] = 1
    waits = [scene.exchange(), scene.exchange()]
    scene.other_worker[other.slot] = 0  # the exchange of the other worker has ended, and no tick has followed yet
    assert scene.retry(failing)
    assert failing.backend is other
    scene.wake(PATIENT)
    assert [each.backend is None for each in waits] == [False, True]
    assert [scene.loads.total(backend.slot) for backend in scene.backends] == [1, 1]


# ---- retries


def test_requests_that_have_waited_for_long_go_to_a_backup() -> None:
    scene = Scene(2)
    busy, backup = scene.backends
    backup.reserve = True
    scene.eject(backup)
    scene.other_worker[busy.slot] = 1
    waits = [scene.exchange(), scene.exchange()]
    scene.wake(PATIENT - 0.1)
    assert [each.backend for each in waits] == [None, None]
    scene.wake(PATIENT)
    assert [each.backend for each in waits] == [backup, None]


def test_a_retry_waits_for_a_backend_at_which_the_request_has_not_failed() -> None:
    scene = Scene(2)
    failing = scene.exchange()
    failed, other = failing.backend, scene.other(failing)
    scene.other_worker[other.slot] = 1
    assert scene.retry(failing)
    scene.wake()
    assert (len(scene.queue), failing.backend) == (1, failed), "it is free, and no use"
    scene.other_worker[other.slot] = 0
    scene.wake()
    assert (len(scene.queue), failing.backend, failing.attempt.number) == (0, other, 2)
    assert b"\r\nX-Balancer-Attempt: 2\r\n" in request_head(failing.dispatch.replay.request)


def test_a_waiting_retry_does_not_block_new_requests() -> None:
    scene = Scene(2)
    failing = scene.exchange()
    failed = failing.backend
    scene.other_worker[scene.other(failing).slot] = 1
    assert scene.retry(failing)
    newcomer = scene.exchange()
    scene.wake(PATIENT)
    assert (newcomer.backend, newcomer.attempt.number) == (failed, 1)
    assert len(scene.queue) == 1


@pytest.mark.parametrize("retry_first", [True, False])
def test_retries_and_new_requests_are_served_in_the_order_of_their_arrival(retry_first: bool) -> None:
    scene = Scene(2)
    failing = scene.exchange()
    other = scene.other(failing)
    scene.other_worker[other.slot] = 1
    newcomer = None if retry_first else scene.exchange(1.0)
    scene.other_worker[cast("BackendState", failing.backend).slot] = 1  # taken as soon as it is free
    assert scene.retry(failing, 2.0)
    newcomer = newcomer or scene.exchange(3.0)
    scene.other_worker[other.slot] = 0
    scene.wake(3.0)
    assert (failing.backend is other, newcomer.backend is other) == (retry_first, not retry_first)


def test_a_retry_uses_the_failed_backend_if_no_other_is_usable() -> None:
    scene = Scene(2)
    failing = scene.exchange()
    failed, other = failing.backend, scene.other(failing)
    scene.other_worker[other.slot] = 1
    assert scene.retry(failing)
    scene.eject(other)
    scene.wake()
    assert (failing.backend, failing.attempt.number) == (failed, 2)


def test_there_is_no_retry_if_the_queue_is_full() -> None:
    scene = Scene(2)
    failing = scene.exchange()
    scene.other_worker[scene.other(failing).slot] = 1
    scene.queue.configure(scene.pool, QueueBounds(model.Pool(name="p", queue_timeout=5.0, queue_max=1)))
    scene.exchange()
    assert not scene.retry(failing), "its answer is passed on"
    assert failing.attempt.number == 1
    assert len(scene.queue) == 1


def test_a_retry_that_cannot_wait_goes_to_a_backup() -> None:
    scene = Scene(3)
    backup = scene.backends[2]
    backup.reserve = True
    scene.eject(backup)
    failing = scene.exchange()
    for backend in scene.backends[:2]:
        scene.other_worker[backend.slot] = backend is not failing.backend
    scene.queue.configure(scene.pool, QueueBounds(model.Pool(name="p", queue_timeout=5.0, queue_max=0)))
    assert scene.retry(failing)
    assert failing.backend is backup


def test_a_request_may_go_to_a_backend_at_which_the_previous_request_failed() -> None:
    scene = Scene(2)
    exchange = scene.exchange()
    other = scene.other(exchange)
    scene.queue.configure(scene.pool, QueueBounds(model.Pool(name="p", queue_timeout=5.0, queue_max=0)))
    scene.other_worker[other.slot] = 1
    assert not scene.retry(exchange), "there is no room elsewhere"
    exchange.status = 500
    exchange.dispatch.complete(0.0, whole=True)
    exchange.dispatch.clear()
    scene.other_worker[other.slot] = 0
    assert exchange.dispatch.enter_pool(scene.destination, BackendRequest(b"GET", b"/"), 0.0) is None
    assert exchange.dispatch.picker.failover().tried == {other}


def test_waiting_in_the_fallback_pool_does_not_count_as_a_retry() -> None:
    scene = Scene(1)
    counted: list[tuple[str, str]] = []
    scene.server.count_retry = lambda *each: counted.append(each)
    serving, fallen = scene.exchange(), WaitingExchange(scene)
    fallen.attempt.number = 1  # the attempt at the first pool has failed
    assert fallen.dispatch.enter_pool(scene.destination, BackendRequest(b"GET", b"/"), 0.0, again=True) is None
    serving.attempt.end(COMPLETED, 200, 0.0)
    assert (fallen.backend, fallen.attempt.number) == (scene.backends[0], 2)
    assert counted == []


# ---- the budget


def test_waiting_requests_also_increase_the_retry_budget() -> None:
    scene = Scene(1)
    budget = scene.pool.policy.budget = RetryBudget(LoadTable([0]), 0, share=0.2, reserve=0.0, now=0.0)
    for _ in range(3):
        scene.exchange()
    assert budget.requests == 3


def test_a_retry_without_an_available_backend_uses_no_budget() -> None:
    scene = Scene(2)
    cells = LoadTable([0])
    scene.pool.policy.budget = RetryBudget(cells, 0, share=0.2, reserve=1.0, now=0.0)
    failing = scene.exchange()
    before = cells.own[0]
    for backend in scene.backends:
        scene.eject(backend)
    assert not scene.retry(failing)
    assert cells.own[0] == before > 0


# ---- trials


def test_a_waiting_request_can_make_a_trial() -> None:
    """Otherwise, a pool that always has waiting requests would never use an ejected backend again."""
    scene = Scene(2)
    ejected, full = scene.backends
    scene.eject(ejected)
    scene.other_worker[full.slot] = 1
    waits = scene.exchange()
    scene.pool.state.offer_trial(ejected, 0.0, 1.0)
    scene.wake()
    assert waits.backend is ejected
    assert not scene.pool.state.trials


def test_a_trial_that_was_not_made_yet_continues_after_a_reload() -> None:
    scene = Scene(2)
    config = SimpleNamespace(pools=[model.Pool(name="p", retry=None)], workers=1)
    snapshot: Any = SimpleNamespace(
        config=config, kept=(), pools={"p": scene.pool}, backends={each.name: each for each in scene.backends}
    )
    live = LiveStates(scene.loads, Deadlines())
    live.rebind(snapshot)
    live.apply_standings([Standing(1, HealthState.FULLY_EJECTED, weight=1, trial=True)], ())
    assert list(scene.pool.state.trials) == [scene.backends[1]]
    live.rebind(snapshot)
    assert list(scene.pool.state.trials) == [scene.backends[1]]


def test_requests_older_than_an_ejection_do_not_decide_the_trial() -> None:
    """Only the trial request decides, and not the late end of an earlier request."""
    scene = Scene(1, limit=4)
    [backend] = scene.backends
    good, bad, cut, trial = [scene.exchange() for _ in range(4)]
    scene.eject(backend)
    trial.attempt.end(COMPLETED, 200, 0.0)
    backend.counters.take_successes()
    good.attempt.end(COMPLETED, 200, 0.0)
    bad.attempt.end(UPSTREAM_RESET, 0, 0.0)
    cut.attempt.end(UPSTREAM_TRUNCATED, 200, 0.0)
    assert scene.failures == []
    assert backend.counters.take_successes()[0] == 0


def test_a_failure_from_before_the_ejection_does_not_decide_the_trial() -> None:
    scene = Scene(2)
    failing = scene.exchange()
    scene.eject(failing.backend)
    failing.attempt.end(UPSTREAM_RESET, 0, 0.0)
    assert scene.failures == []


@pytest.mark.parametrize(("outcome", "status"), [(COMPLETED, 200), (UPSTREAM_RESET, 0)])
def test_the_result_of_a_trial_is_reported(outcome: Outcome, status: int) -> None:
    scene = Scene(1)
    [backend] = scene.backends
    scene.eject(backend)
    scene.pool.state.offer_trial(backend, 0.0, 1.0)
    scene.exchange().attempt.end(outcome, status, 0.0)
    assert len(scene.failures) == (status == 0)
    assert backend.counters.take_successes()[0] == (status == 200)
    assert scene.returned == [backend] * (status == 200)


# ---- sessions


def at_home(scene: Scene, home: BackendState | None, now: float = 0.0) -> WaitingExchange:
    """Return an exchange whose client has its session at the backend `home`."""

    def find(head: RequestHead) -> list[tuple[bytes, BackendState]]:
        its_home = scene.homes.setdefault(id(head), home)
        return [] if its_home is None else [(b"code", its_home)]

    cookies = SimpleNamespace(find=find, code_for=lambda *_: b"code")
    scene.pool.affinity = cast("Any", SimpleNamespace(has_keys=True, codes=cookies, key=lambda _, is_tunnel: None))
    scene.pool.policy.has_affinity = True
    return scene.exchange(now)


def test_a_session_waits_for_its_backend_without_blocking_others() -> None:
    scene = Scene(2)
    home, other = scene.backends
    [served, first, second] = [at_home(scene, home) for _ in range(3)]
    assert (served.backend, first.backend, second.backend) == (home, None, None)
    assert at_home(scene, None).backend is other
    served.attempt.end(COMPLETED, 200, 0.0)
    assert (first.backend, second.backend, len(scene.queue)) == (home, None, 1)
    second.dispatch.give_up()
    assert len(scene.queue) == 0


def test_a_session_moves_when_its_backend_was_full_for_too_long() -> None:
    scene = Scene(2)
    home, other = scene.backends
    at_home(scene, home)
    waits = at_home(scene, home, 1.0)
    scene.wake(5.9)
    assert waits.backend is None
    scene.wake(6.0)
    assert (waits.backend, waits.failure) == (other, None)
    late = at_home(scene, home, 2.0)
    scene.wake(7.0)
    assert late.failure is QUEUE_TIMEOUT, "there is no room anywhere"


def test_a_session_moves_at_once_when_its_backend_is_ejected_or_the_queue_is_full() -> None:
    scene = Scene(3)
    home = scene.backends[0]
    at_home(scene, home)
    waits = at_home(scene, home)
    scene.eject(home)
    scene.wake()
    assert waits.backend in scene.backends[1:]
    scene = Scene(2)
    scene.queue.configure(scene.pool, QueueBounds(model.Pool(name="p", queue_timeout=5.0, queue_max=0)))
    at_home(scene, scene.backends[0])
    assert at_home(scene, scene.backends[0]).backend is scene.backends[1]


def test_a_silent_backend_keeps_its_sessions() -> None:
    scene = Scene(2)
    home = scene.backends[0]
    home.silent = True
    scene.pool.state.rebuild()
    assert at_home(scene, home).backend is home
