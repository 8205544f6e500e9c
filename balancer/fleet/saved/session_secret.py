"""The secret for the cookies of sticky sessions and of `oidc`. All pools and logins without a `secret_file` use it.
It is stored in the state folder, so the cookies of clients stay valid after an upgrade or a reboot.

Workers get the secret together with the contents of the TLS files. Invariant: all workers use the same secret.
"""

import re
import secrets
from typing import Final

from balancer.config.model import Config
from balancer.config.model.sticky import SHARED_SECRET
from balancer.config.model.tokens import Oidc, all_logins
from balancer.fleet.host import StateFile
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

SECRET: Final = re.compile(r"[0-9a-zA-Z]{32,200}", re.ASCII)


class SessionSecret:
    """The secret as lines of text. The first line signs new cookies. The other lines still verify old cookies."""

    def __init__(self, file: StateFile) -> None:
        self._file = file
        self._text = ""

    def files(self, config: Config) -> dict[str, bytes]:
        """Return the secret as a file for the workers, or nothing if `config` does not need it."""
        return {SHARED_SECRET: self.text.encode()} if is_needed(config) else {}

    @property
    def text(self) -> str:
        """Return the secret. The first call creates it."""
        if not self._text:
            path = self._file.path
            self._text = (self._file.content or b"").decode("ascii", "replace").strip()
            if not all(map(SECRET.fullmatch, self._text.splitlines())):  # a power loss can leave zero bytes
                log.warning(events.SESSION_SECRET_NOT_SAVED, path=str(path), error="it is damaged, and gets replaced")
                self._text = ""
            if not self._text:
                self.use(secrets.token_hex(32))
        return self._text

    def use(self, text: str) -> None:
        self._text = text
        self._file.save(f"{text}\n".encode())


def is_needed(config: Config) -> bool:
    """Whether a login or a pool sets cookies, but has no `secret_file`."""
    logins = all_logins((*config.listeners, *config.routes))
    if any(isinstance(login, Oidc) and login.secret_file is None for login in logins):
        return True
    sticky = (pool.sticky for pool in config.pools)
    return any(each is not None and each.has_codes and each.secret_file is None for each in sticky)
