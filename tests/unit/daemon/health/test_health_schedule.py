import asyncio
from collections.abc import Callable, Coroutine
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from balancer.config.model import HealthCheck
from balancer.daemon.health import health_schedule
from balancer.daemon.health.health_schedule import Check, HealthSchedule
from balancer.transport.probes.probe import ProbeResult, Target, Tls
from tests.support.running.virtual_loop import VirtualLoop

HTTP = HealthCheck()


class CountingLoop(VirtualLoop):
    turns = 0

    def _run_once(self) -> None:
        self.turns += 1
        super()._run_once()  # type: ignore[misc]


class Tracker:
    """A health tracker that always returns about the same delay, within 10 %. Records its calls in `log`."""

    is_steady = True

    def __init__(self, delay: float = 5.0, log: list[str] | None = None) -> None:
        self.delay = delay
        self.log = log if log is not None else []

    def wants_quick_check(self, *, responded: bool) -> bool:
        return False

    def next_delay(self, rng: Random, *, quick: bool) -> float:
        self.log.append("next_delay")
        return self.delay * rng.uniform(0.9, 1.1)


class Bench:
    """A schedule on a virtual clock. Each probe takes `takes` seconds, and its start, end and slot are recorded."""

    def __init__(self, loop: CountingLoop, takes: float = 0.01, at_once: int = 1000) -> None:
        self.loop = loop
        self.takes = takes
        self.started: list[tuple[float, int]] = []  # (time, port); each slot has its own port
        self.ended: list[tuple[float, int]] = []
        self.seen: list[Tls | None] = []
        self.results: list[tuple[int, bool, str, bool]] = []
        self.unable: list[tuple[int, str]] = []
        self.running: set[int] = set()
        self.most = 0
        self.passing = True
        self.ours = False
        self.schedule = HealthSchedule(
            result=lambda *result: self.results.append(result[:4]),
            rng=Random(1),
            now=loop.time,
            probe=self.probe,
            unable=lambda *what: self.unable.append(what),
            at_once=at_once,
        )

    async def probe(self, target: Target, check: HealthCheck, tls: Tls | None) -> ProbeResult:
        port = target.address[1]
        assert port not in self.running, "two probes for one slot"
        self.running.add(port)
        self.most = max(self.most, len(self.running))
        self.started.append((self.loop.time(), port))
        self.seen.append(tls)
        try:
            await asyncio.sleep(self.takes)
        finally:
            self.running.discard(port)
            self.ended.append((self.loop.time(), port))
        return ProbeResult(self.passing, f"evidence {port}", self.takes, self.ours)

    def times(self, port: int) -> list[float]:
        return [when for when, started in self.started if started == port]


def check_of(slot: int, tracker: Tracker, *, port: int | None = None, **other: Any) -> Check:
    target = Target(("127.0.0.1", slot if port is None else port, ""), "backend")
    return Check(slot, target, other.get("health_check", HTTP), other.get("tls"), tracker)


def checks_of(*slots: int, tracker: Tracker | None = None) -> dict[int, Check]:
    tracker = tracker or Tracker()
    return {slot: check_of(slot, tracker) for slot in slots}


def run(main: Callable[[CountingLoop], Coroutine[Any, Any, None]]) -> None:
    loop = CountingLoop()
    errors: list[object] = []  # exceptions in tasks and callbacks, including failed assertions
    loop.set_exception_handler(lambda _, context: errors.append(context.get("exception", context)))
    try:
        loop.run_until_complete(main(loop))
        assert not asyncio.all_tasks(loop)
        assert not errors
    finally:
        loop.close()


async def for_seconds(bench: Bench, *steps: tuple[float, Callable[[], None]]) -> None:
    """Run the schedule, and call each step at its time. After the last step, cancel the schedule."""
    task = asyncio.ensure_future(bench.schedule.run())
    for when, step in steps:
        await asyncio.sleep(when - bench.loop.time())
        assert not task.done(), task
        step()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert not bench.running


def nothing() -> None:
    pass


def test_the_first_probe_starts_at_once_and_later_probes_wait_for_the_interval() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        bench.schedule.configure(checks_of(7))
        await for_seconds(bench, (100.0, nothing))
        times = bench.times(7)
        assert times[0] == 0.0
        assert 18 <= len(times) <= 23
        delays = [later - earlier - bench.takes for earlier, later in pairwise(times)]
        assert all(4.5 <= delay <= 5.5 + 2 * health_schedule.TICK for delay in delays)
        assert len(set(delays)) == len(delays)
        assert bench.results == [(7, True, "evidence 7", False)] * len(bench.ended)

    run(main)


def test_many_probes_start_in_batches_and_none_is_late() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        bench.schedule.configure(checks_of(*range(100)))
        await for_seconds(bench, (6.0, nothing))
        second = [bench.times(port)[1] for port in range(100)]
        assert len(set(second)) <= 11
        assert 4.4 <= min(second) <= max(second) <= 5.5 + bench.takes

    run(main)


