"""The pools of a `split` by weights, as one worker sees them. `routing.shares` makes the choice.

A request with a sticky session stays in the session's pool, while that pool has a share and can serve it.

A pool that is known to have no usable backend is not chosen. If a chosen pool turns out to have none, the request
follows its chain of fallbacks: the other pools from the heaviest down, and then the fallback of the route.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from balancer.balancing.backend import BackendState
from balancer.config import model
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.pool_plan import Destination, PoolPlan
from balancer.proxy.upstream.queue_keys import client_of, key_text
from balancer.proxy.upstream.session_codes import SessionCodes
from balancer.proxy.upstream.split_pins import SplitPins
from balancer.routing.shares import at_point, for_key, next_point
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from random import Random


class PoolShares:
    """`destinations` has each serving pool of `action`, with the fallback of the route."""

    __slots__ = ("_by", "_chains", "_names", "_plain", "_point", "_sticky", "_weights", "pins")

    def __init__(
        self, action: model.SharesAction, destinations: Mapping[str, Destination], groups: Sequence[str]
    ) -> None:
        names = action.serving
        self._names = [name.encode() for name in names]
        self._weights = [float(action.weights[name]) for name in names]
        self._by = None if action.by is None else key_text(action.by, groups)
        self._plain = [destinations[name] for name in names]
        self._chains = [_chain(each, self._plain) for each in self._plain]
        self._point = -1.0  # drawn at the first request, so that workers and reloads do not all begin with one pool
        self._sticky: list[tuple[str, int, SessionCodes]] = []
        for place, name in enumerate(names):
            codes = _codes_of(destinations[name].pool)
            if codes is not None:
                self._sticky.append((name, place, codes))
        self.pins = SplitPins(action)

    def choose(self, head: RequestHead, values: Callable[[], RequestValues], rng: Random) -> Destination:
        destinations = self._chains
        weights = [self._weights[place] if _serves(each.pool, head) else 0.0 for place, each in enumerate(destinations)]
        if not any(weights):
            weights = self._weights
            destinations = self._plain
        homes = self._homes(head, weights) if self._sticky else []
        if len(homes) == 1:
            return destinations[homes[0]]
        if homes:
            weights = [weight if place in homes else 0.0 for place, weight in enumerate(weights)]
        key = b"" if self._by is None else client_of(self._by, values())
        if key:
            return destinations[for_key(key, self._names, weights)]
        self._point = rng.random() if self._point < 0 else next_point(self._point)
        return destinations[at_point(self._point, weights)]

    def _homes(self, head: RequestHead, weights: list[float]) -> list[int]:
        """Return the places of the pools that have a weight, and the request's session."""
        places = {pool: place for pool, place, codes in self._sticky if weights[place] and codes.find(head)}
        return [places[pool] for pool in self.pins.narrow(head, list(places))]


def _codes_of(pool: PoolPlan) -> SessionCodes | None:
    return None if pool.affinity is None else pool.affinity.codes


def _serves(pool: PoolPlan, head: RequestHead) -> bool:
    """A pool whose backends are all drained still serves the sessions that the drain keeps."""
    if pool.state.eligible:
        return True
    codes = _codes_of(pool)
    return codes is not None and any(_keeps_sessions(home) for _, home in codes.find(head))


def _keeps_sessions(home: BackendState) -> bool:
    """A grace ends only when another backend of the pool works. A drained pool has none, so the checks decide."""
    return home.is_in_grace() or (home.keeps_sessions and not home.fails_checks)


def _chain(first: Destination, every: list[Destination]) -> Destination:
    others = [each for each in every if each is not first]
    if not others:
        return first
    rest = others[-1].in_split(others[-1].fallback, passes_on=False, is_fallback=True)
    for each in reversed(others[:-1]):
        rest = each.in_split(rest, passes_on=True, is_fallback=True)
    return first.in_split(rest, passes_on=True, is_fallback=False)
