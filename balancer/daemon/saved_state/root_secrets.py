"""The generated token, the session secret and the decisions of a daemon that root has started for another `user`.

They belong to root, but lie in a directory of `user`, who can delete, rename and add files there. So root keeps notes
beside the default state directory, where `user` cannot write:

    .balancer-DIGEST.token    the SHA-256 of the token that root has generated; no other token is loaded
    .balancer-DIGEST.secured  exists once root has taken over the session secret, which belonged to `user` up to 0.10.0
    .balancer-DIGEST.NAME     the same for each file of decisions

Invariant: `user` can read none of these files, and what it puts in their place is not used. The one exception is a
file of decisions where root has no place for notes.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from balancer.daemon.privileges import starter_files
from balancer.daemon.privileges.privileges import as_starter_at, existing_folder
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.disk.atomic_file import replacing
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


class RootFile(SavedFile):
    """`default` is the default state directory."""

    note_suffix = ""

    def __init__(self, path: Path, fallback: Path | None, default: Path) -> None:
        super().__init__(path, fallback)
        self._note = default.with_name(f".{default.name}.{self.note_suffix or path.stem}")
        self.is_of_release_before = False  # the file comes from a running daemon of 0.10.0

    def _is_at(self, path: Path) -> bool:
        try:
            found = starter_files.read(path)
        except OSError:
            return False
        return (found.content, found.owner) == (self.content, 0)

    def _write(self, path: Path) -> None:
        if self._damaged is not None:
            self._write_damaged_copy(path)  # as `user`, who could give a copy of root the former name
        if self.was_skipped and path == self.path:
            if path.exists():
                self._set_file_aside(path)
            self.was_skipped = False
        if self.content is None:
            path.unlink(missing_ok=True)
        else:
            starter_files.write(path, self.content)

    def _read_note(self) -> bytes | None:
        with suppress(OSError), as_starter_at(str(self._note)):
            if os.geteuid() == 0:
                return self._note.read_bytes()
        return None

    def _can_write_note(self) -> bool:
        with as_starter_at(str(self._note)):
            return os.geteuid() == 0 and os.access(existing_folder(str(self._note)), os.W_OK, effective_ids=True)

    def _write_note(self, content: bytes) -> None:
        """A container may have no place for it. Each start then makes a new token."""
        with suppress(OSError), as_starter_at(str(self._note)):
            if os.geteuid() == 0:
                _make_public_folder(self._note.parent)
                with replacing(self._note, durable=True) as file:
                    file.write(content)


def _make_public_folder(path: Path) -> None:
    """`user` must be able to reach its state directory in it, whatever the umask."""
    if not path.exists():
        path.mkdir(parents=True)
        path.chmod(0o755)


class RootToken(RootFile):
    note_suffix = "token"

    def load(self, source: Path) -> None:
        with suppress(OSError):  # the daemon makes another token
            found = starter_files.read(source)
            if found.owner == 0 and not found.mode & 0o077 and _digest(found.content) == self._read_note():
                self._use(found.content, source)

    def _write(self, path: Path) -> None:
        super()._write(path)
        self._write_note(_digest(self.content or b""))


class _TakenOver(RootFile):
    """A file that belonged to `user` up to 0.10.0."""

    _is_noted = False

    def _may_be_of_user(self) -> bool:
        return self.is_of_release_before or self._read_note() is None

    def _take(self, found: starter_files.Found, source: Path) -> None:
        self._use(found.content, source)
        if found.owner != 0 or found.mode & 0o077:
            self.survives_reboot = False  # so the next `flush` writes it as root

    def flush(self) -> None:
        super().flush()
        if self.may_write and self.survives_reboot and not self.was_skipped and not self._is_noted:
            self._is_noted = True
            if self._read_note() is None:
                self._write_note(b"")


class RootSessionSecret(_TakenOver):
    note_suffix = "secured"

    def load(self, source: Path) -> None:
        """Raises OSError."""
        found = None if source.is_symlink() else starter_files.read(source)
        if found is None or ((found.owner != 0 or found.mode & 0o004) and not self._may_be_of_user()):
            error = "the daemon's user may have written it, so it gets replaced"
            log.warning(events.SESSION_SECRET_NOT_SAVED, path=str(source), error=error)
        else:
            self._take(found, source)

    def _may_be_of_user(self) -> bool:
        """Without a place for the note, each start would look like the first."""
        return self.is_of_release_before or (self._read_note() is None and self._can_write_note())


class RootDecisions(_TakenOver):
    """Whoever writes a deployment or an added backend here gets the requests after the next start."""

    def load(self, source: Path) -> None:
        """Raises OSError."""
        found = starter_files.read(source)
        if (found.owner == 0 and not found.mode & 0o022) or self._may_be_of_user():
            self._take(found, source)
            return
        self.content = found.content
        kept_as = self.set_aside()
        self.overwrite(None)
        error = "the daemon's user may have written it; to use it, give it to root with mode 0600"
        log.warning(events.LIVE_CHANGES_UNREADABLE, path=str(source), error=error, kept_as=str(kept_as))


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).hexdigest().encode()
