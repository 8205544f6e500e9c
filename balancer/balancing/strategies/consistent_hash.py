"""The strategy `consistent_hash`: requests with the same key go to the same backend.

This is weighted rendezvous hashing. For each key, every backend gets a number that depends only on the key, the backend
and its weight. The backend with the lowest number is picked. So a change of the pool moves only a few keys: the keys of
removed backends, and keys that go to new backends or to backends with more weight. All workers, all balancers and all
versions of Python compute the same numbers.

By default, load moves no key. With a `balance_factor`, a busy backend is skipped, and the request goes to the next-best
backend for its key. A backend is busy if it has that percentage of its share of the requests in flight (Mirrokni,
Thorup and Zadimoghaddam: Consistent Hashing with Bounded Loads).
"""

import math
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, ClassVar

from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.load_reader import LoadReader, counts

if TYPE_CHECKING:
    from random import Random

FEW = 8
"""A backend with fewer than this many requests in flight is never busy, even if it has more than its share. So a
popular key stays at one backend while there is little traffic. Common application servers can handle at least this many
requests at once.
"""
KNOWN_MAX = 4096
"""The first choice is cached for this many keys, until the backends change. Most pools have some popular keys."""
KEYS = 2**26
"""Each key is a number below KEYS. So the product of a key and a backend's hash (`_place`) has 27 exact binary digits
after the point. All machines compute the same product, because IEEE 754 defines these digits.
"""


@lru_cache(maxsize=16384)  # so that a rebuild computes no hash for backends that stay
def _place(identity: bytes) -> float:
    return int.from_bytes(blake2b(identity, digest_size=8).digest(), "big") / 2**64


class TunnelKey(bytes):
    """The key of a tunnel. Load never moves it, because a tunnel would stay at the wrong backend for hours."""

    __slots__ = ()


class ConsistentHash:
    """The strategy object. A pick is O(1) for a known key, and O(n) otherwise. While the chosen backend is busy,
    counting the requests in flight adds O(n * workers).
    """

    __slots__ = ("_backends", "_factor", "_known", "_loads", "_places", "_reader", "_scale", "_weights", "_whole")

    name: ClassVar[str] = "consistent_hash"
    description: ClassVar[str] = "the shares are parts of all keys"
    honours_weights: ClassVar[bool] = True
    rotates: ClassVar[bool] = False

    @staticmethod
    def create(loads: LoadTable, rng: Random) -> ConsistentHash:
        return ConsistentHash(loads)

    def __init__(self, loads: LoadTable, *, balance_factor: int | None = None) -> None:
        self._loads = loads
        self._factor = math.inf if balance_factor is None else balance_factor / 100
        self._backends: list[BackendState] = []
        self._known: dict[int, BackendState] = {}  # the first choice for some keys
        self._places: list[float] = []
        self._weights: list[int] | None = None  # None if all weights are equal
        self._whole = 0  # the sum of the weights
        self._scale = 1.0  # the pool multiplies weights by this number while a backend starts slowly
        self._reader = LoadReader(loads, ())

    @property
    def spreads(self) -> bool:
        return self._factor < math.inf

    def pins(self, key: bytes | None) -> bool:
        """Whether `key` stays at its backend under any load."""
        return not self.spreads or isinstance(key, TunnelKey)

    def rebuild(self, eligible: Sequence[BackendState], weights: Sequence[int]) -> None:
        # The order breaks ties between equal numbers, so it must not depend on the order in the file.
        entries = sorted(
            ((_place(backend.identity), backend, weight) for backend, weight in zip(eligible, weights, strict=True)),
            key=lambda entry: (entry[0], entry[1].identity),
        )
        self._known.clear()
        self._places = [place for place, _, _ in entries]
        self._backends = [backend for _, backend, _ in entries]
        given = [weight for _, _, weight in entries]
        self._weights = given if len(set(given)) > 1 else None
        self._whole = sum(given)
        self._scale = max((weight / backend.weight for _, backend, weight in entries if backend.weight), default=1.0)
        self._reader = LoadReader(self._loads, sorted(backend.slot for backend in self._backends))

    def pick(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """Return the backend for `key`. Without a key, each backend gets its share at random."""
        backends = self._backends
        if not backends:
            return None
        number = int.from_bytes(blake2b(key, digest_size=4).digest(), "big") % KEYS if key else int(rng.random() * KEYS)
        first = self._known.get(number)
        if first is None:
            times = self._times(number)
            first = backends[times.index(min(times))]
            if len(self._known) >= KNOWN_MAX:
                self._known.clear()
            self._known[number] = first
        if first not in exclude and (self.pins(key) or not self._is_busy(first)):
            return first
        times = self._times(number)
        order = [backends[place] for place in sorted(range(len(times)), key=times.__getitem__)]
        left = [backend for backend in order if backend not in exclude]
        if self.pins(key) or not left:
            return left[0] if left else None
        return next((backend for backend in left if not self._is_busy(backend)), left[0])

    def attracting(self, key: bytes, backends: Iterable[BackendState]) -> list[BackendState]:
        """Return those of the `backends`, which are not eligible now, that would get this key. O(n)."""
        number = int.from_bytes(blake2b(key, digest_size=4).digest(), "big") % KEYS
        best, found = min(self._times(number), default=math.inf), []
        for backend in backends:
            place = _place(backend.identity)
            time = number * place % 1.0 if self._weights is None else _time(number, place, backend.weight * self._scale)
            if time < best:
                found.append(backend)
        return found

    def _times(self, number: int) -> list[float]:
        """Return a pseudo-random "time" for each backend and this key. The backend with the lowest time is picked. The
        times have an exponential distribution with the weight as rate, so each backend gets its share of the keys.
        """
        if self._weights is None:  # with equal weights, the order is the same without the logarithm
            return [number * place % 1.0 for place in self._places]
        return [_time(number, place, weight) for place, weight in zip(self._places, self._weights, strict=True)]

    def _is_busy(self, backend: BackendState) -> bool:
        """Whether one more request would give this backend more than its allowed share of all requests in flight."""
        load = self._loads.total(backend.slot)
        if load < FEW:
            return False
        reader = self._reader
        total = sum(sum(counts(reading)) for reading in (reader.own(), *reader.others()))
        weight = 1 if self._weights is None else self._weights[self._backends.index(backend)]
        whole = len(self._backends) if self._weights is None else self._whole
        return load >= self._factor * (total + 1) * weight / whole


def _time(number: int, place: float, weight: float) -> float:
    return -math.log(1.0 - number * place % 1.0) / weight
