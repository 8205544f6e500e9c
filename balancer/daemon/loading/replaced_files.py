"""Notices changes of TLS files, error pages and files of logins. The daemon uses the new contents without a reload,
because other programs may renew certificates at any time.

Such a program writes to the file, replaces it, or replaces a link to its folder. So this module checks the file to
which each path leads. A change counts only when two checks in a row find the same state.

Invariant: new files come into use only if they fit together. A new certificate waits for its key, and the old pair
stays in use until then.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from balancer.admin.changes import TransientRefusal
from balancer.clock import monotonic, wall
from balancer.config.model.errors import UNREAD
from balancer.config.model.login_files import login_files
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.login_files import LOGIN_PREFIX
from balancer.daemon.loading.password_files import PREFIX
from balancer.daemon.loading.tls_files import TlsFiles, tls_files, watched_files
from balancer.daemon.loading.worker_files import error_pages, passwords
from balancer.daemon.privileges.privileges import as_starter
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.daemon.reloading.reload import Reloader

log = get_logger()

EVERY = 1.0  # seconds between two checks
# At most this many paths are checked per second, which takes 0.3 % of a core. If there are more paths, the time between
# two checks is longer than EVERY.
PATHS_PER_SECOND = 500
# If a file was changed less than this many seconds before the first check, the daemon may have read its old content. So
# the file is read again.
JUST_NOW = 60.0
# A problem is logged only if it lasts this many seconds. An example is a new certificate whose new key is missing.
# Programs that renew certificates normally write both files within this time.
LASTS = 10.0

Look = tuple[int, int, int, int] | None
"""The state of the file to which a path leads: its inode, the times of its last change (mtime and ctime), and its size.
It is None if this process cannot see the file.
"""
_ANOTHER: Look = (-1, 0, 0, 0)  # no real file has this state, so it forces the file to be read again


class ReplacedFiles:
    """Watches the TLS files, error pages and files with passwords of the configuration in use. `read` returns their
    contents. It asks the process of `loader.Loader`, which has permission to read these files.
    """

    def __init__(self, use: "Reloader", read: Callable[[Sequence[TlsFiles | str]], Awaitable[FileContents]]) -> None:
        self._use = use
        self._read = read
        self._last: dict[str, Look] = {}
        self._known: dict[str, Look] = {}  # the state of each file when its content was last read
        self._examining: set[str] = set()  # the files that changed last
        self._unused: set[str] = set()  # the files whose new contents are unusable or do not fit together
        self._since: dict[str, float] = {}  # for each problem, the time when it was first found
        self._logged: set[str] = set()

    @property
    def problems(self) -> list[str]:
        """Return the problems that keep replaced files out of use. Problems younger than LASTS seconds are left out."""
        return [problem for problem in self._since if problem in self._logged]

    async def run(self) -> None:
        """Check the files regularly, until cancelled."""
        self._known |= {path: None for path, content in self._use.generation.files.items() if content == UNREAD}
        self._known |= dict.fromkeys(self._examining, _ANOTHER)  # an error has interrupted the last run
        config = None
        paths: list[str] = []
        while True:
            if config is not self._use.generation.config:
                config = self._use.generation.config
                paths = [*watched_files(config), *error_pages(config), *passwords(config), *login_files(config)]
            if paths:
                await self.looked(await look_at(paths))
            await asyncio.sleep(max(EVERY, len(paths) / PATHS_PER_SECOND))

    async def looked(self, found: Mapping[str, Look]) -> None:
        """Process the result of a check. `found` has the present state of each file."""
        for path, look in found.items():
            if path not in self._known and not _is_recent(look):
                self._known[path] = look
        settled = {path for path, look in found.items() if path in self._last and self._last[path] == look}
        changed = {path for path in settled if path not in self._known or self._known[path] != found[path]}
        self._last = dict(found)
        self._known = {path: look for path, look in self._known.items() if path in found}
        if changed:
            self._known |= {path: found[path] for path in changed}
            self._examining = changed
            await self._examine(changed)
        self._log_what_lasts()

    async def _examine(self, changed: set[str]) -> None:
        generation = self._use.generation
        wanted = _sharing(changed | self._unused, tls_files(generation.config))
        pages = [path for path in error_pages(generation.config) if path in changed | self._unused]
        logins = [path for path in passwords(generation.config) if path in changed | self._unused]
        keys = {path: key for path, key in login_files(generation.config).items() if path in changed | self._unused}
        marked = [f"{LOGIN_PREFIX}{key}:{path}" for path, key in keys.items()]
        answer = await self._read([*wanted, *pages, *(PREFIX + path for path in logins), *marked])
        problems = list(answer.problems)
        self._unused = {*pages, *logins, *keys, *(path for one in wanted for path in one.paths)} - answer.files.keys()
        replaced = {path: content for path, content in answer.files.items() if generation.files.get(path) != content}
        # A program that rewrites a page empties it first. An empty password file applies, because it revokes logins.
        for path in pages:
            if replaced.get(path) == b"":
                del replaced[path]
                self._unused.add(path)
                problems.append(f"{path} is empty now; write a text into it, or reload to use the empty page")
        if replaced:
            result = await self._use.reapply(replaced)
            if not result.ok:
                problems += result.problems
                self._unused |= replaced.keys()
                if isinstance(result, TransientRefusal):
                    self._known |= dict.fromkeys(replaced, _ANOTHER)
        self._since = {problem: self._since.get(problem, monotonic()) for problem in problems}
        self._logged &= self._since.keys()

    def _log_what_lasts(self) -> None:
        for problem, since in self._since.items():
            if problem not in self._logged and monotonic() - since >= LASTS:
                self._logged.add(problem)
                log.warning(events.FILES_NOT_REPLACED, problem=problem)


def _sharing(changed: set[str], wanted: Iterable[TlsFiles]) -> list[TlsFiles]:
    """Return the entries of `wanted` that use one of the paths in `changed`.

    Also return each entry that shares a path with a returned entry.
    """
    left = list(dict.fromkeys(wanted))
    paths = set(changed)
    found: list[TlsFiles] = []
    while more := [one for one in left if not paths.isdisjoint(one.paths)]:
        found += more
        left = [one for one in left if one not in more]
        paths.update(path for one in more for path in one.paths)
    return found


async def look_at(paths: Sequence[str]) -> dict[str, Look]:
    """Return the present state of the files. A thread reads the state, because a file system can hang. If root started
    the daemon, an inaccessible file is checked again as root.
    """
    found = await asyncio.to_thread(lambda: {path: _look(path) for path in paths})
    unseen = [path for path, look in found.items() if look is None]
    if unseen:
        with as_starter():
            found |= {path: _look(path) for path in unseen}
    return found


def _look(path: str) -> Look:
    try:
        at = os.stat(path)
    except OSError:
        return None
    return at.st_ino, at.st_mtime_ns, at.st_ctime_ns, at.st_size


def _is_recent(look: Look) -> bool:
    return look is None or look[2] / 1e9 > wall() - JUST_NOW
