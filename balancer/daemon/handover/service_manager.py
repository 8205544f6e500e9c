"""Sends notifications to the service manager (systemd), and passes it the sockets for the next daemon.

This module uses the protocols of sd_notify(3) and sd_listen_fds(3). If no service manager started this process, the
calls have no effect. The module imports little, because the keeper uses it and stays in memory as long as the service
runs.

Invariant: no call raises an exception. Only `wait_processed` waits for the service manager, and it has a time limit.
"""

import array
import fcntl
import os
import select
import socket
import time  # not `balancer.clock`, because this module may import only the standard library
from collections.abc import Mapping, MutableMapping, Sequence

FIRST_DESCRIPTOR = 3  # SD_LISTEN_FDS_START
DESCRIPTORS_PER_MESSAGE = 253  # SCM_MAX_FD of Linux
# The maximum size of a line: systemd ignores messages of more than 4,096 bytes, and a message of this module has up to
# three lines.
_LINE_BYTES = 1000
_LISTEN_VARIABLES = ("LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PIDFDID")


class InheritedError(ValueError):
    """The environment variables about inherited descriptors are invalid, or name descriptors that are not open."""


class ServiceManager:
    """The connection to the service manager's notification socket. `from_environ` creates it."""

    def __init__(self, address: bytes | None, keeps_sockets: bool) -> None:
        self._address = address
        self.keeps_sockets = keeps_sockets and address is not None
        """Whether the service manager keeps the descriptors given to `store` until the next start of the service."""

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> ServiceManager:
        """Return the service manager that `environ` describes. Without NOTIFY_SOCKET, its methods do nothing.

        FDSTORE is the number of descriptors that the service manager can keep. systemd sets it since version 254. With
        an older version, the unit file can set it.
        """
        path = environ.get("NOTIFY_SOCKET", "")
        kept = environ.get("FDSTORE", "")
        address = None
        if path.startswith("/"):
            address = os.fsencode(path)
        elif path.startswith("@"):
            address = b"\0" + os.fsencode(path[1:])
        return cls(address, kept.isdecimal() and int(kept) > 0)

    def notify(self, *lines: str) -> bool:
        """Send assignments such as READY=1 or STATUS=... in one message. Returns False if the message was not sent.

        RELOADING=1 also needs MONOTONIC_USEC (Type=notify-reload).
        """
        if "RELOADING=1" in lines:
            lines = (*lines, f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")
        return self._send(lines)

    def store(self, name: str, descriptors: Sequence[int]) -> bool:
        """Make the service manager keep `descriptors` under `name` (ASCII without colons). Returns whether all were
        sent.

        A descriptor that the service manager already has is not stored twice. The messages contain FDPOLL=0, so systemd
        keeps the descriptors until `remove` is called. Without FDPOLL=0, systemd would close a socket that is bound but
        does not listen yet.
        """
        lines = ("FDSTORE=1", f"FDNAME={name}", "FDPOLL=0")
        parts = [
            descriptors[start : start + DESCRIPTORS_PER_MESSAGE]
            for start in range(0, len(descriptors), DESCRIPTORS_PER_MESSAGE)
        ]
        return self.keeps_sockets and all(self._send(lines, part) for part in parts)

    def remove(self, name: str) -> bool:
        """Make the service manager close all descriptors of `name`. Returns False if the message was not sent."""
        return self.keeps_sockets and self._send(("FDSTOREREMOVE=1", f"FDNAME={name}"))

    def wait_processed(self, seconds: float) -> bool:
        """Wait until the service manager has processed all earlier messages. Returns False if this takes longer than
        `seconds`.

        Call this before the process ends. Otherwise, the process could close its descriptors before the service manager
        has its copies.
        """
        try:
            ours, theirs = os.pipe()
        except OSError:
            return False
        try:
            try:
                sent = self._send(("BARRIER=1",), (theirs,))
            finally:
                os.close(theirs)
            poll = select.poll()
            # POLLHUP comes when the last copy of `theirs` is closed. `poll` always reports POLLHUP, so the event mask
            # can be 0.
            poll.register(ours, 0)
            return sent and bool(poll.poll(seconds * 1000))
        finally:
            os.close(ours)

    def _send(self, lines: Sequence[str], descriptors: Sequence[int] = ()) -> bool:
        if self._address is None:
            return False
        message = b"\n".join(_line(line) for line in lines)
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as channel:
                channel.sendmsg([message], rights, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL, self._address)
        except OSError:
            return False
        return True


def _line(text: str) -> bytes:
    """Encode one assignment. A STATUS may contain text from outside.

    Such text must not begin a new line, or make the message so long that systemd ignores it.
    """
    line = "".join(char if char.isprintable() else " " for char in text)
    return line.encode()[:_LINE_BYTES].decode("utf-8", "ignore").encode()


def inherited(environ: MutableMapping[str, str], pid: int) -> list[tuple[str, int]]:
    """Return the name and number of each descriptor that the service manager passed to this process (`pid`).

    Child processes do not get the descriptors: this function sets their flag close-on-exec, and removes their variables
    from `environ`. Raises InheritedError.
    """
    meant_for, count, names, _ = (environ.pop(variable, None) for variable in _LISTEN_VARIABLES)
    if meant_for is None or count is None:
        return []
    if not meant_for.isdecimal():
        raise InheritedError(f"LISTEN_PID is {meant_for!r}, but must be the number of a process")
    if int(meant_for) != pid:
        return []  # the descriptors belong to the program that started this process
    if not count.isdecimal():
        raise InheritedError(f"LISTEN_FDS is {count!r}, but must be a number of descriptors")
    numbers = range(FIRST_DESCRIPTOR, FIRST_DESCRIPTOR + int(count))
    for number in numbers:
        try:
            fcntl.fcntl(number, fcntl.F_SETFD, fcntl.fcntl(number, fcntl.F_GETFD) | fcntl.FD_CLOEXEC)
        except OSError, OverflowError:
            raise InheritedError(f"LISTEN_FDS is {count}, but descriptor {number} is not open") from None
    named = ["unknown"] * len(numbers) if names is None or not numbers else names.split(":")
    if len(named) != len(numbers):
        raise InheritedError(f"LISTEN_FDNAMES has {len(named)} names for {len(numbers)} descriptors")
    return list(zip(named, numbers, strict=True))
