"""systemd as far as a restart needs it: it takes notifications and descriptors, and passes these to the next start."""

import fcntl
import os
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.daemons.daemon import Daemon

# Runs in the new process: the descriptors go to 3, 4, ..., and LISTEN_PID is its own.
_LAUNCHER = """
import os, sys
given = [int(number) for number in sys.argv[1].split(",") if number]
for place, number in enumerate(given, start=3):
    os.dup2(number, place)
    os.close(number)
if given:
    os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(given)))
    os.environ["LISTEN_FDNAMES"] = ":".join(["listening"] * len(given))
os.execv(sys.argv[2], sys.argv[2:])
"""


class Systemd:
    """`start` starts the service, with what it had stored before it ended. `states` are its notifications."""

    def __init__(self, folder: Path) -> None:
        self._address = folder / "notify"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(self._address))
        self.states: list[str] = []
        self.stored: list[int] = []
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self._thread.start()

    def start(self, configuration: dict[str, Any], folder: Path) -> Daemon:
        """A start of the service; returns when it is ready."""
        descriptors, self.stored = self.stored, []
        # From 100 on, so that none of them is in the way of 3, 4, ...
        passed = [_moved(descriptor) for descriptor in descriptors]
        try:
            return Daemon(
                configuration,
                folder,
                environ={"NOTIFY_SOCKET": str(self._address), "FDSTORE": "100"},
                launcher=[sys.executable, "-c", _LAUNCHER, ",".join(map(str, passed))] if passed else [],
                descriptors=passed,
            )
        finally:
            for descriptor in passed:
                os.close(descriptor)

    def _listen(self) -> None:
        while True:
            try:
                data, descriptors, _, _ = socket.recv_fds(self._socket, 4096, 253)
            except OSError:
                return
            lines = data.decode().split("\n")
            self.states += lines
            if "FDSTORE=1" in lines:
                self.stored += descriptors
            else:
                for descriptor in descriptors:  # of a barrier, too
                    os.close(descriptor)

    def __enter__(self) -> Systemd:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        for descriptor in self.stored:
            os.close(descriptor)


def _moved(descriptor: int) -> int:
    number = fcntl.fcntl(descriptor, fcntl.F_DUPFD, 100)
    os.close(descriptor)
    return number
