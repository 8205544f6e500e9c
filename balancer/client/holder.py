"""Who holds a lock. The value of a lock's key names the host and the process that wrote it."""

import os
import socket
from typing import Self

import msgspec

from balancer.cluster.store.responses import KeyValue


class _Identity(msgspec.Struct):
    host: str
    pid: int


class Holder(msgspec.Struct, frozen=True):
    """The owner of a key in a lock's queue. `host` is "" and `pid` is 0 for clients that do not name themselves."""

    key: bytes
    token: int
    host: str = ""
    pid: int = 0

    @classmethod
    def of(cls, kv: KeyValue) -> Self:
        try:
            identity = msgspec.json.decode(kv.value, type=_Identity)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return cls(kv.key, kv.create_revision)
        return cls(kv.key, kv.create_revision, identity.host, identity.pid)

    @property
    def process(self) -> str:
        """A text such as "process 12 on web1", or ""."""
        return f"process {self.pid} on {printable(self.host.encode())}" if self.host else ""

    def __str__(self) -> str:
        return f"{self.process or 'another client'} ({printable(self.key)})"


def own_identity() -> bytes:
    return msgspec.json.encode(_Identity(socket.gethostname(), os.getpid()))


def printable(text: bytes) -> str:
    """Return bytes of the cluster as text without control characters, which terminals would obey."""
    return "".join(char if char.isprintable() else "?" for char in text.decode("utf-8", "replace"))
