"""A file that must survive a reboot. `SavedFile` loads it, saves it, and knows whether the disk has its content.

A failed save raises nothing: the content stays in use, and `flush` tries again. Meanwhile the `fallback` has it, so
that an account without a writable home still keeps its state until the next reboot.

Invariant: a file that cannot be read is never overwritten, but gets the suffix `.unreadable`.
"""

import os
from contextlib import suppress
from pathlib import Path

from balancer.daemon.privileges import runtime_dir
from balancer.disk.saved_json import replace_file
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

REMEDY = "let the daemon's user write to this folder, or name another one in the environment variable STATE_DIRECTORY"
_UNREADABLE = ".unreadable"


class SavedFile:
    def __init__(self, path: Path, fallback: Path | None = None) -> None:
        self.path = path
        self.content: bytes | None = None  # None means that there is no file
        self.may_write = True  # False while another daemon is in charge
        self.survives_reboot = True  # `path` has the content
        self.survives_restart = True  # `path` or the fallback has it
        self.problem = ""  # why the last write has failed
        self.was_skipped = False  # the start could not use the folder, so `path` has an unknown content
        self._fallback = fallback
        self._damaged: bytes | None = None
        self.was_damaged = False

    @property
    def places(self) -> list[Path]:
        """Where the file can be. If both exist, the first is right."""
        return [self.path] if self._fallback is None else [self._fallback, self.path]

    @property
    def risk(self) -> str:
        """What a failed save means for an operator, or "" if the disk has the content."""
        if not self.problem:
            return ""
        event = "a reboot" if self.survives_restart else "a restart"
        return f"{event} loses it: {self.problem}"

    def load(self, source: Path) -> None:
        """Raises OSError. If `source` lies elsewhere, the next `flush` copies it."""
        self._use(source.read_bytes(), source)

    def _use(self, content: bytes, source: Path) -> None:
        self.content = content
        self.survives_reboot = source == self.path
        self.survives_restart = source in self.places

    def save(self, content: bytes | None) -> None:
        """Waits for the disk, but only if the content has changed."""
        if content != self.content:
            self.overwrite(content)

    def overwrite(self, content: bytes | None) -> None:
        self.content = content
        self.survives_reboot = self.survives_restart = False
        self.flush()

    def set_aside(self) -> Path:
        """Let the next save keep the present content for a repair, or for a newer release. Returns its path."""
        self._damaged = self.content
        self.was_damaged = True
        return self.path.with_suffix(_UNREADABLE)

    def damaged_copy(self) -> Path | None:
        """Return the file that this run has set aside, until an operator removes it."""
        if not self.was_damaged:
            return None
        copies = (place.with_suffix(_UNREADABLE) for place in self.places)
        return next((each for each in copies if os.path.exists(each)), None)

    def repair(self) -> None:
        """Write the file again if it was deleted or changed from outside."""
        if self.content is not None and not any(map(self._is_at, self.places)):
            self.overwrite(self.content)

    def was_changed_outside(self) -> bool:
        """Whether somebody has deleted or changed the file since it was saved."""
        return self.survives_restart and not any(map(self._is_at, self.places))

    def _is_at(self, path: Path) -> bool:
        try:
            return not runtime_dir.folder_problem(path.parent) and path.read_bytes() == self.content
        except OSError:
            return False

    def flush(self) -> None:
        if self.survives_reboot or not self.may_write:
            return
        try:
            runtime_dir.claim(self.path.parent)
            self._write(self.path)
            if self._fallback is not None:
                self._fallback.unlink(missing_ok=True)
        except OSError as error:
            self._write_fallback()
            self._report(error.strerror or str(error))
        else:
            self.survives_reboot = self.survives_restart = True
            self.problem = ""
            self._damaged = None

    def _write_fallback(self) -> None:
        if self._fallback is not None and not self.survives_restart:
            with suppress(OSError):  # `_report` names the consequence
                self._write(self._fallback)
                self.survives_restart = True

    def _write(self, path: Path) -> None:
        is_unknown = self.was_skipped and path == self.path
        if self._damaged is not None:
            self._write_damaged_copy(path)
        elif path.exists() and (is_unknown or not os.access(path, os.R_OK)):
            self._set_file_aside(path)
        if is_unknown:
            self.was_skipped = False
        replace_file(path, self.content, 0o600, durable=True)

    def _write_damaged_copy(self, path: Path) -> None:
        replace_file(path.with_suffix(_UNREADABLE), self._damaged, 0o600, durable=True)

    def _set_file_aside(self, path: Path) -> None:
        path.replace(path.with_suffix(_UNREADABLE))

    def _report(self, error: str) -> None:
        folder = str(self.path.parent)
        problem = f"{folder}: {error}; {REMEDY}" if self.survives_restart else f"{folder}: {error}"
        if problem == self.problem:
            return
        self.problem = problem
        if self.path.name == runtime_dir.HISTORY:
            log.warning(events.HISTORY_LOST, path=str(self.path), error=error)
        elif self.survives_restart or self.path.name in (runtime_dir.GENERATED_TOKEN, runtime_dir.REVOCATIONS):
            log.warning(events.STATE_NOT_SAVED, path=folder, error=error, remedy=REMEDY)
        elif self.path.name == runtime_dir.SESSION_SECRET:
            log.warning(events.SESSION_SECRET_NOT_SAVED, path=str(self.path), error=error)
        elif self.path.name == runtime_dir.SESSION_HISTORY:
            log.warning(events.SESSION_HISTORY_LOST, path=str(self.path), error=error)
        elif self.path.name == runtime_dir.EARLIER_MEMBER:
            log.warning(events.MEMBER_NOT_SAVED, path=str(self.path), error=error)
        else:
            log.warning(events.LIVE_CHANGES_NOT_SAVED, path=str(self.path), error=error)
