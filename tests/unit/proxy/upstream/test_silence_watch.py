"""Silent backends get only trials, until they answer. This never affects more than half of a pool."""

import math
from collections.abc import Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.pool import PoolState
from balancer.balancing.pool_watch import BACKENDS_PER_LOOK, EVERY
from balancer.balancing.round_robin import RoundRobin
from balancer.config.model import OutlierDetection, Pool
from balancer.health.headroom import Headroom
from balancer.health.silence import WAITING_MIN
from balancer.health.standing import TRIAL_PATIENCE
from balancer.proxy.upstream.silence_watch import HANGS_AFTER, LOG_EVERY, SilenceWatch
from balancer.telemetry import events, metrics
from balancer.telemetry.registry import Registry
from tests.support.samples.backends import make_backends, make_loads, names_of_picks

ON = OutlierDetection(silent_after=0.1)


class Line(list[None]):
    """A queue with one waiting exchange. It counts how often it is woken."""

    def __init__(self) -> None:
        super().__init__([None])
        self.woken = 0

    def longest_wait(self, now: float) -> float:
        return 0.0

    def wake(self, now: float) -> None:
        self.woken += 1


class World:
    """One pool and its watch."""

    def __init__(self, count: int, detection: OutlierDetection | None = ON) -> None:
        self.backends = make_backends([1] * count)
        self.ended = [0] * count
        for backend in self.backends:
            ended = partial(self.ended.__getitem__, backend.slot)
            backend.counters = SimpleNamespace(ended=ended, first_byte=0.0, rejected=0, timed=int, codes=[0])
            backend.connections = SimpleNamespace(answered=0)
        self.loads = make_loads(count)
        self.state = PoolState("p", RoundRobin(0.0), self.backends, self.loads)
        self.registry = Registry()
        self.attempts: list[Any] = []
        self.watch = SilenceWatch(self.registry, lambda _: self.attempts)
        self.queue = Line()
        self.now = 100.0
        self.use(detection)

    def use(self, detection: OutlierDetection | None) -> None:
        """Use a new generation with these settings."""
        pool = Pool(name="p", outlier_detection=detection, slow_start=None, adaptive_concurrency=False)
        snapshot: Any = SimpleNamespace(
            config=SimpleNamespace(pools=(pool,)),
            pools={"p": SimpleNamespace(name="p", state=self.state, queue=self.queue)},
        )
        self.watch.rebind(snapshot.config.pools, snapshot.pools)

    def wait_at(self, slots: Sequence[int], count: int = WAITING_MIN) -> None:
        for slot in slots:
            self.loads.own[slot] += count

    def end_at(self, slot: int) -> None:
        """End all requests at this backend."""
        self.ended[slot] += self.loads.own[slot]
        self.loads.own[slot] = 0

    def answer_at(self, slot: int) -> None:
        """Let the backend answer one more request."""
        self.loads.own[slot] += 1
        self.look()
        self.backends[slot].connections.answered += 1
        self.loads.own[slot] -= 1
        self.ended[slot] += 1

    def take_trials(self) -> str:
        """Use the next requests as trials. Return the names of the backends that get them."""
        names = "".join(backend.name for backend in self.state.trials)
        for backend in self.state.trials:
            self.loads.own[backend.slot] += 1
        self.state.trials.clear()
        return names

    def look(self, seconds: float = EVERY) -> None:
        for _ in range(round(seconds / EVERY)):
            self.now += EVERY
            self.watch.look(self.now)

    def picked(self) -> set[str]:
        return set(names_of_picks(self.state.strategy, 3 * len(self.backends)))

    def silences(self, backend: BackendState) -> float:
        return self.registry.cells(metrics.BACKEND_SILENCES, backend.pool, backend.name)[0]


def test_a_silent_backend_is_skipped_until_it_answers() -> None:
    world = World(3)
    world.wait_at([1])
    world.look(0.2)
    assert world.picked() == {"a", "c"}
    assert world.silences(world.backends[1]) == 1
    assert world.queue.woken == 1
    world.backends[1].connections.answered += 1
    world.look()
    assert world.picked() == {"a", "b", "c"}
    assert world.queue.woken == 2, "who waits may go there now"


