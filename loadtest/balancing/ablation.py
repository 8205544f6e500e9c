"""Shows what each part of the strategy `adaptive` is good for, and compares it with its rivals.

The command simulates each workload once for each variant and seed, and prints the mean figures as a Markdown table. A
variant replaces a constant or a method of the strategy, so the balancer must run interpreted, as in a clone. Outlier
detection is off, so only the strategy avoids bad backends.
"""

import math
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from random import Random
from statistics import fmean
from typing import NamedTuple
from unittest.mock import patch

import click
from msgspec.structs import replace

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies import track_record
from balancer.balancing.strategies.adaptive import Adaptive
from balancer.balancing.strategies.least_connections import LeastConnections
from balancer.balancing.strategies.response_times import Question, ResponseTimes
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.balancing.strategies.track_record import TrackRecord
from balancer.diagnosis.simulation.described_load import read_load
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import MakeStrategy, simulate
from balancer.diagnosis.simulation.result import Result
from loadtest.harness.templates import LOADTEST

WORKLOADS = LOADTEST / "workloads_uneven"
DECAY = 10.0  # seconds; the default of peak EWMA in Finagle and Linkerd
FIRST_TIME = 0.03  # seconds; Linkerd assumes this time for a new backend


class PowerOfTwo(Adaptive):
    """A rival: the less loaded of two different random backends."""

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        self.weights = dict(zip(eligible, weights, strict=True))

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        free = [backend for backend in self.weights if backend not in exclude]
        return min(rng.sample(free, min(len(free), 2)), key=partial(self.load, now), default=None)

    def load(self, now: float, backend: BackendState) -> float:
        return self._loads.total(backend.slot) / self.weights[backend]


class PeakTimes(ResponseTimes):
    """The estimate of a backend jumps to each longer time, and decays otherwise. Failures count with their time."""

    def __init__(self, loads: LoadTable) -> None:
        super().__init__(loads)
        self._peaks: dict[BackendState, tuple[float, float]] = {}  # the estimate and its time
        self._open: dict[Question, BackendState] = {}

    def observe(self, backend: BackendState, seconds: float, now: float) -> float:
        peak, then = self._peaks.get(backend, (FIRST_TIME, now))
        peak = seconds + max(peak - seconds, 0.0) * math.exp((then - now) / DECAY)
        self._peaks[backend] = peak, now
        return peak

    def asked(self, backend: BackendState, route_name: str, now: float, is_stream: bool = False) -> Question:
        question = super().asked(backend, route_name, now, is_stream)
        self._open[question] = backend
        return question

    def answered(self, question: Question, now: float) -> None:
        self.observe(self._open.pop(question), now - question.asked_at, now)

    failed = withdrawn = answered


class PeakEwma(PowerOfTwo):
    """A rival: like PowerOfTwo, but the load is the estimated time multiplied by the requests in flight plus 1."""

    def __init__(self, loads: LoadTable) -> None:
        super().__init__(loads)
        self.times = self._peaks = PeakTimes(loads)

    def load(self, now: float, backend: BackendState) -> float:
        return self._peaks.observe(backend, 0.0, now) * (self._loads.total(backend.slot) + 1) / self.weights[backend]


def _adaptive(loads: LoadTable, rng: Random) -> Adaptive:
    return Adaptive(loads, rng.random())


def _blind_to_loads(loads: LoadTable, rng: Random) -> Adaptive:
    zeros = [0] * len(loads.own)
    return _adaptive(LoadTable(zeros, [zeros] * len(loads.others)), rng)


def _as_one_route(
    times: ResponseTimes, backend: BackendState, route_name: str, now: float, is_stream: bool
) -> Question:
    return _asked(times, backend, "", now, is_stream)


_asked = ResponseTimes.asked


class Variant(NamedTuple):
    """`change` is in effect during the simulation."""

    title: str
    change: AbstractContextManager[object] = nullcontext()
    strategy: MakeStrategy = _adaptive


