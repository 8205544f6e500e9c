"""The changes that a user wants to try, and the pool that results from them."""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from balancer.config import model
from balancer.config.schema.scalars import shown
from balancer.errors import BalancerError

NAMES_SHOWN: Final = 10


class WhatIfError(BalancerError):
    """The changes do not fit the pool, or the simulation would be too large. The message has the remedy."""


class WhatIf(msgspec.Struct, frozen=True, kw_only=True):
    """Backends are given by their name, or by a pattern such as `fast-*`. If several items match, the last one wins.

    - `rate`: the factor by which the request rate is multiplied.
    - `hedge` and `adaptive_concurrency`: None keeps the setting of the pool.
    """

    weights: tuple[tuple[str, int], ...] = ()
    max_connections: tuple[tuple[str, int | None], ...] = ()
    without: tuple[str, ...] = ()
    hedge: Literal["on", "off"] | float | None = None
    adaptive_concurrency: Literal["on", "off"] | None = None
    rate: float = 1.0

    def applied_to(self, pool: model.Pool) -> model.Pool:
        """Return the changed pool. Raises WhatIfError."""
        backends = {backend.name: backend for backend in pool.backends}
        names = list(backends)
        for pattern, weight in self.weights:
            backends |= {name: replace(backends[name], weight=weight) for name in _matching(pattern, names)}
        for pattern, limit in self.max_connections:
            backends |= {name: replace(backends[name], max_connections=limit) for name in _matching(pattern, names)}
        removed = {name for pattern in self.without for name in _matching(pattern, names)}
        left = tuple(backend for name, backend in backends.items() if name not in removed)
        if not any(backend.weight for backend in left):
            raise WhatIfError("no backend is left for the requests; keep one that has a weight above 0")
        if self.hedge not in (None, "off") and (pool.retry is None or pool.retry.attempts == 1):
            raise WhatIfError("--hedge needs a second attempt, but `retry` of the pool allows none")
        hedge = pool.hedge if self.hedge is None else None if self.hedge == "off" else self.hedge
        adaptive = pool.adaptive_concurrency if self.adaptive_concurrency is None else self.adaptive_concurrency == "on"
        changed = replace(pool, backends=left, hedge=hedge, adaptive_concurrency=adaptive)
        if self.adaptive_concurrency == "on" and not changed.finds_limit:
            raise WhatIfError("--adaptive-concurrency on needs a `queue_timeout`, and `--max-connections off`")
        return changed


def _matching(pattern: str, names: Sequence[str]) -> list[str]:
    found = [pattern] if pattern in names else [name for name in names if fnmatchcase(name, pattern)]
    if not found:
        raise WhatIfError(f"no backend has the name {shown(pattern)}; the backends are {listed(names)}")
    return found


def listed(names: Sequence[str]) -> str:
    """Return the first few of these names as text, for a message."""
    return ", ".join(map(shown, names[:NAMES_SHOWN])) + (" and others" if len(names) > NAMES_SHOWN else "")
