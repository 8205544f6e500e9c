"""The state folder: the one home of all files that must survive a reboot.

It is the `runtime_dir` if the file has that key, and otherwise a folder on disk that is named after the file's path.

Invariant: only the daemon in charge writes or deletes, so a failed start or upgrade leaves all as it was.
"""

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from balancer.config.model import Config
from balancer.daemon.privileges import runtime_dir, starter_files
from balancer.daemon.saved_state import earlier_files, given_path, old_formats, saved_decisions
from balancer.daemon.saved_state.earlier_files import PredecessorFolders
from balancer.daemon.saved_state.root_secrets import RootDecisions, RootFile, RootSessionSecret, RootToken
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.daemon.saved_state.site_mark import SiteMark, site_of
from balancer.daemon.saved_state.state_base import SYSTEM, base_folder
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.saved import saved_shared
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

_SAVE_AGAIN_AFTER = 5.0  # seconds; whoever repairs a disk often reboots next
NEIGHBOURS_MAX = 1000  # a huge folder must not delay the start
_UNREAD_REMEDY = "give it to the daemon's user alone, or delete it; then run `balancer upgrade`"


def default_path(config_path: str, environ: Mapping[str, str], uid: int) -> Path:
    return base_folder(environ, uid) / f"balancer-{runtime_dir.digest_of(given_path.find(config_path, environ))}"


def likely_places(default: Path, environ: Mapping[str, str], uid: int) -> Iterator[Path]:
    """Yield the folders that the same file may have had with another STATE_DIRECTORY, or without one."""
    yield base_folder({**environ, "STATE_DIRECTORY": ""}, uid) / default.name
    yield SYSTEM / default.name
    if environ.get("STATE_DIRECTORY"):  # the directories beside a given one belong to others
        return
    with suppress(OSError), os.scandir(default.parent.parent) as entries:  # the account need not be able to list it
        yield from (Path(entry.path, default.name) for entry in islice(entries, NEIGHBOURS_MAX))


def directories(config_path: str, configured: str | None, *, likely: bool = False) -> Iterator[Path]:
    """Yield the state directory, and then the default one, in case `runtime_dir` is new. `likely` adds guesses."""
    default = default_path(config_path, os.environ, os.geteuid())
    if configured is not None:
        yield Path(configured)
    yield default
    if likely:
        yield from filter(os.path.isdir, likely_places(default, os.environ, os.geteuid()))


def save_shared(directory: Path, content: bytes) -> None:
    """Waits for the disk. Raises OSError."""
    runtime_dir.claim(directory)
    starter_files.write(directory / saved_shared.FILE, content)


def warn_of_hidden_link(config_path: str, environ: Mapping[str, str]) -> None:
    """With supervisord's `directory=/app/current` and a relative path, the daemon sees only the link's target."""
    if os.path.isabs(config_path):
        return
    path = given_path.find(config_path, environ)
    if linked := given_path.through_link(path):
        command = shlex.join(["balancer", "run", str(linked)])
        log.warning(
            events.STATE_TIED_TO_RELEASE,
            problem=f"deployments, drains and sessions are saved for {path}; a start in another release is refused",
            remedy=f"use `{command}`; to keep the present state, restart so before the link changes",
        )


