"""The keys from which each member learns who may do what.

    /balancer/revoked/NAME/ID       {"version": 1}; one revocation of a credential, whose name is percent-encoded
    /balancer/registries/BALANCER   a `Registry`
    /balancer/vouchers/DIGEST       empty; see `registration_rules`

They are ordinary keys, so they need no new kind of log entry, and a backup has them.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final
from urllib.parse import quote, unquote

import msgspec

from balancer.cluster.store.responses import KeyValue

REVOKED: Final = "/balancer/revoked/"
REGISTRIES: Final = "/balancer/registries/"
VOUCHERS: Final = "/balancer/vouchers/"
UNVOUCHED: Final = b"\0unvouched"
"""The value that a pool gets in place of one that was written without a credential."""

SETTLING: Final = 2**63 - 1
"""The `since` of a new guard, while writes may be under way that members have accepted before they saw it."""

_PREFIX_MAX: Final = 4096  # bytes; a configuration allows less
_VALUE_MAX: Final = 4096  # pools ignore longer values


class Guard(msgspec.Struct, frozen=True):
    """A prefix of `backends_from`, which is guarded after the revision `since`.

    With `adopts`, the older keys come from a release that asked for no credential. They stay in their pool.
    """

    prefix: bytes
    since: int = SETTLING
    adopts: bool = False


class Registry(msgspec.Struct, frozen=True):
    """The guards of one balancer.

    `upgraded_at` is the revision up to which its member, in the release before, let everybody register. Everybody may
    renew the leases of such keys.
    """

    version: int = 1
    guards: list[Guard] = []
    upgraded_at: int = 0


def registry_in(kv: KeyValue) -> Registry:
    try:
        return msgspec.json.decode(kv.value, type=Registry)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:  # its balancer writes it again
        return Registry()


def guards_in(registries: Iterable[KeyValue]) -> dict[bytes, Guard]:
    """Return the oldest guard of each prefix."""
    guards: dict[bytes, Guard] = {}
    for kv in registries:
        for guard in registry_in(kv).guards:
            if guard.prefix not in guards or guard.since < guards[guard.prefix].since:
                guards[guard.prefix] = guard
    return guards


def guards_over(guards: Mapping[bytes, Guard], key: bytes) -> Iterator[Guard]:
    """Yield the guards of the prefixes with which `key` begins. Each prefix ends with a slash."""
    end = 0
    while end := key.find(b"/", end, _PREFIX_MAX) + 1:
        if (guard := guards.get(key[:end])) is not None:
            yield guard


def looks_like_registration(key: bytes, value: bytes) -> bool:
    """Whether a pool could take this as a backend. It may be true for other values too."""
    is_below_prefix = key.startswith(b"/") and key.count(b"/") > 1 and not key.startswith(b"/balancer/")
    if not is_below_prefix or len(value) > _VALUE_MAX:
        return False
    text = value.strip()
    if text.startswith(b"{"):
        return b'"address"' in text or b'"Addr"' in text
    return text.startswith(b"http://") or (b":" in text and text.rpartition(b":")[2].isdigit())


def revocation_key(name: str, revocation: str = "") -> str:
    return f"{REVOKED}{quote(name, safe='')}/{revocation}"


def revocation_in(key: bytes) -> tuple[str, str]:
    """Return the name and the id."""
    name, _, revocation = key.decode(errors="replace").removeprefix(REVOKED).partition("/")
    return unquote(name), revocation
