"""CPU time per request, with contestants that take turns in short slices. A drift of the machine then hits them all.

Invariant: after the warm-up, all CPU time of a contestant belongs to some round, also that between its slices.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from loadtest.harness.processes import cpu_seconds
from loadtest.harness.statistics import in_turn


@dataclass(frozen=True, slots=True)
class Contestant:
    """A server with its clients. No other contestant may use the process `pid` or its descendants.

    `play` gets the number of a slice, which is negative in the warm-up. It sends the load, and returns its requests.
    """

    pid: int
    play: Callable[[int], int]


@dataclass(slots=True)
class Cost:
    """One round of one contestant. `seconds` is the length of its own slices."""

    requests: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0

    @property
    def microseconds(self) -> float:
        """The CPU time per request."""
        return 1e6 * self.cpu_seconds / max(1, self.requests)


def take_turns(contestants: Sequence[Contestant], *, rounds: int, slices: int, warm_up: int) -> list[list[Cost]]:
    """For each contestant, its cost in each round. It has `warm_up` slices that do not count, and `slices` a round."""
    found: list[list[Cost]] = [[] for _ in contestants]
    _play(contestants, range(-warm_up, 0))
    spent = [cpu_seconds(one.pid) for one in contestants]
    for first in range(0, rounds * slices, slices):
        for index, cost in enumerate(_play(contestants, range(first, first + slices))):
            cost.cpu_seconds = cpu_seconds(contestants[index].pid) - spent[index]
            spent[index] += cost.cpu_seconds
            found[index].append(cost)
    return found


def _play(contestants: Sequence[Contestant], numbers: range) -> list[Cost]:
    costs = [Cost() for _ in contestants]
    pairs = list(zip(contestants, costs, strict=True))
    for number in numbers:
        for contestant, cost in in_turn(pairs, number):
            began = time.monotonic()
            cost.requests += contestant.play(number)
            cost.seconds += time.monotonic() - began
    return costs
