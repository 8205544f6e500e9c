"""The wait of one request for a restart of all backends, or of its session's. No I/O.

Invariant: all waits of a request together end after the pool's `retry.wait`. Time for connecting does not count.

An upload that `buffer_requests: auto` held back when the outage began is the exception. A backend that stops gracefully
would have finished it, so it may wait for UPLOAD_WAIT.
"""

from typing import Final

from balancer.balancing.pool import PoolState
from balancer.errors import CONNECT_FAILED, CONNECT_TIMEOUT, NOT_CONNECTED, POOL_DOWN, POOL_EMPTY, Outcome
from balancer.health.outage import LONG, Outage

_NO_CONNECTION: Final = (CONNECT_FAILED, CONNECT_TIMEOUT, NOT_CONNECTED, POOL_DOWN)
UPLOAD_WAIT: Final = 60.0  # seconds; the longest `retry.wait`
# After a shorter delay than these seconds, the backend has most likely stopped before the request came.
HELD_BACK_MIN: Final = 0.25


class RestartWait:
    """`outage` is the one that the request has joined last. `limit` is the pool's `retry.wait`. `held_back` is the
    number of seconds for which `buffer_requests: auto` has delayed the request.
    """

    __slots__ = ("_is_ruled_out", "_least_limit", "_since", "_waited", "held_back", "outage")

    def __init__(self, outage: Outage) -> None:
        self.outage = outage
        self.held_back = 0.0
        self._least_limit = 0.0
        self._is_ruled_out = False
        self._waited = 0.0  # before `_since`
        self._since = 0.0

    @property
    def has_waited(self) -> bool:
        return self._waited > 0

    def has_time_left(self, limit: float) -> bool:
        return self._waited < limit

    def rule_out(self) -> None:
        """The request may not be repeated, so a restart would not help it."""
        self._is_ruled_out = True

    def may_wait_out(self, outage: Outage, limit: float, now: float, *, was_down: bool = False) -> bool:
        """Note that the outage goes on. Return whether it may still be a restart."""
        if self._is_ruled_out:
            return False
        age = outage.note(now, was_down=was_down)
        if limit > 0 and self.held_back >= max(age, HELD_BACK_MIN):
            self._least_limit = UPLOAD_WAIT
        limit = max(limit, self._least_limit)
        return self._waited < limit and age - self._waited < max(LONG, limit)

    def may_await_pool(self, state: PoolState, reason: Outcome, limit: float, now: float) -> bool:
        is_unreachable = reason in _NO_CONNECTION or (reason is POOL_EMPTY and state.was_emptied)
        return is_unreachable and self.may_wait_out(state.outage, limit, now, was_down=state.down or state.was_emptied)

    def try_join(self, outage: Outage, now: float) -> bool:
        self.outage = outage
        self._since = now
        return outage.join(again=self.has_waited)

    def try_end(self, limit: float, now: float) -> bool:
        """End the wait if its time is over, or if it is this request's turn to try the backends."""
        waited = self._waited + now - self._since
        if waited < max(limit, self._least_limit) and not self.outage.take_probe(now):
            return False
        self._waited = waited
        return True
