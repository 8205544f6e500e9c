"""Writes the lines of a log without waiting for it. The caller puts each line into a queue, and a thread writes the
lines to the file. Access logs, standard error and standard output all use this writer.

Invariant: only the writer's thread opens, writes and closes the file. `append` adds a line to a list, and wakes the
thread at most once per batch of lines. Lines that do not fit into the queue are dropped and counted.

Each write contains whole lines. Regular files are opened with O_APPEND. If the file is not a regular file, for example
a pipe, a write has at most PIPE_BUF bytes. In both cases, the kernel does not mix the writes of several processes
(pipe(7)). An inherited descriptor never gets O_NONBLOCK, because the shell and other programs share that flag.

The keeper imports this module, so it uses only the standard library.
"""

import errno
import os
import select
import stat
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from queue import SimpleQueue

from balancer.clock import monotonic
from balancer.telemetry.line_queue import LineQueue

PIPE_BYTES = select.PIPE_BUF
FILE_BYTES = 256 * 1024
MODE = 0o640  # the mode of a new log file: other users must not read what clients requested
# A file counts as stalled if it has accepted nothing for this many seconds. A process that ends gives up then.
PATIENCE = 2.0
# While the file accepts no data, the writer checks every _POLL seconds whether to give up. When the log closes, the
# writer has _JOIN_MARGIN seconds after the deadline to count the lines that were lost.
_POLL = 0.1
_JOIN_MARGIN = 0.25
# After a pause of this many seconds, the writer checks whether another process has left a partial line in the file.
_PAUSE = 0.1
_WRITE_SECONDS = 0.02  # a write of another process that has begun ends within this time
# Each batch holds up the event loop. So after one of this many lines, the writer collects for so many times as long.
_BUSY_LINES, _BUSY_FACTOR = 10, 4
_BUSY_ROOM = 2 * 1024 * 1024  # bytes; a smaller queue could fill up in that time
QUEUE_FULL = "queue_full"

type OnDrop = Callable[[int, str], None]
"""Called with the number of lines that were lost, and the reason: QUEUE_FULL, or the name of the error of the operating
system, such as ENOSPC.
"""


