"""Timeouts: a timer wheel for the many long timeouts, and a heap for a few short delays.

Most long timeouts are moved to a later time before they expire.

Invariant: moving a deadline to a later time costs only one assignment. The wheel notices the new value when it checks
the entry. Each request moves several deadlines, and replacing a timer of uvloop takes 20 times as long.

    TimerWheel  timeouts of one second and more, for every connection; up to SLOT seconds late, never early
    Deadlines   single short delays; as exact as the event loop, never early

One timer of the event loop drives each of the two classes. Tests call `advance(now)` instead. All times are seconds on
the clock of the event loop (`loop.time()`), which on Linux is `time.monotonic()`.
"""

import heapq
import math
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

SLOTS_PER_SECOND: Final = 40
SLOT: Final = 1 / SLOTS_PER_SECOND  # seconds; a timeout may end later than planned, but at most by this time
# One revolution of the wheel covers 102.4 s. That is more than the idle timeout of client connections (75 s). An entry
# with a later deadline is checked once per revolution. So memory does not depend on the length of timeouts.
SLOTS: Final = 4096
LATE: Final = 0.1  # if a timeout fires more than this many seconds late, this process was probably blocked
_AT_ONCE: Final = -math.inf  # the `slot_at` of an entry that was taken out of its slot and is about to be checked
_GARBAGE_MIN: Final = 64  # the heap may always keep this many cancelled entries: removing so few is not worth it
# Seconds that are added to each delay. uvloop rounds delays to whole milliseconds, so a timer could fire early.
_ROUNDING: Final = 0.001


class Timer(Protocol):
    """A planned call of the event loop, which can be cancelled."""

    def cancel(self) -> None: ...


class Loop(Protocol):
    """The methods of an event loop that are used here. Tests have a virtual clock with the same methods."""

    def time(self) -> float: ...

    def call_at(self, when: float, callback: Callable[..., object], /, *args: Any) -> Timer: ...


class Watched:
    """An entry of the wheel. The wheel calls `on_deadline` at the time `deadline`, or never if `deadline` is inf.

    The wheel sets `slot_at`. To change a deadline at low cost, assign `deadline`, and call `watch` only if the new
    deadline is earlier than `slot_at`.
    """

    __slots__ = ("deadline", "slot_at")

    def __init__(self) -> None:
        self.deadline = self.slot_at = math.inf

    def on_deadline(self, now: float) -> None:
        raise NotImplementedError


class TimerWheel:
    """Watches the deadlines of many entries. The cost is O(1) for each entry in each revolution of the wheel.

    After `forget`, the wheel has no reference to the entry, so a closed connection is freed. An exception in
    `on_deadline` goes to the event loop's exception handler. The remaining entries are checked at once in the next
    `advance`.
    """

    def __init__(self, now: float = 0.0) -> None:
        self._slots: list[dict[Watched, None]] = [{} for _ in range(SLOTS)]  # unlike sets, these keep their order
        self._turned = int(now * SLOTS_PER_SECOND)  # the number of the last checked slot
        self._filed = 0
        self._due: deque[Watched] = deque()
        self._loop: Loop | None = None
        self._timer: Timer | None = None
        self._wakes_in = 0  # the number of the slot for which the timer is set

    def __len__(self) -> int:
        return self._filed + len(self._due)

    def watch(self, entry: Watched) -> None:
        """Check `entry` when its deadline is reached. If the entry is already in the wheel, move it to its new
        deadline.
        """
        self._unfile(entry)
        if entry.deadline == math.inf or entry.slot_at == _AT_ONCE:
            return
        # The timer is off, so the wheel has not turned for some time.
        if self._timer is None and self._loop is not None:
            self._turned = max(self._turned, int(self._loop.time() * SLOTS_PER_SECOND))
            self._file(entry)
            self._arm(self._loop)
        elif self._file(entry) < self._wakes_in and self._timer is not None and self._loop is not None:
            self._timer.cancel()
            self._arm(self._loop)

    def forget(self, entry: Watched) -> None:
        """Remove `entry` and its deadline."""
        entry.deadline = math.inf
        self._unfile(entry)

    def advance(self, now: float) -> None:
        """Check all slots up to `now`."""
        turned = int(now * SLOTS_PER_SECOND)
        first = max(self._turned + 1, turned - SLOTS + 1)
        # Set this before the entries are checked, so that moved entries go into later slots.
        self._turned = max(self._turned, turned)
        if self._filed:
            for number in range(first, turned + 1):
                self._empty_slot(number % SLOTS)
        due = self._due
        while due:
            self._look_at(due.popleft(), now)

    def start(self, loop: Loop) -> None:
        """Let the event loop drive the wheel from now on."""
        self._loop = loop
        if len(self) and self._timer is None:
            self._arm(loop)

    def stop(self) -> None:
        """Stop the timer. The entries stay."""
        if self._timer is not None:
            self._timer.cancel()
        self._loop = self._timer = None

    def _empty_slot(self, index: int) -> None:
        slot = self._slots[index]
        if not slot:
            return
        self._slots[index] = {}
        self._filed -= len(slot)
        for entry in slot:
            entry.slot_at = _AT_ONCE
            self._due.append(entry)

    def _look_at(self, entry: Watched, now: float) -> None:
        entry.slot_at = math.inf
        if entry.deadline <= now:
            entry.on_deadline(now)
        elif entry.deadline != math.inf:
            self._file(entry)

    def _file(self, entry: Watched) -> int:
        """Return the number of its slot."""
        number = math.ceil(entry.deadline * SLOTS_PER_SECOND)
        number = max(self._turned + 1, min(number, self._turned + SLOTS))
        entry.slot_at = number / SLOTS_PER_SECOND
        self._slots[number % SLOTS][entry] = None
        self._filed += 1
        return number

    def _unfile(self, entry: Watched) -> None:
        if entry.slot_at in (math.inf, _AT_ONCE):
            return
        slot = self._slots[round(entry.slot_at * SLOTS_PER_SECOND) % SLOTS]
        del slot[entry]
        if not slot:
            slot.clear()  # `del` never shrinks a dict, so after a flood each slot would keep its largest size
        self._filed -= 1
        entry.slot_at = math.inf

    def _arm(self, loop: Loop) -> None:
        """Start a timer that fires at the beginning of the next slot with entries, or after a second."""
        now = loop.time()
        number = self._turned + 1
        while number < self._turned + SLOTS_PER_SECOND and not self._slots[number % SLOTS]:
            number += 1
        self._wakes_in = number
        begins = max(number, int(now * SLOTS_PER_SECOND) + 1) / SLOTS_PER_SECOND + _ROUNDING
        self._timer = loop.call_at(now if self._due else begins, self._run)

    def _run(self) -> None:
        if self._loop is None:
            return
        self._wakes_in = 0
        try:
            self.advance(self._loop.time())
        finally:
            # Clear the timer only now. Otherwise, `watch` would start a second timer while entries are checked.
            self._timer = None
            if self._loop is not None and len(self):
                self._arm(self._loop)


