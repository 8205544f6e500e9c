"""The strategy `least_connections`: picks the backend with the lowest load. The load is the number of requests in
flight from all workers, divided by the weight. Requests that were abandoned at a hung backend count too (`abandoned`).

Among backends with the same weight and the same load, the least recently picked one is picked.

Backends with different weights also take turns. The load alone would not be enough: a backend with a low weight is idle
most of the time, and would get nearly as many requests as the others. So all backends with the same weight form a
class, and each class has a virtual time for its next turn. Picking a class advances its time by 1 / (sum of the weights
in the class). The class with the lowest sum of load and time is next. Both numbers have the same unit: requests per
weight.

A class with a high weight nearly always has requests in flight, so another class often gets the request when the heavy
class is due. The heavy class may make up for this missed turn later, as long as the other classes are busy, too. If the
other classes are idle, the backends of the heavy class are evidently slow, and the missed turn is lost.

In a pool of up to EXACT_MAX backends, each pick compares all backends. In a larger pool, a pick draws two backends at
random, by weight, and uses the less loaded one. This is almost as good as comparing all, and its cost does not grow
with the pool.
"""

import math
from bisect import bisect
from collections.abc import Collection, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.load_reader import LoadReader, Reading, counts
from balancer.balancing.strategies.weighted_random import WeightedRandom
from balancer.errors import Outcome

if TYPE_CHECKING:
    from random import Random

PLAIN_MAX: Final = 8
"""In a pool with equal weights and at most this many backends, the request counts are read one by one. Other pools read
whole rows of the table, and cache the loads. With 64 backends, that is three times as fast.
"""
EXACT_MAX: Final = 64
"""In a pool of up to this number of backends, each pick compares all of them."""


