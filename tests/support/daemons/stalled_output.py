"""An output that accepts nothing until the test reads it: a full pipe, a full socket, or a stopped terminal."""

import json
import os
import socket
import termios
import tty
from contextlib import suppress
from types import TracebackType
from typing import Any

KINDS = ("pipe", "socket", "terminal")


class StalledOutput:
    """Give the descriptor `writing` to a process. It is blocking, as if a shell or systemd had opened it."""

    def __init__(self, kind: str = "pipe") -> None:
        self._data = b""
        if kind == "terminal":
            self._reading, self.writing = os.openpty()
            tty.setraw(self.writing)
            termios.tcflow(self.writing, termios.TCOOFF)  # the effect of Ctrl-S
        else:
            self._reading, self.writing = os.pipe() if kind == "pipe" else (end.detach() for end in socket.socketpair())
            os.set_blocking(self.writing, False)
            with suppress(BlockingIOError):
                while True:
                    os.write(self.writing, b"\n" * 4096)
            os.set_blocking(self.writing, True)
        os.set_blocking(self._reading, False)

    def read(self) -> list[str]:
        """Read what has arrived, and return all whole lines so far."""
        if os.isatty(self.writing):
            termios.tcflow(self.writing, termios.TCOON)
        with suppress(BlockingIOError):
            while True:
                self._data = (self._data + os.read(self._reading, 1 << 20)).lstrip(b"\n")
        return self._data[: self._data.rfind(b"\n") + 1].decode().splitlines()

    def events(self, name: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.read() if f'"event": "{name}"' in line]

    def __enter__(self) -> StalledOutput:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        os.close(self._reading)
        os.close(self.writing)
