"""What a worker keeps in a reload: standings, retry budgets and queues."""

import gc
from collections.abc import Sequence
from random import Random
from typing import Any, cast

import pytest

from balancer.balancing.backend import BackendState, LoadTable
from balancer.clock import monotonic
from balancer.config.model import Backend, Config, Pool, ResolvedBackend, Retry
from balancer.errors import QUEUE_TIMEOUT, Outcome
from balancer.health.standing import HealthState, Standing
from balancer.proxy.plans.live_states import LiveStates
from balancer.proxy.plans.snapshot import Snapshot
from balancer.proxy.plans.snapshot_builder import SnapshotBuilder, Tls, at_once
from balancer.proxy.upstream.connections.pool import BackendConnections
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.proxy.upstream.wait_queue import WaitQueue
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import Deadlines, TimerWheel


def snapshot(
    names: Sequence[str], *, old: Snapshot | None = None, limit: int | None = None, queue_timeout: float | None = 5.0
) -> Snapshot:
    """Return a generation whose pool `web` has these backends. The slot is the place of the letter in the alphabet."""
    backends = tuple(Backend(name=name, host="127.0.0.1", port=1, max_connections=limit) for name in names)
    pool = Pool(name="web", backends=backends, retry=Retry(), queue_timeout=queue_timeout)
    config = Config(listeners=(), routes=(), pools=(pool,))
    resolved = [
        ResolvedBackend(pool="web", name=name, host="h", address=("127.0.0.1", ord(name), ""), slot=ord(name) - 97)
        for name in names
    ]
    registry = Registry()

    def connect(pool: Pool, backend: BackendState, tls: Tls | None) -> BackendConnections:
        return BackendConnections(
            backend,
            keepalive=pool.keepalive,
            tls=tls,
            registry=registry,
            wheel=TimerWheel(),
            factory=never,
        )

    built = at_once(
        SnapshotBuilder(
            config,
            resolved,
            {},
            generation=1,
            columns={},
            old=old,
            draining={},
            loads=LoadTable([0] * 26),
            registry=registry,
            rng=Random(1),
            connect=connect,
        ).steps()
    )
    for update in built.updates:
        update()
    return built


def never(connections: BackendConnections) -> Upstream:
    raise AssertionError("nobody connects here")


def live() -> LiveStates:
    return LiveStates(LoadTable([0] * 26), Deadlines())


def picked(generation: Snapshot) -> set[str]:
    state = generation.pools["web"].state
    picks = [state.pick(now=0.0, key=None, exclude=(), rng=Random(n)) for n in range(30)]
    return {pick.name for pick in picks if pick is not None}


def test_a_standing_received_before_its_generation_applies_from_the_first_pick() -> None:
    states = live()
    states.apply_standings([Standing(1, HealthState.UP, weight=1, drained=True)], ())
    generation = snapshot("abc")
    states.rebind(generation)
    assert picked(generation) == {"a", "c"}


def test_a_standing_changes_the_picks_at_once_and_stays_after_a_reload() -> None:
    states = live()
    first = snapshot("ab")
    states.rebind(first)
    states.apply_standings([Standing(0, HealthState.UP, weight=1, drained=True)], ())
    assert picked(first) == {"b"}
    second = snapshot("abc", old=first)
    states.rebind(second)
    assert picked(second) == {"b", "c"}
    states.apply_standings([Standing(0, HealthState.UP, weight=1)], ())
    assert picked(second) == {"a", "b", "c"}


def test_a_slot_that_is_given_to_another_backend_does_not_inherit_a_standing() -> None:
    states = live()
    first = snapshot("ab")
    states.rebind(first)
    states.apply_standings([Standing(0, HealthState.UP, weight=1, drained=True)], ())
    second = snapshot("b", old=first)
    states.rebind(second)
    third = snapshot("ab", old=second)  # `a` is new again
    states.rebind(third)
    assert picked(third) == {"a", "b"}


