"""The survey shows locks with their queues, stays within its bounds, and reveals no other values."""

import asyncio

import msgspec
import pytest

from balancer.fleet.presence.membership import Membership
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.presence.survey import WAITING_MAX, WITHIN, Survey
from tests.unit.fleet.virtual_store import Store, VirtualLink, run


def survey_of(link: VirtualLink) -> Survey:
    nodes = Nodes(link)
    return Survey(link, nodes, Membership(link, nodes))


async def claim(link: VirtualLink, name: str, value: str = "") -> int:
    """Join the queue of a lock. Returns the lease."""
    lease = await link.client.lease(600).start()
    await link.client.put(f"{name}/{lease.id:x}", value, lease=lease)
    return lease.id


def test_the_survey_shows_the_queues_of_locks_but_no_other_values() -> None:
    async def scenario(store: Store) -> None:
        link = store.link("n1", embedded=False)
        await claim(link, "jobs/leader", "anna")
        waiting = [await claim(link, "jobs/leader") for _ in range(WAITING_MAX + 2)]
        await link.client.put(f"jobs/leader/{waiting[0] + 1000:x}", "secret")
        await link.client.put("jobs/password", "secret", lease=waiting[0])
        status = await survey_of(link).status()
        [lock] = status.locks
        assert (lock.name, lock.holder, lock.token, status.locks_total) == ("jobs/leader", "anna", 2, 1)
        assert (lock.waiting[0], lock.waiting[-1]) == (f"lease {waiting[0]:x}", "and 2 more")
        assert b"secret" not in msgspec.json.encode(status)
        assert status.engine is None
        await link.close()

    run(scenario)


def test_a_lock_that_was_read_only_in_part_is_omitted_with_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("balancer.fleet.presence.survey.KEYS_MAX", 2)

    async def scenario(store: Store) -> None:
        link = store.link("n1", embedded=False)
        for name in "abbc":
            await claim(link, name)
        status = await survey_of(link).status()
        assert [lock.name for lock in status.locks] == ["a"]
        assert "Only the first 2 of 4 keys were searched" in status.locks_note
        await link.close()

    run(scenario)


def test_callers_share_one_survey_and_get_the_last_known_locks_if_it_is_too_slow() -> None:
    async def scenario(store: Store) -> None:
        link, now = store.link("n1", embedded=False), asyncio.get_running_loop().time
        await claim(link, "a")
        survey = survey_of(link)
        await asyncio.gather(survey.status(), survey.status())
        await survey.status()
        assert link.wire.requests.count("/v3/cluster/member/list") == 1
        link.wire.cut()
        await asyncio.sleep(2)
        began, status = now(), await survey.status()
        assert now() - began == pytest.approx(WITHIN, abs=0.01)
        assert (status.reached, len(status.locks)) == (False, 1)
        assert "may have changed" in status.locks_note
        await link.close()

    run(scenario)