def test_a_silent_backend_is_found_even_if_all_requests_arrived_together() -> None:
    world = World(2)
    world.backends[0].connections.answered = 3
    world.wait_at([0])
    world.look(0.2)
    assert world.picked() == {"b"}


def test_a_silent_backend_gets_single_requests_with_growing_pauses() -> None:
    world = World(2)
    world.wait_at([0])
    world.look(0.2)
    assert world.take_trials() == "a", "it may be silent only because of long polls"
    world.look(0.9)
    assert world.take_trials() == ""
    world.look(0.2)
    assert world.state.trials == {world.backends[0]: pytest.approx(world.now + TRIAL_PATIENCE, abs=0.2)}
    assert world.take_trials() == "a"
    world.look(1.9)
    assert world.take_trials() == ""
    world.look(0.2)
    assert world.take_trials() == "a"
    assert world.picked() == {"b"}


def test_the_next_pause_begins_when_the_trial_request_is_sent() -> None:
    world = World(2)
    world.wait_at([0])
    world.look(10.0)
    assert world.take_trials() == "a"
    world.look(0.9)
    assert world.take_trials() == ""


def test_a_backend_whose_requests_timed_out_still_gets_only_trials_until_it_answers() -> None:
    world = World(2)
    world.wait_at([0])
    world.look(0.2)
    world.end_at(0)
    world.look(60.0)
    assert world.picked() == {"b"}
    assert world.take_trials() == "a"
    world.backends[0].connections.answered += 1
    world.look()
    assert world.picked() == {"a", "b"}


def test_no_backend_counts_as_silent_if_all_backends_hold_long_polls() -> None:
    world = World(2)
    world.wait_at([0, 1], 10)
    world.look(20.0)
    world.answer_at(0)
    world.look()
    assert world.picked() == {"a"}, "only the other one is silent now"
    assert world.take_trials() == "b", "it shows at once that it answers, too"
    world.backends[1].connections.answered += 1
    world.look()
    assert world.picked() == {"a", "b"}
    world.look(1.0)
    assert world.picked() == {"a", "b"}, "the polls that began before the answers do not count"


def test_an_ejected_backend_is_not_watched() -> None:
    world = World(4)
    world.wait_at([0, 1, 2])
    world.backends[0].eligible = world.backends[1].eligible = False
    world.state.rebuild()
    world.look(0.2)
    assert world.picked() == {"d"}, "half of the backends in use may be silent"
    assert world.take_trials() == "c"


def test_long_responses_that_began_before_the_first_check_do_not_count_as_silence() -> None:
    world = World(2)
    world.wait_at([0])
    world.backends[0].connections.answered = world.backends[0].answering = WAITING_MIN
    world.look(1.0)
    assert world.picked() == {"a", "b"}


@pytest.mark.parametrize(("count", "silent", "left"), [(2, [0, 1], "ab"), (3, [0, 1], "abc"), (4, [0, 1], "cd")])
def test_no_backend_is_skipped_if_more_than_half_are_silent(count: int, silent: list[int], left: str) -> None:
    world = World(count)
    world.wait_at(silent)
    world.look(0.2)
    assert world.picked() == set(left)


def test_the_last_usable_backend_is_not_skipped() -> None:
    world = World(2)
    world.wait_at([0])
    world.look(0.2)
    world.backends[1].eligible = False  # it is ejected
    world.state.rebuild()
    assert world.picked() == {"a"}
    world.look()
    assert world.picked() == {"a"}


def test_a_pause_of_the_worker_does_not_count_as_silence() -> None:
    world = World(2)
    world.wait_at([0])
    world.look()
    world.now += 60.0  # the process was stopped, so there may be unread answers
    world.watch.look(world.now)
    assert world.picked() == {"a", "b"}


@pytest.mark.parametrize("detection", [None, OutlierDetection(mode="observe"), OutlierDetection(silent_after=None)])
def test_a_pool_without_silence_detection_skips_no_backend(detection: OutlierDetection | None) -> None:
    world = World(2)
    world.wait_at([0])
    world.look(0.2)
    assert world.picked() == {"b"}
    world.use(detection)
    assert world.picked() == {"a", "b"}
    world.look(1.0)
    assert world.picked() == {"a", "b"}


