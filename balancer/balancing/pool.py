"""A pool: its backends, the selection of eligible ones, and its strategy."""

import math
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from balancer import errors
from balancer.balancing.backend import BackendState, LoadTable
from balancer.balancing.overload.limiter import Limiter
from balancer.balancing.overload.window import FLOOR
from balancer.balancing.room import Room
from balancer.balancing.strategies.abandoned import AbandonedRequests
from balancer.balancing.strategies.adaptive import Adaptive
from balancer.balancing.strategies.consistent_hash import ConsistentHash
from balancer.balancing.strategies.default_rotation import DefaultRotation
from balancer.balancing.strategies.first import First
from balancer.balancing.strategies.least_connections import LeastConnections
from balancer.balancing.strategies.random_choice import RandomChoice
from balancer.balancing.strategies.response_times import ResponseTimes
from balancer.balancing.strategies.strategy import NamedStrategy, Strategy, finished_of
from balancer.balancing.strategies.weighted import Weighted
from balancer.balancing.strategies.weighted_random import WeightedRandom
from balancer.balancing.unary_methods import UnaryMethods
from balancer.balancing.waiters import Waiters
from balancer.config import model
from balancer.config.model import StrategyName
from balancer.health.outage import Outage
from balancer.health.recent_failures import RecentFailures
from balancer.health.slow_start import lifted

if TYPE_CHECKING:
    from random import Random

# When a pick has hit this many full backends, it stops trying, and lists all backends that have room.
FULL_MET_MAX: Final = 4
# Weights are integers. During a slow start, all weights are multiplied by this number. So even a backend with weight 1
# can get a twentieth of its normal share.
SHARE_STEPS: Final = 20


def _by_name(*classes: type[NamedStrategy]) -> dict[str, type[NamedStrategy]]:
    """Raises TypeError unless the classes agree with the names in the configuration, which cannot import them."""
    found = {each.name: each for each in classes}
    for known in model.STRATEGY_NAMES:
        if known not in found:
            raise TypeError(f"the strategy {known} has no class; add it to STRATEGIES in balancer/balancing/pool.py")
    for name, each in found.items():
        if name not in model.STRATEGY_NAMES or each.honours_weights == (name in model.IGNORE_WEIGHTS):
            names = "_HonoursWeights" if each.honours_weights else "_IgnoresWeights"
            raise TypeError(f"the strategy {name} must be listed in {names} of balancer/config/model/pools.py")
    return found


STRATEGIES: Final = _by_name(
    DefaultRotation,
    RandomChoice,
    Weighted,
    WeightedRandom,
    LeastConnections,
    Adaptive,
    ConsistentHash,
    First,
)


def make_strategy(name: StrategyName, loads: LoadTable, rng: Random) -> Strategy:
    return STRATEGIES[name].create(loads, rng)


def strategy_of(pool: model.Pool, loads: LoadTable, rng: Random) -> Strategy:
    """Create the strategy of a pool. With `sticky: address`, the address of a client alone determines its backend."""
    if _by_address(pool) or pool.strategy == "consistent_hash":
        return ConsistentHash(loads, balance_factor=pool.hash_balance_factor)
    return make_strategy(pool.strategy, loads, rng)


def same_strategy(before: model.Pool, after: model.Pool) -> bool:
    """Whether two configurations of a pool have the same strategy. If so, the strategy object stays in use."""
    if before.hash_balance_factor != after.hash_balance_factor:
        return False
    return (before.strategy, _by_address(before)) == (after.strategy, _by_address(after))


def times_of(strategy: Strategy) -> ResponseTimes | None:
    """Return the object to which the caller must report each attempt, or None if the strategy ignores times."""
    return strategy.times if isinstance(strategy, Adaptive) else None


def _by_address(pool: model.Pool) -> bool:
    return pool.sticky is not None and pool.sticky.by == "address"


