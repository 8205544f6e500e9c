"""The health checks of removed backends that still have work. Only a failed check rescues the requests that wait there.

Invariant: no slot here belongs to a backend of the configuration in use.
"""

from collections.abc import Iterable, Set

from balancer.daemon.health.health_schedule import Check
from balancer.daemon.health.standings import Standings
from balancer.health.checks import Health
from balancer.health.standing import Standing, after_failed_checks


class LeavingChecks:
    def __init__(self, standings: Standings) -> None:
        self._standings = standings
        self.checks: dict[int, Check] = {}  # by slot
        self._sent: dict[int, Standing] = {}

    def update(self, before: Iterable[Check], in_use: Set[int]) -> None:
        """Take over the checks of `before` whose slots are no longer `in_use`."""
        for slot in in_use & self.checks.keys():
            self._forget(slot)
        self.checks.update((check.slot, check) for check in before if check.slot not in in_use)

    def end_if_idle(self, slot: int) -> bool:
        """Return whether the checks of `slot` end. At the removal, workers could still have begun requests there."""
        if slot not in self.checks or self._standings.has_work(slot):
            return False
        self._forget(slot)
        return True

    def checked(self, slot: int, passed: bool, *, unanswered: bool) -> None:
        check = self.checks[slot]
        check.tracker.result(passed)
        if passed or check.tracker.state is not Health.UNHEALTHY:
            self._sent.pop(slot, None)
            return
        health = after_failed_checks(needs_role=check.health_check.role is not None, unanswered=unanswered)
        standing = Standing(slot, health, weight=0)
        if standing != self._sent.get(slot):
            self._sent[slot] = standing
            self._standings.send_for_removed(standing)

    def _forget(self, slot: int) -> None:
        del self.checks[slot]
        self._sent.pop(slot, None)