def test_pools_that_are_down_are_known_by_name_before_and_after_a_reload() -> None:
    states = live()
    states.apply_standings([], ("web",))
    first = snapshot("a")
    states.rebind(first)
    assert first.pools["web"].state.down
    states.apply_standings([], ())
    assert not first.pools["web"].state.down


def test_a_trial_is_available_until_it_is_withdrawn() -> None:
    states = live()
    generation = snapshot("ab")
    states.rebind(generation)
    states.apply_standings([Standing(1, HealthState.FULLY_EJECTED, weight=1, trial=True)], ())
    assert [each.name for each in generation.pools["web"].state.trials] == ["b"]
    states.apply_standings([Standing(1, HealthState.UP, weight=1, drained=True)], ())
    assert not generation.pools["web"].state.trials


def test_a_reload_keeps_the_retry_budget_and_the_queue() -> None:
    states = live()
    first, second = snapshot("ab", limit=1), snapshot("ab", limit=2)
    states.rebind(first)
    states.rebind(second)
    assert first.pools["web"].policy.budget is second.pools["web"].policy.budget is not None
    assert first.pools["web"].queue is second.pools["web"].queue is not None
    unlimited = snapshot("ab")
    live().rebind(unlimited)
    assert unlimited.pools["web"].queue is None, "nobody can be full, so nobody waits"


def test_reordering_the_backends_does_not_refill_the_retry_budget() -> None:
    tokens = LoadTable([0] * 26)
    states = LiveStates(tokens, Deadlines())
    first = snapshot("ab")
    states.rebind(first)
    budget = first.pools["web"].policy.budget
    assert budget is not None
    while budget.take(monotonic()):
        pass
    second = snapshot("ba", old=first)
    states.rebind(second)
    assert second.pools["web"].policy.budget is not None
    assert not second.pools["web"].policy.budget.take(monotonic())
    assert tokens.own[0] == 0, "it stands in one place"


class Waiting:
    """An exchange in a queue."""

    def __init__(self, queue: WaitQueue) -> None:
        self.outcome: Outcome | None = None
        self.attempt = self
        assert queue.join(cast("Any", self), monotonic())

    def start_from_queue(self, pool: PoolPlan, now: float) -> bool:
        return False

    def got_no_backend(self, reason: Outcome, now: float) -> None:
        self.outcome = reason


def test_a_queue_disabled_by_a_reload_releases_all_requests() -> None:
    states = live()
    first = snapshot("ab", limit=1)
    states.rebind(first)
    line = first.pools["web"].queue
    assert line is not None
    waits = Waiting(line)
    second = snapshot("ab", old=first, limit=1, queue_timeout=None)
    states.rebind(second)
    assert second.pools["web"].queue is None, "who comes now is told pool_full"
    assert waits.outcome is QUEUE_TIMEOUT
    third = snapshot("ab", old=second, limit=1)
    states.rebind(third)
    assert third.pools["web"].queue is not None


@pytest.mark.parametrize("told", [1, 2], ids=["told once", "told again, as something else changed"])
def test_a_used_trial_is_not_offered_again_by_a_reload(told: int) -> None:
    states = live()
    first = snapshot("ab")
    states.rebind(first)
    for eligible in (True, False)[-told:]:
        states.apply_standings(
            [Standing(1, HealthState.LAST_RESORT if eligible else HealthState.EJECTED, weight=1, trial=True)], ()
        )
    assert first.pools["web"].state.trials.popitem()[0].name == "b"
    second = snapshot("abc", old=first)
    states.rebind(second)
    assert not second.pools["web"].state.trials


def test_a_plan_that_survives_a_reload_does_not_keep_the_old_pool_in_memory() -> None:
    first = snapshot("ab")
    second = snapshot("ab", old=first)
    plan = second.pools["web"]
    assert plan is first.pools["web"]
    assert not any(isinstance(each, Pool) for each in gc.get_referents(plan))
