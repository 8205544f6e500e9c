"""The failed attempts at a backend since its last success. It is shown to operators, and does not affect traffic.

The reports of workers arrive in any order. So failures and successes have times, on the monotonic clock that all
processes share, and the later one wins.
"""

import msgspec

TIMES_MAX = 20  # if a success falls into a longer streak, at most this many failures after it are still counted


class Streak(msgspec.Struct, frozen=True, array_like=True):
    """`since` is the time of the first failure. `times` are those of the latest failures, in ascending order, and
    `reason` belongs to the last one.
    """

    count: int = 0
    since: float = 0.0
    times: tuple[float, ...] = ()
    reason: str = ""

    def after(self, success: float) -> Streak:
        """Return the part that is later than the time `success`."""
        if not self.count or self.since > success:
            return self
        times = tuple(time for time in self.times if time > success)
        return Streak(len(times), times[0], times, self.reason) if times else NO_STREAK

    def merged(self, other: Streak) -> Streak:
        if not self.count or not other.count:
            return self if self.count else other
        times = tuple(sorted(self.times + other.times)[-TIMES_MAX:])
        reason = self.reason if self.times[-1] > other.times[-1] else other.reason
        return Streak(self.count + other.count, min(self.since, other.since), times, reason)


NO_STREAK = Streak()


def one_failure(reason: str, time: float) -> Streak:
    return Streak(1, time, (time,), reason)
