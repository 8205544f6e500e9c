"""The cluster token, as its file has it now.

Invariant: a file that is missing or unusable keeps its last token.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from balancer.admin.problems.kinds import FILE_NEEDS_CARE, Problem
from balancer.admin.tokens import Tokens
from balancer.credentials.cluster_token import ClusterToken, Purpose, TokenError, read_token
from balancer.disk.file_watch import FileWatch
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()

EVERY: Final = 1.0


class TokenWatch:
    """All values are empty without `token_file`, and until the file has been usable once.

    - `current` has the tokens, beginning with the one that signs and encrypts (see `token_rotation`).
    - `in_file` has them in the order of the file, as do `fingerprints` and `admin_tokens`.
    - `listeners` are called after each change.
    """

    def __init__(self, path: str | None = None, read: Callable[[str], ClusterToken] = read_token) -> None:
        self.path = path
        self._read_token = read
        self.current: ClusterToken | None = None
        self.in_file: ClusterToken | None = None
        self.fingerprints: tuple[str, ...] = ()
        self.admin_tokens: tuple[str, ...] = ()
        self.first_signing_key = ""
        self.problem = ""
        self.listeners: list[Callable[[], None]] = []
        self._preferred: str | None = ""  # None while a balancer has no token
        self._signing_keys: tuple[str, ...] = ()
        first = None if path is None else self._read(path)
        self._watch = FileWatch(first, was_read=True)
        self._use(first)

    def prefer(self, fingerprint: str | None) -> None:
        """Choose the token that signs and encrypts. None lets `admin.token_file` sign, if there is one."""
        if fingerprint != self._preferred:
            self._preferred = fingerprint
            self._derive()

    def signers(self, admin_token: str | None) -> Tokens:
        """Return the keys for the values and orders in the cluster: `full` signs, and `others` are accepted too."""
        written = (admin_token,) if admin_token else ()
        keys = written + self._signing_keys if self._preferred is None else self._signing_keys + written
        return Tokens(full=keys[0], others=keys[1:]) if keys else Tokens()

    def is_admin_token(self, signer: str | None) -> bool:
        """While the admin token signs, a balancer may lack the cluster token, and cannot decrypt with it."""
        return signer is not None and signer not in self._signing_keys

    def problems(self) -> list[Problem]:
        return [FILE_NEEDS_CARE.problem(self.problem)] if self.problem else []

    async def run(self) -> None:
        while self.path is not None:
            await sleep_about(EVERY)
            found = await asyncio.to_thread(self._read, self.path)
            if self._watch.take_change(found):
                self._use(found)

    def _use(self, found: ClusterToken | str | None) -> None:
        if isinstance(found, str):
            problem = found if self.in_file is None else f"{found}; the last token stays in use"
            if problem != self.problem:
                log.warning(events.FILES_NOT_REPLACED, problem=problem)
            self.problem = problem
            return
        self.problem = ""
        if found is not None and found != self.in_file:
            if self.in_file is not None and self._preferred not in (None, *self.fingerprints):
                self._preferred = self.fingerprints[0]  # the other balancers may not have a new token yet
            self.in_file = found
            self.fingerprints = found.fingerprints
            self.admin_tokens = found.admin_tokens
            self.first_signing_key = found.keys(Purpose.SIGNING)[0].hex()
            self._derive()

    def _derive(self) -> None:
        if self.in_file is None:
            return
        tokens = self.in_file.tokens
        self.current = ClusterToken(tokens[::-1]) if self._preferred in self.fingerprints[1:] else self.in_file
        self._signing_keys = tuple(key.hex() for key in self.current.keys(Purpose.SIGNING))
        for listener in self.listeners:
            listener()

    def _read(self, path: str) -> ClusterToken | str:
        """Return the token, or why the file cannot be used."""
        try:
            return self._read_token(path)
        except TokenError as error:
            return str(error)
