"""Outlier detection finds the backends of a pool that fail or are slow in real traffic, and decides about the
consequences. No I/O.

The supervisor passes on the reports of workers in the order of their arrival, and calls `tick` several times per
second. Each change is returned as a Decision. The results of `is_ejected`, `is_half_open` and `share` change only
together with a Decision, or when `keep` is called.

Invariant: a backend is ejected only while another backend does better. When all others fail too, all ejections end.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from balancer.config.model import OutlierDetection
from balancer.health.ejection import Circuit, Decision, Ejections, Verdict
from balancer.health.failure_rate import FailureRates, buckets_of
from balancer.health.latency_outliers import AnswerTimes, LatencyOutliers
from balancer.health.retry import UNREACHABLE

if TYPE_CHECKING:
    from random import Random

FAILING = 2  # a backend with this many failures in a row is no better than one that would be ejected
PROOF = 5  # after all backends have failed, a backend does better only with this many answers in a row
CERTAIN = 4  # a streak of this many times `consecutive_failures` is never chance, even if the others are idle
SESSION_PROOF = 20  # answers in a row; a backend that fails half of its requests has them once in a million
RECHECK = 0.1  # seconds between two searches for a better backend while all fail; a search is O(backends)


class OutlierDetector:
    """The detector of one pool. Backends are identified by their slots. Times are seconds on a clock that never goes
    back.

    Reports are ignored if their backend is ejected or was not passed to `keep`. Such reports are about earlier
    attempts. A tick costs O(1), and O(backends with traffic) at the end of a bucket of the window.
    """

    __slots__ = (
        "_bucket_end",
        "_ejections",
        "_failed_at",
        "_is_backup",
        "_is_usable",
        "_latencies",
        "_rates",
        "_reasons",
        "_recheck_at",
        "_releasing",
        "_session_answers",
        "_settings",
        "_streaks",
        "_unproven",
    )

    def __init__(
        self,
        settings: OutlierDetection,
        rng: Random,
        is_usable: Callable[[int], bool] = lambda _: True,
        is_backup: Callable[[int], bool] = lambda _: False,
        weight_of: Callable[[int], int] = lambda _: 1,
    ) -> None:
        """`is_usable(slot)` returns whether health checks and operators allow a backend to serve."""
        self._settings = settings
        self._is_usable = is_usable
        self._is_backup = is_backup
        self._failed_at: dict[int, float] = {}
        self._ejections = Ejections(settings, rng)
        self._reasons: dict[int, str] = {}  # of the last failure, by slot
        self._rates = FailureRates(settings.window)
        self._latencies = LatencyOutliers(weight_of)
        # failures in a row, by slot; a backend whose last attempt succeeded has no entry
        self._streaks: dict[int, int] = {}
        self._unproven: dict[int, int] = {}  # by slot: the answers in a row since all backends failed, below PROOF
        self._session_answers: dict[int, int] = {}  # by slot: the answers in a row of an ejected backend
        self._recheck_at = 0.0
        self._bucket_end: float | None = None
        self._releasing = ""  # the reason why the next tick restores all reduced shares

    def keep(self, slots: Iterable[int]) -> None:
        """Set the backends of the pool. Backends that stay keep their state, and removed backends are forgotten.
        O(backends).

        A smaller pool may now have too many ejected backends. The next `tick` then ends some ejections, starting with
        those that are closest to their end.
        """
        for slot in self._ejections.keep(slots):
            self._forget(slot)
            self._reasons.pop(slot, None)
            self._failed_at.pop(slot, None)

    def reconfigure(self, settings: OutlierDetection) -> None:
        """Use other settings. The next `tick` undoes what the new settings do not allow."""
        old, self._settings = self._settings, settings
        self._ejections.reconfigure(settings)
        if settings.window != old.window:
            self._rates = FailureRates(settings.window)
            self._bucket_end = None
        if settings.mode != old.mode:
            self._releasing = f"the mode is {settings.mode} now"
        elif not settings.latency:
            self._releasing = "latency is off now"

    def failed(self, slot: int, reason: str, succeeded: int, now: float) -> list[Decision]:
        """Report a failed attempt. `succeeded` is the number of successful attempts of the same worker before this
        failure.

        Do not report these successes again with `succeeded()`. If a message contains successes and failures, report the
        successes first. Otherwise, older successes would reset the count of failures in a row.

        A streak of failures ejects the backend here. `tick` ejects for a high rate of failures.
        """
        circuit = self._ejections.circuit(slot)
        if circuit is not None:
            self._reasons[slot] = reason
        if circuit is Circuit.HALF_OPEN and self._settings.mode == "enforce":
            return [self._ejections.trial_failed(slot, reason, now)]
        if circuit is not Circuit.CLOSED:
            return []
        if slot in self._unproven and not self._prove(slot, succeeded):
            self._unproven[slot] = 0
        streak = 1 if succeeded > 0 else self._streaks.get(slot, 0) + 1
        self._streaks[slot], self._failed_at[slot] = streak, now
        self._rates.add(slot, 1 + max(0, succeeded), 1)
        limit = self._settings.consecutive_failures
        if limit is None or streak < limit or self._may_be_chance(slot, streak, limit):
            return []
        return self._propose(slot, "consecutive_failures", f"{streak} failures in a row, last {reason}", now)

    def _may_be_chance(self, slot: int, streak: int, limit: int) -> bool:
        if self._reasons[slot] in UNREACHABLE or streak >= CERTAIN * limit:
            return False
        failing = {each for each, count in self._streaks.items() if count >= limit}
        return self._rates.explains_streak(slot, streak, failing)

    def succeeded(self, slot: int, count: int, times: AnswerTimes, now: float) -> list[Decision]:
        """Report `count` successful attempts with the times of their responses."""
        if count <= 0:
            return []
        circuit = self._ejections.circuit(slot)
        if circuit is Circuit.HALF_OPEN:
            return [self._ejections.give_back(slot, "trial", "the trial request went well", now)]
        if circuit is not Circuit.CLOSED:
            return []
        self._streaks.pop(slot, None)
        if slot in self._unproven:
            self._prove(slot, count)
        self._rates.add(slot, count, 0)
        if self._settings.latency:
            self._latencies.add(slot, times)
        return []

    def answered(self, slot: int, now: float) -> list[Decision]:
        """Report that an ejected backend has answered a request. This ends the ejection."""
        if not self.is_ejected(slot):
            return []
        return [self._ejections.give_back(slot, "trial", "it answers requests again", now)]

    def session_failed(self, slot: int, now: float) -> None:
        """Report that an ejected backend has failed a request of a session. Its trial must wait."""
        self._session_answers.pop(slot, None)
        self._ejections.prolong(slot, now)

    def sessions_answered(self, slot: int, count: int, now: float) -> list[Decision]:
        """Report that an ejected backend has answered `count` requests of its sessions."""
        answers = self._session_answers[slot] = self._session_answers.get(slot, 0) + count
        return self.answered(slot, now) if answers >= SESSION_PROOF else []

    def checked_healthy(self, slot: int, now: float) -> list[Decision]:
        """Report a passed check that would have seen the fault. This ends the ejection."""
        if not self.is_ejected(slot):
            return []
        return [self._ejections.give_back(slot, "health_check", "a health check passed", now)]

    def tick(self, now: float) -> list[Decision]:
        """Return the decisions that are due, including those caused by `keep` and `reconfigure`."""
        decisions = self._ejections.tick(now)
        if self._releasing:
            decisions += self._latencies.release(self._releasing)
            self._releasing = ""
        length = self._settings.window / buckets_of(self._settings.window)
        if self._bucket_end is None:
            self._bucket_end = now + length
        if now < self._bucket_end:
            return decisions
        if self._settings.failure_rate:
            for slot in self._rates.suspects():
                # Judge the suspects one by one, so that the failures of an ejected suspect are not counted for the next
                # one.
                evidence = self._rates.evidence(slot)
                if evidence is not None:
                    decisions += self._propose(slot, "failure_rate", evidence, now)
        if self._settings.latency:
            decisions += self._latencies.look(now, self._settings.window, observe=self._settings.mode == "observe")
        late = int((now - self._bucket_end) / length)
        for _ in range(min(1 + late, buckets_of(self._settings.window))):
            self._rates.move_on()
        self._bucket_end += (1 + late) * length
        return decisions

    def spared_until(self, slot: int) -> float:
        return self._ejections.spared_until(slot)

    def ejection(self, slot: int) -> tuple[float, int] | None:
        return self._ejections.ejection(slot)

    def resume(self, slot: int, until: float, times: int) -> None:
        """Continue an ejection that began in an earlier process. Does nothing in mode observe."""
        if self._settings.mode == "enforce":
            self._ejections.resume(slot, until, times)

    def is_ejected(self, slot: int) -> bool:
        """Whether the backend is OPEN or HALF_OPEN. Never true in mode observe."""
        return self._ejections.circuit(slot) in (Circuit.OPEN, Circuit.HALF_OPEN)

    def is_half_open(self, slot: int) -> bool:
        """Whether the ejection has ended, and one real request will decide if the backend returns."""
        return self._ejections.circuit(slot) is Circuit.HALF_OPEN

    def reason(self, slot: int) -> str:
        """Return the reason of the backend's last failure, or "" if it is unknown."""
        return self._reasons.get(slot, "")

    def share(self, slot: int) -> float:
        """Return the share of its weight that the backend keeps. It is below 1 if the backend is slow."""
        return self._latencies.share(slot)

    def _propose(self, slot: int, cause: str, evidence: str, now: float) -> list[Decision]:
        judged = self._settings.mode == "enforce" and self._is_usable(slot)
        others_work = self._rates.others_work(slot, self._streaks)
        all_fail = judged and now < self._recheck_at and not others_work
        # After a pardon, an idle backup does not count. Otherwise ejections and pardons would alternate.
        backups = others_work or slot not in self._unproven or self._is_backup(slot)
        if all_fail or (judged and not self._has_better(slot, now, backups=backups)):
            decision = self._ejections.spare(slot, cause, f"{evidence}; no other backend does better", now)
        else:
            decision = self._ejections.propose(slot, cause, evidence, now, others_work=others_work)
        decisions = [] if decision is None else [decision]
        if decision is not None and decision.verdict is not Verdict.SPARED:
            self._forget(slot)
        elif all_fail:
            self._rates = FailureRates(self._settings.window)
        elif judged and not self._has_better(slot, now, backups=self._is_backup(slot)):
            decisions += self._pardon_all(now)
        return decisions

    def _has_better(self, slot: int, now: float, *, backups: bool) -> bool:
        for other in self._ejections.slots:
            is_suspect = self._streaks.get(other, 0) >= FAILING or other in self._unproven
            fails = is_suspect and now < self._failed_at[other] + self._settings.window
            serves = not self.is_ejected(other) and self._is_usable(other) and (backups or not self._is_backup(other))
            if other != slot and serves and not fails:
                return True
        return False

    def _pardon_all(self, now: float) -> list[Decision]:
        """The failures of a shared outage say nothing about a single backend, so they must not count afterwards."""
        self._rates = FailureRates(self._settings.window)
        decisions = self._ejections.pardon_all("the other backends fail as well")
        for each in decisions:  # they count as failing until they answer
            self._streaks[each.slot], self._failed_at[each.slot] = FAILING, now
        self._unproven.update(dict.fromkeys(self._streaks, 0))
        self._recheck_at = now + RECHECK
        return decisions

    def _prove(self, slot: int, answers: int) -> bool:
        """Count answers of an unproven backend, and return whether they are enough."""
        self._unproven[slot] += answers
        if self._unproven[slot] < PROOF:
            return False
        del self._unproven[slot]
        self._recheck_at = 0.0
        return True

    def _forget(self, slot: int) -> None:
        self._streaks.pop(slot, None)
        self._unproven.pop(slot, None)
        self._session_answers.pop(slot, None)
        self._rates.forget(slot)
        self._latencies.forget(slot)