def test_a_reload_keeps_the_known_silent_backends() -> None:
    world = World(2)
    world.wait_at([0])
    world.look(0.2)
    world.use(ON)
    assert world.picked() == {"b"}


def test_silent_backends_are_found_among_many_that_are_checked_in_batches() -> None:
    count = 2 * BACKENDS_PER_LOOK
    backends = make_backends([1] * count)
    loads = LoadTable([0] * count)
    pools: dict[str, Any] = {}
    for number in range(4):
        members = backends[number * (count // 4) : (number + 1) * (count // 4)]
        for backend in members:
            backend.counters = SimpleNamespace(ended=lambda: 0, first_byte=0.0, rejected=0, timed=int, codes=[0])
            backend.connections = SimpleNamespace(answered=0)
        state = PoolState(f"p{number}", RoundRobin(0.0), members, loads)
        pools[f"p{number}"] = SimpleNamespace(name=state.name, state=state, queue=None)
    watch = SilenceWatch(Registry())
    config = SimpleNamespace(pools=tuple(Pool(name=name, outlier_detection=ON) for name in pools))
    snapshot: Any = SimpleNamespace(config=config, pools=pools)
    watch.rebind(snapshot.config.pools, snapshot.pools)
    loads.own[count - 1] = WAITING_MIN
    now = 100.0
    for _ in range(40):
        now += EVERY
        watch.look(now)
    assert [backend for backend in backends if backend.silent] == [backends[-1]]


def test_a_check_returns_the_number_of_checked_backends() -> None:
    assert World(3).watch.look(100.0) == 3
    assert World(3, None).watch.look(100.0) == 3, "waste is reported with any settings"


def test_removed_backends_are_not_watched_any_more() -> None:
    world = World(3)
    world.wait_at([0, 1, 2], 1)
    world.look()
    world.state.backends = tuple(world.backends[:1])
    world.state.rebuild()
    world.use(ON)  # only a new generation removes backends
    world.look()
    assert list(world.watch._pools[0].watch._silences) == world.backends[:1]


def test_suspended_protections_are_logged_rarely_and_only_if_a_backend_has_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Headroom, "is_overloaded", lambda *_: True)
    world = World(3)
    with capture_logs() as logs:
        world.look(1.0)
        world.wait_at([1])
        world.look(1.5 * LOG_EVERY)
    assert [each["backends"] for each in logs if each["event"] == events.PROTECTIONS_SUSPENDED] == ["b", "b"]
    assert world.picked() == {"a", "b", "c"}


def hangs(logs: Sequence[Any]) -> list[int]:
    return [each["waiting"] for each in logs if each["event"] == events.BACKEND_HANGS]


@pytest.mark.parametrize(("rejects", "waiting"), [(True, []), (False, [1])], ids=["resets", "clients give up"])
def test_requests_that_have_ended_do_not_count_as_waiting(rejects: bool, waiting: list[int]) -> None:
    world = World(2)
    with capture_logs() as logs:
        for _ in range(round(HANGS_AFTER * 15)):
            world.wait_at([0], 1)
            world.look(0.1)
            world.end_at(0)
            world.backends[0].counters.rejected += rejects
    assert hangs(logs) == waiting
    assert world.backends[0].silent is not rejects


@pytest.mark.parametrize(("reads", "waiting"), [(True, []), (False, [WAITING_MIN])])
def test_a_backend_does_not_hang_while_it_reads_slow_uploads(reads: bool, waiting: list[int]) -> None:
    world = World(2)
    world.wait_at([0])
    upload = SimpleNamespace(backend=world.backends[0], requester=SimpleNamespace(status=0), started=world.now)
    upload.asked, upload.will_resume = math.inf, lambda: not reads
    world.attempts = [upload] * WAITING_MIN
    with capture_logs() as logs:
        world.look(HANGS_AFTER + 2)
    assert hangs(logs) == waiting
