"""Counts how much of their rate limits clients have used. All workers of a machine count together, without locks.

The rule is a leaky bucket (GCRA). The content of a client's bucket is measured as time. Each request adds `interval`,
and the bucket drains in real time. So we know when the bucket will be empty. A request may pass if that moment is near
enough.

The shared memory has one table per worker. Only this worker writes to it. An entry of a table has four numbers:

- `tag`: a number that identifies the client and the limit. 0 marks a free entry. `take` gets the tag as bytes, because
  reading a large Python integer is slow in C.
- `start`: the time at which the bucket was empty and began to fill again.
- `used`: what this worker has put into the bucket since `start`.
- `until`: the time at which the bucket is empty, as this worker last saw it. Only this worker reads it.

The time at which a client's bucket is empty follows from the entries of all workers: it is the latest `start`, plus
what each worker has used since then. If two workers decide at the same moment, both may let a request pass. The next
decision counts both of them.

A tag has PLACES possible places in each table. If all are in use, the client whose bucket will be empty first loses its
entry. If that is the new client itself, its request passes uncounted. So a full table keeps the clients that matter:
clients that are close to their limit, or that still send requests.

Times are in nanoseconds on the monotonic clock, which all processes of a machine share. `take` is compiled from
`_shared_counts.c` if possible. `take_twin` does the same and is its specification, but takes 40 times as long: 6 us in
place of 0.15 us.
"""

import struct
import sys
from collections.abc import Callable, Iterable
from typing import Final

PLACES: Final = 8
BUCKET: Final = 4 * PLACES
"""The number of cells in a group of PLACES entries.

The tags come first, then `start` and `used` of each entry, then `until` of each entry.
"""
CELL: Final = 8  # bytes
SECOND: Final = 1_000_000_000


def cells_for(clients: int) -> int:
    """Return the number of cells that a table needs for about this number of clients."""
    return BUCKET << max(-(-clients // PLACES) - 1, 0).bit_length()


def plan_of(tables: tuple[int, int, Iterable[int]], *, interval: int, depth: int = 0, patience: int = 0) -> bytes:
    """Return a limit in the form for `take`.

    `tables` are the size of a table in cells, the number of this worker's table, and the numbers of the other tables.
    Each request adds `interval` to the bucket. A request passes at once if the bucket holds at most `depth`. Otherwise
    the request may wait for at most `patience` nanoseconds.
    """
    size, own, others = tables
    starts = [other * size for other in others]
    numbers = (interval, depth, patience, size // BUCKET - 1, own * size, len(starts), *starts)
    return struct.pack(f"={len(numbers)}q", *numbers)


def tag_with(number: int) -> bytes:
    return number.to_bytes(CELL, sys.byteorder)


def number_of(tag: bytes) -> int:
    return int.from_bytes(tag, sys.byteorder)


def take_twin(cells: memoryview, plan: bytes, tag: bytes, now: float) -> int:
    """Count a request of the client `tag` (see `tag_with`) at the time `now`, in seconds.

    Returns 0 if the request may pass at once, and otherwise the time in nanoseconds until it may pass. If this time is
    longer than the `patience` of the plan, the request was not counted. O(tables).
    """
    interval, depth, patience, mask, own, _, *others = struct.unpack(f"={len(plan) // CELL}q", plan)
    depth, moment, number = int(depth), int(now * SECOND), number_of(tag)
    first = (number & mask) * BUCKET
    bucket = own + first
    place = find_entry(cells, bucket, number)
    found = [] if place < 0 else [read_entry(cells, bucket, place)]
    for other in others:
        there = find_entry(cells, other + first, number)
        if there >= 0:
            state = read_entry(cells, other + first, there)
            # Check the tag again: the worker of that table may have just reassigned the entry to another client.
            if cells[other + first + there] == number:
                found.append(state)
    newest = max((start for start, _ in found), default=0)
    empty = newest + sum(max(start + used - newest, 0) for start, used in found)
    if empty <= moment:
        newest = empty = moment
    delay = empty - moment - depth
    if delay > patience:
        if place >= 0:  # a client that keeps sending keeps its entry
            cells[bucket + 3 * PLACES + place] = empty
        return delay
    until = empty + interval
    if place < 0:
        place = min(range(PLACES), key=lambda each: cells[bucket + 3 * PLACES + each])
        soonest = cells[bucket + 3 * PLACES + place]
        if soonest > moment and soonest >= until:
            return max(delay, 0)
        cells[bucket + place] = 0
        write_entry(cells, bucket, place, (newest, interval, until))
        cells[bucket + place] = number
        return max(delay, 0)
    start, used = found[0]
    if start == newest:
        cells[bucket + PLACES + 2 * place + 1] = used + interval
        cells[bucket + 3 * PLACES + place] = until
    else:
        write_entry(cells, bucket, place, (newest, max(start + used - newest, 0) + interval, until))
    return max(delay, 0)


def find_entry(cells: memoryview, bucket: int, number: int) -> int:
    for place in range(PLACES):
        if cells[bucket + place] == number:
            return place
    return -1


def read_entry(cells: memoryview, bucket: int, place: int) -> tuple[int, int]:
    """Return `start` and `used`. `start` must be read first (see `write_entry`)."""
    at = bucket + PLACES + 2 * place
    start: int = cells[at]
    used: int = cells[at + 1]
    return start, used


def write_entry(cells: memoryview, bucket: int, place: int, state: tuple[int, int, int]) -> None:
    """Write an entry in a safe order. A concurrent reader must never see the new `start` with the old `used`, because
    the bucket would then look full.
    """
    at = bucket + PLACES + 2 * place
    cells[at + 1] = 0
    cells[at], cells[at + 1], cells[bucket + 3 * PLACES + place] = state


def opened_twin(cells: memoryview) -> memoryview:
    """Return the cells in the form for `take`. The compiled version stores their memory address."""
    return cells


take: Callable[[memoryview, bytes, bytes, float], int] = take_twin
opened: Callable[[memoryview], memoryview] = opened_twin
COMPILED = False
try:
    from balancer.routing.rate_limits import _shared_counts as _compiled

    _functions = _compiled.take, _compiled.opened
# The C module is missing or outdated. Building it needs a compiler and the Python headers.
except ImportError, AttributeError:
    pass
else:
    take, opened = _functions
    COMPILED = True
