"""Who holds a lock, as the value of its key says."""

import os
import socket
from typing import Self

import msgspec

from balancer.cluster.store.lock_values import SHARED, Identity, identity_in
from balancer.cluster.store.responses import KeyValue


class Holder(msgspec.Struct, frozen=True):
    """The owner of a key in a lock's queue. `host` is "" and `pid` is 0 for clients that do not name themselves."""

    key: bytes
    token: int
    host: str = ""
    pid: int = 0

    @classmethod
    def of(cls, kv: KeyValue) -> Self:
        identity = identity_in(kv.value)
        return cls(kv.key, kv.create_revision, identity.host, identity.pid)

    @property
    def process(self) -> str:
        """A text such as "process 12 on web1", or ""."""
        return f"process {self.pid} on {printable(self.host.encode())}" if self.host else ""

    def __str__(self) -> str:
        return f"{self.process or 'another client'} ({printable(self.key)})"


def own_identity(limit: float = 1) -> bytes:
    shared = limit == SHARED
    return msgspec.json.encode(Identity(socket.gethostname(), os.getpid(), shared, 1 if shared else int(limit)))


def printable(text: bytes) -> str:
    """Return bytes of the cluster as text without control characters, which terminals would obey."""
    return "".join(char if char.isprintable() else "?" for char in text.decode("utf-8", "replace"))
