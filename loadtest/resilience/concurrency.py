"""Simulates overloads, and troubles that only look like one, with and without `adaptive_concurrency`.

The exit status is 1 if the limit loses more than one point where no backend is overloaded, or if it changes during an
overload of ten minutes. `--parts` switches each part of the limit off in turn. It needs an interpreted balancer.
"""

import math
import sys
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from functools import partial
from random import Random
from statistics import fmean
from typing import NamedTuple
from unittest.mock import patch

import click
from msgspec.structs import replace

from balancer.balancing.overload import controller, limiter, waste
from balancer.diagnosis.simulation.described_load import parse_load
from balancer.diagnosis.simulation.described_scenario import WARM_UP, pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Request, Scenario

LOSS_MAX = 1.0  # percentage points
START = 5  # the second in which an event begins
PATIENT = 12.0


class Workload(NamedTuple):
    """`backends` with `slots` each. Work takes `work` ms in the median, and `tail` times as long at the p99.

    For `lasts` seconds from START, the rate is `crowd`, and work takes `slower` ms or `pauses`. The load goes on for
    `after` seconds. `slow` is a share of the requests, and the multiple of the work that they cost. The clients of the
    share `patient` wait for PATIENT seconds. If they have their `own_page`, its work always takes that many ms.
    In such a load, work can become `slower` gradually, within `onset` seconds.
    """

    slots: int
    deadline: str
    rate: float = 670
    work: int = 10
    crowd: float = 0
    slower: int = 0
    pauses: bool = False
    slow: tuple[str, int] | None = None
    lasts: float = 10
    is_cold: bool = False
    backends: int = 8
    tail: int = 4
    patient: float = 0.0
    own_page: int = 0
    after: int = START
    onset: float = 0.0

    def text(self) -> str:
        span = f"from: {START}s, for: {self.lasts}s"
        lines = [f"duration: {START + self.lasts + self.after}s", f"rate: {self.rate}", f"deadline: {self.deadline}"]
        lines += [f"rates: [{{{span}, rate: {self.crowd}}}]"] if self.crowd else []
        lines += [f"routes: [{{name: slow, share: {self.slow[0]}, cost: {self.slow[1]}}}]"] if self.slow else []
        change = "state: paused" if self.pauses else self._time(self.slower) if self.slower else ""
        changes = f", changes: [{{{span}, {change}}}]" if change else ""
        backends = f"name: app, count: {self.backends}, slots: {self.slots}, {self._time(self.work)}{changes}"
        return "\n".join([*lines, f"backends: [{{{backends}}}]"])

    def _time(self, median: int) -> str:
        return f"time: {{median: {median}ms, p99: {self.tail * median}ms}}"

    def run(self, *, limits: bool = True, workers: int = 1, seed: int = 1) -> Result:
        load = parse_load(self.text().encode(), "workload")
        scenario = scenario_of(load, warm_up=0.0 if self.is_cold else WARM_UP)
        if self.patient:
            scenario = replace(scenario, requests=partial(self._with_patient_clients, scenario))
        return simulate(scenario, replace(pool_of(load), adaptive_concurrency=limits), workers=workers, seed=seed)

    def _with_patient_clients(self, scenario: Scenario, rng: Random) -> Iterator[Request]:
        for request in scenario.requests(rng):
            is_patient, since = rng.random() < self.patient, request.time - scenario.start - START
            present = wanted = self.slower if self.slower and 0 <= since < self.lasts else self.work
            if 0 <= since < self.onset:
                wanted = self.work + round((present - self.work) * since / self.onset)
            if is_patient and self.own_page:
                yield replace(request, patience=PATIENT, cost=self.own_page / present, target=b"/checkout")
            else:
                yield replace(request, patience=PATIENT if is_patient else None, cost=request.cost * wanted / present)


