"""A member whose disk hangs reports it. As the leader, it hands over only if the others can commit."""

import asyncio
import threading
from functools import partial
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from balancer.cluster.member.disk_watch import watch_disk
from balancer.cluster.storage import writer
from balancer.cluster.storage.errors import HUNG
from tests.support.daemons.daemon import wait_until
from tests.support.running.virtual_loop import run_virtually


@pytest.mark.parametrize(
    ("leads", "congested", "failure", "hands_over"),
    [(True, False, "", True), (True, False, "timed out", False), (True, True, "busy", True), (False, False, "", False)],
)
def test_a_leader_hands_over_only_to_members_that_do_better(leads, congested, failure, hands_over) -> None:
    async def hand_over() -> None:
        driver.replica.leads = False

    async def write_failure() -> str:
        return failure

    async def scenario() -> None:
        watching = asyncio.ensure_future(watch_disk(driver, "n1", write_failure))
        for driver.disk_wait, events in ((HUNG - 1, 0), (HUNG, 1), (HUNG + 9, 1), (0.0, 2)):
            await asyncio.sleep(3)
            assert len(said) == events
        watching.cancel()

    driver = SimpleNamespace(
        disk_wait=0.0, slow_sync=0.0, replica=SimpleNamespace(leads=leads, congested=congested), hand_over=hand_over
    )
    with capture_logs() as said:
        run_virtually(scenario())
    assert [line["event"] for line in said] == ["member.disk_hangs", "member.disk_recovered"]
    assert driver.replica.leads == (leads and not hands_over)


def test_the_writer_notices_a_hang_although_it_has_nothing_to_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writer, "IDLE_AFTER", 0.001)
    monkeypatch.setattr(writer, "PROBE_EVERY", 0.001)
    answers = threading.Event()
    storage = SimpleNamespace(idle=lambda: None, probe=lambda: answers.wait(60))
    running = writer.Writer(None, storage, persisted=print, failed=print)
    assert wait_until(lambda: running.waited > 0.1, 30)
    answers.set()
    assert wait_until(lambda: running.waited == 0, 30)
    running.close()


def test_a_disk_is_slow_while_long_syncs_repeat(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now=0.0)
    monkeypatch.setattr(writer, "monotonic", lambda: clock.now)
    running = writer.Writer(None, SimpleNamespace(idle=lambda: None, probe=lambda: None), persisted=print, failed=print)
    running.close()
    for pause, sync, shown in ((0, 1.5, 0), (3, 0.5, 0), (3, 1.0, 1.0), (3, 0, 1.0), (30, 0, 0), (0, 9, 0)):
        clock.now += pause
        running._timed(partial(setattr, clock, "now", clock.now + sync))
        assert running.slow_sync == shown
