"""One run: a row behind one proxy. The client and the backends share an event loop, so the client's lag shows whether
the machine has delayed either of them.
"""

import asyncio
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from random import Random

import uvloop

from loadtest.harness.open_loop import planned_times
from loadtest.harness.processes import reserved_port
from loadtest.resilience.capacity.backend import SLOW_PAGE, Backend
from loadtest.resilience.capacity.conditions import DELAYED_SECONDS, PATIENCE_SECONDS, Condition, Figure
from loadtest.resilience.capacity.proxies import Proxy, running_proxy
from loadtest.resilience.capacity.troubles import BAD_PAGE, EXPORT_SECONDS, answer
from loadtest.resilience.steady.load import Load, Request, Size

MOST_LAG_SECONDS = 0.1  # after a longer pause, the balancer takes backends for silent


@dataclass(frozen=True, slots=True)
class Run:
    """The figure of a run is `count` of `total`. `lag` is the longest delay in sending a request, in seconds."""

    count: int
    total: int
    lag: float = 0.0

    @property
    def percent(self) -> float:
        """The figure in percent."""
        return 100 * self.count / self.total

    @property
    def disturbed(self) -> bool:
        """Whether the figure may describe the machine instead of the proxy."""
        return self.lag > MOST_LAG_SECONDS


class RandomLoad(Load):
    """Requests of independent clients. The same seed gives the same times and pages."""

    def __init__(self, port: int, condition: Condition, seed: int) -> None:
        random = Random(f"pages {seed}")
        plan = [(at / 1e9, condition.page(random)) for at in planned_times(condition.rate, condition.seconds, seed)]
        plan = sorted(plan + [(at, BAD_PAGE) for at in condition.bad_requests])
        super().__init__(("127.0.0.1", port), Size(gets=len(plan), posts=0, seconds=condition.seconds), seed=seed)
        self.requests = [
            Request(number, condition.method, path=path, patience=condition.bad_patience if path == BAD_PAGE else 0.0)
            for number, (_, path) in enumerate(plan)
        ]
        self.due = [at for at, _ in plan]
        self.patience = PATIENCE_SECONDS


def measure(condition: Condition, proxy: Proxy, seed: int, on_ready: Callable[[], object] = lambda: None) -> Run:
    """Start new backends and a new proxy, call `on_ready`, and send the load. Raises RunError."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="faults-")))
        ports = [stack.enter_context(reserved_port()) for _ in range(condition.backends + condition.fallback)]
        backends = [Backend(port, condition.slots, condition.work_seconds) for port in ports]
        if condition.fallback:
            backends[-1].handler = answer(503)

        async def play() -> Run:
            for backend in backends:
                await backend.start()
            # In a thread, because the backends must answer the first health checks.
            port = await asyncio.to_thread(stack.enter_context, running_proxy(proxy, condition, ports, folder))
            on_ready()
            load = RandomLoad(port, condition, seed)
            async with asyncio.TaskGroup() as group:
                trouble = group.create_task(_cause_trouble(condition, load, backends[: condition.backends]))
                await load.run()
                trouble.cancel()
            for backend in backends:
                backend.stop()
            return count(condition, load, backends)

        return uvloop.run(play())


async def _cause_trouble(condition: Condition, load: Load, backends: Sequence[Backend]) -> None:
    await load.started.wait()
    await asyncio.sleep(condition.calm_seconds)
    await condition.trouble(backends)


def count(condition: Condition, load: Load, backends: Sequence[Backend]) -> Run:
    """The figure of a finished load."""
    lag = max(result.sent - load.began - load.due[result.request.number] for result in load.results)
    results = [
        result
        for result in load.results
        if result.request.path not in {BAD_PAGE, SLOW_PAGE}
        and load.due[result.request.number] >= condition.counted_from
    ]
    match condition.figure:
        case Figure.FAILED:
            return Run(sum(result.failed for result in results), len(results), lag)
        case Figure.DELAYED:
            return Run(sum(one.failed or one.seconds > DELAYED_SECONDS for one in results), len(results), lag)
        case Figure.ENDED:
            return Run(sum(backend.crashes for backend in backends), condition.backends, lag)
        case Figure.EXPORT:
            export = next(result for result in load.results if result.request.path == BAD_PAGE)
            return Run(round(condition.bad_patience if export.failed else export.seconds), EXPORT_SECONDS, lag)
        case Figure.CANARY:
            return Run(backends[-1].requests, len(results), lag)
        case Figure.CAPACITY:
            served = sum(not one.failed and one.ended <= load.began + condition.seconds for one in results)
            return Run(served, round(condition.capacity * condition.seconds), lag)
