"""Reports about requests that are still in flight at the workers of a replaced supervisor.

After an upgrade, the old workers may still have tunnels to a backend. Without these reports, the supervisor in charge
would show a drained backend as free while such a tunnel is open. The reports are samples of the gauge
`balancer_backend_in_flight`. Every version that supports upgrades accepts this gauge.

The successor also counts these requests for `max_connections`.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence

from balancer.config.model import ResolvedBackend
from balancer.daemon.messages.worker import PredecessorLoads, Prepare
from balancer.daemon.processes.worker_process import WorkerProcess
from balancer.daemon.workers.shared_memory import Area, SharedMemory
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.metrics import BACKEND_IN_FLIGHT
from balancer.telemetry.registry import Sample

SEND_EVERY = 0.5  # seconds between two reports; `drain --wait` also checks the number of requests this often
type Labels = tuple[str, str]  # pool, backend


def predecessor_loads(generation: Prepare, counted: Aggregate) -> PredecessorLoads:
    """Return the reported requests at backends with `max_connections`. O(backends).

    A report can be SEND_EVERY old. So it only counts in pools where requests can wait for the next ones.
    """
    pools = [pool for pool in generation.config.pools if (pool.queue_timeout or 0) >= 4 * SEND_EVERY]
    limited = {(pool.name, one.name) for pool in pools for one in pool.backends if one.max_connections}
    slots = {one.slot: (one.pool, one.name) for one in generation.backends if (one.pool, one.name) in limited}
    addresses = Counter(slots.values())
    loads = {slot: int(counted.of_workers(BACKEND_IN_FLIGHT, name)) // addresses[name] for slot, name in slots.items()}
    return PredecessorLoads({slot: count for slot, count in loads.items() if count})


class InFlightReport:
    """Reports how many requests are in flight at each running worker in `workers`. `send` gets the samples.

    Invariant: once a count above 0 has been reported, the reports continue until one of them has the count 0. Counts
    are sent again even if they have not changed, because another supervisor may be in charge by now.
    """

    def __init__(
        self,
        memory: SharedMemory,
        backends: Callable[[], Iterable[ResolvedBackend]],
        workers: Callable[[], Sequence[WorkerProcess]],
        send: Callable[[int, list[Sample]], None],
    ) -> None:
        self._memory = memory
        self._workers = workers
        self._send = send
        self._backends = backends
        self._slots: dict[int, Labels] = {}  # a backend that has left stays, because it may still have requests
        self._reported: dict[int, set[Labels]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self.send()
        self._timer = asyncio.get_running_loop().call_later(SEND_EVERY, self.start)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def send(self) -> None:
        self._slots.update((one.slot, (one.pool, one.name)) for one in self._backends())
        for worker, samples in self._samples([child.slot for child in self._workers()]):
            self._send(worker, samples)

    def _samples(self, workers: Iterable[int]) -> Iterator[tuple[int, list[Sample]]]:
        """Yield samples for each worker that has requests in flight, or had some at the last report. O(workers x
        backends).
        """
        for worker in workers:
            row = self._memory.row(Area.IN_FLIGHT, worker)
            counts = dict.fromkeys(self._reported.get(worker, ()), 0)
            for slot, labels in self._slots.items():
                if row[slot]:
                    counts[labels] = counts.get(labels, 0) + row[slot]
            self._reported[worker] = {labels for labels, count in counts.items() if count}
            if counts:
                yield worker, [Sample(BACKEND_IN_FLIGHT, labels, [float(count)]) for labels, count in counts.items()]
