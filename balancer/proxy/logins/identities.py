"""Remembers what tokens and cookies have proved, because a verification costs as much as several requests.

Invariant: an entry ends with its token. Invalid tokens have their own room, so forgeries evict no user.
"""

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

from balancer.errors import TOKEN_INVALID, Outcome

VALID_BYTES: Final = 32 * 1024 * 1024  # about 20,000 usual tokens
INVALID_BYTES: Final = 1024 * 1024
_ENTRY_BYTES: Final = 600  # of the objects, without their texts

type Key = tuple[object, bytes, bytes]
"""The login, the host for which a cookie is valid, and the token or cookie."""


class Identity:
    """Valid before the time `until`. With a `refusal`, `reason` is its cause. `lines` are the fields for backends."""

    __slots__ = ("claims", "lines", "reason", "refusal", "until", "user")

    def __init__(self, until: float, refusal: Outcome | None = None, reason: str = "") -> None:
        self.until = until
        self.refusal = refusal
        self.reason = reason
        self.user = self.lines = b""
        self.claims: Mapping[str, bytes] | None = None  # None if nothing was verified

    def end_by(self, time: float) -> None:
        self.until = min(self.until, time)


class _Fifo:
    __slots__ = ("_free", "entries")

    def __init__(self, size: int) -> None:
        self._free = size
        self.entries: OrderedDict[Key, Identity] = OrderedDict()

    def put(self, key: Key, identity: Identity) -> None:
        if (old := self.entries.pop(key, None)) is not None:
            self._free += _size(key, old)
        self._free -= _size(key, identity)
        while self._free < 0 and self.entries:
            oldest, evicted = self.entries.popitem(last=False)
            self._free += _size(oldest, evicted)
        self.entries[key] = identity


def _size(key: Key, identity: Identity) -> int:
    claims = sum(map(len, (identity.claims or {}).values()))
    return _ENTRY_BYTES + len(key[1]) + len(key[2]) + len(identity.lines) + len(identity.reason) + claims


class Identities:
    __slots__ = ("_invalid", "_valid")

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self._valid = _Fifo(VALID_BYTES)
        self._invalid = _Fifo(INVALID_BYTES)

    def get(self, key: Key, now: float) -> Identity | None:
        found = self._valid.entries.get(key)
        if found is None or found.until <= now:
            found = self._invalid.entries.get(key)
        return found if found is not None and now < found.until else None

    def put(self, key: Key, identity: Identity) -> None:
        (self._invalid if identity.refusal is TOKEN_INVALID else self._valid).put(key, identity)
