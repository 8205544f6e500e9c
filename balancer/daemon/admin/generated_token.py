"""The admin token that the daemon makes if the configuration names none. It is saved in the state directory.

Invariant: the token is in force even if it cannot be saved, so a full or read-only disk never opens the API.
"""

import os
import secrets
import stat
from contextlib import suppress
from urllib.parse import parse_qs

from balancer.admin import token_proof
from balancer.admin.api import Paths, json_response, reading
from balancer.admin.token_proof import TOKEN, TokenProof, proof_of
from balancer.daemon.loading.file_states import Look, look_at
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.transport.api.http_server import Request, Response


class GeneratedToken:
    def __init__(self, file: SavedFile) -> None:
        self._file = file
        self._seen: dict[str, Look] = {}
        self.value = (file.content or b"").decode("ascii", "replace").strip()
        if not TOKEN.fullmatch(self.value) or self._is_exposed():
            self._replace()
        self.paths: Paths = {token_proof.PATH: reading(self._prove)}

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

    async def _prove(self, request: Request) -> Response:
        await self._replace_if_deleted()
        nonce = parse_qs(request.query).get("nonce", [""])[0]
        return json_response(TokenProof(self._paths_of_file, proof_of(self.value, nonce, request.client.connection)))

    async def _replace_if_deleted(self) -> None:
        """Without the file, no command would work. An operator deletes it to revoke the token."""
        if (seen := await look_at(self._paths_of_file)) != self._seen:
            self._seen = seen
            if self._file.was_changed_outside():
                self._replace()
