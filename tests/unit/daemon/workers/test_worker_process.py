"""A worker that builds a large configuration does not count as hanging."""

import asyncio
from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest

from balancer.config.model import Config
from balancer.daemon.messages.worker import Commit, Message, Prepare, Prepared
from balancer.daemon.processes import worker_process
from balancer.daemon.processes.worker_process import WorkerError, WorkerProcess

PLAN = Prepare(7, Config(listeners=(), routes=(), pools=()), ())
IDLE = 0.01


class Worker(WorkerProcess):
    """A worker that answers when `answer` is set."""

    def __init__(self) -> None:
        self.slot = 3
        self.pid = 1
        self.ready = False
        self.answer = asyncio.Event()
        self.cancelled = False

    async def request(self, message: Message, *, timeout: float, **_: Any) -> Message:
        try:
            async with asyncio.timeout(timeout):
                await self.answer.wait()
        except asyncio.CancelledError:
            self.cancelled = True
            raise
        return Prepared(7)


def used(monkeypatch: pytest.MonkeyPatch, seconds: Iterator[float]) -> None:
    monkeypatch.setattr(worker_process, "cpu_time", lambda pid: next(seconds))


async def test_a_worker_may_build_a_snapshot_for_as_long_as_it_uses_cpu_time(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker()

    def busy() -> Iterator[float]:
        for look in range(20):
            if look == 15:
                worker.answer.set()
            yield look * IDLE / 10

    used(monkeypatch, busy())
    assert await worker.build(PLAN, idle=IDLE) == Prepared(7)


async def test_a_worker_that_uses_no_cpu_time_counts_as_hanging(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker()
    used(monkeypatch, iter([5.0, 5.1, 5.1]))
    with pytest.raises(WorkerError, match="worker 3 hangs while it builds the configuration"):
        await worker.build(PLAN, idle=IDLE)
    await asyncio.sleep(0)
    assert worker.cancelled


async def test_only_a_worker_that_does_not_serve_yet_may_work_beyond_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    worker = Worker()
    used(monkeypatch, count())
    asyncio.get_running_loop().call_later(3 * IDLE, worker.answer.set)
    await worker.set_up(Commit(7), timeout=IDLE)
    worker.answer.clear()
    worker.ready = True
    with pytest.raises(TimeoutError):
        await worker.set_up(Commit(7), timeout=IDLE)