def test_a_result_is_reported_before_the_next_delay_is_computed() -> None:
    async def main(loop: CountingLoop) -> None:
        log: list[str] = []
        bench = Bench(loop)
        bench.passing = False
        bench.schedule._result = lambda slot, passed, evidence, *_: log.append(f"result {slot} {passed} {evidence}")
        bench.schedule.configure({3: check_of(3, Tracker(log=log))})
        await for_seconds(bench, (7.0, nothing))
        assert log == ["result 3 False evidence 3", "next_delay"] * 2

    run(main)


def test_first_probes_are_spread_over_loop_iterations_and_keep_their_order() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=1.0, at_once=10_000)
        turns: list[int] = []
        probe = bench.probe

        async def counted(target: Target, check: HealthCheck, tls: Tls | None) -> ProbeResult:
            turns.append(loop.turns)
            return await probe(target, check, tls)

        bench.schedule._probe = counted
        bench.schedule.configure(checks_of(*range(1000)))
        await for_seconds(bench, (0.5, nothing))
        assert [port for _, port in bench.started] == list(range(1000))
        assert max(turns.count(turn) for turn in set(turns)) <= health_schedule.SLICE
        assert bench.started[-1][0] < 0.1

    run(main)


def test_few_probes_start_while_the_event_loop_is_busy() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, at_once=10_000)
        probe = bench.probe

        async def costly(target: Target, check: HealthCheck, tls: Tls | None) -> ProbeResult:
            loop.selector.now += 0.001  # the start of a probe uses this much CPU time
            done = await probe(target, check, tls)
            loop.selector.now += 0.001
            return done

        bench.schedule._probe = costly
        bench.schedule.configure(checks_of(*range(1000)))
        await for_seconds(bench, (4.0, nothing))
        assert len(bench.started) == 1000
        assert bench.most <= 50  # without the limit, all 1000 probes would run at once

    run(main)


def test_the_number_of_running_probes_is_limited_and_others_wait_in_order() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=1.0, at_once=8)
        bench.schedule.configure(checks_of(*range(40)))
        await for_seconds(bench, (5.9, nothing))
        assert bench.most == 8
        ports = [port for _, port in bench.started]
        assert ports[:40] == list(range(40))
        assert bench.started[39][0] <= 4.0 + 10 * health_schedule.TICK  # when a probe ends, the next one starts at once

    run(main)


def test_a_backend_has_at_most_one_running_probe() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=30.0)
        bench.schedule.configure(checks_of(1, 2, tracker=Tracker(1.0)))
        await for_seconds(bench, (100.0, nothing))
        assert bench.most == 2
        assert len(bench.times(1)) == 4

    run(main)


def test_a_new_backend_is_probed_at_once_and_other_backends_keep_their_schedule() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        tracker = Tracker()
        bench.schedule.configure(checks_of(1, tracker=tracker))
        await for_seconds(
            bench,
            (1.0, lambda: bench.schedule.configure(checks_of(1, 2, tracker=tracker))),
            (2.0, lambda: bench.schedule.configure(checks_of(1, 2, tracker=tracker))),
            (4.4, nothing),
        )
        assert bench.times(1) == [0.0]
        assert bench.times(2) == [pytest.approx(1.0)]

    run(main)


@pytest.mark.parametrize("change", [
    {"port": 1001},
    {"health_check": HealthCheck(path="/other")},
    {"tracker": Tracker()},
    {"tls": ("context", "name")},
])  # fmt: skip
def test_a_backend_whose_check_settings_changed_is_probed_at_once(change: dict[str, Any]) -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        old = Tracker()
        changed = check_of(1, **({"tracker": old} | change))
        bench.schedule.configure({1: check_of(1, old)})
        await for_seconds(bench, (2.0, lambda: bench.schedule.configure({1: changed})), (4.0, nothing))
        assert [when for when, _ in bench.started] == [0.0, pytest.approx(2.0)]

    run(main)


def test_a_new_tls_context_is_used_but_causes_no_earlier_probe() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        tracker = Tracker()

        def with_context(context: str) -> dict[int, Check]:
            return {1: check_of(1, tracker, tls=(context, "name"), health_check=HealthCheck(path="/same"))}

        bench.schedule.configure(with_context("old"))
        await for_seconds(bench, (2.0, lambda: bench.schedule.configure(with_context("new"))), (7.0, nothing))
        assert len(bench.started) == 2
        assert bench.started[1][0] > 4.0
        assert [tls and tls[0] for tls in bench.seen] == ["old", "new"]

    run(main)


def test_a_running_probe_of_a_removed_slot_is_cancelled_without_a_result() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=2.0)
        bench.schedule.configure(checks_of(1, 2))
        await for_seconds(bench, (1.0, lambda: bench.schedule.configure(checks_of())), (20.0, nothing))
        assert bench.results == []
        assert [when for when, _ in bench.ended] == [pytest.approx(1.0)] * 2

    run(main)


