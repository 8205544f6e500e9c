"""The counts of concurrent requests in the shared memory."""

from contextlib import closing

from balancer.daemon.workers import limit_memory
from balancer.daemon.workers.shared_memory import SharedMemory
from balancer.routing.rate_limits.in_flight import InFlight
from balancer.routing.rate_limits.shared_counts import BUCKET, CELL, PLACES


def test_the_requests_of_a_dead_worker_stop_counting() -> None:
    with closing(SharedMemory.create(rows=2, backends=1, clients=100)) as memory:
        cells, tables = limit_memory.attach(memory.limits, memory.rows)
        survivor = InFlight(cells, len(cells) // tables, 0)
        survivor.add(7, 1, 5.0)
        for _ in range(3):
            InFlight(cells, len(cells) // tables, 1).add(7, 2, 5.0)
            assert survivor.total(7, [1]) == 3
            memory.clear_row(1)
            assert survivor.total(7, [1]) == 1


def test_a_full_table_hides_a_client_only_from_other_workers() -> None:
    cells = memoryview(bytearray(2 * BUCKET * CELL)).cast("q")
    own, other = InFlight(cells, BUCKET, 0), InFlight(cells, BUCKET, 1)
    tags = range(1, PLACES + 2)
    for tag in tags:
        own.add(tag, 1, 5.0)
    assert sum(own.total(tag, [1]) for tag in tags) == PLACES + 1
    assert sum(other.total(tag, [0]) for tag in tags) == PLACES
    for tag in tags:
        own.add(tag, -1, 6.0)
    assert not any(own.total(tag, [1]) or other.total(tag, [0]) for tag in tags)
