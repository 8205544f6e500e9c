"""A worker's connection to the supervisor's index. It collects reports, and notices if the supervisor is late.

Invariant: at most one batch is on its way. While a worker waits for the answer, all writes of a fill are merged into
one report.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import Batch, GaveUp, Heard, Renewed, Report, Stop, Wrote
from balancer.transport.ipc.message_channel import Channel, Received

if TYPE_CHECKING:
    from balancer.cache.store.fill import Fill

TICK: Final = 0.25  # seconds
LATE_TICKS: Final = 8
"""After this many ticks without an answer, requests go on without the cache. Ticks are counted instead of seconds, so
that a delay of the worker itself does not count.
"""


class IndexLink:
    """`answered` gets the answers of the index. `silent` is called when the supervisor is late or gone.

    `ahead` counts the bytes that fills have written, and for which the supervisor has not yet made room. `stopped` has
    the ids of the fills that must not write more.
    """

    def __init__(
        self,
        memory: Memory,
        sock: socket.socket,
        answered: Callable[[object], None],
        silent: Callable[[], None],
        pass_by: Callable[[bytes, float], None],
    ) -> None:
        self.memory = memory
        self.pass_by = pass_by
        self.fills: dict[int, Fill] = {}
        self.stopped: set[int] = set()
        self.ahead = 0
        self.waiting = 0  # the number of questions without an answer
        self._answered = answered
        self._silent = silent
        self._loop = asyncio.get_running_loop()
        self._channel: Channel[Batch] | None = Channel(sock, Batch, received=self._received, lost=self.close)
        self._reports: Batch = []
        self._progress: dict[int, Wrote] = {}
        self._busy = False  # whether a batch is on its way, or is about to be sent
        self._sent_ahead = 0
        self._sent_lengths: list[int] = []  # the fills whose total body length was in the last batch
        self._ticks = 0
        self._loop.call_later(TICK, self._tick)

    @property
    def closed(self) -> bool:
        return self._channel is None

    @property
    def usable(self) -> bool:
        return self._ticks < LATE_TICKS and self._channel is not None

    @property
    def is_needed(self) -> bool:
        """Whether clients of other workers may depend on a fill of this worker, or on a report that is on its way."""
        return self.usable and (self._busy or any(fill.may_have_readers for fill in self.fills.values()))

    def report(self, report: Report) -> None:
        if not self.closed:
            self._reports.append(report)
            self._send_soon()

    def report_progress(self, wrote: Wrote) -> None:
        self._progress[wrote.id] = wrote
        self._send_soon()

    def end_fill(self, report: Wrote | Renewed | GaveUp) -> None:
        del self.fills[report.id]
        self.stopped.discard(report.id)
        last = self._progress.pop(report.id, None)
        if last is not None and isinstance(report, GaveUp):  # the supervisor must count the bytes that readers hold
            self.report(last)
        self.report(report)

    def close(self, _reason: str = "") -> None:
        if self._channel is not None:
            self._channel.close()
            self._channel = None  # this ends a reference cycle, which would keep the memory open
            self._silent()

    def _send_soon(self) -> None:
        if not self._busy:
            self._busy = True
            self._loop.call_soon(self._send)

    def _send(self) -> None:
        if self._channel is None:
            return
        batch, self._reports = [*self._reports, *self._progress.values()], []
        self._sent_lengths = [wrote.id for wrote in self._progress.values() if wrote.length >= 0]
        self._sent_ahead = self.ahead
        self._progress.clear()
        self._channel.send(batch)

    def _received(self, received: Received[Batch]) -> None:
        for answer in received.message:
            if isinstance(answer, Heard):
                self._heard()
            elif not isinstance(answer, Stop):
                self._answered(answer)
            elif answer.id in self.fills:
                self.stopped.add(answer.id)

    def _heard(self) -> None:
        self._busy, self._ticks = False, 0
        self.ahead -= self._sent_ahead
        for number in self._sent_lengths:
            if number in self.fills:
                self.fills[number].has_room = True
        if self._reports or self._progress:
            self._send_soon()

    def _tick(self) -> None:
        self.memory.renew_holds()
        if self.closed and not self.memory.holding:
            return
        self._loop.call_later(TICK, self._tick)
        if self._busy:
            self._ticks += 1
            if self._ticks == LATE_TICKS:
                self._silent()
        elif self.waiting:
            self._send_soon()  # the answer to an empty batch shows that the supervisor still works
