"""Decides in a worker whether a sticky session stays at its backend, waits for it, or moves. No I/O.

Another backend would end a session's login. So a session gets the errors of its own backend, its *home*, and waits out
a restart of it. The supervisor decides when a failing home loses all its sessions (`health.pool_sessions`).
"""

from collections.abc import Sequence
from enum import Enum

from balancer.balancing.backend import BackendState
from balancer.balancing.pool import PoolState
from balancer.config import model


class Course(Enum):
    """What a request does after a failed attempt."""

    STAY = "stay"  # the client gets the failure
    WAIT = "wait"  # for a restart of the home; the session moves only if that takes too long
    MOVE = "move"  # the usual rules for retries apply


def serves_sessions(state: PoolState, backend: BackendState) -> bool:
    """A silent backend does, because silence is usual with long polling. So does a backup that is no longer needed,
    so that its sessions do not move twice.
    """
    return backend.reserve or backend.keeps_sessions or (backend.weight > 0 and state.is_in_use(backend))


def _holds_sessions(state: PoolState, backend: BackendState) -> bool:
    """Whether its sessions also stay if it fails their requests."""
    return backend.keeps_sessions if backend.doubtful else serves_sessions(state, backend)


def takes_session(state: PoolState, backend: BackendState, home: BackendState | None) -> bool:
    """Whether a client whose cookie names `home` stays at `backend`, which has answered it."""
    if home is None:  # a backup that only helps out would keep the session for good
        return not backend.reserve
    if home is backend or home.outage.is_on() or not _holds_sessions(state, home):
        return True
    return not home.backoff_until and state.is_full(home)


class SessionRules:
    """The rules of one pool. Without `sticky`, no request has a home. `homes` are those that a request's codes name."""

    __slots__ = ("_by_address", "_by_header", "_is_sticky", "_retries_elsewhere", "_state")

    def __init__(self, sticky: model.Sticky | None, state: PoolState) -> None:
        self._state = state
        self._is_sticky = sticky is not None
        self._by_address = sticky is not None and not sticky.has_codes
        self._by_header = sticky is not None and sticky.header is not None
        self._retries_elsewhere = sticky is not None and sticky.retries_elsewhere and not self._by_header

    def home_among(self, homes: Sequence[BackendState]) -> BackendState | None:
        for home in homes:
            if serves_sessions(self._state, home):
                return home
        return None

    def absent_among(self, homes: Sequence[BackendState]) -> BackendState | None:
        """Return a home that has just left the pool, and may return."""
        for home in homes:
            if home in self._state.absent:
                return home
        return None

    def is_bound_to(self, backend: BackendState | None, homes: Sequence[BackendState]) -> bool:
        """Whether the session cannot leave a full `backend`. After a 404, an MCP client must begin a new one."""
        if self._is_sticky and self._state.limiter.windows:  # a move would cost the login, and the others are busy
            return True
        return self._by_header and backend in homes and len(self._state.backends) > 1

    def is_at_stake(
        self, backend: BackendState, homes: Sequence[BackendState], *, is_http: bool, in_split: bool = False
    ) -> bool:
        """Whether `backend` has the request's session, and another backend or pool could take that over."""
        is_home = is_http if self._by_address else backend in homes
        has_others = in_split or len(self._state.backends) > 1
        return is_home and has_others and _holds_sessions(self._state, backend)

    def after_failure(self, home: BackendState | None, *, arrived: bool = True, may_restart: bool = False) -> Course:
        """`home` has failed, with the session at stake. `may_restart`: the failure looks like a restart."""
        if home is None or (arrived and self._retries_elsewhere):
            return Course.MOVE
        return Course.WAIT if may_restart else Course.STAY
