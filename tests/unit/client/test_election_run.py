"""`Election.run` on a virtual clock."""

import asyncio

import pytest

from balancer.client import Leadership, NotReachedError
from tests.unit.fleet.virtual_store import Store, run


def test_there_is_one_leader_after_each_outage(caplog: pytest.LogCaptureFixture) -> None:
    leading: set[int] = set()

    async def lead(leadership: Leadership) -> None:
        assert not leading
        leading.add(leadership.token)
        try:
            await asyncio.Event().wait()
        finally:
            leading.remove(leadership.token)

    async def scenario(store: Store) -> None:
        clients, wires = zip(store.client(), store.client(), strict=True)
        async with asyncio.TaskGroup() as tasks:
            candidates = [tasks.create_task(client.election("cron").run(lead)) for client in clients]
            for _ in range(3):  # the first outage begins before the first campaign
                for wire in wires:
                    wire.cut()
                await asyncio.sleep(30)
                assert not leading
                for wire in wires:
                    wire.mend()
                await asyncio.sleep(30)
                assert len(leading) == 1
            for candidate in candidates:
                candidate.cancel()
        await asyncio.sleep(1)
        assert await clients[0].election("cron").leader() is None

    run(scenario)
    assert caplog.messages.count("the leadership cron was lost: it was not renewed in time") == 2


def test_only_a_result_or_an_error_of_another_cause_ends_the_candidacy(caplog: pytest.LogCaptureFixture) -> None:
    errors = [NotReachedError("outage"), ExceptionGroup("tasks", [NotReachedError("outage")]), KeyError("bug")]

    async def lead(_: Leadership) -> str:
        if errors:
            raise errors.pop(0)
        return "done"

    async def scenario(store: Store) -> None:
        election = store.client()[0].election("cron")
        with pytest.raises(KeyError):
            await election.run(lead)
        assert await election.run(lead) == "done"
        assert await election.leader() is None

    run(scenario)
    assert "the candidate for cron gives up: KeyError('bug')" in caplog.messages
