"""Who holds a lock. The value of a lock's key names the host and the process that wrote it.

The value also says how many holders its owner accepts. Any other value, such as that of etcdctl, means one.
"""

import math
import os
import socket
from typing import Self

import msgspec

from balancer.cluster.store.responses import KeyValue

SHARED = math.inf
"""The limit of a reader, which accepts any number of holders."""


class _Identity(msgspec.Struct, omit_defaults=True):
    host: str
    pid: int
    shared: bool = False
    limit: int = 1


_decoder = msgspec.json.Decoder(_Identity)


class Holder(msgspec.Struct, frozen=True):
    """The owner of a key in a lock's queue. `host` is "" and `pid` is 0 for clients that do not name themselves."""

    key: bytes
    token: int
    host: str = ""
    pid: int = 0

    @classmethod
    def of(cls, kv: KeyValue) -> Self:
        identity = _identity_in(kv.value)
        return cls(kv.key, kv.create_revision, identity.host, identity.pid)

    @property
    def process(self) -> str:
        """A text such as "process 12 on web1", or ""."""
        return f"process {self.pid} on {printable(self.host.encode())}" if self.host else ""

    def __str__(self) -> str:
        return f"{self.process or 'another client'} ({printable(self.key)})"


def own_identity(limit: float = 1) -> bytes:
    shared = limit == SHARED
    return msgspec.json.encode(_Identity(socket.gethostname(), os.getpid(), shared, 1 if shared else int(limit)))


def limit_of(kv: KeyValue) -> float:
    """Return the number of holders that the owner of a key accepts, including itself."""
    identity = _identity_in(kv.value)
    return SHARED if identity.shared else max(identity.limit, 1)


def _identity_in(value: bytes) -> _Identity:
    try:
        return _decoder.decode(value)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return _Identity("", 0)


def printable(text: bytes) -> str:
    """Return bytes of the cluster as text without control characters, which terminals would obey."""
    return "".join(char if char.isprintable() else "?" for char in text.decode("utf-8", "replace"))
