"""The requests of its workers that an old supervisor reports during an upgrade."""

from contextlib import closing
from types import SimpleNamespace
from typing import cast

from balancer.config.model import ResolvedBackend
from balancer.daemon.processes.worker_process import WorkerProcess
from balancer.daemon.workers.in_flight_report import InFlightReport
from balancer.daemon.workers.shared_memory import Area, SharedMemory
from balancer.telemetry.registry import Sample


def test_an_in_flight_count_of_zero_is_reported_only_once() -> None:
    addresses = [("a", 0), ("a", 1), ("b", 2)]  # `a` is a name with two addresses
    backends = [
        ResolvedBackend(pool="p", name=name, host="h", address=("127.0.0.1", slot + 1, ""), slot=slot)
        for name, slot in addresses
    ]
    with closing(SharedMemory.create(rows=2, backends=3)) as memory:
        sent: list[tuple[int, list[Sample]]] = []
        workers = [cast("WorkerProcess", SimpleNamespace(slot=slot)) for slot in (0, 1)]
        report = InFlightReport(
            memory, lambda: backends, lambda: workers, lambda worker, part: sent.append((worker, part))
        )

        def told() -> list[tuple[int, str, float]]:
            sent.clear()
            report.send()
            return [(worker, one.labels[1], one.values[0]) for worker, part in sent for one in part]

        assert told() == []
        row = memory.writable(Area.IN_FLIGHT, 1)
        row[0], row[1], row[2] = 1, 2, 1
        assert sorted(told()) == sorted(told()) == [(1, "a", 3.0), (1, "b", 1.0)]
        row[0] = row[1] = 0
        assert sorted(told()) == [(1, "a", 0.0), (1, "b", 1.0)]
        assert told() == [(1, "b", 1.0)]
