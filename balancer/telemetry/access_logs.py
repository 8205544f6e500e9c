"""The access logs of one worker. Each file has its own thread and queue, so that a slow disk delays no other log.

A reload opens new files before it changes anything. If the new configuration does not need a file, the file stays open
until all requests that began with the old configuration have ended.

Call all methods from the event loop's thread.
"""

import asyncio
from collections.abc import Callable, Collection
from functools import partial

from balancer.clock import monotonic
from balancer.telemetry.access_log import QUEUE_BYTES, AccessLog
from balancer.telemetry.log_writer import PATIENCE

# All queues together have at most this size. Up to four logs get queues of the usual size. If there are 64 logs, each
# gets 256 KiB, which is enough for a thousand lines.
ALL_QUEUES_BYTES = 4 * QUEUE_BYTES
# Logs of an earlier configuration can stay open for hours because of tunnels. If there are more logs than this, the
# oldest of them are closed.
OPEN_MAX = 128
# A log that is not needed any more stays open for at least this many seconds. During this time, another worker may
# still hand us a connection of a removed listener. The requests of that connection belong in this log.
LINGER_SECONDS = 10.0
_LAST_LINES_SECONDS = 2.0  # a log that is not needed any more has this many seconds to write its queued lines


class AccessLogs:
    """The open logs. Callers may keep `by_path`, because it is never replaced by another object."""

    def __init__(self, on_drop: Callable[[str, int, str], None]) -> None:
        """`on_drop` is called with a path, the number of lines that were lost there, and the reason (see `OnDrop`)."""
        self.by_path: dict[str, AccessLog] = {}
        self._on_drop = on_drop
        self._prepared: list[str] = []  # the paths of logs that were opened for a configuration that is not in use yet
        # The logs that are no longer needed. The value is the first generation without the log, and the time when that
        # generation came into use.
        self._left: dict[str, tuple[int, float]] = {}
        self._finishing: list[AccessLog] = []

    def open(self, paths: Collection[str], *, required: bool = True) -> None:
        """Open the logs that a new configuration needs. This blocks, so call it only if there are no clients yet.

        Raises OSError if a `required` log cannot be opened. In this case, nothing has changed.
        """
        self._add(self._opened(self._missing(paths), required=required))

    async def open_in_thread(self, paths: Collection[str]) -> None:
        """Do the work of `open` in a thread, so that the event loop can do other work."""
        missing = self._missing(paths)
        if missing:
            self._add(await asyncio.get_running_loop().run_in_executor(None, self._opened, missing))

    def _missing(self, paths: Collection[str]) -> list[str]:
        missing = [path for path in paths if path not in self.by_path]
        old = [path for path in self._left if path not in paths]
        for path in old[: max(len(self.by_path) + len(missing) - OPEN_MAX, 0)]:
            self._finish(path)
        return missing

    def _opened(self, paths: list[str], *, required: bool = True) -> dict[str, AccessLog]:
        opened: dict[str, AccessLog] = {}
        until = monotonic() + PATIENCE
        try:
            for path in paths:
                opened[path] = AccessLog(
                    path, partial(self._on_drop, path), patience=until - monotonic(), required=required
                )
        except OSError:
            for log in opened.values():
                log.close(0.0)
            raise
        return opened

    def _add(self, opened: dict[str, AccessLog]) -> None:
        self.by_path.update(opened)
        for log in opened.values():
            log.others = self.by_path
        self._prepared += opened
        self._share_memory()

    def _share_memory(self) -> None:
        for log in self.by_path.values():
            log.limit(min(QUEUE_BYTES, ALL_QUEUES_BYTES // len(self.by_path)))

    def use(self, paths: Collection[str], generation: int) -> None:
        """Record that the configuration `generation` is in use now, and that it needs the logs at `paths`."""
        now = monotonic()
        self._prepared.clear()
        for path in self.by_path:
            if path in paths:
                self._left.pop(path, None)
            else:
                self._left.setdefault(path, (generation, now))

    def discard(self) -> None:
        """Close the logs that were opened for a configuration that never came into use."""
        for path in self._prepared:
            self._finish(path)
        self._prepared.clear()

    def sweep(self, oldest: int) -> None:
        """Close the logs that no request needs any more. Call this every second, with the oldest generation in use."""
        before = monotonic() - LINGER_SECONDS
        for path, (generation, since) in list(self._left.items()):
            if generation <= oldest and since < before:
                self._finish(path)
        for log in [log for log in self._finishing if log.finished]:
            self._finishing.remove(log)
            log.release()
        for log in self.by_path.values():
            log.report_losses()

    def _finish(self, path: str) -> None:
        log = self.by_path.pop(path)
        self._left.pop(path, None)
        log.finish(_LAST_LINES_SECONDS)
        self._finishing.append(log)
        self._share_memory()

    def reopen(self, *, if_moved: bool = False, only: str | None = None) -> None:
        for path, log in self.by_path.items():
            if only in (None, path):
                log.reopen(if_moved=if_moved)

    def close(self, deadline: float) -> None:
        """Write the queued lines of all logs, for at most `deadline` seconds, and close them. This blocks."""
        logs = [*self.by_path.values(), *self._finishing]
        for log in logs:
            log.finish(deadline)
        for log in logs:
            log.release()
