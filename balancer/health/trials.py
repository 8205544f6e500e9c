"""Decides which worker may send the trial request of an ejected backend, and when.

Invariant: at most one worker has the trial of a backend. `take_news` names every worker that has gained or lost one.
"""

from collections.abc import Callable, Sequence, Set
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from random import Random

EARLY_EVERY = 1.0  # seconds
# If a final trial has no result after this many seconds, another worker gets it. Perhaps the first had no request.
OFFERED_FOR = 5.0


class TrialKind(Enum):
    EARLY = "early"  # during the ejection; repeated, and a failure changes nothing
    FINAL = "final"  # the backend is half-open, and the result decides


class _Trial(NamedTuple):
    kind: TrialKind
    worker: int | None  # None before the first early trial, and if no worker serves
    until: float


class Trials:
    """The trials of all pools, by slot. `workers()` returns the numbers of the workers that serve."""

    def __init__(self, workers: Callable[[], Sequence[int]], rng: Random) -> None:
        self._workers = workers
        self._rng = rng
        self._trials: dict[int, _Trial] = {}
        self._news: dict[int, set[int]] = {}

    @property
    def slots(self) -> Set[int]:
        return self._trials.keys()

    def slots_of(self, worker: int) -> set[int]:
        return {slot for slot, trial in self._trials.items() if trial.worker == worker}

    def take_news(self) -> dict[int, set[int]]:
        """Return for each worker the slots whose trial it has gained or lost since the last call."""
        news, self._news = self._news, {}
        return news

    def require(self, slot: int, kind: TrialKind | None, now: float) -> None:
        """Set the kind of trial that a backend needs now."""
        trial = self._trials.get(slot)
        if kind is (None if trial is None else trial.kind):
            return
        if trial is not None:
            self._note(self._trials.pop(slot).worker, slot)
        if kind is not None:
            self._trials[slot] = _Trial(kind, None, now + EARLY_EVERY)
        if kind is TrialKind.FINAL:
            self._offer(slot, now)

    def tick(self, now: float) -> None:
        for slot in [slot for slot, trial in self._trials.items() if trial.until <= now]:
            self._offer(slot, now)

    def welcome(self, worker: int, now: float) -> None:
        """Give a starting worker the final trials that no worker has. It gets all standings, so this is no news."""
        self._news.pop(worker, None)
        for slot, trial in list(self._trials.items()):
            if trial.kind is TrialKind.FINAL and trial.worker in (None, worker):
                self._trials[slot] = _Trial(trial.kind, worker, now + OFFERED_FOR)

    def worker_gone(self, worker: int, now: float) -> None:
        for slot in sorted(self.slots_of(worker)):
            self._offer(slot, now)
        self._news.pop(worker, None)

    def _offer(self, slot: int, now: float) -> None:
        kind, last, _ = self._trials[slot]
        ready = self._workers()
        others = [worker for worker in ready if worker != last] or ready
        worker = self._rng.choice(others) if others else None
        self._trials[slot] = _Trial(kind, worker, now + (EARLY_EVERY if kind is TrialKind.EARLY else OFFERED_FOR))
        self._note(last, slot)
        self._note(worker, slot)

    def _note(self, worker: int | None, slot: int) -> None:
        if worker is not None:
            self._news.setdefault(worker, set()).add(slot)
