"""The state folder: a copy on disk of the files that must survive a reboot, for a daemon without `runtime_dir`.

The daemon works with the files in its runtime folder, where a successor of any release finds them. The state folder is
created when there is something to keep. It is written from memory, because the system may empty the runtime folder of
a running daemon, for example when its user logs out.

Invariant: only the daemon in charge changes the copy, so a failed upgrade leaves it alone.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from balancer.atomic_file import replacing
from balancer.daemon.privileges import runtime_dir
from balancer.daemon.saved_state import given_path
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

SYSTEM = Path("/var/lib/balancer-state")  # /var/lib/balancer is the usual `data_dir` of a member
LASTING = (runtime_dir.LIVE_CHANGES, runtime_dir.SESSION_SECRET)
_NOT_RESTORED = "not-restored"  # this file tells a successor that the copy may have more than the runtime folder
REMEDY = "let the daemon's user write to this folder, or name another one in the environment variable STATE_DIRECTORY"


def default_path(config_path: str, environ: Mapping[str, str], uid: int) -> Path:
    return _base(environ, uid) / runtime_dir.folder_name(given_path.find(config_path, environ), uid)


def warn_of_hidden_link(config_path: str, environ: Mapping[str, str]) -> None:
    """With supervisord's `directory=/app/current` and a relative path, the daemon sees only the link's target."""
    if os.path.isabs(config_path):
        return
    path = given_path.find(config_path, environ)
    if linked := given_path.through_link(path):
        log.warning(
            events.STATE_TIED_TO_RELEASE,
            problem=f"deployments, drains and sessions are saved for {path}; a start in another release loses them",
            remedy=f"use `balancer run {linked}`; to keep the present state, restart so before the link changes",
        )


def _base(environ: Mapping[str, str], uid: int) -> Path:
    of_systemd = [Path(each) for each in environ.get("STATE_DIRECTORY", "").split(":") if os.path.isabs(each)]
    if of_systemd:
        return next((each for each in of_systemd if each.name == SYSTEM.name), of_systemd[0])
    if uid == 0:
        return SYSTEM
    if os.path.isabs(environ.get("XDG_STATE_HOME", "")):
        return Path(environ["XDG_STATE_HOME"], "balancer")
    home = environ.get("HOME") or os.path.expanduser("~")
    return Path(home, ".local/state/balancer") if os.path.isabs(home) else SYSTEM


class StateFolder:
    """`runtime` is the daemon's runtime folder, and `default_runtime` the one that it has without `runtime_dir`.

    `problem` says why the copy is not up to date, or is "".
    """

    def __init__(self, path: Path, runtime: Path, default_runtime: Path) -> None:
        self.path = path
        self.problem = ""
        self._runtime = runtime
        self._is_used = runtime == default_runtime
        self._earlier = [path] if self._is_used else [default_runtime, path]  # the first wins at equal times
        self._contents: dict[str, bytes | None] = {}  # by name; None deletes the file
        self._is_restored = False
        self._is_in_charge = False

    def restore(self, predecessor: Path | None = None) -> None:
        """Fill the runtime folder: from that of the `predecessor`, or else with the newest files of earlier runs."""
        try:
            for name in LASTING:
                source = self._source_of(name, predecessor)
                self._contents[name] = None if source is None else source.read_bytes()
                _write(self._runtime / name, self._contents[name])
        except OSError as error:
            self._warn(error)
            with suppress(OSError):  # the warning above has the remedy
                (self._runtime / _NOT_RESTORED).touch()
        else:
            self._is_restored = True

    def _source_of(self, name: str, predecessor: Path | None) -> Path | None:
        if predecessor is None:
            folders = [self._runtime, *self._claim_earlier()]
        elif (predecessor / name).exists() or _has_no_changes(predecessor, name):
            folders = [predecessor]
        else:
            folders = [self.path] if self._has_usable_copy() else []
        newest = max((folder / name for folder in folders), key=_changed_at, default=None)
        return newest if newest is not None and newest.exists() else None

    def has(self, name: str) -> bool:
        return self._contents.get(name) is not None

    def replaces_runtime_folder(self) -> bool:
        """Whether the runtime folder was deleted, and a successor finds all in the copy."""
        return self._is_used and not self.problem and not self._runtime.exists()

    def _has_usable_copy(self) -> bool:
        return os.access(self.path, os.R_OK | os.X_OK) and not runtime_dir.folder_problem(self.path)

    def own(self) -> None:
        """No other daemon runs any more. With a `runtime_dir`, delete the earlier files, or they would come back."""
        self._is_in_charge = self._is_restored  # otherwise the copy may have the only good files
        self.sync()
        if self._is_in_charge and not self._is_used:
            try:
                for folder in self._claim_earlier():
                    for name in LASTING:
                        (folder / name).unlink(missing_ok=True)
                        _tombstone(folder / name).unlink(missing_ok=True)
            except OSError as error:
                self._warn(error)

    def keep(self, name: str, content: bytes | None) -> None:
        self._contents[name] = content
        self.sync()

    def sync(self) -> None:
        """Update the copy. This waits for the disk, but only if a file has changed."""
        if not (self._is_used and self._is_in_charge):
            return
        try:
            if os.path.isdir(self.path) or any(self._contents.values()):
                runtime_dir.claim(self.path)
                for name, content in self._contents.items():
                    file = self.path / name
                    if content is None and file.exists():
                        tombstone = file.replace(_tombstone(file))
                        tombstone.write_bytes(b"")
                    _write(file, content)
                self._prepare_tombstone()
                (self._runtime / _NOT_RESTORED).unlink(missing_ok=True)
        except OSError as error:
            self._warn(error)
        else:
            self.problem = ""

    def _prepare_tombstone(self) -> None:
        """After a downgrade, 0.5.0 deletes the file when the last change ends, and leaves the copy. It writes no
        tombstone, so one lies ready. It counts only when the file is gone.
        """
        file = self._runtime / runtime_dir.LIVE_CHANGES
        copy = self.path / runtime_dir.LIVE_CHANGES
        if file.exists() and copy.exists() and file.read_bytes() == copy.read_bytes():
            _write(_tombstone(file), b"")
            saved = copy.stat().st_mtime_ns
            for each in (_tombstone(file), file):  # a cleaner of old files must not take the file alone
                os.utime(each, ns=(saved, saved))
        else:
            _tombstone(file).unlink(missing_ok=True)

    def _claim_earlier(self) -> list[Path]:
        existing = [folder for folder in self._earlier if os.path.isdir(folder)]
        others = [folder for folder in existing if not folder.samefile(self._runtime)]
        for folder in others:
            runtime_dir.claim(folder)
        return others

    def _warn(self, error: OSError) -> None:
        path = str(error.filename or self.path)
        problem = f"{path}: {error.strerror}; {REMEDY}"
        if problem != self.problem:
            log.warning(events.STATE_NOT_SAVED, path=path, error=error.strerror, remedy=REMEDY)
        self.problem = problem


def _has_no_changes(predecessor: Path, missing: str) -> bool:
    """Unless the system has emptied the folder, the predecessor has deleted the file. The copy may be older."""
    is_complete = (predecessor / runtime_dir.ADMIN_URL).exists() and not (predecessor / _NOT_RESTORED).exists()
    return is_complete and missing == runtime_dir.LIVE_CHANGES


def _tombstone(file: Path) -> Path:
    """Its time says when `file` was deleted. The runtime folder of a link's earlier target may still have the file."""
    return file.with_suffix(".deleted")


def _changed_at(file: Path) -> float:
    return next((each.stat().st_mtime for each in (file, _tombstone(file)) if each.exists()), -1.0)


def _write(target: Path, content: bytes | None) -> None:
    if content is None:
        target.unlink(missing_ok=True)
    elif not target.exists() or target.read_bytes() != content:
        with replacing(target, durable=True, temporary=target.with_suffix(".new")) as file:
            file.write(content)
