"""Makes the workers reopen their access logs: after a signal, or when a log was renamed or removed.

The supervisor watches the paths, because only it can replace a file that logrotate has created for another user.

Invariant: each path has at most one `stat` under way, in a thread. So a disk that hangs delays no other log.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, NamedTuple

from balancer.config.model import Config
from balancer.config.model.effective_access_log import NO_FILES, log_places
from balancer.daemon.messages.worker import ReopenLogs
from balancer.daemon.part import Part, Stage, task
from balancer.daemon.privileges import root_paths
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.processes.worker_process import WorkerProcess
from balancer.daemon.workers.access_log_file import make_ready
from balancer.disk.file_watch import FileWatch
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.threads import LookUpThreads

log = get_logger()

INTERVAL: Final = 1.0
_THREADS_MAX: Final = 64  # one for each log that a configuration may have


class _State(NamedTuple):
    """`version` changes whenever a new attempt to open the path could have another result."""

    exists: bool
    version: tuple[int, ...]


class RotationWatch(Part):
    """Calls `reopen` with each path that may no longer lead to the file that the workers have open."""

    def __init__(self, reopen: Callable[[str], None]) -> None:
        self._reopen = reopen
        self._paths: set[str] = set()
        self._configured = asyncio.Event()
        self._threads = LookUpThreads(_THREADS_MAX)

    def configure(self, config: Config) -> None:
        self._paths = log_places(config).keys() - NO_FILES
        self._configured.set()

    @task(Stage.SERVING, "log rotation")
    async def run(self) -> None:
        watches: dict[str, asyncio.Task[None]] = {}
        self._configured.set()
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self._configured.wait()
                self._configured.clear()
                for path in watches.keys() - self._paths:
                    watches.pop(path).cancel()
                for path in sorted(self._paths - watches.keys()):
                    watches[path] = tasks.create_task(self._watch(path))

    async def _watch(self, path: str) -> None:
        watch = FileWatch()
        was_missing = False
        while True:
            await asyncio.sleep(INTERVAL)
            state = await self._threads.run(partial(_state, path))
            # logrotate creates the new file just after the rename, and reports an error if we were faster.
            if watch.take_change(state, at_once=state.exists or was_missing):
                self._reopen(path)
            was_missing = not state.exists


def _state(path: str) -> _State:
    if file := _stat(path):
        return _State(exists=True, version=(file.st_dev, file.st_ino, file.st_uid, file.st_gid, file.st_mode))
    folder = _stat(os.path.dirname(os.path.realpath(path)))
    return _State(exists=False, version=(folder.st_ctime_ns,) if folder else ())


def _stat(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError:  # the attempt to open the log reports the reason
        return None


def reopen(config: Config, workers: Iterable[WorkerProcess], *, if_moved: bool = False) -> None:
    """Make the workers open all log files again after a rotation. Log an error for each file that is not writable."""
    for path in log_places(config):
        _take_over(path)
    for child in workers:
        child.send(ReopenLogs(if_moved))


def reopen_one(path: str, workers: Iterable[WorkerProcess]) -> None:
    """Like `reopen` with `if_moved`, for one log. The rotation of the others may not be complete yet."""
    _take_over(path)
    for child in workers:
        child.send(ReopenLogs(if_moved=True, path=path))


def _take_over(path: str) -> None:
    try:
        make_ready(path, by_root=path in root_paths.in_use().to_create, rotated=True)
    except PrivilegeError as error:
        text = str(error)
        log.error(events.ACCESS_LOG_REOPEN_FAILED, path=path, error=text)  # noqa: TRY400 - no traceback is needed
