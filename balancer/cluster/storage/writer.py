"""A thread that writes the output of the consensus engine to disk, so that the engine need not wait.

Everything that arrives while the disk is busy is written and synced together (group commit). After the first failure
nothing more is written, because a later sync may report success although data was lost (Rebello et al., USENIX ATC
2020).
"""

import asyncio
import queue
import threading
from collections.abc import Callable, Sequence
from math import inf
from typing import Protocol

from balancer.clock import monotonic
from balancer.cluster.engine.ready import Ready
from balancer.cluster.storage.errors import SLOW

IDLE_AFTER = 0.5
"""When there was nothing to write for this many seconds, the log is sealed (`Wal.seal`). This costs a sync."""
PROBE_EVERY = 3.0
"""Seconds between two probes of an idle disk. Without them, a hang would show only when a write needs this member."""
SLOW_WITHIN = 30.0
"""A disk is slow while two slow operations have ended within this many seconds. One may be a pause of the machine."""


class Storage(Protocol):
    """The blocking operations of the storage. Once the writer runs, only its thread calls them."""

    def write(self, readys: Sequence[Ready]) -> None:
        """Write these Readys in order. If any of them has `must_sync` set, make all of them durable."""

    def idle(self) -> None:
        """Seal the log, because there is nothing to write at the moment."""

    def probe(self) -> None:
        """Block for as long as the disk hangs."""


class Writer:
    """Writes Readys in a thread.

    After each write, `persisted(number, seconds)` is called in the event loop, with the time that the write took. After
    the first error, `failed(error)` is called once, also in the event loop.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        storage: Storage,
        *,
        persisted: Callable[[int, float], None],
        failed: Callable[[BaseException], None],
    ) -> None:
        self._loop = loop
        self._storage = storage
        self._persisted = persisted
        self._failed = failed
        self._batch: list[Ready] = []  # what `flush` has not passed to the thread yet
        self._queue: queue.SimpleQueue[list[Ready] | Callable[[], None] | None] = queue.SimpleQueue()
        self._busy_since: float | None = None
        self._slow_seconds = 0.0  # of the last slow operation
        self._slow_ended = self._slow_until = -inf
        self._thread = threading.Thread(target=self._run, name="balancer-wal", daemon=True)
        self._thread.start()

    @property
    def waited(self) -> float:
        """The seconds that the present operation of the disk has lasted, or 0."""
        since = self._busy_since
        return 0.0 if since is None else monotonic() - since

    @property
    def slow_sync(self) -> float:
        """The seconds of the last slow operation while the disk counts as slow, else 0."""
        return self._slow_seconds if monotonic() < self._slow_until else 0.0

    def put(self, ready: Ready) -> None:
        """Queue a Ready, without waking the thread. `Replica.congested` bounds the length of the queue."""
        self._batch.append(ready)

    def flush(self) -> None:
        """Let the thread write the queued Readys."""
        if self._batch:
            batch, self._batch = self._batch, []
            self._queue.put(batch)

    def call(self, work: Callable[[], None]) -> None:
        """Run `work` in the thread after everything that is in the queue. An error that it raises ends the writer."""
        self.flush()
        self._queue.put(work)

    def close(self) -> None:
        """Write everything in the queue and end the thread. Blocks until both are done."""
        self.flush()
        self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        try:
            while self._once():
                pass
        except BaseException as error:  # noqa: BLE001 - the event loop receives the error, nothing is swallowed
            self._in_loop(self._failed, error)

    def _once(self) -> bool:
        item = self._next()
        readys: list[Ready] = []
        while isinstance(item, list):
            readys += item
            if self._queue.empty():
                self._write(readys)
                return True
            item = self._queue.get()
        if readys:
            self._write(readys)
        if item is None:
            return False
        self._timed(item)
        return True

    def _next(self) -> list[Ready] | Callable[[], None] | None:
        timeout, meanwhile = IDLE_AFTER, self._storage.idle
        while True:
            try:
                return self._queue.get(timeout=timeout)
            except queue.Empty:
                self._timed(meanwhile)
            timeout, meanwhile = PROBE_EVERY, self._storage.probe

    def _timed(self, operation: Callable[[], None]) -> float:
        self._busy_since = began = monotonic()
        operation()
        self._busy_since = None
        ended = monotonic()
        if ended - began >= SLOW:
            self._slow_seconds = ended - began
            self._slow_until = self._slow_ended + SLOW_WITHIN
            self._slow_ended = ended
        return ended - began

    def _write(self, readys: Sequence[Ready]) -> None:
        seconds = self._timed(lambda: self._storage.write(readys))
        self._in_loop(self._persisted, readys[-1].number, seconds)

    def _in_loop(self, function: Callable[..., None], *arguments: object) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *arguments)
        except RuntimeError:  # the loop is closed and cannot be notified, so the thread ends
            self._queue.put(None)