class LogWriter:
    """The queue and the thread for `target`, which is a path, or a descriptor that stays open.

    Only one thread at a time may call the methods. `on_drop` is called in that thread. The writer collects lines for
    `gather` seconds before it writes them. Subclasses report what happens to the file, in the methods `_on_...`, which
    run in the writer's thread.
    """

    def __init__(self, target: str | int, on_drop: OnDrop, *, name: str, queue_bytes: int, gather: float = 0.0) -> None:
        self._target = target
        self._on_drop = on_drop
        self._gather = gather
        self._queue = LineQueue(queue_bytes, self._drop_line, self._wake_writer)
        self.append = self._queue.append
        self._wake: SimpleQueue[None] = SimpleQueue()  # unlike an Event, this is safe in finalizers and signal handlers
        self._reopen = False
        self._only_if_moved = False
        self._stopping = False
        self._hurry = threading.Lock()  # its release ends the gathering; an Event takes more CPU time for each wait
        self._hurry.acquire()
        self._give_up_at = inf
        self._released = False
        # The caller changes these numbers.
        self._refused = 0  # lines that were dropped
        self._reported = 0  # how many of the `_lost` lines were passed to `on_drop`
        # The writer changes all further attributes.
        self._lost = 0  # lines that could not be written
        self._announced = 0  # how many of the dropped lines were passed to `_on_recovery`
        self._unwritten = 0  # lines of the current batch that are not written yet
        self._waiting_since = inf  # when the writer began to wait for the file
        self._failing = False
        self._reason = QUEUE_FULL  # why the latest lines were lost
        self._file: _File | None = None
        self._open_error: OSError | None = None
        self._tried_open = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    @property
    def dropped(self) -> int:
        return self._refused + self._lost

    @property
    def stalled_for(self) -> float:
        """The seconds for which the writer has waited for the file without progress."""
        return max(monotonic() - self._waiting_since, 0.0)

    @property
    def finished(self) -> bool:
        """Whether `release` would return at once."""
        return not self._thread.is_alive() or monotonic() > self._give_up_at + _JOIN_MARGIN

    def wait_open(self, until: float, *, required: bool = True) -> None:
        """Wait until the writer has tried to open the file, but at most until the time `until`.

        Raises OSError, and stops the writer, if the file cannot be opened. A FIFO without a reader and a disk that does
        not answer are no errors: the lines wait in the queue. Without `required`, each batch tries the file again.
        """
        if self._tried_open.wait(max(until - monotonic(), 0.0)) and self._open_error is not None and required:
            self.close()
            raise self._open_error

    def reopen(self, *, if_moved: bool = False) -> None:
        """Open the path again, after a log rotation. Queued lines still go to the old file. With `if_moved`, nothing
        happens if the path still leads to the open file.
        """
        self._only_if_moved = if_moved and (self._only_if_moved or not self._reopen)
        self._reopen = isinstance(self._target, str)
        self._wake_writer()

    def limit(self, queue_bytes: int) -> None:
        """Set the size of the queue. Lines that are already in the queue stay there."""
        self._queue.room = queue_bytes

    def report_losses(self) -> None:
        """Call `on_drop` for the lines that the writer has lost since the last call."""
        losses = self._lost - self._reported
        if losses:
            self._reported += losses
            self._on_drop(losses, self._reason)

    def flush(self, deadline: float, patience: float = PATIENCE) -> None:
        """Wait until the queue is empty, for at most `deadline` seconds. Return earlier if the file has accepted
        nothing for `patience` seconds. Any thread may call this.
        """
        until = monotonic() + deadline
        while self._queue.taken < self._queue.added and monotonic() < until and self.stalled_for < patience:
            time.sleep(0.001)

    def close(self, deadline: float = PATIENCE) -> None:
        """Write the queued lines, for at most `deadline` seconds, and stop the writer.

        This blocks. Do not call any method of the log afterwards.
        """
        self.finish(deadline)
        self.release()

    def finish(self, deadline: float) -> None:
        """Give the writer `deadline` seconds to write the queued lines and stop. Call `release` afterwards."""
        self._give_up_at = min(self._give_up_at, monotonic() + deadline)
        if not self._stopping:
            self._stopping = True
            self._hurry.release()
        self._wake_writer()

    def release(self) -> None:
        """Wait until the writer has stopped, the deadline has passed or the file is stalled. Count the lost lines."""
        while not self.finished and self.stalled_for < PATIENCE:
            self._thread.join(_POLL)
        if self._thread.is_alive():  # the writer still waits for the file, so the remaining lines are lost
            self._released, self._give_up_at = True, 0.0
            stuck = len(self._queue.lines) + self._unwritten
            self._queue.lines.clear()
            if stuck:
                self._refused += stuck
                self._on_drop(stuck, QUEUE_FULL)
        self.report_losses()

    def _drop_line(self) -> None:
        self._refused += 1
        self._on_drop(1, QUEUE_FULL)

    def _wake_writer(self) -> None:
        self._queue.idle = False
        self._wake.put(None)
        self.report_losses()

    # ---- the writer's thread

    def _on_failure(self, error: OSError) -> None:
        """Writing has begun to fail."""

    def _on_recovery(self, lost: int) -> None:
        """The file accepts lines again, and the writer has caught up. `lost` lines are missing."""

    def _on_reopen(self, error: OSError | None) -> None:
        """The path was opened again. After an error, the old file stays in use."""

    def _run(self) -> None:
        with suppress(OSError), open("/proc/thread-self/comm", "wb", buffering=0) as name:  # the name in `top -H`
            name.write(threading.current_thread().name.encode())
        try:
            self._file = self._open()
        except OSError as error:
            self._open_error = error
        self._tried_open.set()
        self._write_until_stopped()
        if self._file is not None:
            self._file.close()

    def _write_until_stopped(self) -> None:
        is_busy = False
        while True:
            self._waiting_since = inf
            # A busy log will get more lines, so its writer gathers on, and the caller need not wake it.
            expects_lines = is_busy and self._gather > 0 and self._lost == self._reported
            if not self._queue.lines and not self._stopping and not expects_lines:
                self._queue.idle = True
                # Check again before waiting. A new line wakes the writer only if `idle` is set, so a line that was
                # added just before could be missed.
                if not self._queue.lines and not self._reopen:
                    self._wake.get()
                self._queue.idle = False
            if self._gather and not self._stopping:
                self._hurry.acquire(timeout=self._gather * (_BUSY_FACTOR if is_busy else 1))
            is_busy = len(self._queue.lines) >= _BUSY_LINES and self._queue.room >= _BUSY_ROOM
            if self._queue.lines:
                self._write_batch()
            if self._reopen:
                self._open_again()
            if self._stopping and (not self._queue.lines or monotonic() > self._give_up_at):
                self._lost += len(self._queue.lines)
                return

    def _open(self) -> _File | None:
        """Return the open file, or None for a FIFO without a reader. Raises OSError."""
        self._waiting_since = min(self._waiting_since, monotonic())
        try:
            return _File(self._target)
        except OSError as error:
            if error.errno == errno.ENXIO and stat.S_ISFIFO(os.stat(self._target).st_mode):
                return None
            raise

    def _has_moved(self) -> bool:
        self._waiting_since = min(self._waiting_since, monotonic())
        try:
            return self._file is not None and not os.path.samestat(os.stat(self._target), os.fstat(self._file.fd))
        except OSError:
            return True

    def _open_again(self) -> None:
        self._reopen = False
        if self._only_if_moved and self._open_error is None and not self._has_moved():
            return
        try:
            file = self._open()
        except OSError as error:
            self._on_reopen(error)
            return
        self._open_error = None
        old, self._file = self._file, file
        if old is not None:
            old.close()
        self._on_reopen(None)

    def _write_batch(self) -> None:
        batch = self._queue.lines[:]
        self._unwritten = len(batch)
        del self._queue.lines[: len(batch)]
        data = b"".join(batch)
        batch.clear()
        taken = self._queue.taken + len(data)
        try:
            self._write(data)
        except OSError as error:
            self._reason = errno.errorcode.get(error.errno or 0, QUEUE_FULL)
            if not self._failing:
                self._failing = True
                self._on_failure(error)
            if not self._released:
                self._lost += self._unwritten
        else:
            self._failing = False
            missing = self.dropped - self._announced
            if missing and self._queue.added - taken <= self._queue.room // 2:
                self._announced += missing
                self._on_recovery(missing)
        self._unwritten = 0
        self._queue.taken = taken  # last, so that `flush` also waits for a line that `_on_recovery` has added

    def _write(self, data: bytes) -> None:
        """Write `data`, which consists of whole lines. Raises OSError."""
        while self._file is None:
            self._file = self._open()
            if self._file is None:
                self._wait(None)
        file = self._file
        self._waiting_since = monotonic()
        if file.has_partial_line():
            self._write_all(file, b"\n")
        start = 0
        while True:
            end = file.end_of_chunk(data, start)
            self._write_all(file, data[start:end], counts=True)
            if end == len(data):
                return
            self._queue.taken += end - start
            start = end
            self._check_deadline()

    def _write_all(self, file: _File, chunk: bytes, *, counts: bool = False) -> None:
        written = 0
        try:
            while written < len(chunk):
                try:
                    written += file.write(chunk[written:] if written else chunk)
                    self._waiting_since = monotonic()
                except BlockingIOError:
                    # The pipe is full and non-blocking. Either we have opened it, or another program has set O_NONBLOCK
                    # on the descriptor that we inherited.
                    self._wait(file.fd)
        finally:
            if counts:
                self._unwritten -= chunk.count(b"\n", 0, written)

    def _wait(self, fd: int | None) -> None:
        """Wait for a moment, or until `fd` accepts data."""
        self._check_deadline()
        poll = select.poll()
        if fd is not None:
            poll.register(fd, select.POLLOUT)
        poll.poll(_POLL * 1000)

    def _check_deadline(self) -> None:
        if monotonic() > self._give_up_at:
            raise TimeoutError("the log is closing, and its reader is too slow")


