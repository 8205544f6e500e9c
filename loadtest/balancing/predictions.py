"""Compares what `balancer simulate` predicts with what `python -m loadtest uneven` has measured.

A simulation has the load and the warm-up of a measured round, but other random requests. The prediction is the mean
of several simulations. As in the measurement, a request without a good answer counts with the time after which its
client leaves. Without a WORKLOAD, w1, w2 and w9 are compared.

A simulation has no CPU time, so it cannot predict a run in which the balancer was saturated. Such rows have a note.

Exit status: 1 if a prediction differs by more than 15 %, or if a figure was not measured.
"""

import math
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

import click
from msgspec import DecodeError
from msgspec.structs import replace

from balancer.config.model import StrategyName
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from loadtest.balancing.uneven.program import PATIENCE
from loadtest.balancing.uneven.results import Rounds, highest_busy, read_results
from loadtest.balancing.uneven.runs import WARM_UP_SECONDS
from loadtest.balancing.uneven.saturation import SATURATED
from loadtest.balancing.uneven.workloads import WORKLOADS, load_of

TOLERANCE = 0.15
SEEDS = range(1, 6)
USUAL = ("w1", "w2", "w9")
STRATEGIES: tuple[StrategyName, ...] = ("round_robin", "weighted", "least_connections", "adaptive")
PERCENTILES = {"p50": 0.5, "p99": 0.99}
# In an overload, the percentiles are all at the deadline. Only the last two figures then show a difference.
FIGURES = {"p50": "p50, ms", "p99": "p99, ms", "in_time": "in time, %", "attempts": "attempts"}


def simulated(workload: str, strategy: StrategyName, seconds: float | None = None) -> dict[str, list[float]]:
    """Return each of FIGURES, once for each seed. `seconds` is as for `load_of`."""
    load = load_of(workload, seconds)
    load = replace(load, deadline=load.deadline or PATIENCE)
    scenario, pool = scenario_of(load, warm_up=WARM_UP_SECONDS), replace(pool_of(load), strategy=strategy)
    if strategy == "round_robin":  # it is measured with equal weights
        pool = replace(pool, backends=tuple(replace(each, weight=1) for each in pool.backends))
    results = [simulate(scenario, pool, seed=seed) for seed in SEEDS]
    times = {
        figure: [1000 * min(result.percentile(share, with_errors=True), scenario.deadline) for result in results]
        for figure, share in PERCENTILES.items()
    }
    return times | {
        "in_time": [100 * result.in_time for result in results],
        "attempts": [result.attempts / result.requests for result in results],
    }


def in_words(values: Sequence[float]) -> str:
    """Return the mean. If the values differ by more than TOLERANCE, add the lowest and the highest one."""
    spread = f" ({min(values):,.2f} to {max(values):,.2f})" if max(values) > min(values) * (1 + TOLERANCE) else ""
    return f"{fmean(values):,.2f}{spread}"


def _difference(predicted: float, measured: float) -> float:
    if not measured:
        return math.inf if predicted else 0.0
    return predicted / measured - 1


def compare(workload: str, strategy: StrategyName, rounds: Rounds | None) -> bool:
    """Print one row. Return whether all its predictions are within TOLERANCE."""
    cells, differences = [], []
    for figure, predicted in simulated(workload, strategy).items() if rounds else ():
        measured = [getattr(figures, figure) for figures in rounds.values()]
        differences.append(_difference(fmean(predicted), fmean(measured)))
        cells += [in_words(measured), in_words(predicted), f"{differences[-1] * 100:+.1f} %"]
    note = " (saturated)" if rounds and (highest_busy(rounds) or 0) >= SATURATED else ""
    print(f"| {workload} | `{strategy}`{note} | {' | '.join(cells) or 'not measured'} |", flush=True)
    return bool(differences) and max(map(abs, differences)) <= TOLERANCE


@click.command(help=__doc__)
@click.argument("workloads", nargs=-1, type=click.Choice(list(WORKLOADS)), metavar="[WORKLOAD]...")
@click.option("--json", "stored", type=click.Path(path_type=Path), required=True, help="The results of `uneven`.")
def main(workloads: tuple[str, ...], stored: Path) -> None:
    try:
        results = read_results(stored)
    except (OSError, DecodeError) as error:
        raise click.UsageError(f"{stored} has no results ({error}); run python -m loadtest uneven first") from error
    print("| Load | Strategy |", *(f"{name}: measured | predicted | difference |" for name in FIGURES.values()))
    print("|---|---|" + "--:|" * 3 * len(FIGURES))
    met = [
        compare(workload, strategy, results.contestants(workload).get(strategy))
        for workload in workloads or USUAL
        for strategy in STRATEGIES
    ]
    sys.exit(0 if all(met) else 1)
