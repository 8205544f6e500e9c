"""Remembers the keys whose responses cannot be stored. Requests for these keys do not wait for each other.

Each worker decides this alone, by the last responses that it has seen for the key. At first the requests still ask for
a fill, so that the next response can be stored. Later they go directly to the pool, which saves a message.
"""

from typing import Final

from balancer.cache.store.store import Store

REMEMBERED: Final = 60.0
"""Seconds for which a key is remembered. Each response that cannot be stored restarts this time. A long poll rarely
takes longer.
"""
ANNOUNCED: Final = 1.0
"""For this many seconds, the other workers also send requests for the key directly to the pool."""
PROBES: Final = 8
"""After this many responses in a row that could not be stored, requests stop asking for a fill."""
_TOO_LARGE: Final = b"\0"  # is appended to a key; no key contains it


def is_passing_error(status: int) -> bool:
    """Whether the status is a temporary error, which does not show whether the next response can be stored."""
    return status >= 500 or status == 429


def begin(store: Store, key: bytes, status: int, *, too_large: bool = False) -> None:
    store.pass_by(key, REMEMBERED)
    if status < 400:  # a refusal of one client, such as a crawler, says nothing about the responses for others
        store.count_unstored(key, store.unstored(key) + 1)
    if too_large:
        store.pass_by(key + _TOO_LARGE, REMEMBERED)


def may_probe(store: Store, key: bytes) -> bool:
    """Whether a request for a remembered key asks for a fill."""
    return store.unstored(key) < PROBES and not store.is_passed_by(key + _TOO_LARGE)


def end(store: Store, key: bytes) -> None:
    """Use the cache for `key` again, because a response head allows storing. A key whose body was too large keeps
    bypassing the cache, because the head does not always show the size.
    """
    if store.unstored(key):
        store.count_unstored(key, 0)
    if store.is_passed_by(key) and not store.is_passed_by(key + _TOO_LARGE):
        store.pass_by(key, 0.0)
