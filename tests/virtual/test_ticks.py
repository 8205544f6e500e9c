"""Periodic tasks wake together, and keep their periods."""

import asyncio

import pytest

from balancer.transport.scheduling.ticks import TICK, sleep_about
from tests.support.virtual.daemon import VirtualDaemon


def test_tasks_that_began_at_any_time_share_their_wakeups(virtual: VirtualDaemon) -> None:
    async def periodic(delay: float, period: float) -> list[float]:
        await asyncio.sleep(delay)
        times = []
        for _ in range(5):
            await sleep_about(period)
            times.append(virtual.now)
            await asyncio.sleep(0.03)  # its work
        assert times[-1] - times[0] == pytest.approx(4 * period)
        return times

    async def all_tasks() -> set[float]:
        tasks = [periodic(number * 0.07, period) for number in range(10) for period in (0.5, 1, 2)]
        return {round(time / TICK, 3) for times in await asyncio.gather(*tasks) for time in times}

    assert all(ticks.is_integer() for ticks in virtual.run(all_tasks()))


def test_a_cancelled_sleeper_leaves_the_tick_to_the_others(virtual: VirtualDaemon) -> None:
    async def slept() -> float:
        began = virtual.now
        first, second = (asyncio.create_task(sleep_about(1)) for _ in range(2))
        await asyncio.sleep(0.1)
        first.cancel()
        await second
        return virtual.now - began

    assert virtual.run(slept()) == pytest.approx(1, abs=TICK / 2)