class Deadline:
    """One planned call. `cancel` may be called at any time, and several times."""

    __slots__ = ("_args", "_callback", "_owner", "when")

    def __init__(self, owner: Deadlines, when: float, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        self._owner: Deadlines | None = owner
        self.when = when
        self._callback: Callable[..., object] | None = callback
        self._args = args

    def cancel(self) -> None:
        """Drop the references to the function and its arguments at once."""
        owner, self._owner = self._owner, None
        self._callback, self._args = None, ()
        if owner is not None:
            owner._cancelled_one()

    def _run(self) -> None:
        callback, args = self._callback, self._args
        self._owner = self._callback = None
        self._args = ()
        if callback is not None:
            callback(*args)


class Deadlines:
    """Calls that are made once, each at a given time. One timer of the event loop waits for the earliest call.

    Each call costs O(log n). When half of the heap consists of cancelled calls, the heap is rebuilt. An exception in a
    callback goes to the event loop's exception handler. The remaining calls follow at once.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Deadline]] = []
        self._added = 0  # a counter: calls for the same time run in the order in which they were planned
        self._garbage = 0
        self._due: deque[Deadline] = deque()
        self._loop: Loop | None = None
        self._timer: Timer | None = None
        self._armed_for = math.inf

    def __len__(self) -> int:
        """The number of planned calls, with the cancelled ones that are still in the heap."""
        return len(self._heap) + len(self._due)

    def at(self, when: float, callback: Callable[..., object], *args: Any) -> Deadline:
        deadline = Deadline(self, when, callback, args)
        self._added += 1
        heapq.heappush(self._heap, (when, self._added, deadline))
        if when < self._armed_for:
            self._arm()
        return deadline

    def advance(self, now: float) -> None:
        """Make the calls whose time has come. Calls that are planned meanwhile wait for the next `advance`."""
        while self._heap and self._heap[0][0] <= now:
            self._due.append(heapq.heappop(self._heap)[2])
        while self._due:
            deadline = self._due.popleft()
            if deadline._callback is None:
                self._garbage -= 1
            deadline._run()

    def start(self, loop: Loop) -> None:
        """Let the event loop drive the calls from now on."""
        self._loop = loop
        self._arm()

    def stop(self) -> None:
        """Stop the timer. The planned calls stay."""
        if self._timer is not None:
            self._timer.cancel()
        self._loop = self._timer = None
        self._armed_for = math.inf

    def _cancelled_one(self) -> None:
        self._garbage += 1
        if self._garbage > _GARBAGE_MIN and self._garbage * 2 > len(self._heap):
            self._heap = [planned for planned in self._heap if planned[2]._callback is not None]
            heapq.heapify(self._heap)
            self._garbage = sum(deadline._callback is None for deadline in self._due)

    def _arm(self) -> None:
        if self._loop is None or not (self._heap or self._due):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._armed_for = -math.inf if self._due else self._heap[0][0]
        self._timer = self._loop.call_at(
            self._loop.time() if self._due else self._armed_for + _ROUNDING,
            self._run,
        )

    def _run(self) -> None:
        self._timer = None
        self._armed_for = -math.inf  # calls planned during `advance` must not start a timer; `_arm` does that below
        if self._loop is None:
            return
        try:
            self.advance(self._loop.time())
        finally:
            self._armed_for = math.inf
            self._arm()
