"""The keeper's side of replacing a dead supervisor: the workers that it has left, and the bounds.

Times are in ticks of the keeper, which are seconds unless the machine pauses.
"""

import socket
from collections import deque
from typing import Final

from balancer.backoff import exponential
from balancer.daemon.workers import lifeline

# More deaths than this show a lasting cause. The daemon then exits, so that the service manager sees the trouble.
DEATHS_MAX: Final = 5
DEATHS_WITHIN: Final = 600
# Orphans have no health checks, so they serve alone for at most this long. It is enough for pip to end its work.
VACANCY_MAX: Final = 300
_LONGEST_PAUSE: Final = 5
_FINISHING_MAX: Final = 8  # an endless response keeps the workers of its supervisor for hours


class Orphans:
    """The lifelines to the workers of supervisors that have ended."""

    def __init__(self) -> None:
        self._serving: list[socket.socket] = []
        self._finishing: list[socket.socket] = []
        self._stopping: list[socket.socket] = []

    @property
    def exist(self) -> bool:
        return bool(self._serving or self._finishing or self._stopping)

    @property
    def serve(self) -> bool:
        return bool(self._serving)

    def adopt(self, line: socket.socket) -> None:
        self._serving.append(line)

    def dismiss(self, line: socket.socket) -> None:
        lifeline.order(line, lifeline.STEP_DOWN)
        self._finishing.append(line)
        self.forget_ended()
        if len(self._finishing) > _FINISHING_MAX:
            self._stop(self._finishing.pop(0))

    def dismiss_all(self) -> None:
        while self._serving:
            self.dismiss(self._serving.pop(0))

    def stop_all(self) -> None:
        for lines in (self._serving, self._finishing):
            while lines:
                self._stop(lines.pop())

    def announce_leave(self) -> None:
        for line in (*self._serving, *self._finishing, *self._stopping):
            lifeline.order(line, lifeline.KEEPER_LEAVES)

    def forget_ended(self) -> None:
        for lines in (self._serving, self._finishing, self._stopping):
            for line in list(filter(lifeline.is_cut, lines)):
                lines.remove(line)
                line.close()

    def _stop(self, line: socket.socket) -> None:
        lifeline.order(line, lifeline.STOP)
        self._stopping.append(line)


class Replacements:
    """Decides when the keeper starts a replacement, and when it gives up.

    A *vacancy* lasts from the loss of a supervisor until another one serves.
    """

    def __init__(self) -> None:
        self.total = 0
        self._now = 0
        self._deaths: deque[int] = deque(maxlen=DEATHS_MAX + 1)
        self.cause = ""  # of the present vacancy
        self._failed_starts = 0
        self._next_start = 0

    def tick(self) -> None:
        self._now += 1

    def begin_vacancy(self, cause: str) -> None:
        self.total += 1
        self.cause = cause
        self._deaths.append(self._now)
        self._failed_starts = 0
        self._next_start = self._now

    def end_vacancy(self) -> None:
        self.cause = ""

    def delay_next_start(self) -> None:
        self._next_start = self._now + round(exponential(1, _LONGEST_PAUSE, self._failed_starts))
        self._failed_starts += 1

    @property
    def is_due(self) -> bool:
        return bool(self.cause) and self._now >= self._next_start

    def reason_to_give_up(self, *, orphans_serve: bool) -> str:
        if not self.cause:
            return ""
        if len(self._deaths) > DEATHS_MAX and self._deaths[-1] - self._deaths[0] < DEATHS_WITHIN:
            return f"{len(self._deaths)} supervisors were lost within {DEATHS_WITHIN // 60} minutes"
        if self._now - self._deaths[-1] >= VACANCY_MAX:
            return f"no supervisor has started within {VACANCY_MAX // 60} minutes"
        if self._failed_starts and not orphans_serve:
            return "no supervisor starts, and no worker is left"
        return ""