class _File:
    """An open log file. Every method can block."""

    def __init__(self, target: str | int) -> None:
        # With O_NONBLOCK, opening a FIFO without a reader fails at once, and the writer can give up a full FIFO.
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NONBLOCK
        self._inherited = isinstance(target, int)
        self.fd = target if isinstance(target, int) else os.open(target, flags, MODE)
        self._regular = stat.S_ISREG(os.fstat(self.fd).st_mode)
        self._written_at = -inf
        self._torn = False  # whether our last write ended inside a line

    def close(self) -> None:
        if not self._inherited:
            with suppress(OSError):  # NFS repeats errors of earlier writes here, but the descriptor is closed anyway
                os.close(self.fd)

    def write(self, chunk: bytes) -> int:
        count = os.write(self.fd, chunk)
        self._written_at, self._torn = monotonic(), chunk[count - 1 : count] != b"\n"
        return count

    def end_of_chunk(self, data: bytes, start: int) -> int:
        """Return the end of as many whole lines as one write can take. A longer line gets a write of its own."""
        size = FILE_BYTES if self._regular else PIPE_BYTES
        if len(data) - start <= size:
            return len(data)
        return data.rfind(b"\n", start, start + size) + 1 or data.find(b"\n", start) + 1 or len(data)

    def has_partial_line(self) -> bool:
        """Whether the file ends inside a line, because the disk was full or a process was killed.

        Other processes write to the same file, so the partial line may be theirs.
        """
        if not self._regular or (not self._torn and monotonic() - self._written_at < _PAUSE):
            return self._torn
        try:
            with open(f"/proc/self/fd/{self.fd}", "rb", buffering=0) as file:  # our own descriptor is write-only
                size = os.fstat(self.fd).st_size
                if not size or os.pread(file.fileno(), 1, size - 1) in (b"\n", b""):
                    return False
            time.sleep(_WRITE_SECONDS)
            return os.fstat(self.fd).st_size == size
        except OSError:  # this user may not read the file
            return self._torn
