"""Describes the backends of a pool: their shares of new requests, and the backend to which a request is bound.

This module builds the pool as a worker does, but without requests in flight. A running daemon supplies the standings.
Without a daemon, all backends count as healthy.
"""

import heapq
import ipaddress
from collections.abc import Mapping, Sequence
from random import Random
from typing import Final, NamedTuple

from balancer.balancing.backend import Address, BackendState, LoadTable
from balancer.balancing.pool import STRATEGIES, PoolState, strategy_of
from balancer.balancing.sessions import SessionRules
from balancer.config import model
from balancer.config.model.sticky import SHARED_SECRET
from balancer.config.model.value_names import is_known
from balancer.diagnosis.explaining.explanation import BackendShare, PoolShares
from balancer.diagnosis.explaining.field_changes import NEW_ID
from balancer.errors import Outcome
from balancer.health.eligibility import Tally, rule, use_of
from balancer.health.standing import HealthState, Standing
from balancer.proxy.upstream.affinity import codes_of, key_getter
from balancer.proxy.upstream.session_codes import SessionCodes, share_sessions
from balancer.routing.restrictions import Restrictions
from balancer.routing.values import RequestValues, Text, unescaped
from balancer.telemetry.registry import Registry

BACKENDS_MAX: Final = 20  # an explanation lists at most this number of backends; `balancer status` lists all


class Running(NamedTuple):
    """What only a running daemon knows.

    `backends` has the addresses of each pool with their standings. `files` has the secrets of sticky sessions, by path.
    """

    backends: Mapping[str, Sequence[tuple[model.ResolvedBackend, Standing]]]
    files: Mapping[str, bytes]
    restrictions: Restrictions | None = None


