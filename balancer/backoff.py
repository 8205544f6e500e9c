"""Exponential backoff for loops that try again. It only computes the pauses, in seconds; the caller waits."""

from random import Random

_DOUBLINGS_MAX = 64  # failures can go on without end, and the power would overflow


def exponential(first: float, longest: float, doublings: int) -> float:
    return min(first * 2.0 ** min(doublings, _DOUBLINGS_MAX), longest)


class Backoff:
    """A series of pauses that double from `first` to `longest`.

    With `jitter`, each pause is up to half shorter, so that clients that failed together do not return together.
    """

    def __init__(self, first: float, longest: float, *, jitter: Random | None = None) -> None:
        self._first = first
        self._longest = longest
        self._jitter = jitter
        self.failures = 0

    def next_pause(self) -> float:
        pause = exponential(self._first, self._longest, self.failures)
        self.failures += 1
        if self._jitter is not None:
            pause *= self._jitter.uniform(0.5, 1)
        return pause

    def reset(self) -> None:
        self.failures = 0
