"""The built-in roles of programs, with or without a certificate, while users are not enabled.

A program may use all keys except those of the balancers, of which it may read only the public ones. A range that
reaches beyond the balancers' keys, such as that of `etcdctl get --prefix ""`, is served without them.

The member that gets a request applies these rules, so they are no part of the replicated state.
"""

from collections.abc import Iterable
from typing import Final

from balancer.cluster.store.command import Ticket
from balancer.cluster.store.key_space import bounds
from balancer.cluster.store.permissions import KeyRanges, Rights
from balancer.cluster.store.users import OWN_PREFIX
from balancer.cluster.store.watch_index import prefix_end

# They say no more than `balancer status`. A new kind of key is secret until it is listed here.
_PUBLIC: Final = (b"nodes/", b"known/", b"duties/", b"changes/", b"drained/", b"compaction")

_OWN_END: Final = prefix_end(OWN_PREFIX)
_OUTSIDE: Final = ((b"", OWN_PREFIX), (_OWN_END, None))
_READABLE: Final = KeyRanges([*_OUTSIDE, *((OWN_PREFIX + name, prefix_end(OWN_PREFIX + name)) for name in _PUBLIC)])
RIGHTS: Final = Rights(everything=False, readable=_READABLE, writable=KeyRanges(_OUTSIDE))

OWN_NUMBERS: Final = 2**63 - 2**48
"""Only the balancers number their changes from here on.

Without users, a session has no owner. With a balancer's numbers, any client could get the answers to its changes, or
make the cluster skip them.
"""


def with_own_numbers(ticket: Ticket) -> Ticket:
    return Ticket(ticket.session, OWN_NUMBERS + ticket.seq, OWN_NUMBERS + ticket.answered_below)


def rights_outside(prefixes: Iterable[bytes]) -> Rights:
    """Return RIGHTS without the right to write below these prefixes, each of which ends with a slash."""
    ranges: list[tuple[bytes, bytes | None]] = []
    start = b""
    for prefix in sorted({OWN_PREFIX, *prefixes}):
        if prefix > start:
            ranges.append((start, prefix))
        start = max(start, prefix_end(prefix))
    return RIGHTS._replace(writable=KeyRanges([*ranges, (start, None)]))


def around_own_keys(key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
    """Return the parts of a range before and after the balancers' keys, each as `key` and `range_end`.

    The list is empty if the range has none of these keys, or no others.
    """
    start, end = bounds(key, range_end)
    if start >= _OWN_END or (end is not None and end <= OWN_PREFIX):
        return []
    parts = []
    if start < OWN_PREFIX:
        parts.append((start, OWN_PREFIX))
    if end is None or end > _OWN_END:
        parts.append((_OWN_END, range_end))
    return parts
