"""Lets a new mover take the place of the one before it, after an upgrade, a restart or the loss of a supervisor.

The mover of an address listens on an abstract Unix socket. A new one connects, and gets the last `Sight` in return.

Invariant: both ends trust only the account that started the daemon, which the kernel notes at `listen` and `connect`.
"""

import os
import signal
import socket
import struct
import time
from typing import Final

import msgspec

from balancer.floating.messages import BYTES_MAX, Sight

_PATIENCE: Final = 1.0  # seconds; a mover that needs longer is frozen
_TRIES: Final = 20


class Succession:
    """Create it as the account that started the daemon. `inherited` comes from the last mover. Raises OSError."""

    def __init__(self, address: str) -> None:
        self._name = f"\0balancer floating {address}"
        self._starter = os.geteuid()
        self.inherited: Sight | None = None
        self.listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        for _ in range(_TRIES):
            try:
                self.listener.bind(self._name)
            except OSError:
                self._replace()
            else:
                self.listener.listen()
                return
        raise OSError("an earlier process for the address does not end")

    def _replace(self) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as earlier:
            earlier.settimeout(_PATIENCE)
            if earlier.connect_ex(self._name):
                time.sleep(_PATIENCE / _TRIES)  # it is just ending
                return
            pid, uid = _credentials(earlier)
            if uid != self._starter:
                raise OSError(f"process {pid} of another account manages the address on this machine")
            try:
                answer = earlier.recv(BYTES_MAX)
            except TimeoutError:
                if pid:  # 0 stands for a process in another container
                    os.kill(pid, signal.SIGKILL)
                return
            if not answer:
                raise OSError("another daemon on this machine manages the address")
            self.inherited = msgspec.msgpack.decode(answer, type=Sight)

    def accept(self, *, may_leave: bool) -> socket.socket | None:
        """Return the connection to a new mover, or None if the caller was refused."""
        caller, _ = self.listener.accept()
        if may_leave and _credentials(caller)[1] == self._starter:
            return caller
        caller.close()
        return None


def _credentials(connection: socket.socket) -> tuple[int, int]:
    pid, uid, _ = struct.unpack("=iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return pid, uid
