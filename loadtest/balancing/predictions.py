"""Compares what `balancer simulate` predicts with what `python -m loadtest uneven` has measured.

A simulation has the load and the warm-up of a measured round, but other random requests. The prediction is the mean
of several simulations. As in the measurement, a request without a good answer counts with the time after which its
client leaves. Without a WORKLOAD, w1, w2 and w9 are compared.

Exit status: 1 if a prediction differs by more than 15 %, or if a figure was not measured.
"""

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
from loadtest.balancing.uneven.results import Rounds, read_results
from loadtest.balancing.uneven.runs import WARM_UP_SECONDS
from loadtest.balancing.uneven.workloads import WORKLOADS, load_of

TOLERANCE = 0.15
SEEDS = range(1, 6)
USUAL = ("w1", "w2", "w9")
STRATEGIES: tuple[StrategyName, ...] = ("round_robin", "weighted", "least_connections", "adaptive")
FIGURES = {"p50": 0.5, "p99": 0.99}


def simulated(workload: str, strategy: StrategyName, seconds: float | None = None) -> dict[str, list[float]]:
    """Return each of FIGURES in milliseconds, once for each seed. `seconds` is as for `load_of`."""
    load = load_of(workload, seconds)
    load = replace(load, deadline=load.deadline or PATIENCE)
    scenario, pool = scenario_of(load, warm_up=WARM_UP_SECONDS), replace(pool_of(load), strategy=strategy)
    results = [simulate(scenario, pool, seed=seed) for seed in SEEDS]
    return {
        figure: [1000 * min(result.percentile(share, with_errors=True), scenario.deadline) for result in results]
        for figure, share in FIGURES.items()
    }


def in_words(times: Sequence[float]) -> str:
    """Return the mean. If the times differ by more than TOLERANCE, add the lowest and the highest one."""
    spread = f" ({min(times):,.0f} to {max(times):,.0f})" if max(times) > min(times) * (1 + TOLERANCE) else ""
    return f"{fmean(times):,.1f}{spread}"


def compare(workload: str, strategy: StrategyName, rounds: Rounds | None) -> bool:
    """Print one row. Return whether all its predictions are within TOLERANCE."""
    cells, differences = [], []
    for figure, predicted in simulated(workload, strategy).items() if rounds else ():
        measured = [getattr(figures, figure) for figures in rounds.values()]
        differences.append(fmean(predicted) / fmean(measured) - 1)
        cells += [in_words(measured), in_words(predicted), f"{differences[-1] * 100:+.1f} %"]
    print(f"| {workload} | `{strategy}` | {' | '.join(cells) or 'not measured'} |", flush=True)
    return bool(differences) and max(map(abs, differences)) <= TOLERANCE


@click.command(help=__doc__)
@click.argument("workloads", nargs=-1, type=click.Choice(list(WORKLOADS)), metavar="[WORKLOAD]...")
@click.option("--json", "stored", type=click.Path(path_type=Path), required=True, help="The results of `uneven`.")
def main(workloads: tuple[str, ...], stored: Path) -> None:
    try:
        results = read_results(stored)
    except (OSError, DecodeError) as error:
        raise click.UsageError(f"{stored} has no results ({error}); run python -m loadtest uneven first") from error
    print("| Load | Strategy |", *(f"{figure} measured, ms | predicted | difference |" for figure in FIGURES))
    print("|---|---|" + "--:|" * 3 * len(FIGURES))
    met = [
        compare(workload, strategy, results.contestants(workload).get(strategy))
        for workload in workloads or USUAL
        for strategy in STRATEGIES
    ]
    sys.exit(0 if all(met) else 1)
