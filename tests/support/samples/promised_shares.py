"""The shares that docs/concepts/balancing.md promises, as numbers, and the conditions in which tests measure them.

No backend fails in these conditions.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

STRATEGIES: dict[str, dict[str, Any]] = {
    "round_robin": {"strategy": "round_robin"},
    "random": {"strategy": "random"},
    "weighted": {"strategy": "weighted"},
    "weighted_random": {"strategy": "weighted_random"},
    "least_connections": {"strategy": "least_connections"},
    "consistent_hash": {"strategy": "consistent_hash", "hash_by": "{query.value}"},
    "sticky_cookie": {"sticky": "cookie"},
    "sticky_address": {"sticky": "address"},
}
"""The settings of a pool for each strategy, and for both kinds of sticky sessions with the default strategy."""
_WEIGHTED_FORMS = {"round_robin": "weighted", "random": "weighted_random"}
_BY_CHANCE = ("random", "weighted_random", "consistent_hash", "sticky_address")
"""These draw a backend for each request, or compute it from an address or a value."""

_EXACT = 0.01

STARTING = 0.1
"""A backend begins its slow start with this part of its weight."""


@dataclass(frozen=True, slots=True)
class State:
    """The backends of a pool and their weights. `backup`, `drained` and `starting` each name one of them, or none."""

    weights: Mapping[str, int]
    backup: str = ""
    drained: str = ""
    starting: str = ""


_EQUAL = State({"a": 1, "b": 1, "c": 1})
_UNEQUAL = State({"a": 5, "b": 1, "c": 1})

CONDITIONS: dict[str, tuple[State, ...]] = {
    "equal": (_EQUAL,),
    "weights": (_UNEQUAL,),
    "weight_0": (State({"a": 2, "b": 0, "c": 1}),),
    "live_weight": (_EQUAL, _UNEQUAL),
    "drained": (_UNEQUAL, State(_UNEQUAL.weights, drained="b")),
    "reload": (_UNEQUAL, State({"a": 5, "b": 1, "c": 1, "d": 3})),
    "slow_start": (_EQUAL, State({"a": 1, "b": 1, "c": 1, "d": 1}, starting="d")),
    "backup": (State({"a": 2, "b": 1, "c": 1}, backup="c"),),
}
"""The states of a pool. While it is in use, it changes from the first state to the second."""


def allowed_strategy(strategy: str, weights: Iterable[int | None]) -> str:
    """Return the strategy that a file with these weights must write in place of `strategy`."""
    return _WEIGHTED_FORMS.get(strategy, strategy) if len(set(filter(None, weights))) > 1 else strategy


def settings_for(settings: Mapping[str, Any], weights: Iterable[int]) -> dict[str, Any]:
    written = {"strategy": allowed_strategy(settings["strategy"], weights)} if "strategy" in settings else {}
    return {**settings, **written}


def promised(state: State) -> dict[str, float]:
    """Return the share of each backend in all requests."""
    weights: dict[str, float] = {}
    for name, weight in state.weights.items():
        used = 0 if name in (state.backup, state.drained) else weight
        weights[name] = used * (STARTING if name == state.starting else 1)
    return {name: weight / sum(weights.values()) for name, weight in weights.items()}


def slack(strategy: str, state: State, share: float, requests: int) -> float:
    """Return how far a measured share may be off, if so many requests were sent.

    By chance, a share is off by less than five standard deviations of the binomial distribution. Strategies without
    weights also draw how many requests a starting backend gets.
    """
    if not share:
        return 0.0
    draws = strategy in _BY_CHANCE
    chance = 5 * (share * (1 - share) / requests) ** 0.5 if draws else 0.0
    return _EXACT + chance