_SMALL_SITE = Workload(999, "2s", rate=35, work=100, backends=3, tail=2, lasts=25)
OVERLOADS = {
    "w7": Workload(2, "200ms", crowd=4020),
    "mild": Workload(2, "200ms", crowd=1600),
    "cold": Workload(2, "200ms", rate=4020, is_cold=True),
    "slower": Workload(2, "200ms", slower=40),
    "mixed crowd": Workload(8, "2s", crowd=4020, slow=("10%", 30)),
    "wide crowd": Workload(32, "1s", work=100, rate=1000, crowd=4020),
    "outage": Workload(2, "200ms", rate=1200, pauses=True, lasts=6),
    "patient": Workload(2, "10s", work=250, rate=30, crowd=120, lasts=200),
    "some are patient": _SMALL_SITE._replace(slots=2, deadline="1s", crowd=120, patient=0.2),
    "many are patient": _SMALL_SITE._replace(slots=2, deadline="1s", crowd=120, patient=0.45),
    "small crowd": _SMALL_SITE._replace(slots=1, deadline="1s", rate=8, work=200, crowd=60),
    "small and slower": _SMALL_SITE._replace(slots=2, deadline="1s", slower=500),
    "slow crowd": _SMALL_SITE._replace(slots=16, work=800, crowd=120, lasts=60),
}
HARMLESS = {
    "crowd fits": Workload(64, "200ms", crowd=4020),
    "mixed": Workload(8, "5s", slow=("10%", 30)),
    "slow database": Workload(999, "2s", slower=100),
    "wide": Workload(64, "5s", rate=1500, work=200),
    "impatient": Workload(999, "500ms", slow=("15%", 100)),
    "late": Workload(999, "200ms", slower=150),
    "too late": Workload(999, "200ms", slower=400),
    "pause": Workload(999, "1s", rate=1500, work=200, pauses=True, lasts=4),
    "pause of a slow site": _SMALL_SITE._replace(slots=64, work=800, pauses=True, lasts=3.5, after=20),
    "slow dependency": _SMALL_SITE._replace(deadline="1500ms", slower=2200, patient=0.2),
    "creeping dependency": _SMALL_SITE._replace(deadline="1500ms", slower=2500, patient=0.2, onset=10),
    "slow page": _SMALL_SITE._replace(deadline="1s", slower=3000, patient=0.2, own_page=450),
}
WORKLOADS = OVERLOADS | HARMLESS
LONG = OVERLOADS["w7"]._replace(lasts=600)

PARTS: dict[str, tuple[object, str, float]] = {
    "risen responses": (waste, "RISEN", math.inf),
    "ceased responses": (waste, "CEASED", math.inf),
    "crowds": (waste, "CROWD", math.inf),
    "outages": (waste, "OUTAGE", math.inf),
    "growing responses": (waste, "GROWN", math.inf),
    "search": (controller, "SEARCH_MAX", 1.1),
    "reach of the search": (controller, "SEARCH_REACH", math.inf),
    "known rate": (limiter, "RATE_EVERY", math.inf),
    "raised target": (controller, "RAISED_RATIO", math.inf),
    "giving up": (controller, "TRIAL", math.inf),
}
"""For each part, a constant and the value that switches the part off."""


def in_time(result: Result, start: float, end: float) -> float:
    """Return the percentage of the requests between these seconds that were served in time."""
    times = [seconds for at, seconds in zip(result.arrived, result.seconds, strict=True) if start <= at < end]
    failed = sum(start <= at < end for at in result.failed_at)
    return 100 * (len(times) - times.count(math.inf)) / (len(times) + failed)


def _percent(job: tuple[str, str, int]) -> float:
    name, variant, seeds = job
    with patch.object(*PARTS[variant]) if variant in PARTS else nullcontext():
        runs = [WORKLOADS[name].run(limits=variant != "no limit", seed=seed + 1) for seed in range(seeds)]
    return 100 * fmean(result.in_time for result in runs)


def _long_overload() -> Iterator[tuple[str, bool]]:
    result, end = LONG.run(), START + LONG.lasts
    first, last = in_time(result, START, START + 60), in_time(result, end - 60, end)
    yield f"ten minutes: {first:.1f} % in the first minute, {last:.1f} % in the last", last >= first - LOSS_MAX
    yield f"the limit lasted {result.limited_s:.1f} of {LONG.lasts} s", result.limited_s < LONG.lasts + 4


@click.command(help=__doc__)
@click.option("--seeds", type=click.IntRange(1), default=3, show_default=True, help="Runs of each workload.")
@click.option("--parts", is_flag=True, help="Switch each part off in turn.")
def main(seeds: int, parts: bool) -> None:
    variants = ["no limit", "limit", *(PARTS if parts else ())]
    print(f"| % in time | {' | '.join(variants)} |\n|{'---|' * (len(variants) + 1)}")
    passed = True
    with ProcessPoolExecutor() as pool:
        for name in WORKLOADS:
            row = list(pool.map(_percent, [(name, variant, seeds) for variant in variants]))
            print(f"| {name} | {' | '.join(f'{each:.1f}' for each in row)} |", flush=True)
            passed &= row[1] >= row[0] - LOSS_MAX
    for line, holds in () if parts else _long_overload():
        print(line)
        passed &= holds
    sys.exit(not passed)
