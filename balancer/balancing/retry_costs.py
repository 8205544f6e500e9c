"""What the retries of one request cost the retry budget of its pool. No I/O.

Invariant: a request holds at most one permit, from the decision for a retry until the result of that retry.
"""

from balancer.health.retry_budget import Permit, RetryBudget


class RetryCosts:
    """A `budget` of None has no limit."""

    __slots__ = ("_permit", "_was_trial", "_wasted")

    def __init__(self) -> None:
        self._permit: Permit | None = None
        self._was_trial = False
        self._wasted: float | None = None  # a backend's seconds for the last failure, unless its retry is free

    @property
    def has_permit(self) -> bool:
        return self._permit is not None

    def began(self, *, is_trial: bool) -> None:
        """A failed trial is not the request's fault, so its retry is free."""
        self._was_trial = is_trial

    def succeeded(self, budget: RetryBudget | None) -> None:
        if budget is not None and self._permit is not None:
            budget.succeeded(self._permit)
        self._permit = None

    def failed(self, budget: RetryBudget | None, seconds: float, now: float) -> None:
        """A backend has spent `seconds` on the last attempt in vain."""
        if budget is not None and self._permit is not None:
            budget.failed(self._permit, seconds, now)
        self._permit = None
        self.set_wasted(None if self._was_trial else seconds)

    def set_wasted(self, seconds: float | None) -> None:
        """Set the work that the next attempt repeats. None makes it free."""
        self._wasted = seconds

    def try_pay(self, budget: RetryBudget | None, reason: str, page: bytes, now: float) -> bool:
        if budget is None or self._wasted is None:
            return True
        if self._permit is None:
            self._permit = budget.permit(reason, page, self._wasted, now)
        return self._permit is not None

    def take_permit_of(self, other: RetryCosts) -> None:
        self._permit = other._permit
        other.drop_permit()

    def drop_permit(self) -> None:
        self._permit = None
