"""The strategy `weighted`: smooth weighted round robin in exactly nginx's order. The cost of a pick depends only on the
number of distinct weights.

The rule (nginx, ngx_http_upstream_get_peer): with each pick, the current value of each backend rises by its weight. The
backend with the highest current value is picked; if several are equal, the first one in the file. Its current value
then falls by W, the sum of all weights. Suppose that n of the first t picks chose a backend with weight w. Then its
current value is t * w - n * W.

Why a pick need not visit every backend: let `debt` be the sum that picks have subtracted from a backend's current
value, so current = t * w - debt. Backends with the same weight (a class) differ only in their debt. So the best backend
of a class is the one with the lowest debt, and a pick compares only the best backend of each class.

The debt of the picked backend then rises by W. Each class is a queue, sorted by debt and position in the file. Picks
take backends from the front in rising order, and adding the same W keeps this order. So the picked backend belongs at
the back of the queue, without a search.

As in nginx, the current value of a backend in `exclude` does not rise, and its weight does not count in W. But t rises
for all backends. To compensate, the weight of the excluded backend is added to its debt. The queue still has the old
debt, which is corrected when the backend reaches the front. If the backend then does not belong at the back of the
queue, it waits in a small heap until its next pick. After one round of picks the heap is empty again.

Fairness: as long as no backend is excluded, n < t * w / W + 1. A backend never gets a whole pick more than its share.
The reason: just before the highest current value falls by W, the sum of all current values is W, so the highest one is
positive. After W picks, each backend was picked exactly as often as its weight.
"""

from collections import deque
from collections.abc import Collection, Sequence
from heapq import heappop, heappush
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState, LoadTable

if TYPE_CHECKING:
    from random import Random

# A debt and a position. Tuples sort by the lowest debt, then by the order of the file.
type Turn = tuple[int, int]


class _WeightClass:
    """The backends that have the same weight. `queue` begins with the next backend. `unordered` has the backends that
    could not be appended without breaking the queue's order.
    """

    __slots__ = ("queue", "unordered", "weight")

    def __init__(self, weight: int) -> None:
        self.weight = weight
        self.queue: deque[Turn] = deque()
        self.unordered: list[Turn] = []

    def put(self, turn: Turn) -> None:
        """Put a backend back. O(1) if it fits into the order of the queue, and otherwise O(log n)."""
        queue = self.queue
        if not queue or queue[-1] < turn:
            queue.append(turn)
        else:
            heappush(self.unordered, turn)

    def first(self, debts: list[int]) -> Turn:
        """Return the next entry of this class, with its current debt. The class must not be empty. O(1) on average."""
        queue, unordered = self.queue, self.unordered
        while True:
            turn = unordered[0] if unordered and (not queue or unordered[0] < queue[0]) else queue[0]
            debt, place = turn
            if debts[place] == debt:
                return turn
            self.drop_first(turn)
            self.put((debts[place], place))

    def drop_first(self, turn: Turn) -> None:
        """Remove `turn`, the last result of `first`."""
        if self.queue and self.queue[0] == turn:  # not `is`: compiled code copies tuples
            self.queue.popleft()
        else:
            heappop(self.unordered)