class StateFolder:
    """The saved files of a daemon. Call `restore` first. Nothing is written before `begin_saving` or `own`.

    `default_of_root` is the default state folder if root has started the daemon for another user; see `root_secrets`.
    """

    def __init__(
        self, path: Path, runtime: Path, mark: SiteMark | None = None, *, default_of_root: Path | None = None
    ) -> None:
        self._default_of_root = default_of_root
        self.path = path
        self._mark = mark
        self.unread = ""  # why the daemon has started without some saved state
        self._runtime = runtime
        self.decisions = self._file(runtime_dir.LIVE_CHANGES, RootDecisions)
        self.shared_changes = self._file(runtime_dir.SHARED_CHANGES, RootDecisions)
        self.deployment_marks = self._file(runtime_dir.DEPLOYMENT_MARKS)
        self.history = self._file(runtime_dir.HISTORY)
        self.session_secret = self._file(runtime_dir.SESSION_SECRET, RootSessionSecret)
        self.session_history = self._file(runtime_dir.SESSION_HISTORY)
        self.member_data_dir = self._file(runtime_dir.EARLIER_MEMBER)
        self.revocations = self._file(runtime_dir.REVOCATIONS)
        self._files = [
            self.decisions,
            self.shared_changes,
            self.deployment_marks,
            self.session_secret,
            self.member_data_dir,
            self.session_history,
            self.history,
            self.revocations,
        ]
        # Not in `_files`: the daemon can make another one, so a failed save holds nothing up.
        self.generated_token = self._file(runtime_dir.GENERATED_TOKEN, RootToken)
        self._earlier: list[Path] = []  # the folders to clear when all files are saved
        self._copies: list[Path] = []  # these have no other purpose, so they are removed

    def _file(self, name: str, of_root: type[RootFile] | None = None) -> SavedFile:
        path, fallback = self.path / name, None if self.path == self._runtime else self._runtime / name
        if of_root is None or self._default_of_root is None:
            file = SavedFile(path, fallback)
        else:
            file = of_root(path, fallback, self._default_of_root)
        file.may_write = False
        return file

    def restore(
        self, default: Path, others: Sequence[Path], predecessor: PredecessorFolders | None = None, *, level: int = 0
    ) -> None:
        """Load all files. `default` is the state folder without `runtime_dir`. `others` may have earlier files too.

        `level` is that of the predecessor. 0.10.0 has none, and its files belong to `user`.
        """
        self._copies = old_formats.copies_beside(default)
        candidates = [self.path, self._runtime, *(predecessor or ()), *others, default, *self._copies]
        folders = [folder for folder in dict.fromkeys(candidates) if self._claim(folder)]
        self._earlier = [folder for folder in folders if os.path.realpath(folder) != os.path.realpath(self.path)]
        for file in (*self._files, self.generated_token):
            name = file.path.name
            if isinstance(file, RootFile):
                file.is_of_release_before = predecessor is not None and not level
            try:
                if predecessor is None:
                    source = earlier_files.newest(name, folders)
                else:
                    source = earlier_files.inherited(name, predecessor, folders, default)
                if source is not None:
                    file.load(source)
                elif earlier_files.has_traces(name, folders):
                    file.overwrite(saved_decisions.to_bytes(DecisionRecord()) if file is self.decisions else None)
            except OSError as error:
                self._report_unread(error)
                self._earlier = []
        if os.path.isdir(self.path) and self.path not in folders:
            self._protect_skipped_files()
        self._forget_exposed_token()

    def _forget_exposed_token(self) -> None:
        """Workers get the session secret, so it must not be the token under another name. And a daemon that stays root
        uses no token of an earlier `user`.
        """
        token = self.generated_token
        is_of_user = os.geteuid() == 0 and any(each.exists() and each.lstat().st_uid for each in token.places)
        if token.content and (is_of_user or token.content.strip() in (self.session_secret.content or b"")):
            token.content = None

    def _protect_skipped_files(self) -> None:
        for file in self._files:
            file.was_skipped = True
        if self.session_secret.content is None:
            # A new secret stays in memory. After a repair, the saved one brings back all sessions.
            self._files.remove(self.session_secret)
        if self.session_history.content is None:
            self._files.remove(self.session_history)

    def _claim(self, folder: Path) -> bool:
        """Return whether the folder exists, and this account can trust it."""
        if not os.path.isdir(folder):
            return False
        try:
            runtime_dir.claim(folder)
        except OSError as error:
            self._report_unread(error)
            return False
        return True

    def _report_unread(self, error: OSError) -> None:
        path = str(error.filename or self.path)
        self.unread = f"{path}: {error.strerror}; {_UNREAD_REMEDY}"
        log.warning(events.STATE_NOT_SAVED, path=path, error=error.strerror, remedy=_UNREAD_REMEDY)

    def unsaved(self) -> list[str]:
        """Describe each file whose last save has failed."""
        files = {
            "the state of drains and weights": self.decisions,
            "the copy of the cluster's drains and weights": self.shared_changes,
            "the secret of sticky sessions": self.session_secret,
            "the path of the member's data": self.member_data_dir,
            "the history of sticky backends": self.session_history,
            "the copy of the revoked credentials": self.revocations,
        }
        found = [f"{what} cannot be saved, so {file.risk}" for what, file in files.items() if file.risk]
        token = self.generated_token
        if token.problem and not token.survives_restart:  # commands also find it in the runtime folder
            found.append(f"the admin token cannot be saved, so commands cannot change anything: {token.problem}")
        return found

    def begin_saving(self) -> None:
        for file in (*self._files, self.generated_token):
            file.may_write = True
            file.flush()

    def leave_to_successor(self) -> None:
        for file in (self.decisions, self.deployment_marks, self.session_history, self.history):
            file.may_write = False

    def own(self) -> None:
        """Save all files, and delete the earlier ones. Call this when no other daemon runs any more."""
        self.begin_saving()
        if self._mark is not None:
            self._mark.save_in(self.path)
        if not all(file.survives_reboot for file in self._files):
            return
        names = [file.path.name for file in (*self._files, self.generated_token) if file.survives_reboot]
        while self._earlier:
            folder = self._earlier.pop()
            try:
                earlier_files.delete(names, folder, with_folder=folder in self._copies)
            except OSError as error:
                remedy = f"delete it; the state is now in {self.path}"
                log.warning(events.STATE_NOT_SAVED, path=str(error.filename), error=error.strerror, remedy=remedy)

    async def keep_saved(self) -> None:
        """Repeat a save that has failed. Otherwise a reboot, even weeks later, would return to stopped servers."""
        while True:
            await sleep_about(_SAVE_AGAIN_AFTER)
            self.own()

    def mark_reload(self, text: bytes, config: Config) -> None:
        if self._mark is not None:
            self._mark.site = site_of(self._mark.site.path, text, config)
            if self.decisions.may_write:
                self._mark.save_in(self.path)

    def save_for_successor(self) -> None:
        for file in self._files:
            file.flush()
            if file is not self.member_data_dir:  # an operator deletes it to found an empty cluster
                file.repair()
