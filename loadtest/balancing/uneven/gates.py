"""The gates: what `adaptive` should achieve, and whether a measurement meets it.

A ratio compares only runs of the same round, which had the same requests. The limits of w2, w3 and w4 against the best
peer ask for less time than the work alone takes (`Ruling.floor`), so no proxy meets them, and a release need not.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.balancing.uneven.results import Results, Rounds, estimate
from loadtest.balancing.uneven.workloads import ROUNDS
from loadtest.harness.statistics import Estimate, ratio

REQUESTS_MIN: Final = 50_000  # in all rounds together; with fewer, p99.9 depends on a few requests
BEST_PEER: Final = "the best peer"
BEST_PLAIN_PEER: Final = "the best peer without second copies"


@dataclass(frozen=True, slots=True)
class Gate:
    """A figure of `contestant` must not exceed `limit`; `in_time` must reach it.

    With `base`, the limit is for the ratio to this contestant, in `base_workload` if that is set.
    """

    workload: str
    figure: str
    limit: float
    base: str | None = None
    base_workload: str | None = None
    contestant: str = "adaptive"


GATES: Final = (
    Gate("w1", "in_time", 99.9),
    Gate("w2", "p999", 0.2, BEST_PEER),
    Gate("w3", "p99", 0.6, BEST_PEER),
    Gate("w3-limits", "p99", 0.6, BEST_PEER),
    Gate("w4", "p999", 0.3, BEST_PEER, contestant="adaptive-hedge"),
    Gate("w4", "p999", 0.3, BEST_PLAIN_PEER, contestant="adaptive-hedge"),
    Gate("w5", "failed_in_fault", 0.5),
    *(
        Gate("w7", "in_time", 38, contestant=name)
        for name in ("adaptive", "adaptive-4-workers", "adaptive-2-balancers")
    ),
    Gate("w9-wrong", "p99", 1.1, "adaptive", base_workload="w9"),
    Gate("equal", "p99", 1.05, "round_robin"),
)


@dataclass(frozen=True, slots=True)
class Ruling:
    """`base` is the contestant that a ratio refers to. `floor` is the ratio that the work alone would have.

    A ruling is `certain` if it rests on enough rounds and requests.
    """

    gate: Gate
    measured: Estimate
    certain: bool
    base: str | None = None
    floor: float | None = None

    @property
    def met(self) -> bool:
        """True if the measured value keeps the limit."""
        value, limit = self.measured.value, self.gate.limit
        return value >= limit if self.gate.figure == "in_time" else value <= limit


def rulings(results: Results) -> Iterator[Ruling]:
    """Rule on each gate whose contestants were measured."""
    for gate in GATES:
        ours = results.contestants(gate.workload).get(gate.contestant)
        if ours and gate.base is None:
            yield Ruling(gate, estimate(ours, gate.figure), _is_enough(ours))
        elif ours and (base := _base(results, gate)):
            theirs = results.runs[gate.base_workload or gate.workload][base]
            if paired := {number: ours[number] for number in ours if number in theirs}:
                yield _ratio_ruling(gate, base, paired, theirs)


def _base(results: Results, gate: Gate) -> str | None:
    if gate.base not in (BEST_PEER, BEST_PLAIN_PEER):
        return gate.base if gate.base in results.contestants(gate.base_workload or gate.workload) else None
    peers = results.peers(gate.workload)
    names = [name for name in peers if gate.base == BEST_PEER or not CONTESTANTS[name].hedge]
    return min(names, key=lambda name: estimate(peers[name], gate.figure).value, default=None)


def _ratio_ruling(gate: Gate, base: str, ours: Rounds, theirs: Rounds) -> Ruling:
    def to_base(figure: str) -> Estimate:
        above = [getattr(figures, figure) for figures in ours.values()]
        return ratio(above, [getattr(theirs[number], gate.figure) for number in ours])

    # A second copy has work of its own, so it can be faster than the planned work.
    floor = None if CONTESTANTS[gate.contestant].hedge else to_base(f"work_{gate.figure}").value
    return Ruling(gate, to_base(gate.figure), _is_enough(ours), base, floor)


def _is_enough(rounds: Rounds) -> bool:
    return len(rounds) >= ROUNDS and sum(figures.requests for figures in rounds.values()) >= REQUESTS_MIN
