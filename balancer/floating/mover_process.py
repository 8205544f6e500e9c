"""The supervisor's side of the mover: starts it, sends it orders, and replaces it if it ends or falls silent."""

import asyncio
import socket
import subprocess
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from balancer import python_process
from balancer.backoff import Backoff
from balancer.floating.messages import BYTES_MAX, REPORT_EVERY, Orders, Settings, Sight
from balancer.floating.rules import State
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

SILENT_LOOKS: Final = 8  # each lasts REPORT_EVERY; they count, and not the time, because the machine may pause
_PAUSES: Final = 0.05, 5.0  # seconds; after the first, the address has not expired yet

type Spawn = Callable[[list[str], socket.socket], subprocess.Popen[bytes]]
"""Starts a command with the rights of the daemon's starter, and with the socket as its standard input."""


class MoverProcess:
    """A mover that has no orders yet leaves an earlier one alone. `changed` is called after each change of `sight`.

    `sight` is None until the first mover reports.
    """

    def __init__(self, settings: Settings, spawn: Spawn, changed: Callable[[], None]) -> None:
        self.sight: Sight | None = None
        self._settings = settings
        self._spawn = spawn
        self._changed = changed
        self._orders: Orders | None = None
        self._sent: Orders | None = None
        self._channel: socket.socket | None = None
        self._backoff = Backoff(*_PAUSES)

    @property
    def runs(self) -> bool:
        return self._channel is not None

    def order(self, orders: Orders) -> None:
        self._orders = orders
        if self._channel is not None and orders != self._sent:
            with suppress(OSError):  # it has ended or hangs, which `run` notices; the next call tries again
                self._channel.send(msgspec.msgpack.encode(orders))
                self._sent = orders

    async def run(self) -> None:
        """Ends with the mover, once the daemon ends or is replaced. A cancellation leaves the mover running."""
        while True:
            try:
                trouble = await self._life()
            except OSError as error:
                trouble = f"its process cannot be started: {error.strerror}"
            if self._orders is not None and self._orders.phase in ("ends", "replaced"):
                self._changed()
                return
            if self._backoff.failures == 0:
                log.error(events.FLOATING_FAILED, error=trouble)
            self._see(Sight(State(self._settings.name), trouble=trouble))
            await asyncio.sleep(self._backoff.next_pause())

    async def _life(self) -> str:
        """Returns why the mover has ended."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with ours:
            with theirs:
                ours.send(msgspec.msgpack.encode(self._settings))
                process = self._spawn(python_process.command("balancer.floating.mover"), theirs)
            ours.setblocking(False)
            self._channel, self._sent = ours, None
            try:
                if self._orders is not None:
                    self.order(self._orders)
                trouble = await self._listen(ours)
            finally:
                self._channel = None
        with suppress(PermissionError):  # it is still root, and ends when it notices the closed channel
            process.kill()
        with suppress(subprocess.TimeoutExpired):  # `subprocess` then reaps it later
            await asyncio.to_thread(process.wait, REPORT_EVERY)
        return trouble

    async def _listen(self, channel: socket.socket) -> str:
        trouble, reports, looks = "", 0, 0
        while looks < SILENT_LOOKS:
            try:
                async with asyncio.timeout(REPORT_EVERY * 1.25):
                    message = await asyncio.get_running_loop().sock_recv(channel, BYTES_MAX)
            except TimeoutError:
                looks += self._sent is not None
                continue
            except ConnectionResetError:  # it has left orders unread; its last report follows
                continue
            if not message:
                return trouble or "its process has ended"
            sight = msgspec.msgpack.decode(message, type=Sight)
            trouble, reports, looks = sight.trouble, reports + 1, 0
            if reports > SILENT_LOOKS:
                self._backoff.reset()
            self._see(sight)
        return "its process did not respond, and was killed"

    def _see(self, sight: Sight) -> None:
        if sight != self.sight:
            self.sight = sight
            self._changed()
