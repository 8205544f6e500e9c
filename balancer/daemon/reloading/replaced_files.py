"""Notices changes of TLS files, error pages and files of logins. The daemon uses the new contents without a reload,
because other programs may renew certificates at any time.

Such a program writes to the file, replaces it, or replaces a link to its folder. So this module checks the file to
which each path leads.

Invariant: new files come into use only if they fit together. A new certificate waits for its key, and the old pair
stays in use until then.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from balancer.admin.changes import TransientRefusal
from balancer.admin.problems.kinds import FILE_NEEDS_CARE, Problem
from balancer.clock import monotonic, wall
from balancer.config.model.config import is_secret
from balancer.config.model.errors import UNREAD
from balancer.config.model.login_files import login_files
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.file_states import PATHS_PER_SECOND, Look, look_at
from balancer.daemon.loading.login_files import LOGIN_PREFIX
from balancer.daemon.loading.password_files import PREFIX
from balancer.daemon.loading.tls_files import TlsFiles, tls_files, watched_files
from balancer.daemon.loading.worker_files import error_pages, passwords
from balancer.daemon.part import Part, Stage, task
from balancer.daemon.reloading.reload import Reloader
from balancer.disk.file_watch import FileWatch
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

EVERY = 1.0  # seconds between two checks
# A problem is logged only if it lasts this many seconds. An example is a new certificate whose new key is missing.
# Programs that renew certificates normally write both files within this time.
LASTS = 10.0


class ReplacedFiles(Part):
    """Watches the TLS files, error pages and files with passwords of the configuration in use. `read` returns their
    contents. It asks the process of `loader.Loader`, which has permission to read these files. With `reread`, it does
    not assume that the contents in use come from the present files.
    """

    def __init__(
        self,
        use: Reloader,
        read: Callable[[Sequence[TlsFiles | str]], Awaitable[FileContents]],
        *,
        reread: bool = False,
    ) -> None:
        self._reread = reread
        self._use = use
        self._read = read
        self._files: dict[str, FileWatch] = {}
        self._examining: set[str] = set()  # the files that changed last
        self._unused: set[str] = set()  # the files whose new contents are unusable or do not fit together
        self._since: dict[str, float] = {}  # for each problem, the time when it was first found
        self._logged: set[str] = set()

    def problems(self) -> list[Problem]:
        """Return the problems that keep replaced files out of use. Problems younger than LASTS seconds are left out."""
        return [FILE_NEEDS_CARE.problem(text) for text in self._since if text in self._logged]

    @task(Stage.SOLE, "replaced files")
    async def run(self) -> None:
        """Check the files regularly, until cancelled."""
        for path, content in self._use.generation.files.items():
            if self._reread:
                self._files[path] = FileWatch(None)
            elif content == UNREAD:
                self._files[path] = FileWatch(None, was_read=True)  # it counts as changed as soon as it exists
        self._read_again(self._examining)  # an error has interrupted the last run
        config = None
        paths: list[str] = []
        while True:
            if config is not self._use.generation.config:
                config = self._use.generation.config
                paths = [*watched_files(config), *error_pages(config), *passwords(config), *login_files(config)]
                paths = [path for path in paths if not is_secret(path)]  # only a reload changes these
            if paths:
                await self.looked(await look_at(paths))
            pause = max(EVERY, len(paths) / PATHS_PER_SECOND)
            rests = all(file.rests for file in self._files.values())  # a changed file must get the whole pause
            await (sleep_about(pause) if rests else asyncio.sleep(pause))

    async def looked(self, found: Mapping[str, Look]) -> None:
        """Process the result of a check. `found` has the present state of each file."""
        changed = set()
        for path, look in found.items():
            if path not in self._files:
                self._files[path] = FileWatch(look, was_read=look is not None and not look.is_recent(wall()))
            elif self._files[path].take_change(look):
                changed.add(path)
        self._files = {path: self._files[path] for path in found}
        if changed:
            self._examining = changed
            await self._examine(changed)
        self._log_what_lasts()

    def _read_again(self, paths: Iterable[str]) -> None:
        for path in self._files.keys() & paths:
            self._files[path].mark_unread()

    async def _examine(self, changed: set[str]) -> None:
        generation = self._use.generation
        pairs = _sharing(changed | self._unused, tls_files(generation.config))
        wanted = [_with_secrets(one, generation.files) for one in pairs]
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
                    self._read_again(replaced)
        self._since = {problem: self._since.get(problem, monotonic()) for problem in problems}
        self._logged &= self._since.keys()

    def _log_what_lasts(self) -> None:
        for problem, since in self._since.items():
            if problem not in self._logged and monotonic() - since >= LASTS:
                self._logged.add(problem)
                log.warning(events.FILES_NOT_REPLACED, problem=problem)


def _with_secrets(one: TlsFiles, files: Mapping[str, bytes]) -> TlsFiles:
    return replace(one, secrets=tuple((path, files[path]) for path in one.paths if is_secret(path)))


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