VARIANTS = (
    Variant("**`adaptive`**"),
    Variant("without requests in flight", strategy=_blind_to_loads),
    Variant("without slowness", patch.object(track_record, "TOLERANCE", math.inf)),
    Variant("without overdue requests", patch.object(track_record, "OVERDUE", 1e9)),
    Variant("without lag", patch.object(track_record, "LAG_STEP", 0.0)),
    Variant("without doubt of weights", patch.object(track_record, "LAG_DOUBT", 0.0)),
    Variant("without the spread", patch.object(track_record, "DISTRUST", 0.0)),
    Variant("without routes", patch.object(ResponseTimes, "asked", _as_one_route)),
    Variant("without failures", patch.object(ResponseTimes, "failed", ResponseTimes.answered)),
    Variant("without cancelled attempts", patch.object(ResponseTimes, "withdrawn", lambda *_: None)),
    Variant("without new chances", patch.object(TrackRecord, "_pause_after", lambda *_: math.inf)),
    Variant("`round_robin`", strategy=lambda _, rng: RoundRobin(rng.random())),
    Variant("`least_connections`", strategy=lambda loads, rng: LeastConnections(loads, rng.random())),
    Variant("power of two", strategy=lambda loads, _: PowerOfTwo(loads)),
    Variant("peak EWMA", strategy=lambda loads, _: PeakEwma(loads)),
)


def _lost(result: Result) -> float:
    return 100 * (1 - result.in_time)


def _slow_share(result: Result) -> float:
    return 100 * sum(count for name, count in result.served.items() if name.startswith("slow")) / result.requests


def _p90(result: Result) -> float:
    return 1000 * result.percentile(0.9)


def _p99(result: Result) -> float:
    return 1000 * result.percentile(0.99)


def _p999(result: Result) -> float:
    return 1000 * result.percentile(0.999)


class Workload(NamedTuple):
    """`figures` has a function for the title of each column."""

    file: str
    figures: dict[str, Callable[[Result], float]]
    hedge: bool = False
    workers: int = 1


TABLE = (
    Workload("w1", {"W1 lost": _lost, "W1 share": _slow_share}),
    Workload("w2", {"W2 share": _slow_share}),
    Workload("w3", {"W3 p99": _p99}),
    Workload("w4", {"W4 p99": _p99}),
    Workload("w4", {"W4 hedge p99.9": _p999}, hedge=True),
    Workload("w5", {"W5 lost": _lost}),
    Workload("w6", {"W6 lost": _lost}),
    Workload("w7", {"W7 lost": _lost}),
    Workload("w8", {"W8 p99": _p99}),
    Workload("w9", {"W9 p99": _p99}),
    Workload("w9-wrong", {"W9 wrong p99": _p99}, workers=4),
    Workload("equal-90", {"equal p99": _p99}),
    Workload("mixed", {"mixed p99": _p99}),
    Workload("routes", {"routes share": _slow_share}),
    Workload("spread", {"spread p90": _p90}),
    Workload("hanging", {"hanging lost": _lost}),
)


def measure(variant: Variant, workload: Workload, seeds: int) -> list[float]:
    """Return the figures of the workload, each as the mean over the seeds."""
    load = read_load(WORKLOADS / f"{workload.file}.yaml")
    pool = replace(pool_of(load), outlier_detection=None, hedge="on" if workload.hedge else None)
    pool = replace(pool, adaptive_concurrency=True)  # as with `strategy: adaptive`, whose variants are compared
    with variant.change:
        results = [
            simulate(scenario_of(load), pool, workers=workload.workers, seed=seed, strategy=variant.strategy)
            for seed in range(1, seeds + 1)
        ]
    return [fmean(map(figure, results)) for figure in workload.figures.values()]


def _cell(value: float) -> str:
    if math.isinf(value):
        return "late"
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


@click.command(help=__doc__)
@click.option("--seeds", default=2, type=click.IntRange(1), show_default=True, help="Simulations for each figure.")
@click.option("--only", default="", metavar="TEXT", help="Only the variants whose title contains this text.")
def main(seeds: int, only: str) -> None:
    titles = [title for workload in TABLE for title in workload.figures]
    print(f"| | {' | '.join(titles)} |\n|---|{'--:|' * len(titles)}")
    for variant in VARIANTS:
        if only in variant.title:
            cells = [_cell(value) for workload in TABLE for value in measure(variant, workload, seeds)]
            print(f"| {variant.title} | {' | '.join(cells)} |", flush=True)
