"""Notices changes of the files of networks, and brings them into use without a reload.

Unlike a certificate, a list of bans may never come to rest. So a file is read when it has rested, or when a change has
waited for WAIT_MAX.

Invariant: a file that ends within a line counts only at rest, because 10.0.0.0/1 may be the beginning of 10.0.0.0/16.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from balancer.admin.problems.kinds import ADDRESS_LIST_UNUSABLE, Problem
from balancer.clock import monotonic
from balancer.config.model.config import is_secret
from balancer.config.model.network_lists import FILE, is_file
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.file_states import PATHS_PER_SECOND, Look, look_at
from balancer.daemon.loading.network_files import excess
from balancer.daemon.part import Part, Stage, task
from balancer.daemon.reloading.reload import Reloader
from balancer.disk.file_watch import FileWatch
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

EVERY: Final = 0.5  # seconds between two looks
IDLE_EVERY: Final = 2.0  # without any files
WAIT_MAX: Final = 1.5
EMPTY_REST: Final = 2.5  # `download > list` leaves the file empty at first, which must not end all bans
RETRY_AFTER: Final = 10.0  # a problem can end without a change of the file, such as a lack of memory


@dataclass
class _Watched:
    file: FileWatch
    changed_at: float
    due_since: float | None  # None if the present content was read
    in_use: bytes
    problem: str = ""
    read_at: float = 0.0


class NetworkWatch(Part):
    """`read` asks the process of `loader.Loader`."""

    def __init__(self, use: Reloader, read: Callable[[Sequence[str]], Awaitable[FileContents]]) -> None:
        self._use = use
        self._read = read
        self._watched: dict[str, _Watched] = {}

    def problems(self) -> list[Problem]:
        return [ADDRESS_LIST_UNUSABLE.problem(each.problem) for each in self._watched.values() if each.problem]

    @task(Stage.SOLE, "address lists")
    async def run(self) -> None:
        files = None
        entries: list[str] = []
        while True:
            if files is not self._use.in_use.files:
                files = self._use.in_use.files
                entries = [each for each in files if is_file(each) and not is_secret(each.removeprefix(FILE))]
                self._watched = {entry: each for entry, each in self._watched.items() if entry in files}
            for entry in entries:
                await self._check(entry, files[entry])
            await (asyncio.sleep(max(EVERY, len(entries) / PATHS_PER_SECOND)) if entries else sleep_about(IDLE_EVERY))

    async def _check(self, entry: str, in_use: bytes) -> None:
        look = await _look(entry)
        now = monotonic()
        watched = self._watched.setdefault(entry, _Watched(FileWatch(), now, now, in_use))
        watched.file.observe(look)
        if not watched.file.rests:
            watched.changed_at = now
        was_reloaded = in_use != watched.in_use  # a slow reload can bring back an older content
        watched.in_use = in_use
        is_retry = bool(watched.problem) and now - watched.read_at >= RETRY_AFTER
        if watched.due_since is None:
            if not watched.file.has_changed and not was_reloaded and not is_retry:
                return
            watched.due_since = now
        if _is_empty(look) and now - watched.changed_at < EMPTY_REST:
            return
        if watched.file.rests or now - watched.due_since >= WAIT_MAX:
            await self._take(entry, watched, look)

    async def _take(self, entry: str, watched: _Watched, look: Look) -> None:
        answer = await self._read([entry])
        if entry in answer.unterminated and not (watched.file.rests and await _look(entry) == look):
            return
        problems = answer.problems or await self._apply(entry, answer.files[entry])
        problem = f"{problems[0]}; the previous list stays in use" if problems else ""
        if not problem:
            watched.in_use = answer.files[entry]
        elif problem != watched.problem:
            log.warning(events.ADDRESS_LIST_NOT_REPLACED, problem=problem)
        watched.problem = problem
        watched.file.mark_read()
        watched.due_since = None
        watched.read_at = monotonic()

    async def _apply(self, entry: str, packed: bytes) -> Sequence[str]:
        if problem := excess(entry, packed, self._use.in_use.files):
            return [problem]
        return await self._use.replace_networks(entry, packed)


async def _look(entry: str) -> Look:
    path = entry.removeprefix(FILE)
    return (await look_at([path]))[path]


def _is_empty(look: Look) -> bool:
    return look is not None and look.size == 0
