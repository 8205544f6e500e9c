"""A worker is frozen if it neither answers nor computes."""

import asyncio

import pytest

from balancer.daemon.messages.worker import Pong
from balancer.daemon.processes import worker_process
from balancer.daemon.processes.worker_process import PING_EVERY, WorkerProcess
from tests.support.running.virtual_loop import loop_time, run_virtually


class SlowWorker(WorkerProcess):
    """It answers each ping after `delay` seconds."""

    def __init__(self, delay: float) -> None:
        self.pid = 1
        self.is_frozen = False
        self.delay = delay

    @property
    def alive(self) -> bool:
        return True

    async def ping(self, timeout: float) -> Pong:
        await asyncio.sleep(self.delay)
        return Pong(0.0, 0.0, 0)


@pytest.mark.parametrize(
    ("delay", "cpu_share", "frozen_for"),
    [(4.0, 0.0, 3.0), (0.9, 0.0, 0.0), (4.0, 1.0, 0.0), (4.0, 0.01, 0.0)],
    ids=["frozen", "short pause", "busy", "busy on an overloaded machine"],
)
def test_only_an_idle_worker_without_an_answer_is_frozen(
    monkeypatch: pytest.MonkeyPatch, delay: float, cpu_share: float, frozen_for: float
) -> None:
    monkeypatch.setattr(worker_process, "cpu_time", lambda pid: cpu_share * loop_time())

    async def scenario() -> None:
        worker = SlowWorker(delay)
        watching = asyncio.create_task(worker.watch())
        seen = []
        for _ in range(round((PING_EVERY + delay + 0.5) * 100)):
            await asyncio.sleep(0.01)
            seen.append(worker.is_frozen)
        watching.cancel()
        assert sum(seen) / 100 == pytest.approx(frozen_for, abs=0.05)
        assert not seen[-1]

    run_virtually(scenario())
