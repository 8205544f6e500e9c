"""The shared memory for rate limits, with one table for each worker slot. Each worker writes only to its own table.

The last table belongs to the supervisor. It records the usage of clients at the other balancers of the cluster. A
worker that replaces another one continues with the table of its slot, so no counts are lost when a worker dies. Tables
that are never used need no physical memory.
"""

import os

from balancer.routing.rate_limits.in_flight import begin_epoch
from balancer.routing.rate_limits.shared_counts import BUCKET, CELL, cells_for
from balancer.transport.ipc import memfd


def create(rows: int, clients: int) -> int:
    """Create memory for `rows` workers, each with about `clients` clients. Returns its descriptor."""
    return memfd.create("balancer-limits", cells_for(clients) * CELL * (rows + 1))


def forget_in_flight(fd: int, rows: int, row: int) -> None:
    """Stop counting the requests of a dead worker. A mapping would need a free descriptor, so this uses none."""
    offset = os.fstat(fd).st_size // (rows + 1) * row
    bucket = bytearray(os.pread(fd, BUCKET * CELL, offset))
    begin_epoch(memoryview(bucket).cast("q"))
    os.pwrite(fd, bucket, offset)


def attach(fd: int, rows: int) -> tuple[memoryview, int]:
    """Return all cells of the memory `fd`, and the number of tables in it."""
    return memoryview(memfd.attach(fd)).cast("q"), rows + 1