class Weighted:
    """The strategy object. Weights of 5, 1 and 1 give the order a a b a c a a.

    A pick costs O(distinct weights). With `exclude` it costs O(distinct weights + excluded * log n).
    """

    __slots__ = ("_backends", "_classes", "_debts", "_places", "_ticks", "_total", "_weights")

    name: ClassVar[str] = "weighted"
    description: ClassVar[str] = "the backends take turns by weight"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = True

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> Weighted:
        return Weighted()

    def __init__(self) -> None:
        self._backends: list[BackendState] = []
        self._weights: list[int] = []
        self._places: dict[BackendState, int] = {}
        self._debts: list[int] = []
        self._classes: list[_WeightClass] = []
        self._total = 0
        self._ticks = 0

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        """Use a new list of backends. O(n log n). Does nothing if the list has not changed.

        If a remaining backend is ahead of or behind its share, this difference is kept, up to one pick. Otherwise the
        rotation would restart after each change, and frequent changes would favour the first backend.
        """
        backends, weights = list(eligible), list(weights)
        if backends == self._backends and weights == self._weights:
            return
        total = sum(weights)
        debts = self._carried_debts(backends, total)
        self._backends, self._weights, self._debts = backends, weights, debts
        self._places = {backend: place for place, backend in enumerate(backends)}
        self._total, self._ticks = total, 0
        classes: dict[int, _WeightClass] = {}
        for debt, place in sorted(zip(debts, range(len(debts)), strict=True)):
            weight = weights[place]
            if weight not in classes:
                classes[weight] = _WeightClass(weight)
            classes[weight].queue.append((debt, place))
        self._classes = list(classes.values())

    def _carried_debts(self, backends: Sequence[BackendState], total: int) -> list[int]:
        """Return the debts for a new list whose weights have the sum `total`. A backend that is ahead of or behind the
        mean keeps this difference, up to one pick.
        """
        ahead: dict[BackendState, int] = {}
        for backend in backends:
            place = self._places.get(backend)
            if place is not None:
                ahead[backend] = (self._debts[place] - self._ticks * self._weights[place]) * total // self._total
        mean = sum(ahead.values()) // len(ahead) if ahead else 0
        return [max(-total, min(total, ahead[each] - mean)) if each in ahead else 0 for each in backends]

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        if exclude:
            return self._pick_outside(exclude)
        ticks = self._ticks + 1
        debts = self._debts
        best: _WeightClass | None = None
        best_turn = (0, 0)
        best_current = 0
        for weight_class in self._classes:
            queue = weight_class.queue
            # This inlines the usual case of `first`. Calling it would make a pick 12 % slower in interpreted code.
            turn = queue[0] if queue and not weight_class.unordered else weight_class.first(debts)
            if debts[turn[1]] != turn[0]:
                turn = weight_class.first(debts)
            current = ticks * weight_class.weight - turn[0]
            if best is None or current > best_current or (current == best_current and turn[1] < best_turn[1]):
                best, best_turn, best_current = weight_class, turn, current
        if best is None:
            return None
        self._ticks = ticks
        self._charge(best, best_turn, self._total)
        return self._backends[best_turn[1]]

    def _charge(self, weight_class: _WeightClass, turn: Turn, price: int) -> None:
        debt, place = turn
        weight_class.drop_first(turn)
        debt += price
        self._debts[place] = debt
        weight_class.put((debt, place))

    def _pick_outside(self, exclude: Collection[BackendState]) -> BackendState | None:
        debts = self._debts
        left_out = {self._places[backend] for backend in exclude if backend in self._places}
        if len(left_out) == len(self._backends):
            return None
        ticks = self._ticks + 1
        aside: list[tuple[_WeightClass, int]] = []
        best: _WeightClass | None = None
        best_turn = (0, 0)
        best_current = 0
        for weight_class in self._classes:
            turn: Turn | None = None
            while turn is None and (weight_class.queue or weight_class.unordered):
                turn = weight_class.first(debts)
                if turn[1] in left_out:
                    weight_class.drop_first(turn)
                    aside.append((weight_class, turn[1]))
                    turn = None
            if turn is None:
                continue
            current = ticks * weight_class.weight - turn[0]
            if best is None or current > best_current or (current == best_current and turn[1] < best_turn[1]):
                best, best_turn, best_current = weight_class, turn, current
        assert best is not None, "a backend outside `exclude` is in some class"
        self._ticks = ticks
        self._charge(best, best_turn, self._total - sum(self._weights[place] for place in left_out))
        for place in left_out:
            debts[place] += self._weights[place]
        for weight_class, place in aside:
            weight_class.put((debts[place], place))
        return self._backends[best_turn[1]]
