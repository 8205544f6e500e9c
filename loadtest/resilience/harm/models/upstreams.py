"""The backends as a model sees them, and the strategies that both peers have."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from hashlib import blake2s
from random import Random

from loadtest.resilience.harm.site import Server

_DRAWS_MAX = 20  # of a hash or a random choice; then round robin finds the few usable backends


@dataclass(slots=True, eq=False)
class Upstream:
    name: str
    server: Server
    weight: int
    limit: float
    in_flight: int = 0


type Usable = Callable[[Upstream], bool]


class Tier:
    """Backends that serve together: the regular ones, the backups, or the fallback pool."""

    def __init__(self, upstreams: Sequence[Upstream], rng: Random) -> None:
        self.upstreams = upstreams
        self._rng = rng
        turns = [((turn + 0.5) / each.weight, each) for each in upstreams for turn in range(each.weight)]
        self._wheel = [each for _, each in sorted(turns, key=lambda turn: turn[0])]
        self._cursor = -1

    def pick(self, strategy: str, client: bytes, usable: Usable) -> Upstream | None:
        if strategy in ("least_connections", "adaptive"):
            return self._least_busy(usable)
        if strategy in ("consistent_hash", "random"):
            return self._by_hash(client if strategy == "consistent_hash" else self._rng.randbytes(8), usable)
        return self._next(usable)

    def _next(self, usable: Usable) -> Upstream | None:
        for _ in self._wheel:
            self._cursor = (self._cursor + 1) % len(self._wheel)
            if usable(self._wheel[self._cursor]):
                return self._wheel[self._cursor]
        return None

    def _least_busy(self, usable: Usable) -> Upstream | None:
        least = min((each.in_flight / each.weight for each in self.upstreams if usable(each)), default=None)
        return self._next(lambda each: each.in_flight / each.weight == least and usable(each))

    def _by_hash(self, key: bytes, usable: Usable) -> Upstream | None:
        """As with a ring, only the keys of unusable backends move."""
        for _ in range(_DRAWS_MAX):
            key = blake2s(key, digest_size=8).digest()
            upstream = self._wheel[int.from_bytes(key) % len(self._wheel)]
            if usable(upstream):
                return upstream
        return self._next(usable)
