"""Notices changes of the configuration file and of the files that it includes.

Editors write to the file or replace it. Kubernetes replaces a symbolic link two folder levels above the file. So this
module checks both the path itself and the file to which the path leads.
"""

import asyncio
import os
from collections.abc import Callable, Iterable

from balancer.clock import wall
from balancer.config.reading.files import FILES_MAX
from balancer.daemon.loading.file_states import FileState, state_of
from balancer.daemon.loading.included_files import matching, may_be_listed
from balancer.daemon.part import Part, Stage, task
from balancer.daemon.privileges.privileges import as_starter
from balancer.disk.file_watch import FileWatch
from balancer.transport.scheduling.ticks import sleep_about

EVERY = 0.5  # seconds between two checks

type Look = tuple[tuple[str, FileState], ...] | None


def look(path: str, include: Iterable[str] = ()) -> Look:
    """Return the state of these files: `path`, its target if it is a link, and all files that match `include`.

    Returns None if there is no file at `path`, or if a folder in `include` cannot be read. O(files).
    """
    link = state_of(path, follow_symlinks=False)
    target = state_of(path)
    if link is None or target is None:
        return None
    found = [(path, link), (path, target)]
    for pattern in include:
        if not may_be_listed(pattern):
            return None
        for name in matching(pattern)[:FILES_MAX]:
            state = state_of(name)
            if state is not None:  # the file may have just been removed, or may not exist yet
                found.append((name, state))
    return tuple(found)


class ConfigWatch(Part):
    """Watches one file, and the files that match the patterns of `include()`.

    While `wanted()` is true, `changed()` is called once after each change, as soon as the files have stopped changing.
    """

    def __init__(
        self,
        path: str,
        changed: Callable[[], None],
        wanted: Callable[[], bool],
        include: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        self._path = os.path.abspath(path)  # the current folder may get replaced
        self._include = include
        self._changed = changed
        self._wanted = wanted
        self._files = FileWatch()

    def begin(self, now: Look, time: float) -> None:
        """Process the first check. `now` is the state of the files, and `time` is the Unix time of the check.

        If a file changed shortly before the first check, the configuration may have been read before this change. So
        the file then counts as changed.
        """
        self._files = FileWatch(now, was_read=not any(state.is_recent(time) for _, state in now or ()))

    def seen(self, now: Look) -> None:
        """Process a later check."""
        if now is None:
            self._files.observe(now)
        elif self._files.take_change(now):
            self._changed()

    @task(Stage.SOLE, "configuration watch")
    async def run(self) -> None:
        """Check the files regularly, until cancelled."""
        began = False
        while True:
            if not self._wanted():
                began = False
            elif began:
                self.seen(await self._look())
            else:
                self.begin(await self._look(), wall())
                began = True
            # A file must rest for the whole time between two checks.
            await (asyncio.sleep(EVERY) if began else sleep_about(EVERY))

    async def _look(self) -> Look:
        """Return the present state of the files. A thread reads the state, because a file system can hang. If root
        started the daemon, an unreadable file or folder is checked again as root.
        """
        include = tuple(self._include())
        found = await asyncio.to_thread(look, self._path, include)
        if found is None:
            with as_starter():
                found = look(self._path, include)
        return found
