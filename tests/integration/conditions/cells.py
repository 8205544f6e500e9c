"""Runs cells. A cell is a condition with a strategy, a number of workers and a number of simultaneous requests."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import groupby, product
from pathlib import Path

import uvloop

from tests.integration.conditions.backends import Backend
from tests.integration.conditions.load import Load
from tests.integration.conditions.proxies import Ours, Site, running_nginx
from tests.integration.conditions.table import CONDITIONS, GOOD, STRATEGIES

WORKERS = (1, 3)
AT_ONCE = (1, 10)
_CELLS_OF_A_DAEMON = 80  # a start costs as much as some cells, and each cell has up to eight sockets
_TOGETHER = 8  # cells. Each of them waits most of the time: for timeouts, or for its turn on a busy machine
_WORK = 0.002  # seconds for an answer, so that requests are really sent at the same time


@dataclass(frozen=True, slots=True, order=True)
class Cell:
    """One combination, which runs behind the balancer and behind nginx. `at_once`: how many requests are sent at a
    time.
    """

    workers: int
    condition: str
    strategy: str
    at_once: int

    def __str__(self) -> str:
        return f"{self.condition}, {self.strategy}, {self.workers} workers, {self.at_once} at a time"


@dataclass(frozen=True, slots=True)
class Side:
    """The results of one proxy: what its clients got, and how many good answers each backend gave."""

    results: Counter[str]
    served: dict[str, int]

    @property
    def errors(self) -> int:
        """How many requests did not get a whole answer with status 200."""
        return self.results.total() - self.results["200"]

    def __str__(self) -> str:
        kinds = ", ".join(f"{count} x {kind}" for kind, count in sorted(self.results.items()))
        return f"{self.errors} errors ({kinds}; served by {self.served})"


@dataclass(frozen=True, slots=True)
class Outcome:
    """A cell that was run."""

    cell: Cell
    ours: Side
    nginx: Side


def all_cells(
    conditions: Sequence[str] = tuple(CONDITIONS),
    strategies: Sequence[str] = tuple(STRATEGIES),
    workers: Sequence[int] = WORKERS,
    at_once: Sequence[int] = AT_ONCE,
) -> list[Cell]:
    """Every combination."""
    return [Cell(*one) for one in product(workers, conditions, strategies, at_once)]


def run_cells(cells: Sequence[Cell], folder: Path) -> Iterator[list[Outcome]]:
    """Run all cells. Yields the outcomes of one daemon and one nginx after the other."""
    number = 0
    for workers, group in groupby(sorted(cells, key=lambda cell: cell.workers), key=lambda cell: cell.workers):
        same = sorted(group, key=_waits_for_timeouts, reverse=True)  # the others run while these wait
        for start in range(0, len(same), _CELLS_OF_A_DAEMON):
            number += 1
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                yield runner.run(_run(same[start : start + _CELLS_OF_A_DAEMON], workers, folder / str(number)))


def _waits_for_timeouts(cell: Cell) -> bool:
    return any(server.does.fault == "hang" for server in CONDITIONS[cell.condition].servers.values())


async def _run(cells: Sequence[Cell], workers: int, folder: Path) -> list[Outcome]:
    with ExitStack() as stack:
        ours_sites = [await _site(number, cell, stack) for number, cell in enumerate(cells)]
        nginx_sites = [await _site(number, cell, stack) for number, cell in enumerate(cells)]
        for name in ("ours", "nginx"):
            (folder / name).mkdir(parents=True)
        ours = Ours(ours_sites, workers, folder / "ours")
        # In threads: the backends answer meanwhile.
        our_port = await asyncio.to_thread(stack.enter_context, ours.running())
        nginx_port = await asyncio.to_thread(stack.enter_context, running_nginx(nginx_sites, workers, folder / "nginx"))
        await _prepare(ours, [*ours_sites, *nginx_sites])
        turns = asyncio.Semaphore(_TOGETHER)

        async def run(cell: Cell, site: Site, twin: Site) -> Outcome:
            async with turns:
                our_load = Load(our_port, site.host, site.condition)
                added = any(server.added for server in site.condition.servers.values())
                posts = site.condition.method == "POST"
                await our_load.run(
                    cell.at_once,
                    after_a_third=partial(asyncio.to_thread, ours.add, site) if added else None,
                    after_a_drop=partial(asyncio.to_thread, ours.await_verdict) if posts else None,
                )
                nginx_load = Load(nginx_port, twin.host, twin.condition)
                await nginx_load.run(cell.at_once)
                return Outcome(cell, _side(our_load, site), _side(nginx_load, twin))

        return await asyncio.gather(*map(run, cells, ours_sites, nginx_sites, strict=False))


async def _prepare(ours: Ours, sites: Sequence[Site]) -> None:
    """Bring the daemon and its backends into the state that the conditions need."""
    await asyncio.to_thread(ours.drain)
    await asyncio.to_thread(ours.await_health, False)
    for site in sites:
        for name, server in site.condition.servers.items():
            site.backends[name].behaviour = server.does
    await asyncio.to_thread(ours.await_health, True)


async def _site(number: int, cell: Cell, stack: ExitStack) -> Site:
    """Start new backends for a cell. If there are health checks, all backends work at first."""
    condition = CONDITIONS[cell.condition]
    work = _WORK if cell.at_once > 1 else 0.0
    backends = {}
    for name, server in condition.servers.items():
        backend = backends[name] = Backend(GOOD if condition.checked else server.does, work)
        stack.callback(backend.close)
        await backend.start()
    return Site(f"cell{number}", condition, cell.strategy, backends)


def _side(load: Load, site: Site) -> Side:
    return Side(load.results, {name: backend.well for name, backend in site.backends.items()})
