"""Least connections for backends with different weights. A backend's load is its requests divided by its weight.

The load alone is not enough: with weights 9 and 1 at a quiet site, both backends are idle, and would get half of the
requests each. So backends with the same weight form a group, and groups take turns on a virtual clock. A pick delays
the group's next turn by 1 / (sum of its weights). The group with the lowest sum of load and turn is next. Both numbers
are in requests per weight.

A heavy group nearly always has requests in flight, so it often misses a turn. It may catch up later while the other
groups are busy too. If they are idle, the heavy group is evidently slow, and loses the turn.
"""

import math
from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState, LoadTable

if TYPE_CHECKING:
    from random import Random


class _Group:
    """The backends with one weight, the least recently picked first. `turn` is the virtual time when they are due."""

    __slots__ = ("candidate", "candidate_load", "requests", "rotation", "total_weight", "turn", "weight")

    def __init__(self, weight: int, backends: list[BackendState], waits: Mapping[BackendState, float]) -> None:
        self.weight = weight
        self.total_weight = weight * len(backends)
        self.rotation = sorted(backends, key=waits.__getitem__)
        self.turn = waits[self.rotation[0]] / weight
        self.requests = 0
        self.candidate: BackendState | None = None
        self.candidate_load = 0.0

    def measure(self, loads: LoadTable, exclude: Collection[BackendState]) -> None:
        """Count the `requests` of the whole group, and make its least loaded backend the `candidate`."""
        self.requests = 0
        self.candidate = None
        fewest = 0
        for backend in self.rotation:
            requests = loads.total_with_abandoned(backend.slot)
            self.requests += requests
            if (self.candidate is None or requests < fewest) and backend not in exclude:
                self.candidate = backend
                fewest = requests
        self.candidate_load = fewest / self.weight

    def take_turn(self, turn: float) -> BackendState:
        assert self.candidate is not None
        self.turn = turn + 1 / self.total_weight
        self.rotation.remove(self.candidate)
        self.rotation.append(self.candidate)
        return self.candidate


class WeightedTurns:
    """Picks among backends with at least two different weights. A pick costs O(n * workers)."""

    __slots__ = ("_catch_up_max", "_clock", "_groups", "_loads", "_total_weight")

    def __init__(
        self,
        loads: LoadTable,
        backends: Sequence[BackendState],
        weights: Sequence[int],
        waits: Mapping[BackendState, float],
    ) -> None:
        weight_of = dict(zip(backends, weights, strict=True))
        by_weight: dict[int, list[BackendState]] = {}
        for backend in sorted(backends, key=attrgetter("slot")):
            by_weight.setdefault(weight_of[backend], []).append(backend)
        self._groups = [_Group(weight, members, waits) for weight, members in by_weight.items()]
        self._loads = loads
        self._total_weight = sum(weights)
        self._catch_up_max = 1 / min(weights)
        self._clock = 0.0

    def pick(self, exclude: Collection[BackendState], rng: Random) -> BackendState | None:
        requests = 0
        for group in self._groups:
            group.measure(self._loads, exclude)
            requests += group.requests
        best: _Group | None = None
        lowest = math.inf
        for group in self._groups:
            if group.candidate is None:
                continue
            score = group.candidate_load + self._turn_of(group, requests)
            if best is None or score < lowest or (score == lowest and group.candidate_load < best.candidate_load):
                best = group
                lowest = score
        if best is None:
            return None
        turn = self._turn_of(best, requests)
        self._clock = max(self._clock, turn)
        return best.take_turn(turn)

    def _turn_of(self, group: _Group, pool_requests: int) -> float:
        """A group may lag behind the clock only as far as the others are loaded."""
        load_of_others = (pool_requests - group.requests) / (self._total_weight - group.total_weight)
        catch_up = min(load_of_others, self._catch_up_max)
        return max(group.turn, self._clock - catch_up)

    def waits(self) -> dict[BackendState, float]:
        """Return how far each backend is from its turn: 0 if it is next, and 1 if it was just picked."""
        waits = {}
        for group in self._groups:
            group_wait = (group.turn - self._clock) * group.total_weight
            group_wait = min(max(group_wait, 0.0), 1.0)
            for rank, backend in enumerate(group.rotation):
                waits[backend] = (rank + group_wait) / len(group.rotation)
        return waits
