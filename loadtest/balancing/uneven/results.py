"""The results of a measurement, as they are stored. Tables and gates are calculated from them alone."""

from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.balancing.uneven.figures import Figures
from loadtest.balancing.uneven.workloads import WORKLOADS
from loadtest.harness.proxies import OURS
from loadtest.harness.statistics import Estimate, mean

type Rounds = dict[int, Figures]
"""The number of a round -> its figures."""


@dataclass(slots=True)
class Results:
    """`runs` maps a workload and a contestant to its rounds. `refused` counts the runs that were disturbed."""

    host: dict[str, str]
    runs: dict[str, dict[str, Rounds]] = field(default_factory=dict)
    refused: int = 0

    def add(self, workload: str, contestant: str, number: int, figures: Figures) -> None:
        """Add the figures of the round `number`."""
        self.runs.setdefault(workload, {}).setdefault(contestant, {})[number] = figures

    def workloads(self) -> list[str]:
        """The workloads that have results, in their usual order."""
        return [name for name in WORKLOADS if name in self.runs]

    def contestants(self, workload: str) -> dict[str, Rounds]:
        """The rounds of each contestant of a workload, in their usual order."""
        found = self.runs.get(workload, {})
        return {name: found[name] for name in CONTESTANTS if name in found}

    def peers(self, workload: str) -> dict[str, Rounds]:
        """Like `contestants`, but without this balancer."""
        return {name: found for name, found in self.contestants(workload).items() if CONTESTANTS[name].product != OURS}


def estimate(rounds: Rounds, figure: str) -> Estimate:
    """The mean of a field of `Figures` over the rounds."""
    return mean([getattr(figures, figure) for figures in rounds.values()])


def highest_busy(rounds: Rounds) -> float | None:
    """The highest `Figures.busy` of the rounds, or None if none has it."""
    return max((figures.busy for figures in rounds.values() if figures.busy is not None), default=None)


def write_results(results: Results, path: Path) -> None:
    """Store the results as JSON."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=0) + b"\n")


def read_results(path: Path) -> Results:
    """Read stored results. Raises OSError and msgspec.DecodeError."""
    return msgspec.json.decode(path.read_bytes(), type=Results)
