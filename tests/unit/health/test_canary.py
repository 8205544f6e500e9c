"""The verdict on a new version, with the default times and the real ejection."""

from itertools import count
from random import Random

import pytest

from balancer.cli.deploy.run import LOOK_EVERY
from balancer.config.model import Backend, Pool, ResolvedBackend
from balancer.health.canary import STEP_TIME, STEP_TIMEOUT, Canary, Verdict
from balancer.health.comparison import Results
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.pool_standings import PoolStandings

NAMES = ("old1", "old2", "new1", "new2")  # by slot


def is_rolled_back(seed: int, per_second: int, old_rate: float, new_rate: float, scans: int = 0) -> bool:
    """Play `--steps 5,25,100` from two backends to two others. An ejected backend gets no requests.

    A scanner adds `scans` requests per second, which get 404 from both versions. They end streaks of failures.
    """
    rng = Random(seed)
    pool = PoolStandings("app", rng)
    entries = tuple(Backend(name=name, host=name, port=80) for name in NAMES)
    resolved = [ResolvedBackend(pool="app", name=n, host=n, address=(n, 80, ""), slot=s) for s, n in enumerate(NAMES)]
    now = 1000.0
    pool.configure(Pool(name="app", strategy="weighted", backends=entries), resolved, now, starting=True)
    canary = Canary(Results())
    for percent in (5, 25, 100):
        canary.begin_step(percent)
        for name in NAMES:
            pool.set_weight(name, percent if "new" in name else 100 - percent, now)
        for look in count(1):
            now += LOOK_EVERY
            new, old, successes = Results(), Results(), [0] * len(NAMES)
            weights = [each.weight * each.eligible for each in pool.standings()]
            for slot in rng.choices(range(len(NAMES)), weights, k=round(per_second * LOOK_EVERY)):
                side, rate = (new, new_rate) if slot >= 2 else (old, old_rate)
                fails = rng.random() < rate
                side.add(1, fails)
                canary.routes.add(f"r{int(rng.expovariate(1))}", NAMES[slot][:3], "failed" if fails else "served", 1)
                if fails:
                    pool.failed(slot, "status_500", successes[slot], now)
                successes[slot] = 0 if fails else successes[slot] + 1
            for slot in rng.choices(range(len(NAMES)), weights, k=round(scans * LOOK_EVERY)):
                successes[slot] += 1
            for slot, number in enumerate(successes):
                if number:
                    pool.succeeded(slot, number, AnswerTimes.alike(number, 0.01 * number), now)
            pool.tick(now)
            canary.add(new, old)
            verdict = canary.verdict(look * LOOK_EVERY, is_out=not all(map(pool.is_up, NAMES[2:])))
            if verdict is Verdict.WORSE:
                return True
            if verdict is not None:
                break
    return False


@pytest.mark.parametrize("scanner", [0, 1])
@pytest.mark.parametrize(
    ("runs", "per_second"), [(10, 50), *(pytest.param(200, rate, marks=pytest.mark.full) for rate in (4, 50, 400))]
)
def test_worse_versions_are_rolled_back_and_equal_ones_are_not(runs: int, per_second: int, scanner: int) -> None:
    worse = sum(is_rolled_back(seed, per_second, 0.02, 0.10, scanner * per_second) for seed in range(runs))
    equal = sum(is_rolled_back(seed, per_second, 0.02, 0.02, scanner * per_second) for seed in range(runs))
    print(f"rolled back at {per_second} requests/s, of {runs} each: {worse} worse, {equal} equal")
    assert worse >= 0.95 * runs
    assert equal <= 0.02 * runs


@pytest.mark.parametrize(
    ("new", "old", "waiting", "verdict"),
    [
        ((300, 150), (900, 440), 0, Verdict.PASSED),  # a trouble of both
        ((300, 300), (900, 540), 0, Verdict.WORSE),
        ((10**6, 3000), (10**6, 1000), 0, Verdict.PASSED),  # proven, but too small
        ((200, 10), (900, 18), 0, Verdict.UNDECIDED),  # suspicious
        ((2, 9), (900, 0), 0, Verdict.WORSE),  # streams of an earlier step broke
        ((0, 0), (900, 18), 5, Verdict.WORSE),
        ((9, 0), (900, 18), 5, Verdict.UNDECIDED),
        ((3, 3), (3, 0), 0, Verdict.WORSE),  # a quiet site
        ((3, 1), (3, 0), 0, Verdict.UNDECIDED),
        ((0, 0), (0, 0), 0, Verdict.UNDECIDED),
        ((300, 300), (0, 0), 0, Verdict.UNDECIDED),
    ],
)
def test_verdicts(new: tuple[int, int], old: tuple[int, int], waiting: int, verdict: Verdict) -> None:
    canary = Canary(Results())
    canary.add(Results(*new), Results(*old))
    assert canary.verdict(STEP_TIME - 1) in (None, Verdict.WORSE)
    assert canary.verdict(STEP_TIMEOUT, waiting=waiting) is verdict


def test_early_failures_of_long_polls_prove_nothing() -> None:
    canary = Canary(Results(), in_flight=900)
    canary.add(Results(8, 8), Results(900, 90))
    assert canary.verdict(10, waiting=72) is None
    assert canary.verdict(10, waiting=0) is Verdict.WORSE


@pytest.mark.parametrize(
    ("result", "number", "verdict"),
    [("failed", 13, Verdict.WORSE), ("missing_page", 3, Verdict.WORSE), ("missing_file", 9, Verdict.PASSED)],
)
def test_a_rare_route_counts(result: str, number: int, verdict: Verdict) -> None:
    canary = Canary(Results())
    canary.add(Results(2000, 13), Results(2000, 0))
    canary.routes.add("pay", "new", result, number)
    canary.routes.add("pay", "old", "served", 11)
    assert canary.verdict(STEP_TIMEOUT) is verdict


def test_a_version_that_has_never_worked_does_not_pass_the_last_step() -> None:
    canary = Canary(Results())
    canary.begin_step(100)
    canary.add(Results(1, 1), Results())
    assert canary.verdict(STEP_TIMEOUT) is Verdict.WORSE


@pytest.mark.parametrize(("old_failures", "verdict"), [(0, Verdict.WORSE), (300, Verdict.PASSED)])
def test_a_rare_route_that_fails_is_noticed_in_a_single_step(old_failures: int, verdict: Verdict) -> None:
    canary = Canary(Results(60_000, old_failures), step_time=4, step_timeout=8)
    canary.begin_step(100)
    canary.add(Results(4000, 20), Results())
    canary.routes.add("pages", "new", "served", 3980)
    canary.routes.add("pay", "new", "failed", 20)
    assert canary.verdict(4) is verdict
