"""The shared memory for two things: the queues of pools, and the rests (Retry-After pauses) of backends.

`balancing.queue.tables` defines the layout.
"""

import os

from balancer.balancing.queue.tables import SEED_BYTES, QueueTables, size_of
from balancer.daemon.messages.worker import Start
from balancer.transport.ipc import memfd


def create(rows: int, columns: int) -> int:
    """Create memory for `rows` workers and `columns` backend slots. Returns its descriptor."""
    fd = memfd.create("balancer-queues", size_of(rows, columns))
    os.pwrite(fd, os.urandom(SEED_BYTES), 0)
    return fd


def attach(start: Start) -> QueueTables:
    """Return the tables for the worker that received the message `start`."""
    memory = memoryview(memfd.attach(start.queues))
    return QueueTables(memory, rows=start.rows, columns=start.backend_columns, own=start.worker)
