"""The strategy `adaptive`: least connections, corrected by how the backends have answered.

A pick takes the backend with the lowest product of its load and its handicap. The load is 1 plus its requests in flight
over all workers, in relation to its weight. The handicap comes from its response times (see `track_record`). If the
products are equal, the backend that has waited longest for a request wins.

A low load can mislead in two ways:
- Streams (tunnels and long responses) are mostly idle, and stay where they began. So they are load only for a request
  that opens another stream.
- A backend that rejects requests has little to do. So beyond its share, it counts as busier than all others.

Invariant: backends that answer equally well have the handicap 1. So random differences in response times do not send
most requests to a few backends.
"""

import math
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, ClassVar, Final

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.strategies.response_times import ResponseTimes
from balancer.balancing.strategies.track_record import TrackRecord
from balancer.balancing.strategies.two_choices import EXACT_MAX

if TYPE_CHECKING:
    from random import Random

DRAWS: Final = 4
"""In a pool of more than EXACT_MAX backends, a pick compares this number of random backends. If a tenth of the
backends are slow, only one pick in 10,000 draws nothing but slow backends.
"""
OPENS_STREAM: Final = b"opens a stream"
"""The `key` of a pick for a request that will probably become a stream."""
REJECTING_LOAD: Final = 8.0
"""Beyond its share, a rejecting backend has this multiple of the highest load. That outweighs the handicaps that
healthy backends get by chance, but not that of a backend that hangs.
"""


class _Candidate:
    """An eligible backend.

    - `per_request`: what one request adds to the load. It is 1 for the largest weight of the pool.
    - `advantage`: see `TrackRecord.handicap`. A slow start does not change it.
    - `gap`: according to its weight, the backend should be picked once in every `gap` picks.
    - `turn`: the value of the pick counter when the backend was last picked.
    """

    __slots__ = ("advantage", "backend", "gap", "per_request", "record", "slot", "turn")

    def __init__(
        self,
        backend: BackendState,
        record: TrackRecord,
        *,
        per_request: float,
        advantage: float,
        gap: float,
        turn: float,
    ) -> None:
        self.backend = backend
        self.slot = backend.slot
        self.record = record
        self.per_request = per_request
        self.advantage = advantage
        self.gap = gap
        self.turn = turn


class Adaptive:
    """The strategy object. The caller reports each attempt to `times`.

    A pick costs O(n * workers) up to EXACT_MAX backends, and O(workers) above. With a large `exclude` it costs O(n).
    """

    __slots__ = ("_candidates", "_loads", "_offset", "_picks", "times")

    name: ClassVar[str] = "adaptive"
    description: ClassVar[str] = "the shares apply while the backends answer equally fast"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> Adaptive:
        return Adaptive(loads, rng.random())

    def __init__(self, loads: LoadTable, offset: float = 0.0) -> None:
        """`offset` in [0, 1) selects which of the new backends is picked first. Each worker passes a random value."""
        self.times = ResponseTimes(loads)
        self._loads = loads
        self._offset = offset
        self._candidates: list[_Candidate] = []
        self._picks = 0.0

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        """Use a new list of backends. Remaining backends keep their records and their position in the
        rotation. O(n).
        """
        turns = {each.backend: each.turn for each in self._candidates}
        records = self.times.keep(eligible)
        largest, whole = max(weights, default=1), sum(weights)
        smallest = min((backend.weight for backend in eligible), default=1)
        self._candidates = []
        for place, backend in enumerate(eligible):
            gap = whole / weights[place]
            first_turn = self._picks - gap * ((self._offset - place / len(eligible)) % 1.0)
            candidate = _Candidate(
                backend,
                records[place],
                per_request=largest / weights[place],
                advantage=math.log(backend.weight / smallest),
                gap=gap,
                turn=turns.get(backend, first_turn),
            )
            self._candidates.append(candidate)

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        candidates = self._candidates
        count = len(candidates)
        is_stream = key is not None and key == OPENS_STREAM
        best = None
        if count > EXACT_MAX:
            best = self._best([candidates[int(rng.random() * count)] for _ in range(DRAWS)], exclude, now, is_stream)
        best = best or self._best(candidates, exclude, now, is_stream)
        if best is None:
            return None
        best.turn = self._picks
        best.record.picked_at = now
        self._picks += 1.0
        return best.backend

    def _best(
        self, candidates: list[_Candidate], exclude: Collection[BackendState], now: float, is_stream: bool
    ) -> _Candidate | None:
        best = None
        lowest = math.inf
        longest = highest = 0.0
        for each in candidates:
            waited = (self._picks - each.turn) / each.gap
            # A backend with a low weight is often idle, so it would get more than its share. To prevent this, the new
            # request is also scaled by the weight, until the backend has waited for `gap` picks.
            load = self._load(each, is_stream) + (each.per_request if waited < 1.0 else 1.0)
            if load > lowest or (load == lowest and waited <= longest) or each.backend in exclude:
                continue
            if waited < 1.0 and each.record.rejections(is_stream).are_unusual():
                highest = highest or max([self._load(other, is_stream) + other.per_request for other in candidates])
                load = REJECTING_LOAD * highest
            load *= each.record.handicap(each.advantage, now)
            if load < lowest or (load == lowest and waited > longest):
                best, lowest, longest = each, load, waited
        return best

    def _load(self, candidate: _Candidate, with_streams: bool) -> float:
        """Return the load without the new request."""
        count = self._loads.total(candidate.slot)
        streams = self._loads.streams
        if count and streams is not None and not with_streams:
            count -= streams.total(candidate.slot)
        return count * candidate.per_request
