"""The cluster token, as its file has it now.

Invariant: a file that is missing or unusable keeps its last token.
"""

import asyncio
from typing import Final

from balancer.cluster_token import ClusterToken, TokenError, read_token
from balancer.daemon.privileges.privileges import as_starter
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

EVERY: Final = 1.0


class TokenWatch:
    """`current` is None without `token_file`, and until the file has been usable once."""

    def __init__(self, path: str | None = None) -> None:
        self.path = path
        self.current: ClusterToken | None = None
        self.problem = ""
        self._last = None if path is None else _read(path)
        self._use(self._last)

    async def run(self) -> None:
        while self.path is not None:
            await asyncio.sleep(EVERY)
            found = await asyncio.to_thread(_read, self.path)
            if found == self._last:  # otherwise its writer may still be at work
                self._use(found)
            self._last = found

    def _use(self, found: ClusterToken | str | None) -> None:
        if not isinstance(found, str):
            self.current, self.problem = found, ""
            return
        problem = found if self.current is None else f"{found}; the last token stays in use"
        if problem != self.problem:
            log.warning(events.FILES_NOT_REPLACED, problem=problem)
        self.problem = problem


def _read(path: str) -> ClusterToken | str:
    """Return the token, or why the file cannot be used."""
    try:
        with as_starter():
            return read_token(path)
    except TokenError as error:
        return str(error)
