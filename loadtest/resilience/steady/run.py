"""Runs one scenario before one proxy: `run_row(scenario, "balancer", DEFAULT, folder)`."""

import asyncio
import gc
from collections.abc import Sequence
from pathlib import Path

import uvloop

from loadtest.harness.builds import CHECKOUT
from loadtest.resilience.steady.bounds import nothing_twice
from loadtest.resilience.steady.load import Load, Size
from loadtest.resilience.steady.proxies import RunningProxy, running_proxy
from loadtest.resilience.steady.rows import Row
from loadtest.resilience.steady.scenarios import Scenario, Stage
from tests.support.origins.faulty_origin import FaultyOrigin, journal_of, running_faulty_origins

BACKENDS = 4
DEFAULT = Size(gets=2_000, posts=500, seconds=4.0)
ROUND = Size(gets=4_000, posts=1_000, seconds=5.0)  # of a comparison: the rounds of the proxies take turns
_WARM_UP_ANSWERS, _WARM_UP_SECONDS = 24, 20.0


def run_row(
    scenario: Scenario, proxy: str, size: Size, folder: Path, seed: int = 3, *, balancer: Sequence[str] = CHECKOUT
) -> Row | None:
    """Start new backends and a new proxy, and run the load with the fault. None if the proxy cannot have the fault."""
    folder.mkdir(parents=True, exist_ok=True)
    row = Row(scenario.name, proxy, size)
    with running_faulty_origins(BACKENDS, folder) as origins:
        with running_proxy(proxy, [origin.port for origin in origins], scenario.strategy, folder, balancer) as running:
            if scenario.workers_die and not running.workers():
                return None
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                runner.run(_play(scenario, row, origins, running, seed=seed))
        row.journal = journal_of(origins)
    return row


async def _play(scenario: Scenario, row: Row, origins: list[FaultyOrigin], proxy: RunningProxy, *, seed: int) -> None:
    load = Load(proxy.address, row.size, seed=seed, reset_share=scenario.reset_share)
    await load.warm_up(_WARM_UP_ANSWERS, _WARM_UP_SECONDS)
    gc.collect()
    gc.disable()  # a collection in the client would be measured as the proxy's latency
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(scenario.fault(Stage(origins, proxy, load, row)))
            row.results = await load.run()
    finally:
        gc.enable()


def problems(scenario: Scenario, row: Row) -> list[str]:
    """What is wrong with a row: violated limits, or a fault that had no effect."""
    wrong = nothing_twice(row) + scenario.bound(row)
    if scenario.evidence and not row.journal.kinds[scenario.evidence]:
        wrong.append(f"the fault was never felt: no {scenario.evidence} in the journals")
    if scenario.workers_die and not row.cut_ports:
        wrong.append("the killed workers had no connection")
    return wrong
