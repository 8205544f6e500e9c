"""Workers that end because a reload has lowered their number."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from balancer.daemon.messages.worker import PROTOCOL_VERSION
from balancer.daemon.workers import worker_slots
from balancer.daemon.workers.worker_slots import Workers


def test_an_idle_worker_ends_only_after_the_reload_in_which_it_takes_part(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_slots, "ANNOUNCED", 0.0)
    monkeypatch.setattr(worker_slots, "LOOK_EVERY", 0.0)
    monkeypatch.setattr(worker_slots, "END_TIMEOUT", 0.0)

    async def play() -> None:
        unused = dict.fromkeys(("bindings", "standings", "generation", "on_report", "on_exit"), Mock())
        workers = Workers(1, memory=Mock(rows=0, row=lambda *_: [0]), private=(), **unused)
        monkeypatch.setattr(workers, "lending", AsyncMock())
        killed = asyncio.Event()
        child = workers._children[0] = AsyncMock(slot=0, ended=asyncio.Future(), kill=killed.set)
        async with workers.gate.alone():
            await workers.resize(())
            for _ in range(20):
                await asyncio.sleep(0)
            assert workers.configured() == [child]
        await asyncio.wait_for(killed.wait(), 60)
        assert workers.configured() == []

    asyncio.run(play())


def test_a_worker_that_is_removed_during_its_start_has_not_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def play() -> None:
        unused = dict.fromkeys(("bindings", "standings", "generation", "on_report", "on_exit"), Mock())
        workers = Workers(0, memory=Mock(rows=0, row=lambda *_: [0]), private=(), **unused)
        monkeypatch.setattr(workers, "lending", AsyncMock(lost=lambda _: []))
        child = Mock(ready=False, asked_to_end=False, ended=asyncio.Future())
        child.hello = AsyncMock(return_value=Mock(version=PROTOCOL_VERSION))
        monkeypatch.setattr(worker_slots, "spawn", lambda *_: child)
        async with workers.gate.alone():
            await workers.resize([0])
            await asyncio.sleep(0)
            await workers.resize(())
        child.ended.set_result(-9)
        await asyncio.gather(*workers._tasks.running)

    with capture_logs() as lines:
        asyncio.run(play())
    assert [line for line in lines if line["log_level"] != "info"] == []
