"""Scrapes at the metrics port get a bounded share of the time, and a flood does not displace Prometheus."""

import asyncio

import pytest

from balancer.admin import metrics_port
from balancer.admin.metrics_port import BURST, SHARE, Throttle
from tests.support.running.virtual_loop import run_virtually

STEP = 0.05


def now() -> float:
    return asyncio.get_running_loop().time()


@pytest.fixture(autouse=True)
def virtual_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics_port, "monotonic", now)


async def scrape(throttle: Throttle, address: str, steps: int, seconds: float = STEP) -> float:
    began = now()
    for _ in range(steps):
        async with throttle.step(address):
            await asyncio.sleep(seconds)
    return now() - began


def test_large_scrapes_never_pause_even_after_a_stall() -> None:
    async def play() -> None:
        throttle = Throttle()
        await scrape(throttle, "prometheus", 1, seconds=600)
        for _ in range(5):
            assert await scrape(throttle, "prometheus", 60) == pytest.approx(3, abs=0.1)
            await asyncio.sleep(12)

    run_virtually(play())


def test_a_flood_gets_its_share_and_takes_turns_with_other_addresses() -> None:
    async def play() -> None:
        throttle = Throttle()
        flood = asyncio.gather(*(scrape(throttle, "stranger", 10) for _ in range(60)))
        await asyncio.sleep(20)
        assert await scrape(throttle, "prometheus", 10) <= 21 * STEP / SHARE
        assert max(await flood) >= (600 * STEP - BURST) / SHARE

    run_virtually(play())