class LeastConnections:
    """The strategy object. A pick costs O(n * workers) up to EXACT_MAX backends, and O(workers) above. With a large
    `exclude` it costs O(n).
    """

    __slots__ = ("_draw", "_in_flight", "_loads", "_offset", "_other_workers", "_ranked", "_scan", "_weight_of")

    name: ClassVar[str] = "least_connections"
    description: ClassVar[str] = "the shares apply while the backends answer equally fast"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = False
    counts_attempts = True

    @staticmethod
    def create(loads: LoadTable, rng: "Random") -> "LeastConnections":
        return LeastConnections(loads, rng.random())

    def __init__(self, loads: LoadTable, offset: float = 0.0) -> None:
        """`offset` in [0, 1) selects the backend that is picked first. The selection follows the weights.

        Each worker passes a random value, so that the first requests of the workers go to different backends.
        """
        self._in_flight = loads
        self._loads = LoadTable(loads.own)  # with the abandoned requests as further rows
        self._follow_workers()
        self._offset = offset
        self._ranked: list[tuple[BackendState, int]] = []  # backends and their slots, the least recently picked first
        # Used instead of `_ranked` if weights differ, or if there are more than PLAIN_MAX backends.
        self._scan: _Scan | None = None
        # Used instead of `_ranked` and `_scan` if there are more than EXACT_MAX backends.
        self._draw: WeightedRandom | None = None
        self._weight_of: dict[BackendState, int] = {}  # the weights of the backends in _draw

    def _follow_workers(self) -> None:
        self._other_workers = self._in_flight.others
        abandoned = self._in_flight.abandoned
        further = [] if abandoned is None else [abandoned.own, *abandoned.others]
        self._loads.others = [*self._other_workers, *further]

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        """Use a new list of backends. O(n log n).

        With at most EXACT_MAX backends, remaining backends keep their position in the rotation. If all weights are
        equal, new backends are picked first. Otherwise a new backend first waits a random part of its usual interval
        between picks, because this interval is long for a low weight.
        """
        before = self._waits()
        count = len(eligible)
        self._ranked, self._scan, self._draw, self._weight_of = [], None, None, {}
        if count > EXACT_MAX:
            self._draw = WeightedRandom()
            self._draw.rebuild(eligible, weights)
            self._weight_of = dict(zip(eligible, weights, strict=True))
            return
        are_equal = len(set(weights)) < 2
        if before:
            new = -1.0 if are_equal else self._offset
            waits = [before.get(backend, new) for backend in eligible]
        else:
            first = bisect(list(accumulate(weights)), self._offset * sum(weights))
            waits = [(place - first) % count / count for place in range(count)]
        if are_equal and count <= PLAIN_MAX:
            order = sorted(range(count), key=waits.__getitem__)
            self._ranked = [(eligible[place], eligible[place].slot) for place in order]
        else:
            self._scan = _Scan(self._loads, eligible, weights, waits)

    def _waits(self) -> dict[BackendState, float]:
        """Return how long each backend still has to wait, as a fraction of its interval between picks. The value is 0
        if the backend is next, and 1 if it was just picked.
        """
        if self._scan is not None:
            return self._scan.waits()
        count = len(self._ranked)
        return {backend: (rank + 0.5) / count for rank, (backend, _) in enumerate(self._ranked)}

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: "Random"
    ) -> BackendState | None:
        if self._other_workers is not self._in_flight.others:
            self._follow_workers()
        if self._scan is not None:
            return self._scan.pick(exclude)
        if self._draw is not None:
            first = self._draw.pick(now=now, key=key, exclude=exclude, rng=rng)
            second = self._draw.pick(now=now, key=key, exclude=exclude, rng=rng)
            return first if first is None or second is None else self._less_loaded(first, second)
        ranked = self._ranked
        own, others = self._loads.own, self._loads.others
        best = -1
        fewest = 0
        for index, (backend, slot) in enumerate(ranked):
            count = own[slot]
            for row in others:
                count += row[slot]
            if (best < 0 or count < fewest) and backend not in exclude:
                best, fewest = index, count
                if not count:
                    break  # no load is lower
        if best < 0:
            return None
        entry = ranked.pop(best)
        ranked.append(entry)
        return entry[0]

    def started(self, backend: BackendState, now: float) -> None:
        if self._scan is not None:
            self._scan.count_again(backend)

    def finished(self, backend: BackendState, outcome: Outcome, latency: float, first_byte: float, now: float) -> None:
        if self._scan is not None:
            self._scan.count_again(backend)

    def _less_loaded(self, first: BackendState, second: BackendState) -> BackendState:
        """Return `second` if its load is lower both now and after one more request at each backend. Otherwise return
        `first`.

        Without the check for one more request, a backend with a low weight would get more than its share, because it is
        idle most of the time.
        """
        total, weight_of = self._loads.total, self._weight_of
        count, other_count = total(first.slot), total(second.slot)
        weight, other_weight = weight_of[first], weight_of[second]
        is_lower = other_count / other_weight < count / weight
        return second if is_lower and (other_count + 1) / other_weight <= (count + 1) / weight else first


class _WeightClass:
    """The backends with the same weight. `turn` is the virtual time at which this class is due again. `whole` is the
    sum of their weights.
    """

    __slots__ = ("places", "turn", "whole")

    def __init__(self) -> None:
        self.places: list[int] = []
        self.turn = math.inf
        self.whole = 0