class Pick(Protocol):
    """The signature of `PoolState.pick` and `Strategy.pick`."""

    def __call__(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """Return the backend for one attempt, or None."""


class PoolState:
    """A named group of backends with its strategy. Not thread-safe.

    `pick` returns the backend for one attempt. If it returns None, `explain` returns the reason. While no eligible
    backend has a limit or a slow start, `pick` is the method of the strategy itself. A wrapper would make a pick 50 %
    slower.

    If a backend has a `max_connections`, then `pick`, `pick_reserve` and `claim` count the attempt in `loads`, and the
    caller must start this attempt or call `release`. If a backend has no limit, the attempt counts itself.

    - `limiter`: finds a limit while the pool is overloaded. `is_limited` says whether this limit is on. Backends are
      then full when their places are taken, and the caller takes the place.
    - `absent`: placeholders for backends that have just left, and whose sessions wait in case they return.
    - `on_finished`: the method `finished` of the strategy, if it has one.
    - `trials`: backends that wait for a trial request, each with the time from which any request may be the trial.
    - `overloaded`: the backends have no room for further traffic, so no protection moves traffic (see `headroom`).
    - `down`: no backend is usable. `outage` also covers the time in which all refuse connections.
    - `doubtful`: backends that are eligible only because too few are usable.
    - `recent_failures`: which backends and URLs have just failed. `broken_urls` is its table, for fast code.
    - `is_awake`: the periodic work of the worker visits this pool. Whoever gives the pool work calls `wake` first.
    - `is_pair`: two backends are usable. With only two, `latency_outliers` needs more evidence.
    - `is_ordered`: the eligible backends serve in the order of the file, by `strategy: first` or `ordered_backups`.
    - `places`: the sum of the limits of the eligible backends.
    - `backoff_until`: if Retry-After has paused all eligible backends, the time when the first pause ends. Otherwise 0.
    """

    __slots__ = (
        "_limited",
        "_limits",
        "_on_wake",
        "_orders_backups",
        "_pick",
        "_room",
        "_silent",
        "abandoned",
        "absent",
        "backends",
        "backoff_until",
        "broken_urls",
        "doubtful",
        "down",
        "eligible",
        "is_awake",
        "is_limited",
        "is_ordered",
        "is_pair",
        "is_sticky",
        "limiter",
        "loads",
        "name",
        "on_finished",
        "outage",
        "overloaded",
        "pick",
        "places",
        "recent_failures",
        "strategy",
        "trials",
        "unary_methods",
        "waiters",
        "was_emptied",
    )

    pick: Pick
    _pick: Pick

    def __init__(self, name: str, strategy: Strategy, backends: Sequence[BackendState], loads: LoadTable) -> None:
        self.name = name
        self.strategy = strategy
        self.backends = tuple(backends)
        self.absent: list[BackendState] = []
        self.loads = loads
        self.abandoned = None if loads.abandoned is None else AbandonedRequests(loads.abandoned.own)
        self.is_sticky = False
        self._orders_backups = False
        self.on_finished = finished_of(strategy)
        self.down = False
        self.was_emptied = False  # a source such as Docker also removes a server that only restarts
        self.is_awake = True
        self._on_wake: Callable[[PoolState], None] | None = None
        self.outage = Outage()
        self.overloaded = False
        self.limiter = Limiter()
        self.waiters = Waiters(self.limiter)
        self.trials: dict[BackendState, float] = {}
        self.unary_methods = UnaryMethods()
        self.recent_failures: RecentFailures[BackendState] = RecentFailures(BackendState.answers)
        self.broken_urls = self.recent_failures.broken_urls
        self.rebuild()

    def sleep(self, on_wake: Callable[[PoolState], None]) -> None:
        self.is_awake = False
        self._on_wake = on_wake

    def wake(self) -> None:
        if not self.is_awake and self._on_wake is not None:
            self.is_awake = True
            self._on_wake(self)

    def replace(self, backends: Sequence[BackendState], strategy: Strategy) -> None:
        """From now on, pick only among `backends`, and with `strategy`. O(n log n)."""
        self.was_emptied = not backends and (self.was_emptied or bool(self.backends))
        self.backends = tuple(backends)
        self.strategy = strategy
        self.on_finished = finished_of(strategy)
        members = set(backends)
        self.trials = {backend: time for backend, time in self.trials.items() if backend in members}
        self.recent_failures.keep(members)
        self.rebuild()

    def begin_absence(self, backend: BackendState) -> BackendState:
        """Call this right after `replace` has removed `backend`. Returns the argument for `end_absence`."""
        placeholder = backend.placeholder()
        self.absent.append(placeholder)
        return placeholder

    def end_absence(self, placeholder: BackendState) -> None:
        self.absent.remove(placeholder)

    def rebuild(self) -> None:
        """Determine the eligible backends and their weights. Call this when the standing, weight, limit, silence or
        backoff of a backend changed. O(n log n).
        """
        if self.abandoned is not None:
            self.abandoned.keep(self.backends)
        usable = tuple(each for each in self.backends if self.is_in_use(each) and each.weight > 0)
        self.eligible = self._in_use(usable)
        self._silent = {backend for backend in usable if backend.silent}.difference(self.eligible)
        self.backoff_until = min([backend.backoff_until for backend in self.eligible], default=0.0)
        self.is_pair = len(usable) == 2
        self.doubtful = frozenset(backend for backend in self.eligible if backend.doubtful)
        is_uneven = self._set_portions()
        scaled = is_uneven and self.strategy.honours_weights
        weights = [
            max(round(backend.weight * SHARE_STEPS * backend.portion), 1) if scaled else backend.weight
            for backend in self.eligible
        ]
        if self._orders_backups and any(each.backup for each in self.eligible):
            self._use_backups_in_order()
        else:
            self.is_ordered = isinstance(self.strategy, First)
            self.strategy.rebuild(self.eligible, weights)
            skips_some = is_uneven and not scaled and not self.is_ordered
            self._pick = self._pick_by_share if skips_some else self.strategy.pick
        self.apply_limits()

    def _use_backups_in_order(self) -> None:
        self.is_ordered = True
        backups = [each for each in self.eligible if each.backup]
        with_sessions = [each for each in self.eligible if not each.backup]
        homes = [backups[0], *with_sessions]  # a hash is also asked directly, for the home of a client
        self.strategy.rebuild(homes, [each.weight for each in homes])
        in_order = First()
        in_order.rebuild(backups + with_sessions, [])
        self._pick = in_order.pick

    def set_ordered_backups(self, are_ordered: bool) -> None:
        if are_ordered != self._orders_backups:
            self._orders_backups = are_ordered
            self.rebuild()

    def apply_limits(self) -> None:
        """Call this when the limit of `limiter` has changed. O(n)."""
        self.is_limited = self.limiter.places is not None
        self._limits: dict[BackendState, int] = {}  # those of `limiter`
        if self.limiter.windows:
            self._limits = {each: self.limiter.windows.get(each, FLOOR) for each in self.backends}
        elif self.is_limited and self.eligible:
            weights = [each.weight * each.portion for each in self.eligible]
            unit = self.limiter.limit * len(weights) / max(sum(weights), 1e-9)
            self._limits = {each: max(round(unit * one), 1) for each, one in zip(self.eligible, weights, strict=True)}
        self._limited = tuple(
            each for each in self.eligible if self.is_limited or each.max_connections is not None or each.backoff_until
        )
        self.places = sum([self._limit(backend) for backend in self._limited])
        self._room: Room | None = None  # created by the first pick that needs it
        if not self._limited:
            self.pick = self._pick
        elif self._uses_one_backup():
            self.pick = self._pick_only_first
        else:
            self.pick = self._pick_below_limits

    def _uses_one_backup(self) -> bool:
        """A full backup passes nothing to the next one, because only one server of a database may get writes."""
        return self.is_ordered and any(each.backup for each in self.eligible)

    def _set_portions(self) -> bool:
        """Return whether they differ. The largest is 1, so backends that start together get their whole load."""
        for backend in self.eligible:
            backend.start_is_cut = backend.starting and (backend.start_is_cut or self.overloaded)
        ramps = lifted([each.share if each.starting and not each.start_is_cut else 1.0 for each in self.eligible])
        shares = [ramp if each.starting else each.share for each, ramp in zip(self.eligible, ramps, strict=True)]
        top = max(shares, default=1.0)
        for backend, share in zip(self.eligible, shares, strict=True):
            backend.portion = 1.0 if self.overloaded else share / top
        return not self.overloaded and min(shares, default=1.0) < top

    def hold_back(self, silent: set[BackendState], *, overloaded: bool) -> bool:
        """Set the silent backends, which get only trials, and `overloaded`. Return whether this was news. O(n)."""
        changed = [backend for backend in self.backends if backend.silent != (backend in silent)]
        if not changed and overloaded == self.overloaded:
            return False
        for backend in changed:
            backend.silent = not backend.silent
        self.overloaded = overloaded
        self.rebuild()
        return True

    def set_down(self, down: bool, now: float) -> None:
        if down:
            self.outage.note(now, was_down=self.down)
        elif self.down:
            self.outage.end()
        self.down = down

    def offer_trial(self, backend: BackendState, now: float, patience: float | None) -> None:
        """`patience` is as in `Standing.trial_patience`."""
        self.trials[backend] = math.inf if patience is None else min(now + patience, self.trials.get(backend, math.inf))

    def withdraw_trial(self, backend: BackendState) -> None:
        self.trials.pop(backend, None)

    def _in_use(self, usable: tuple[BackendState, ...]) -> tuple[BackendState, ...]:
        """Return the backends that the strategy may pick. The list includes backends that Retry-After has paused; they
        count as full.
        """
        awake = tuple(backend for backend in usable if not backend.backoff_until)
        if usable and not awake:
            return tuple(each for each in self.backends if each.reserve and not each.backoff_until) or usable
        # Silent backends and backends paused by Retry-After keep their sessions. Silence is usual with long polling.
        if isinstance(self.strategy, ConsistentHash) and not self.strategy.spreads:
            in_grace = [each for each in self.backends if each.is_in_grace() and not self.is_in_use(each)]
            terminating = [each for each in self.backends if each.is_terminating()]
            return (*usable, *in_grace, *terminating)
        if self.overloaded:
            return awake
        return tuple(backend for backend in awake if not backend.silent) or awake

    def free(self) -> list[BackendState]:
        """Return the backends in use that have room. Silent backends are included, so that all workers get the same
        list.
        """
        free = self._limited_with_room()
        if len(self._limited) < len(self.eligible):
            free += [each for each in self.eligible if each.max_connections is None and not each.backoff_until]
        return free + [backend for backend in self._silent if not self.is_full(backend)] if self._silent else free

    def _limited_with_room(self) -> list[BackendState]:
        if self._room is None:
            places = self.limiter.places
            counts = self.loads if places is None else places.table
            self._room = Room(counts, [(backend, self._limit(backend)) for backend in self._limited])
        return self._room.free()

    def may_have_backlog(self) -> bool:
        """Whether a pool without a usable backend may only be working for clients that have left. O(n)."""
        return bool(self.limiter.windows) and any(each.check_timed_out for each in self.backends)

    def pick_reserve(self, *, exclude: Collection[BackendState], rng: Random) -> BackendState | None:
        """Choose a backup for a request that has failed at all other backends. The backup must be usable and have
        room. Returns None if there is no such backup. O(n).
        """
        return self._draw(self._reserves(exclude), rng, in_order=self.is_ordered or self._orders_backups)

    def _reserves(self, exclude: Collection[BackendState]) -> list[BackendState]:
        backups = [each for each in self.backends if each.reserve and each not in exclude]
        return backups[:1] if self.is_ordered or self._orders_backups else backups

    def has_ordered_reserve(self, *, exclude: Collection[BackendState]) -> bool:
        """Whether a request may wait for a full backup, because the next one will not help out. O(n)."""
        return (self.is_ordered or self._orders_backups) and bool(self._reserves(exclude))

    def pick_for_copy(
        self, *, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """Choose the backend for the copy of a late request. O(n).

        A copy does not advance the round-robin order. Otherwise, with two backends, every pick of the fast backend
        would go to a copy, and every new request would go to the slow backend.
        """
        if self.strategy.rotates:
            return self.pick_at_random(exclude=exclude, rng=rng)
        return self.pick(now=now, key=key, exclude=exclude, rng=rng)

    def pick_past_limit(
        self, *, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """Choose a backend for a request to which the limit of `limiter` does not apply. O(n)."""
        resting = [each for each in self.eligible if each.backoff_until]
        return self._pick(now=now, key=key, exclude={*exclude, *resting}, rng=rng)

    def note_abandoned(self, backend: BackendState, waited: float, now: float) -> None:
        """A client has left after `waited` seconds, in which its backend has answered nothing."""
        if self.abandoned is not None and isinstance(self.strategy, LeastConnections) and backend in self.eligible:
            self.abandoned.add(backend, waited, now)

    def set_sticky(self, is_sticky: bool) -> None:
        self.is_sticky = is_sticky

    def pick_at_random(self, *, exclude: Collection[BackendState], rng: Random) -> BackendState | None:
        return self._draw([each for each in self.eligible if each not in exclude], rng, in_order=self.is_ordered)

    def _draw(self, backends: list[BackendState], rng: Random, *, in_order: bool) -> BackendState | None:
        """Choose one of the `backends` that has room: the first one, or one at random and by weight."""
        free = [each for each in backends if not self.is_full(each)]
        while free:
            backend = free[0] if in_order else rng.choices(free, [each.weight for each in free])[0]
            if self.claim(backend, rng):
                return backend
            free.remove(backend)
        return None

    def has_free_reserve(self, *, exclude: Collection[BackendState]) -> bool:
        """Whether `pick_reserve` would return a backup now. O(n)."""
        return any(not self.is_full(each) for each in self._reserves(exclude))

    def has_free(self, *, exclude: Collection[BackendState]) -> bool:
        """Whether `pick` would return a backend now. Unlike a pick, this does not change which backend is next. O(n).

        Another worker can still fill the backend before the pick.
        """
        if self._uses_one_backup():
            backups = [each for each in self.eligible if each.backup and each not in exclude]
            if backups:
                return not self.is_full(backups[0])
        return any(each not in exclude and not self.is_full(each) for each in self.eligible)

    def is_in_use(self, backend: BackendState) -> bool:
        return backend.eligible or (self.overloaded and backend.overflow)

    def serves_alone(self, backend: BackendState) -> bool:
        """Whether the others only stand by, so that its ejection would move all traffic."""
        if self.is_ordered:
            return len(self.backends) > 1 and bool(self.eligible) and self.eligible[0] is backend
        is_last = len(self.eligible) == 1 and self.eligible[0] is backend
        return is_last and any(each.reserve for each in self.backends)

    def explain(self, now: float) -> errors.Outcome:
        """Return the reason why `pick` found no backend: POOL_FULL, POOL_DOWN or POOL_EMPTY."""
        if self.eligible:
            return errors.POOL_FULL
        return errors.POOL_DOWN if self.down else errors.POOL_EMPTY

    def _pick_by_share(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        """Pick with a strategy that ignores weights. A backend in slow start is skipped for some requests."""
        left_out = exclude
        for _ in range(FULL_MET_MAX):
            backend = self.strategy.pick(now=now, key=key, exclude=left_out, rng=rng)
            if backend is None:
                break
            if backend.portion >= 1.0 or rng.random() < backend.portion:
                return backend
            left_out = {backend, *left_out}
        return self.strategy.pick(now=now, key=key, exclude=exclude, rng=rng)

    def _pick_only_first(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        backend = self._pick(now=now, key=key, exclude=exclude, rng=rng)
        return backend if backend is not None and self.claim(backend, rng) else None

    def _pick_below_limits(
        self, now: float, key: bytes | None, exclude: Collection[BackendState], rng: Random
    ) -> BackendState | None:
        left_out = exclude
        for _ in range(FULL_MET_MAX):
            backend = self._pick(now=now, key=key, exclude=left_out, rng=rng)
            if backend is None or self.claim(backend, rng):
                return backend
            left_out = {backend, *left_out}
        free = self._limited_with_room()
        # If all eligible backends have a limit, the next backend must be in `free`.
        if len(self._limited) == len(self.eligible):
            others = [backend for backend in free if backend not in exclude]
            # With at most one free backend, skip the strategy. This is the usual case while requests wait.
            if len(others) < 2:
                return others[0] if others and self.claim(others[0], rng) else None
        left_out = {*left_out, *set(self._limited).difference(free)}
        while True:  # another worker may have just filled the backend that had room
            backend = self._pick(now=now, key=key, exclude=left_out, rng=rng)
            if backend is None or self.claim(backend, rng):
                return backend
            left_out = {backend, *left_out}

    def _limit(self, backend: BackendState) -> int:
        return 0 if backend.backoff_until else backend.max_connections or self._limits.get(backend, 0)

    def claim(self, backend: BackendState, rng: Random) -> bool:
        """Reserve room at the backend for an attempt that starts now. Returns False if the backend is full. O(workers).

        If the backend has a `max_connections`, this counts the attempt in `loads`.
        """
        if backend.max_connections is None:
            return not self.is_full(backend)
        return self.loads.claim(backend.slot, self._limit(backend), rng)

    def release(self, backend: BackendState) -> None:
        """Give back the room that `claim` or a pick has just reserved."""
        if backend.max_connections is not None:
            self.loads.own[backend.slot] -= 1

    def is_full(self, backend: BackendState) -> bool:
        """Whether a backend has reached its limit, or is paused by Retry-After. O(workers)."""
        if backend.max_connections is not None:
            return self.loads.total(backend.slot) >= self._limit(backend)
        places = self.limiter.places
        if places is not None and backend in self._limits:
            return places.table.total(backend.slot) >= self._limit(backend)
        return backend.backoff_until > 0

    def is_nearly_full(self, backend: BackendState) -> bool:
        """Whether a backend has room for at most one more request. O(workers)."""
        return backend.max_connections is not None and self.loads.total(backend.slot) + 1 >= self._limit(backend)
