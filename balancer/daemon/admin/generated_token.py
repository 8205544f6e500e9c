"""The admin token that the daemon makes if the configuration names none. It is saved in the state directory.

Invariant: the token is in force even if it cannot be saved, so a full or read-only disk never opens the API.
"""

import os
import re
import secrets
import stat
from contextlib import suppress
from typing import Final

from balancer.daemon.loading.file_states import look_at
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.disk.file_watch import FileWatch

TOKEN: Final = re.compile(r"[0-9a-f]{64}")


class GeneratedToken:
    def __init__(self, file: SavedFile) -> None:
        self._file = file
        self._watch = FileWatch({}, was_read=True)
        self.value = (file.content or b"").decode("ascii", "replace").strip()
        if not TOKEN.fullmatch(self.value) or self._is_exposed():
            self._replace()

    @property
    def _paths_of_file(self) -> tuple[str, ...]:
        return tuple(map(os.path.abspath, self._file.places)) if self._file.survives_restart else ()

    def _is_exposed(self) -> bool:
        """A restored backup may have lost the mode. The group may read, because Kubernetes sets that at each mount."""
        for place in self._file.places:
            with suppress(OSError):  # the file is at the other place
                return bool(place.stat().st_mode & stat.S_IROTH)
        return False

    def _replace(self) -> None:
        self.value = secrets.token_hex(32)
        self._file.save(f"{self.value}\n".encode())

    async def replace_if_deleted(self) -> None:
        """Without the file, no command would work. An operator deletes it to revoke the token."""
        seen = await look_at(self._paths_of_file)
        if self._watch.take_change(seen, at_once=True) and self._file.was_changed_outside():
            self._replace()
