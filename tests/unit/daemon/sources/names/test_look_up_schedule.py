"""Names are looked up in time and evenly spread. Failing names do not delay the others."""

import itertools
from collections import defaultdict

from balancer.daemon.sources.names.look_up_schedule import AT_ONCE, FAILING_MAX, THREADS, Batch, LookUpSchedule


class Clock:
    """Runs a schedule. A lookup takes `takes[name]` seconds, 0 by default. `began` has the times of lookups by name."""

    def __init__(self, schedule: LookUpSchedule) -> None:
        self.schedule = schedule
        self.now = 0.0
        self.takes: dict[str, float] = {}
        self.began: dict[str, list[float]] = defaultdict(list)
        self.running: list[tuple[float, Batch]] = []
        self.most = 0

    def run(self, until: float) -> None:
        while True:
            for end, batch in [each for each in self.running if each[0] <= self.now]:
                self.running.remove((end, batch))
                self.schedule.ended(batch, self.now)
            batch = self.schedule.take(self.now)
            if batch is not None:
                for name in batch.names:
                    self.began[name].append(self.now)
                self.running.append((self.now + max(self.takes.get(name, 0.0) for name in batch.names), batch))
                self.most = max(self.most, len(self.running))
            wait = self.schedule.wait(self.now)
            times = [end for end, _ in self.running] + ([] if wait is None else [self.now + max(wait, 0.0)])
            if not times or min(times) > until:
                self.now = until
                return
            self.now = min(times)


def planned(count: int, pause: float = 10.0, *, failing: bool = False) -> Clock:
    clock = Clock(LookUpSchedule())
    for number in range(count):
        clock.schedule.plan(f"n{number}", 0.0, pause, failing=failing)
    return clock


def test_each_name_is_looked_up_in_each_period() -> None:
    clock = planned(20)
    clock.run(100.0)
    for times in clock.began.values():
        assert times[0] <= 10.0
        assert all(abs(later - earlier - 10.0) < 0.5 for earlier, later in itertools.pairwise(times))
    assert len(clock.began) == 20


def test_names_of_one_configuration_are_spread_over_the_period() -> None:
    clock = planned(100)
    clock.run(10.0)
    times = sorted(time for each in clock.began.values() for time in each)
    assert max(later - earlier for earlier, later in itertools.pairwise(times)) < 0.5


def test_at_most_fifty_lookups_begin_in_a_second_and_none_is_omitted() -> None:
    clock = planned(2000)
    clock.run(82.0)
    times = sorted(time for each in clock.began.values() for time in each)
    assert all(later - earlier >= 0.99 for earlier, later in zip(times, times[50:], strict=False))
    assert len(times) >= 81 * 49
    assert {len(each) for each in clock.began.values()} <= {1, 2, 3}
    assert len(clock.began) == 2000


def test_names_that_a_batch_of_lookups_did_not_reach_are_due_again() -> None:
    schedule = LookUpSchedule()
    for name in "abc":
        schedule.plan(name, 0.0, 10.0, failing=False)
    batch = schedule.take(10.0)
    assert batch is not None
    assert sorted(batch.names) == ["a", "b", "c"]
    schedule.ended(batch, 10.5, left={"b", "c"})
    batch = schedule.take(10.5)
    assert batch is not None
    assert sorted(batch.names) == ["b", "c"]


def test_a_failing_name_does_not_wait_for_two_thousand_other_names() -> None:
    clock = planned(2000)
    clock.run(20.0)
    clock.schedule.plan("new", 20.0, 1.0, failing=True)
    clock.run(30.0)
    assert len(clock.began["new"]) >= 9


def test_lookups_at_a_silent_dns_server_leave_threads_free_for_other_names() -> None:
    clock = planned(200, 1.0, failing=True)
    clock.takes = dict.fromkeys(clock.schedule._names, 30.0)
    for number in range(20):
        clock.schedule.plan(f"well{number}", 0.0, 10.0, failing=False)
    clock.run(100.0)
    assert clock.most <= THREADS
    assert all(len(clock.began[f"well{number}"]) >= 9 for number in range(20))


def test_a_new_lookup_begins_while_an_old_lookup_waits_for_a_silent_dns_server() -> None:
    clock = planned(1, 1.0, failing=True)
    clock.takes["n0"] = 30.0
    clock.run(10.0)
    assert len(clock.began["n0"]) == AT_ONCE < FAILING_MAX


def test_a_name_that_resolves_normally_has_only_one_lookup_at_a_time() -> None:
    clock = planned(1, 1.0)
    clock.takes["n0"] = 5.0
    clock.run(20.0)
    assert all(later - earlier >= 5.0 for earlier, later in zip(clock.began["n0"], clock.began["n0"][1:], strict=False))


def test_forgotten_names_and_those_without_a_period_are_not_looked_up() -> None:
    clock = planned(3, 1.0)
    clock.schedule.forget("n0")
    clock.schedule.plan("n2", 0.0, None, failing=False)
    clock.run(5.0)
    assert set(clock.began) == {"n1"}
    clock.schedule.forget("n1")
    clock.run(10.0)
    assert clock.schedule.wait(10.0) is None


def test_a_name_that_lost_its_address_is_looked_up_at_the_new_shorter_interval() -> None:
    clock = planned(1, 600.0)
    clock.run(100.0)
    clock.schedule.plan("n0", 100.0, 1.0, failing=True)
    clock.run(105.0)
    assert len([time for time in clock.began["n0"] if time >= 100.0]) >= 4


def test_a_hurried_name_is_looked_up_at_once_but_only_once_per_second() -> None:
    clock = planned(1, pause=1000.0)
    clock.schedule.plan("never", 0.0, None, failing=False)
    for step in range(12):
        clock.run(step / 4)
        clock.schedule.hurry("n0", clock.now)
        clock.schedule.hurry("never", clock.now)
    assert clock.began == {"n0": [0.0, 1.0, 2.0]}


def test_thousands_of_hurried_names_keep_the_rate_and_do_not_delay_the_others() -> None:
    clock = planned(5000, pause=1.0, failing=True)
    clock.schedule.plan("good", 0.0, 10.0, failing=False)
    for number in range(5000):
        clock.schedule.hurry(f"n{number}", 0.0)
    clock.run(30.0)
    assert sum(map(len, clock.began.values())) <= 50 * 31
    assert len(clock.began["good"]) >= 2
