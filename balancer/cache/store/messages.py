"""The messages between a worker's store and the supervisor's index. They never contain a head or a body.

A worker sends a `Batch` of reports, and sends the next batch only after the supervisor has replied with `Heard`. So a
busy worker sends a few large messages. The supervisor sends its answers as soon as it has them.

Every fill has an `id` that is never used again. The id identifies the memory region ("place") of the fill, and later
also the entry.
"""

from typing import Final

import msgspec

FORMAT: Final = 1
"""Raise this number when the messages, the records or the layout of the memory change. Processes share a store only if
they have the same number.
"""
# After a response was too large, requests for its key bypass the cache for this many seconds.
TOO_LARGE_FOR: Final = 60.0

ARRIVING: Final = 0
COMPLETE: Final = 1
BROKEN: Final = 2  # the body ended too early; the bytes that have arrived are correct


class Struct(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """The base of all messages: immutable, and tagged with the name of the class."""


class Ask(Struct, frozen=True):
    """From a worker: its clients need an entry. The worker gets one answer with this `number`: Found, Granted, Varies
    or Alone.

    `rejected` is the version of an entry that the clients cannot use, or 0. `failures` counts the fills for which these
    clients have waited in vain.
    """

    number: int
    key: bytes
    url_cell: int
    vary: bytes
    variant: bytes
    rejected: int
    patience: float
    failures: int


class Wrote(Struct, frozen=True):
    """From a worker: a fill has written its head and `size` bytes of its body. `length` is -1 while it is unknown."""

    id: int
    vary: bytes
    variant: bytes
    head_size: int
    length: int
    size: int
    state: int


class Renewed(Struct, frozen=True):
    """From a worker: a fill has written a new head for the body of the entry `entry`."""

    id: int
    entry: int
    head_size: int


class GaveUp(Struct, frozen=True):
    """From a worker: a fill has ended without a response. For the next `pass_for` seconds, no client waits for this
    key.
    """

    id: int
    failed: bool
    pass_for: float = 0.0


class Drop(Struct, frozen=True):
    """From a worker: remove this entry, unless its version has changed."""

    id: int
    version: int


class Found(Struct, frozen=True):
    """The requested entry. The head is in the memory region `version`. The body is in the region `id`, at the offset
    `body_at`.
    """

    number: int
    id: int
    slot: int
    stamp: int
    version: int
    head_size: int
    body_at: int
    length: int
    size: int
    state: int


class Granted(Struct, frozen=True):
    """One of the worker's clients may fill the entry. The body may have at most `largest` bytes. `has_others` means
    that the key has entries or further fills.
    """

    number: int
    id: int
    slot: int
    stamp: int
    largest: int
    failures: int
    has_others: bool = False


class Varies(Struct, frozen=True):
    """The responses for the key have this `vary`, so the worker must ask for each variant."""

    number: int
    vary: bytes


class Alone(Struct, frozen=True):
    """The clients go on without the cache. `failed` means that several fills have failed."""

    number: int
    failed: bool = False
    pass_for: float = 0.0


class Grew(Struct, frozen=True):
    """More of an entry has arrived. This message goes to each worker that has received the entry in the
    state ARRIVING.
    """

    id: int
    size: int
    state: int


class Stop(Struct, frozen=True):
    """There is no room for the rest of this fill."""

    id: int


class Heard(Struct, frozen=True):
    """The supervisor has handled the last batch of the worker."""


Report = Ask | Wrote | Renewed | GaveUp | Drop
Answer = Found | Granted | Varies | Alone | Grew | Stop | Heard
Batch = list[Report | Answer]
