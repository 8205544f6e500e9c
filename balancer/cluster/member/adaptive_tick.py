"""Computes the length of the engine's tick. A slow machine gets longer ticks, so that a slow leader is not replaced.

A member whose event loop is blocked for 100 ms answers heartbeats 100 ms later. On a machine where such delays are
common, an election timeout of 300 ms would often expire although the leader is alive. So the tick grows until the usual
delay is a tenth of the shortest election timeout. openraft has the same rule for the latency of an append.
"""

from collections import deque
from collections.abc import Iterable

SEEN = 512
"""Only this many of the latest measurements count. This many ticks take about five seconds."""
SHARE = 0.1
"""If delays are longer than this fraction of the election timeout, the tick gets longer."""
MOST = 4.0
"""The longest tick, as a multiple of the configured one. Longer ticks would detect real failures too late."""


class AdaptiveTick:
    """Measures delays and computes the length of a tick.

    `tick` and `election` are the configured length of a tick and the configured election timeout, in seconds.
    """

    def __init__(self, tick: float, election: float) -> None:
        self.tick = tick
        self.election = election
        self.seconds = tick
        self._late: deque[float] = deque(maxlen=SEEN)
        # For each write to the log: the number of the tick in which it ended, and its duration.
        self._syncs: deque[tuple[int, float]] = deque(maxlen=SEEN)
        self._ticks = 0
        self._measure_until = 0  # the number of a tick

    @property
    def is_measuring(self) -> bool:
        """Whether a recent tick was very late. Then the member must not skip ticks, because only they show delays."""
        return self._ticks < self._measure_until

    @property
    def stretch(self) -> float:
        """The present tick as a multiple of the configured tick."""
        return self.seconds / self.tick

    @property
    def loop_lag(self) -> float:
        """The 99th percentile of the delay of ticks, in seconds."""
        return _p99(self._late)

    @property
    def sync_p99(self) -> float:
        """The 99th percentile of the duration of writes to the log, in seconds."""
        return _p99(seconds for _, seconds in self._syncs)

    def ticked(self, late: float) -> None:
        """Record that a tick came `late` seconds later than planned."""
        self._late.append(max(0.0, late))
        if late > SHARE * self.election:
            self._measure_until = self._ticks + SEEN
        self._advance(1)

    def skipped(self, ticks: int) -> None:
        """Record ticks through which the member slept. They count as punctual."""
        self._late.extend([0.0] * ticks)
        self._advance(ticks)

    def synced(self, seconds: float) -> None:
        self._syncs.append((self._ticks, seconds))

    def _advance(self, ticks: int) -> None:
        self._ticks += ticks
        if self._ticks % (SEEN // 8) < ticks:
            # Only recent writes count, because old measurements do not describe the disk as it is now.
            usual = self.loop_lag + _p99(seconds for tick, seconds in self._syncs if tick > self._ticks - SEEN)
            self.seconds = self.tick * min(MOST, max(1.0, usual / (SHARE * self.election)))


def _p99(samples: Iterable[float]) -> float:
    ordered = sorted(samples)
    return ordered[int(len(ordered) * 0.99)] if ordered else 0.0
