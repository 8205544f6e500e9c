"""The two versions of a pool during a deployment. Only such a pool has `Versions`, so others have no extra cost.

Each visitor has a ticket from 0 to 99, and gets the new version if it is below the step's percentage. So a visitor
moves only forward, and all workers, pools and balancers agree without a table. A cookie carries the ticket.

If one version answers a GET with 404, the other may *lend* its response. This keeps pages whole that were loaded before
a move. It also tells a broken version from a scanner, which gets 404 from both.
"""

import re
from collections.abc import Sequence
from random import Random
from typing import Final

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.config.model.pools import Rollout
from balancer.protocols.http1.message import RequestHead
from balancer.telemetry import metrics
from balancer.telemetry.registry import Registry

TICKETS: Final = 100
_LENT_METHODS: Final = (b"GET", b"HEAD")
_FILE: Final = re.compile(rb"\.(?!html?$|php$|aspx?$|jsp$)\w{1,12}$", re.IGNORECASE)


class Side:
    """The backends of one version. `cache_key` keeps their responses apart from those of other versions."""

    def __init__(self, versions: Versions, cache_key: bytes, *, is_new: bool, is_lender: bool = False) -> None:
        self.cache_key = cache_key
        self.is_new = is_new
        self.is_lender = is_lender
        self._versions = versions
        self._members: Sequence[BackendState] = ()
        self._others: frozenset[BackendState] = frozenset()

    def has(self, backend: BackendState | None) -> bool:
        return backend is not None and self._versions.side_of(backend).is_new == self.is_new

    def is_on_trial(self, backend: BackendState | None) -> bool:
        """Whether `backend`, of either side, has a version that may still be rolled back."""
        return backend is not None and not self._versions.is_final and self._versions.side_of(backend).is_new

    def others(self) -> frozenset[BackendState]:
        members = self._versions.state.backends
        if members is not self._members:
            self._members = members
            self._others = frozenset(each for each in members if not self.has(each))
        return self._others

    def claim_lender(self, request: RequestHead, rng: Random) -> BackendState | None:
        """Reserve room at a backend of the other version. Visitors of the old version get no pages of the new one."""
        if self.is_lender or request.method not in _LENT_METHODS:
            return None
        if not self.is_new and not _is_file(request):
            return None
        state = self._versions.state
        lenders = [each for each in state.backends if each.name in self._versions.lenders and not self.has(each)]
        working = [each for each in lenders if not (each.fails_checks or each.doubtful or each.silent)]
        rng.shuffle(working)
        return next((each for each in working if state.claim(each, rng)), None)

    def lender(self) -> Side:
        other = self._versions.old if self.is_new else self._versions.new
        return Side(self._versions, other.cache_key, is_new=other.is_new, is_lender=True)

    def count(self, registry: Registry, route: str, request: RequestHead, status: int) -> None:
        """Count a first attempt, or that of a lender. `status` is 0 if the backend failed without a response."""
        if self.is_lender:
            if 0 < status < 400:
                self._add(registry, route, not self.is_new, "missing_file" if _is_file(request) else "missing_page")
                self._add(registry, route, self.is_new, "served")
        elif not status or status >= 500:
            self._add(registry, route, self.is_new, "failed")
        elif status < 400:
            self._add(registry, route, self.is_new, "served")
        elif status == 404 and request.method in _LENT_METHODS:
            return  # the lender's answer decides
        elif status != 429:
            self._add(registry, route, self.is_new, "rejected")

    def _add(self, registry: Registry, route: str, is_new: bool, result: str) -> None:
        version = "new" if is_new else "old"
        registry.cells(metrics.DEPLOYMENT_REQUESTS, self._versions.state.name, route, version, result)[0] += 1
        registry.touch("route", route)


class Versions:
    def __init__(self, rollout: Rollout, old_key: bytes, state: PoolState) -> None:
        self.state = state
        self.percent = rollout.percent
        self.is_final = rollout.is_final
        self.lenders = frozenset(rollout.lenders)
        self._new_names = frozenset(rollout.new)
        self.old = Side(self, old_key, is_new=False)
        self.new = Side(self, rollout.version.encode(), is_new=True)
        self._deck: list[int] = []

    def side_of(self, backend: BackendState) -> Side:
        return self.new if backend.name in self._new_names else self.old

    def side_for(self, ticket: int) -> Side:
        return self.new if ticket < self.percent else self.old

    def draw_ticket(self, rng: Random) -> int:
        """Each ticket comes once in 100 draws, so that a small share is exact."""
        if not self._deck:
            self._deck = rng.sample(range(TICKETS), TICKETS)
        return self._deck.pop()


def _is_file(request: RequestHead) -> bool:
    return _FILE.search(request.target.partition(b"?")[0]) is not None
