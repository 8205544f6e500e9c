"""Tells the mover whether its daemon can serve visitors, and when it is gone.

Workers serve without their supervisor, so its silence means nothing. The daemon is ready while the supervisor's last
word says so and a worker makes progress. Even an idle worker uses some CPU time each second.
"""

import os
from contextlib import suppress
from typing import Final

from balancer.clock import cpu_time
from balancer.floating.messages import Orders
from balancer.floating.rules import BEAT

# These count beats and not time, so a pause of the whole machine does not count.
_PATIENCE: Final = round(1.8 / BEAT)  # a worker that has died is replaced sooner
_NEXT_DAEMON: Final = round(5 / BEAT)  # meanwhile, visitors wait in the queues of the listening sockets
_ABANDONED: Final = round(60 / BEAT)


class DaemonWatch:
    """Raises OSError if the process `keeper` does not exist."""

    def __init__(self, keeper: int, *, was_ready: bool) -> None:
        self._keeper = os.open(f"/proc/{keeper}/stat", os.O_RDONLY)  # it stays that process's, and stays readable
        self._used: dict[int, float] = {}
        self._bad_beats = 0 if was_ready else _PATIENCE
        self._beats_since_replaced = 0

    def beat(self, orders: Orders) -> None:
        if orders.phase == "replaced":
            self._beats_since_replaced += 1
            return
        used = {}
        for pid in orders.workers:
            with suppress(OSError):  # it has ended
                used[pid] = cpu_time(pid)
        self._bad_beats = 0 if orders.ready and used != self._used else self._bad_beats + 1
        self._used = used

    def is_ready(self, orders: Orders) -> bool:
        return self._bad_beats < _PATIENCE and orders.phase != "stops"

    def is_gone(self, orders: Orders, *, has_supervisor: bool) -> bool:
        if orders.phase == "replaced":
            return self._beats_since_replaced > _NEXT_DAEMON
        is_abandoned = not has_supervisor and self._bad_beats > _ABANDONED
        return orders.phase == "ends" or is_abandoned or not self._has_keeper()

    def _has_keeper(self) -> bool:
        try:
            return os.pread(self._keeper, 512, 0).rpartition(b") ")[2][:1] not in b"ZX"
        except ProcessLookupError:
            return False