def test_a_probe_that_ignores_its_cancellation_gives_no_result() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=2.0)
        probe = bench.probe

        async def deaf(target: Target, check: HealthCheck, tls: Tls | None) -> ProbeResult:
            running = asyncio.ensure_future(probe(target, check, tls))
            while not running.done():
                try:
                    await asyncio.shield(running)
                except asyncio.CancelledError:
                    continue
            return running.result()

        bench.schedule._probe = deaf
        tracker = Tracker(5.0)
        bench.schedule.configure({1: check_of(1, tracker, health_check=HealthCheck(path="/old"))})
        await for_seconds(
            bench,
            (1.0, lambda: bench.schedule.configure({1: check_of(1, tracker)})),
            (3.0, lambda: bench.results.append((0, True, "mark", False))),
            (5.0, nothing),
        )
        assert [when for when, _ in bench.started] == [0.0, pytest.approx(2.0, abs=0.1)]
        assert bench.results == [(0, True, "mark", False), (1, True, "evidence 1", False)]

    run(main)


def test_a_slot_removed_and_added_during_its_probe_is_probed_again() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=2.0)

        def swap() -> None:
            bench.schedule.configure({})
            bench.schedule.configure(checks_of(1))

        bench.schedule.configure(checks_of(1))
        await for_seconds(bench, (1.0, swap), (6.0, nothing))
        assert bench.times(1) == [0.0, pytest.approx(1.0, abs=0.1)]
        assert len(bench.results) == 1

    run(main)


def test_a_probe_cancelled_before_its_first_step_leaves_nothing() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        schedule = bench.schedule
        schedule.configure(checks_of(1))
        schedule._start_due(loop)
        schedule.configure(checks_of(2))
        await for_seconds(bench, (1.0, nothing))
        assert [port for _, port in bench.started] == [2]

    run(main)


def test_a_configuration_wakes_a_schedule_that_had_nothing_to_do() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        await for_seconds(bench, (50.0, lambda: bench.schedule.configure(checks_of(1))), (51.0, nothing))
        assert bench.times(1) == [pytest.approx(50.0)]

    run(main)


def test_the_result_handler_can_set_another_configuration() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        bench.schedule._result = lambda *_: bench.schedule.configure(checks_of(2))
        bench.schedule.configure(checks_of(1))
        await for_seconds(bench, (4.0, nothing))
        assert len(bench.times(1)) == 1
        assert bench.times(2)

    run(main)


def test_the_end_of_the_schedule_cancels_all_probes_and_waits_for_them() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=60.0)
        bench.schedule.configure(checks_of(*range(30)))
        await for_seconds(bench, (1.0, nothing))
        assert len(bench.ended) == 30
        assert bench.results == []
        assert asyncio.all_tasks() == {asyncio.current_task()}

    run(main)


def test_a_probe_that_fails_for_a_local_reason_is_repeated_and_gives_no_result() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop)
        bench.ours = True
        bench.schedule.configure(checks_of(1))
        await for_seconds(bench, (7.0, nothing))
        assert bench.results == []
        assert bench.unable == [(1, "evidence 1")] * 2

    run(main)


def test_an_error_in_the_result_handler_does_not_end_the_checks() -> None:
    async def main(loop: CountingLoop) -> None:
        told: list[object] = []
        loop.set_exception_handler(lambda _, context: told.append(context["exception"]))
        bench = Bench(loop)
        bench.schedule._result = lambda *_: 1 / 0  # type: ignore[assignment, func-returns-value]
        bench.schedule.configure(checks_of(1))
        await for_seconds(bench, (7.0, nothing))
        assert len(bench.times(1)) == 2
        assert [type(error) for error in told] == [ZeroDivisionError] * 2

    run(main)


def test_random_configurations_keep_the_rules_of_the_schedule() -> None:
    """With random configurations, no slot has two probes at once, each configured slot is probed, and no other slot
    gets results.
    """

    async def main(loop: CountingLoop) -> None:
        rng = Random(5)
        bench = Bench(loop, takes=0.7, at_once=6)
        tracker = Tracker(2.0)
        configured: dict[int, Check] = {}

        def told(slot: int, passed: bool, evidence: str, unanswered: bool, seconds: float) -> None:
            assert slot in configured
            bench.results.append((slot, passed, evidence, unanswered))

        def change() -> None:
            nonlocal configured
            paths = {slot: f"/{rng.randrange(2)}" for slot in rng.sample(range(12), rng.randrange(1, 12))}
            configured = {slot: check_of(slot, tracker, health_check=HealthCheck(path=p)) for slot, p in paths.items()}
            bench.schedule.configure(configured)

        bench.schedule._result = told
        steps = [(0.3 * step, change) for step in range(1, 300)]
        await for_seconds(bench, *steps, (120.0, nothing))
        assert bench.most == 6
        recent = {port for when, port in bench.started if when > 110.0}
        assert recent == set(configured)

    run(main)


def test_an_urgent_probe_replaces_the_next_one_and_never_runs_beside_another() -> None:
    async def main(loop: CountingLoop) -> None:
        bench = Bench(loop, takes=1.0)
        bench.schedule.configure(checks_of(1))
        steps = [(when, lambda: bench.schedule.probe_now([1, 99])) for when in (0.5, 3.0, 3.5)]
        await for_seconds(bench, *steps, (10.0, nothing))
        assert bench.times(1) == pytest.approx([0, 3, 9], abs=0.5)

    run(main)