class _Scan:
    """The loads and turns of up to EXACT_MAX backends.

    Each pick reads whole rows. `count_again` updates single loads for the attempts of this worker. All loads are
    computed again only after other changes: attempts of other workers, and attempts that began before a reload of the
    pool.
    """

    __slots__ = (
        "_backends",
        "_classes",
        "_entries",
        "_now",
        "_others",
        "_others_total",
        "_own",
        "_own_row",
        "_patience",
        "_picks",
        "_places",
        "_reader",
        "_weights",
        "_whole",
    )

    def __init__(
        self, loads: LoadTable, backends: Sequence[BackendState], weights: Sequence[int], waits: Sequence[float]
    ) -> None:
        """The lists must not be empty. `waits` has the remaining wait of each backend, from the method `waits` of the
        previous `_Scan`.
        """
        # Sort by slot, because a LoadReader reads adjacent cells of a row faster.
        order = sorted(range(len(backends)), key=[backend.slot for backend in backends].__getitem__)
        self._backends = [backends[old] for old in order]
        self._weights = [weights[old] for old in order]
        self._places = {backend: place for place, backend in enumerate(self._backends)}
        self._own_row = loads.own
        self._reader = LoadReader(loads, [backend.slot for backend in self._backends])
        self._own: list[int] = []
        self._others: list[Reading] = []
        self._others_total = [0] * len(order)
        ranks = {old: rank for rank, old in enumerate(sorted(order, key=waits.__getitem__))}
        self._picks = len(order)
        # The load, the number of the last pick and the position of each backend.
        self._entries = [(0.0, ranks[old], place) for place, old in enumerate(order)]
        self._now = 0.0  # the virtual time of the last pick
        self._whole = sum(weights)
        self._patience = 1 / min(weights)  # a class can make up for a missed turn within this virtual time
        classes: dict[int, _WeightClass] = {}
        for place, old in enumerate(order):
            weight = weights[old]
            each = classes.setdefault(weight, _WeightClass())
            each.places.append(place)
            each.turn = min(each.turn, waits[old] / weight)
            each.whole += weight
        self._classes = list(classes.values())
        self._read()

    def waits(self) -> dict[BackendState, float]:
        found = {}
        for each in self._classes:
            of_class = min(max((each.turn - self._now) * each.whole, 0.0), 1.0)
            picks = sorted((self._entries[place][1], place) for place in each.places)
            for rank, (_, place) in enumerate(picks):
                found[self._backends[place]] = (rank + of_class) / len(picks)
        return found

    def pick(self, exclude: Collection[BackendState]) -> BackendState | None:
        self._read()
        if len(self._classes) > 1:
            place = self._next(exclude)
        else:
            entries = self._entries
            if exclude:
                entries = [entry for entry in entries if self._backends[entry[2]] not in exclude]
            place = min(entries)[2] if entries else -1
        if place < 0:
            return None
        self._picks += 1
        self._entries[place] = (self._entries[place][0], self._picks, place)
        return self._backends[place]

    def _next(self, exclude: Collection[BackendState]) -> int:
        """Return the position of the next backend, or -1 if there is none. This advances the virtual time of the
        backend's class.
        """
        in_flight = sum(self._own) + sum(self._others_total)
        best = -1
        best_class = self._classes[0]
        lowest = best_load = best_turn = 0.0
        for each in self._classes:
            place, load, count = self._first(each, exclude)
            if place < 0:
                continue
            load_of_others = (in_flight - count) / (self._whole - each.whole)
            turn = max(each.turn, self._now - min(load_of_others, self._patience))
            value = load + turn
            if best < 0 or value < lowest or (value == lowest and load < best_load):
                best, best_class, lowest, best_load, best_turn = place, each, value, load, turn
        if best >= 0:
            self._now = max(self._now, best_turn)
            best_class.turn = best_turn + 1 / best_class.whole
        return best

    def _first(self, each: _WeightClass, exclude: Collection[BackendState]) -> tuple[int, float, int]:
        """Return three values for a class: the position of its next backend (or -1), the load of that backend, and the
        requests in flight of the whole class.
        """
        first = -1
        lowest = 0.0
        last_pick = count = 0
        for place in each.places:
            count += self._own[place] + self._others_total[place]
            load, pick, _ = self._entries[place]
            if first < 0 or load < lowest or (load == lowest and pick < last_pick):
                if exclude and self._backends[place] in exclude:
                    continue
                first, lowest, last_pick = place, load, pick
        return first, lowest, count

    def count_again(self, backend: BackendState) -> None:
        """Update the load of `backend`, because an attempt of this worker began or ended."""
        place = self._places.get(backend)
        if place is not None:
            own = self._own[place] = self._own_row[backend.slot]
            load = (own + self._others_total[place]) / self._weights[place]
            self._entries[place] = (load, self._entries[place][1], place)

    def _read(self) -> None:
        """Read all counts. If they have changed without a call of `count_again`, compute all loads again."""
        own = counts(self._reader.own())
        others = self._reader.others()
        if others != self._others:
            self._others = others
            self._others_total = list(map(sum, zip(*map(counts, others), strict=True))) or [0] * len(own)
        elif own == self._own:
            return
        self._own = own
        self._entries = [
            ((mine + theirs) / weight, picked, place)
            for mine, theirs, weight, (_, picked, place) in zip(
                own, self._others_total, self._weights, self._entries, strict=True
            )
        ]
