"""The generated token and the session secret of a daemon that root has started for another `user`.

They belong to root, but lie in a directory of `user`, who can delete, rename and add files there. So root keeps two
notes beside the default state directory, where `user` cannot write:

    .balancer-DIGEST.token    the SHA-256 of the token that root has generated; no other token is loaded
    .balancer-DIGEST.secured  exists once root has taken over the session secret, which belonged to `user` up to 0.10.0

Invariant: `user` can read neither file, and what it puts in their place is never used.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from balancer.atomic_file import replacing
from balancer.daemon.privileges import starter_files
from balancer.daemon.privileges.privileges import as_starter_at
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


class _RootFile(SavedFile):
    """`default` is the default state directory."""

    note_suffix = ""

    def __init__(self, path: Path, fallback: Path | None, default: Path) -> None:
        super().__init__(path, fallback)
        self._note = default.with_name(f".{default.name}.{self.note_suffix}")

    def _is_at(self, path: Path) -> bool:
        try:
            found = starter_files.read(path)
        except OSError:
            return False
        return (found.content, found.owner) == (self.content, 0)

    def _write(self, path: Path) -> None:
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


class RootToken(_RootFile):
    note_suffix = "token"

    def load(self, source: Path) -> None:
        with suppress(OSError):  # the daemon makes another token
            found = starter_files.read(source)
            if found.owner == 0 and not found.mode & 0o077 and _digest(found.content) == self._read_note():
                self._use(found.content, source)

    def _write(self, path: Path) -> None:
        super()._write(path)
        self._write_note(_digest(self.content or b""))


class RootSessionSecret(_RootFile):
    note_suffix = "secured"
    _is_secured = False

    def load(self, source: Path) -> None:
        """Raises OSError."""
        has_note = self._read_note() is not None
        found = None if source.is_symlink() else starter_files.read(source)
        if found is None or (has_note and (found.owner != 0 or found.mode & 0o004)):
            error = "the daemon's user may have written it, so it gets replaced"
            log.warning(events.SESSION_SECRET_NOT_SAVED, path=str(source), error=error)
            return
        self._use(found.content, source)
        if found.owner != 0 or found.mode & 0o077:
            self.survives_reboot = False  # so the next `flush` writes it as root

    def flush(self) -> None:
        super().flush()
        if self.may_write and self.survives_reboot and not self._is_secured:
            self._is_secured = True
            if self._read_note() is None:
                self._write_note(b"")


def _digest(content: bytes) -> bytes:
    return hashlib.sha256(content).hexdigest().encode()
