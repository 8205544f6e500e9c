"""Compares what `balancer simulate` predicts with what `python -m loadtest.uneven` has measured.

A simulation has the load and the warm-up of a measured round, but other random requests. The prediction is the mean
of several simulations. As in the measurement, a request without a good answer counts with the time after which its
client leaves.

Exit status: 1 if a prediction differs by more than TOLERANCE, or if a figure was not measured.
"""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

from msgspec import DecodeError
from msgspec.structs import replace

from balancer.config.model import StrategyName
from balancer.diagnosis.simulation.described_scenario import pool_of, scenario_of
from balancer.diagnosis.simulation.engine import simulate
from loadtest.uneven.program import PATIENCE
from loadtest.uneven.results import Rounds, read_results
from loadtest.uneven.runs import WARM_UP_SECONDS
from loadtest.uneven.workloads import WORKLOADS, load_of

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


def main() -> int:
    """Print a table in Markdown, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m loadtest.predictions", description=__doc__)
    parser.add_argument("workloads", nargs="*", metavar="WORKLOAD", help=f"default: {' '.join(USUAL)}")
    parser.add_argument("--json", type=Path, required=True, help="the results of python -m loadtest.uneven")
    options = parser.parse_args()
    if unknown := set(options.workloads) - WORKLOADS.keys():
        parser.error(f"there is no workload {min(unknown)}; the workloads are {', '.join(WORKLOADS)}")
    try:
        results = read_results(options.json)
    except (OSError, DecodeError) as error:
        parser.error(f"{options.json} has no results ({error}); run python -m loadtest.uneven first")
    print("| Load | Strategy |", *(f"{figure} measured, ms | predicted | difference |" for figure in FIGURES))
    print("|---|---|" + "--:|" * 3 * len(FIGURES))
    met = [
        compare(workload, strategy, results.contestants(workload).get(strategy))
        for workload in options.workloads or USUAL
        for strategy in STRATEGIES
    ]
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
