"""The supervisor's end of the channel to its keeper (`balancer.daemon.handover.keeper`)."""

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NoReturn

from balancer.daemon.handover import keeper
from balancer.telemetry import events, standard_streams
from balancer.telemetry.logs import get_logger

log = get_logger()


class KeeperLink:
    """The channel to the keeper. Create it before the event loop runs. `watch` starts to read from it.

    If there is no keeper, as in some tests, all methods do nothing. `announces_stops` means that the keeper sends
    STOP_ASKED before each stop signal.
    """

    def __init__(self, sock: socket.socket | None, *, announces_stops: bool = False) -> None:
        self._sock = sock
        self.announces_stops = announces_stops
        self._expects_stop = not announces_stops
        self._successor_ended: Callable[[str], None] = lambda how: None

    @property
    def pid(self) -> int:
        """The process id of the daemon, as service managers and operators know it."""
        return os.getpid() if self._sock is None else os.getppid()

    def watch(self) -> None:
        """Start to read from the channel. From now on, this process ends at once if the keeper dies."""
        if self._sock is not None:
            self._sock.setblocking(False)
            asyncio.get_running_loop().add_reader(self._sock.fileno(), self._receive_one)

    def may_have_sent_stop(self) -> bool:
        """Whether a stop signal that has just arrived can be the keeper's."""
        while self._sock is not None and self._receive_one():
            pass
        return self._expects_stop

    # ---- messages to the keeper

    def ready(self, status: str) -> None:
        """Report that the daemon serves. `status` is one line for the service manager."""
        self._send(keeper.READY, status=status)

    def beat(self, patience: int) -> None:
        if self._sock is not None:
            with suppress(OSError):  # a paused keeper counts no time, and `_receive_one` notices its end
                keeper.send(self._sock, keeper.HEARTBEAT, patience=patience)

    def open_lifeline(self) -> int:
        """Return the descriptor for the workers."""
        ours, theirs = socket.socketpair()
        with theirs:
            self._send(keeper.LIFELINE, [theirs.fileno()])
        return ours.detach()

    def hold(self, descriptors: Sequence[int], listening: int) -> None:
        """Make the keeper hold these descriptors for a replacement, in place of earlier ones. Raises OSError."""
        if self._sock is not None:
            for first in range(0, len(descriptors), keeper.DESCRIPTORS_MAX):
                part = descriptors[first : first + keeper.DESCRIPTORS_MAX]
                keeper.send(self._sock, keeper.HOLD, part, first=first, total=len(descriptors), listening=listening)

    def stopping(self, seconds: float) -> None:
        """Report that the daemon begins to stop, and that this takes at most `seconds`."""
        self._send(keeper.STOPPING, seconds=seconds)

    def start_successor(self, channel: socket.socket, ended: Callable[[str], None]) -> None:
        """Start a successor. `channel` is the successor's end of its channel to this supervisor.

        `ended(how)` is called if the successor ends before it has taken over.
        """
        self._successor_ended = ended
        self._send(keeper.START_SUCCESSOR, [channel.fileno()])

    def stop_successor(self) -> None:
        """End a successor that failed or took too long."""
        self._send(keeper.STOP_SUCCESSOR)

    def take_charge(self) -> None:
        """Report that this successor is now the supervisor in charge.

        From now on, the keeper forwards all signals to it.
        """
        self._send(keeper.IN_CHARGE)

    def own_sockets(self) -> None:
        """Make the service manager close its copies of the sockets, because this daemon uses them now.

        If the copies stayed open and a reload removed an address, the kernel would still accept connections there. No
        process would answer them.
        """
        self._send(keeper.OWN_SOCKETS)

    def keep_sockets(self, descriptors: Sequence[int]) -> None:
        """Make the service manager keep these sockets for the next daemon."""
        for first in range(0, len(descriptors), keeper.DESCRIPTORS_MAX):
            self._send(keeper.KEEP_SOCKETS, descriptors[first : first + keeper.DESCRIPTORS_MAX])

    def abandon(self, why: str) -> NoReturn:
        """End this process as a kill does. Its workers, sockets and files stay for its replacement."""
        self._send(keeper.FAILED, why=why)
        standard_streams.flush()
        os._exit(keeper.CRASHED)

    def leave(self) -> None:
        """Finish the work without a keeper. If this supervisor is in charge, the keeper ends."""
        self._send(keeper.LEAVE)
        self._close()

    # ---- the channel

    def _send(self, kind: str, descriptors: Sequence[int] = (), **values: object) -> None:
        if self._sock is None:
            return
        try:
            keeper.send(self._sock, kind, descriptors, **values)
        except OSError as error:  # either the keeper hangs, or it has ended; `_receive_one` notices its end
            log.error(events.KEEPER_FAILED, error=error.strerror)  # noqa: TRY400

    def _receive_one(self) -> bool:
        """Receive and process one message. Returns False if there is none."""
        assert self._sock is not None
        try:
            received = keeper.receive(self._sock)
        except BlockingIOError:
            return False
        if received is None:
            log.error(events.KEEPER_FAILED, error="the keeper process has ended")
            standard_streams.flush()
            # The workers notice this exit and finish within seconds.
            os._exit(keeper.CRASHED)
        message, descriptors = received
        for descriptor in descriptors:
            os.close(descriptor)
        if message.get("kind") == keeper.SUCCESSOR_ENDED:
            self._successor_ended(str(message.get("how", "")))
        elif message.get("kind") == keeper.STOP_ASKED:
            self._expects_stop = True
        elif message.get("kind") == keeper.KEEPER_LEAVES:
            self._close()
        return True

    def _close(self) -> None:
        if self._sock is not None:
            asyncio.get_running_loop().remove_reader(self._sock.fileno())
            self._sock.close()
            self._sock = None
