"""The secret from which all workers make the keys for session tickets of TLS clients.

Invariant: all workers have the same secret, so a client can resume its session at any worker. The secret is never
written to a disk. An attacker who gets the secret can decrypt recorded TLS 1.2 connections.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.daemon.messages.worker import SessionTickets

if TYPE_CHECKING:
    from balancer.daemon.processes.worker_process import WorkerProcess

LIFETIME: Final = 24 * 3600.0
"""Seconds after which the secret is replaced. Go's TLS library also makes new keys once a day.

After each replacement, each client needs one full handshake, because OpenSSL does not accept tickets with the old key.
Accepting such tickets would require a custom OpenSSL callback.
"""
_LOOK_EVERY: Final = 60.0
"""Seconds between two checks of the secret's age. A secret from an earlier daemon may be old already."""
_SIZE: Final = 32  # bytes


class SharedTicketSecret:
    """Keeps the secret, and replaces it regularly. `workers()` returns all worker processes that run.

    `message` has the secret for new workers. The secret was made at `since` on the monotonic clock.
    """

    def __init__(self, workers: Callable[[], Iterable[WorkerProcess]]) -> None:
        self._workers = workers
        self.message = SessionTickets(secrets.token_bytes(_SIZE))
        self.since = monotonic()

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_EVERY)
            if monotonic() - self.since >= LIFETIME:
                self._use(secrets.token_bytes(_SIZE), monotonic())

    def inherit(self, secret: bytes, since: float) -> None:
        """Use the secret of the previous daemon, which was made at `since`."""
        self._use(secret, since)

    def _use(self, secret: bytes, since: float) -> None:
        self.message, self.since = SessionTickets(secret), since
        for worker in self._workers():
            worker.send(self.message)
