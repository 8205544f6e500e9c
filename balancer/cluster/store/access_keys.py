"""The keys from which each member learns who may do what. The balancers write them, and the members only read.

    /balancer/revoked/NAME/ID       {"version": 1}; one revocation of a credential, whose name is percent-encoded
    /balancer/registries/BALANCER   {"version": 1, "prefixes": {"/services/api/": 0}}

They are ordinary keys, so they need no new kind of log entry, and a backup has them.
"""

from typing import Final
from urllib.parse import quote, unquote

import msgspec

from balancer.cluster.store.key_space import KeySpace
from balancer.cluster.store.watch_index import prefix_end

REVOKED: Final = "/balancer/revoked/"
REGISTRIES: Final = "/balancer/registries/"


class Registry(msgspec.Struct, frozen=True):
    """The prefixes that the pools of one balancer name in `backends_from`.

    Each has a revision, which is usually 0. Registrations up to that revision were made under a release that asked
    for no credential, so their leases can be renewed without one.
    """

    version: int = 1
    prefixes: dict[str, int] = {}


def revocation_key(name: str, revocation: str = "") -> str:
    return f"{REVOKED}{quote(name, safe='')}/{revocation}"


def revocation_in(key: bytes) -> tuple[str, str]:
    """Return the name and the id."""
    name, _, revocation = key.decode(errors="replace").removeprefix(REVOKED).partition("/")
    return unquote(name), revocation


def revocations_of(space: KeySpace, name: str) -> list[str]:
    prefix = revocation_key(name).encode()
    return [revocation_in(kv.key)[1] for kv in space.each(prefix, prefix_end(prefix))]
