"""Slow start: a new or recovered backend gets only a share of its weight.

The share grows linearly with time from a minimum, as in HAProxy's `slowstart` and Envoy's `slow_start_config`. Envoy's
minimum is also 10 %. Without a minimum, a backend with a very low weight would wait too long for its first request. The
share grows in steps, because each change is a message to all workers.
"""

from collections.abc import Collection, Sequence
from heapq import heappop, heappush

FLOOR = 0.10
WITHHELD_MAX = 1 / 3  # of the backends, but at least one backend
STEPS = 20  # the number of steps in the whole window; steps below FLOOR do not change the share


def share(elapsed: float, window: float) -> float:
    """Return the share `elapsed` seconds after the start of a window, from FLOOR to 1.0 in steps."""
    return _share_at(_step(elapsed, window))


def lifted(shares: Sequence[float]) -> list[float]:
    """Return the shares of a pool's backends relative to the largest one, and raised if too many are low. Otherwise the
    few other backends would get all traffic, as after a rolling restart.
    """
    top = max(shares, default=1.0)
    withheld = sum([1.0 - each / top for each in shares])
    scale = min(max(1.0, WITHHELD_MAX * len(shares)) / withheld, 1.0) if withheld else 1.0
    return [1.0 - (1.0 - each / top) * scale for each in shares]


class _Ramp:
    __slots__ = ("began", "due", "following", "step")

    def __init__(self, began: float) -> None:
        self.began = began
        self.step = 0
        self.following = 0  # the next step that changes the share
        self.due = began  # the time of that step


class SlowStart:
    """The backends of one pool that are in slow start. If `window` is None, slow start is off, and all shares are 1."""

    def __init__(self, window: float | None) -> None:
        self._window = window
        self._ramps: dict[int, _Ramp] = {}
        # A heap of (time, slot). Old entries stay in it when a slow start ends or changes; `due` ignores these entries.
        self._timers: list[tuple[float, int]] = []

    @property
    def idle(self) -> bool:
        return not self._ramps

    def begin(self, slot: int, now: float) -> None:
        """Begin the slow start of a new or recovered backend. O(log backends)."""
        if self._window is not None:
            self._ramps[slot] = _Ramp(now)
            self._enter(slot, 0, self._window)

    def share(self, slot: int) -> float:
        ramp = self._ramps.get(slot)
        return 1.0 if ramp is None else _share_at(ramp.step)

    def due(self, now: float, most: int) -> list[int]:
        """Return at most `most` slots whose share has changed. The next call returns the remaining slots.

        O(number of these slots x log backends).
        """
        changed: list[int] = []
        window = self._window
        while window is not None and self._timers and self._timers[0][0] <= now and len(changed) < most:
            due, slot = heappop(self._timers)
            ramp = self._ramps.get(slot)
            if ramp is not None and ramp.due == due:
                # Because of rounding, `_step` may still return the previous step, although that step has ended.
                self._enter(slot, max(ramp.following, _step(now - ramp.began, window)), window)
                changed.append(slot)
        return changed

    def keep(self, slots: Collection[int]) -> None:
        for slot in [slot for slot in self._ramps if slot not in slots]:
            del self._ramps[slot]

    def reconfigure(self, window: float | None, now: float) -> list[int]:
        """Use another window. Backends in slow start keep their start time. Returns their slots."""
        if window == self._window:
            return []
        self._window = window
        self._timers = []
        slots = list(self._ramps)
        for slot in slots:
            if window is None:
                del self._ramps[slot]
            else:
                self._enter(slot, _step(now - self._ramps[slot].began, window), window)
        return slots

    def _enter(self, slot: int, step: int, window: float) -> None:
        if step >= STEPS:
            del self._ramps[slot]
            return
        ramp = self._ramps[slot]
        ramp.step = step
        ramp.following = step + 1
        while _share_at(ramp.following) == FLOOR:
            ramp.following += 1
        ramp.due = ramp.began + window * ramp.following / STEPS
        heappush(self._timers, (ramp.due, slot))


def _step(elapsed: float, window: float) -> int:
    return STEPS if elapsed >= window else int(elapsed * STEPS / window)


def _share_at(step: int) -> float:
    return min(1.0, max(FLOOR, step / STEPS))
