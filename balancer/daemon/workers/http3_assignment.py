"""Gives the sockets of HTTP/3 to their workers, and steers new connections to those that have a reader.

Unlike a TCP socket, such a socket is never lent: its borrower could not give it back without losing connections.
Invariant: a worker is told to release a socket only after new connections were steered elsewhere.
"""

import asyncio
import itertools
from collections.abc import Mapping, Sequence
from typing import Final

from balancer.daemon.messages.worker import ListenHttp3, Message, UnlistenHttp3
from balancer.daemon.processes.worker_process import RefusedError, WorkerError, WorkerProcess
from balancer.daemon.workers.http3_sockets import Bank, Http3Sockets
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

CLOSE_EVERY: Final = 0.5  # seconds; no event says that a worker, perhaps of another daemon, has closed its socket


class Http3Assignment:
    def __init__(self, sockets: Http3Sockets, owners: Mapping[int, WorkerProcess], timeout: float) -> None:
        """The caller keeps `owners` up to date: the workers by their slots."""
        self._sockets = sockets
        self._owners = owners
        self._timeout = timeout
        self._given: dict[tuple[Bank, int, WorkerProcess], int] = {}  # the keys, by bank, index and reader
        self._keys = itertools.count(1)
        self._lock = asyncio.Lock()
        self._closing: asyncio.TimerHandle | None = None

    async def update(self) -> None:
        """Call this after a change of the banks or the workers."""
        async with self._lock:
            wanted = [
                (bank, index, self._owners[slot])
                for bank in self._sockets.banks
                for slot, index in zip(bank.slots, bank.indexes, strict=False)
                if slot in self._owners
            ]
            for bank, index, child in wanted:
                if (bank, index, child) not in self._given and bank in self._sockets.banks:
                    message = ListenHttp3(next(self._keys), bank.listener, bank.group.secret)
                    if await self._ask(child, message, [bank.group.sockets[index].fileno()]):
                        self._given[bank, index, child] = message.key
            self.steer()
            for bank, index, child in self._given.keys() - wanted:
                await self._ask(child, UnlistenHttp3(self._given.pop((bank, index, child))))
            self._close_unused()

    def steer(self) -> None:
        """Call this when a worker has ended, or when another daemon may have steered."""
        for bank in self._sockets.banks:
            bank.steer({index for each, index, child in self._given if each == bank and child.alive})

    async def _ask(self, child: WorkerProcess, message: Message, descriptors: Sequence[int] = ()) -> bool:
        try:
            if child.alive:
                await child.request(message, timeout=self._timeout, descriptors=descriptors)
        except WorkerError as error:
            log.warning(events.WORKER_FAILED, worker=child.slot, error=str(error))
            if not isinstance(error, RefusedError) and descriptors:
                child.kill()  # nobody knows whether it reads the socket; the next worker of its slot will
            return False
        return True

    def _close_unused(self) -> None:
        if self._closing is not None:
            self._closing.cancel()
        if self._sockets.close_unused():
            self._closing = asyncio.get_running_loop().call_later(CLOSE_EVERY, self._close_unused)