class PoolBackends:
    """The backends of the pool with the settings `pool`. O(n log n)."""

    def __init__(self, pool: model.Pool, running: Running | None, all_pools: Sequence[model.Pool] = ()) -> None:
        self._all_pools = all_pools
        self.pool = pool
        self._running = running
        members = []
        for slot, (entry, standing) in enumerate(_as_in_file(pool) if running is None else running.backends[pool.name]):
            address = Address(*entry.address)
            members.append(BackendState(pool=pool.name, name=entry.name, address=address, slot=slot, host=entry.host))
            members[-1].apply(standing)
            members[-1].set_session_past(entry.session_past)
        loads = LoadTable([0] * len(members))
        self._state = PoolState(pool.name, strategy_of(pool, loads, Random(0)), members, loads)
        self._state.set_ordered_backups(pool.ordered_backups)
        self._state.down = any(backend.weight for backend in members)

    def unavailable(self, request: RequestValues) -> Outcome | None:
        """Return the reason why no backend can take the request, or None if one can."""
        if self._state.eligible or self._of_session(request) is not None:
            return None
        if self._running is None and self.pool.backends_from is not None:
            return None  # only the daemon knows the registered backends
        return self._state.explain(0.0)

    def has_session(self, request: RequestValues) -> bool:
        return bool(self._homes(request))

    def shares(self, request: RequestValues) -> PoolShares:
        """Return the backends with the largest shares. The backend to which the request is bound comes first."""
        pool, state = self.pool, self._state
        home, text = self._home(request)
        honours = state.strategy.honours_weights
        weights = {each: each.portion * (each.weight if honours else 1) for each in state.eligible}
        if state.is_ordered:
            weights = dict.fromkeys(state.eligible[:1], 1.0)
        whole = sum(weights.values()) or 1.0
        backups = {backend.name for backend in pool.backends if backend.backup}
        listed = heapq.nsmallest(
            BACKENDS_MAX, state.backends, key=lambda each: (each is not home, -weights.get(each, 0))
        )
        rows = [
            BackendShare(
                name=each.name,
                address=str(each.address) if each.address.port or each.address.path else each.host,
                weight=each.weight,
                share=round(weights.get(each, 0) / whole, 4),
                backup=each.name in backups,
            )
            for each in listed
        ]
        resolved = {each.name for each in state.backends}
        unresolved = [backend for backend in pool.backends if backend.name not in resolved]
        rows += [
            BackendShare(name=each.name, address=each.looked_up, weight=each.weight, share=0.0, state="unresolved")
            for each in unresolved[: BACKENDS_MAX - len(rows)]
        ]
        return PoolShares(
            name=pool.name,
            strategy=pool.strategy,
            text=text,
            backend=None if home is None else home.name,
            backends=tuple(rows),
            backends_total=len(state.backends) + len(unresolved),
        )

    def _home(self, request: RequestValues) -> tuple[BackendState | None, str]:
        """Return the backend to which the request is bound, or None, and a text about the choice."""
        pool = self.pool
        header = None if pool.sticky is None else pool.sticky.header
        carrier = "cookie" if header is None else f"field {header}"
        session = self._of_session(request)
        if session is not None:
            return session, f"the session {carrier} of the request names the backend"
        if not self._state.eligible:
            registered = self._running is None and pool.backends_from is not None
            return None, "only the daemon knows the registered backends" if registered else "no backend is in use"
        if pool.sticky is not None and pool.sticky.by == "address":
            return self._of_key("{client}", request, "sticky: the address of the client decides")
        home, text = None, STRATEGIES[pool.strategy].description
        if pool.strategy == "consistent_hash":
            is_strict = pool.hash_balance_factor is None or request.head.rare.upgrade
            unless = "" if is_strict else ", unless its backend is very busy"
            home, text = self._of_key(pool.hash_by, request, f"{pool.hash_by} decides{unless}")
        if pool.sticky is None:
            return home, text
        if self._running is not None:
            return home, f"{text}; the request has no {carrier} of a usable backend"
        may_have_session = request.field((header or "cookie").lower().encode("ascii"))
        return None if may_have_session else home, f"{text}; only the daemon can read a session {carrier}"

    def _of_key(self, source: str, request: RequestValues, text: str) -> tuple[BackendState | None, str]:
        key = Text(source, unescaped, known=is_known, getter_of=key_getter).fill(request)
        if not key or NEW_ID in key:
            return None, f"{source} is {'new for each' if key else 'empty for this'} request, so the choice is random"
        if self._running is None and not _has_only_addresses(self.pool):
            return None, f"{text}; only the daemon knows the addresses on which the choice depends"
        return self._state.strategy.pick(now=0.0, key=key, exclude=(), rng=Random(0)), text

    def _codes(self) -> SessionCodes | None:
        sticky = self.pool.sticky
        if self._running is None or sticky is None:
            return None
        secret = self._running.files.get(sticky.secret_file or SHARED_SECRET, b"")
        return codes_of(self.pool, self._state, secret, Registry())

    def _of_session(self, request: RequestValues) -> BackendState | None:
        return SessionRules(self.pool.sticky, self._state).home_among(self._homes(request))

    def _homes(self, request: RequestValues) -> list[BackendState]:
        codes = self._codes()
        if codes is None:
            return []
        group = (pool for pool in self._all_pools if pool.sticky and pool.sticky.group_of(pool.name) == codes.group)
        share_sessions(
            [codes, *(PoolBackends(pool, self._running)._codes() for pool in group if pool is not self.pool)]
        )
        return [home for _, home in codes.find(request.head)]


def _as_in_file(pool: model.Pool) -> list[tuple[model.ResolvedBackend, Standing]]:
    """Return the backends of the file, with their standings as if all were healthy. Host names are not looked up."""
    uses = [use_of(weight=backend.weight, drained=False, health=None, ejected=False) for backend in pool.backends]
    tally = Tally()
    for backend, use in zip(pool.backends, uses, strict=True):
        tally.add(use, backup=backend.backup)
    ruling = rule(tally, pool.panic_threshold)
    return [
        (
            model.ResolvedBackend(
                pool=pool.name, name=one.name, host=one.looked_up, address=(one.host, one.port, one.path), slot=slot
            ),
            Standing(slot, HealthState.UP, one.weight, drained=not ruling.admits(use, backup=one.backup)),
        )
        for slot, (one, use) in enumerate(zip(pool.backends, uses, strict=True))
    ]


def _has_only_addresses(pool: model.Pool) -> bool:
    """Whether the file has the addresses of all backends. This is false if a backend needs a DNS lookup, or if backends
    register themselves.
    """
    try:
        for backend in pool.backends:
            if not backend.path:
                ipaddress.ip_address(backend.host)
    except ValueError:
        return False
    return pool.backends_from is None
