"""A member reports that a client holds a lock or leads only if this is true, even if the member lags behind."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from random import Random
from typing import Any, cast
from unittest.mock import patch

import msgspec
import pytest

from balancer.cluster.api import lock_waits
from balancer.cluster.member import member_service
from balancer.cluster.member.driver import Driver
from balancer.cluster.member.member_service import MemberService
from balancer.cluster.member.replica import Replica
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import ELECTION_SESSION_EXPIRED, LOCK_SESSION_EXPIRED
from balancer.cluster.store.requests import (
    CampaignRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LockRequest,
    RangeRequest,
    UnlockRequest,
)
from tests.unit.cluster.member.trio import Trio

DEADLINE = 20.0
HOLDER, WAITER, NEXT = 10, 11, 12  # the ids of leases, so the keys are n/a, n/b and n/c

type Ask = Callable[[Services, int, int], Coroutine[Any, Any, msgspec.Struct]]


class Undriven:
    """Replaces a driver. The test itself decides what happens."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica

    def poke(self) -> None:
        return


class Services:
    """The services of three members in memory. Member 1 leads."""

    def __init__(self) -> None:
        self.trio = Trio()
        self.at: dict[int, MemberService] = {}
        for id, member in self.trio.members.items():
            made = MemberService(
                member.machine, Random(id), least_ttl=1, cluster_id=1, node_id=id, client=f"http://127.0.0.1:{id}"
            )
            made.drive(cast("Driver", Undriven(member.replica)))
            member.changed = made.changed  # type: ignore[method-assign]
            member.replaced = made.replaced  # type: ignore[method-assign]
            self.at[id] = made
        self.trio.elect(1)

    async def turns(self) -> None:
        """Let all tasks run and all messages arrive, but let no time pass."""
        for _ in range(20):
            self.trio.settle()
            await asyncio.sleep(0)

    async def had[T](self, work: Awaitable[T]) -> T:
        """Return the result of `work`, which may need a few seconds of the members' clocks."""
        task = asyncio.ensure_future(work)
        for _ in range(50):
            await self.turns()
            if task.done():
                return task.result()
            self.trio.pass_time(0.1)
        raise AssertionError("there is no answer")

    async def leases(self) -> None:
        for lease in (HOLDER, WAITER, NEXT):
            await self.had(self.at[1].lease_grant(LeaseGrantRequest(TTL=600, ID=lease)))

    async def keys(self) -> list[bytes]:
        found = await self.had(self.at[1].range(RangeRequest(b"n/", b"n0")))
        return sorted(kv.key for kv in found.kvs)


def lock(services: Services, at: int, lease: int) -> Coroutine[Any, Any, msgspec.Struct]:
    return services.at[at].lock(LockRequest(b"n", lease))


def campaign(services: Services, at: int, lease: int) -> Coroutine[Any, Any, msgspec.Struct]:
    return services.at[at].campaign(CampaignRequest(b"n", lease, b"v"))


BOTH = pytest.mark.parametrize(
    ("ask", "expired"),
    [
        pytest.param(lock, LOCK_SESSION_EXPIRED.message, id="lock"),
        pytest.param(campaign, ELECTION_SESSION_EXPIRED.message, id="campaign"),
    ],
)


def run(scenario: Callable[[Services], Awaitable[None]]) -> None:
    async def bounded() -> None:
        services = Services()
        with (
            patch.object(member_service, "monotonic", lambda: services.trio.now),
            patch.object(lock_waits, "CONFIRM_AGAIN", 0.0),
        ):
            async with asyncio.timeout(DEADLINE):
                await scenario(services)

    asyncio.run(bounded())


async def waiting(services: Services, ask: Ask) -> asyncio.Task[msgspec.Struct]:
    """Let one client hold the lock at member 1, and return the task of another client that waits at member 3."""
    await services.leases()
    await services.had(ask(services, 1, HOLDER))
    waits = asyncio.create_task(ask(services, 3, WAITER))
    await services.turns()
    assert not waits.done()
    assert await services.keys() == [b"n/a", b"n/b"]
    return waits


async def heard_of_the_release(services: Services) -> None:
    """Release the lock. Member 3 applies this, and then loses its connections."""
    released = asyncio.create_task(services.at[1].unlock(UnlockRequest(b"n/a")))
    while services.at[3].machine.range(RangeRequest(b"n/a")).count:
        await asyncio.sleep(0)
        services.trio.settle()
    services.trio.cut.add(3)
    await services.had(released)


async def moves_on(services: Services, ask: Ask) -> None:
    """End the lease of the waiting client, and give the lock to the next client."""
    await services.had(services.at[1].lease_revoke(LeaseRevokeRequest(WAITER)))
    await services.had(ask(services, 1, NEXT))
    assert await services.keys() == [b"n/c"]


@BOTH
def test_a_waiter_at_an_isolated_member_does_not_get_a_lock_that_is_already_held(ask: Ask, expired: str) -> None:
    async def scenario(services: Services) -> None:
        waits = await waiting(services, ask)
        services.trio.cut.add(3)
        await services.had(services.at[1].unlock(UnlockRequest(b"n/a")))
        await moves_on(services, ask)
        services.trio.cut.clear()
        with pytest.raises(CoordinationError, match=expired):
            await services.had(waits)

    run(scenario)


@BOTH
def test_a_member_isolated_after_a_release_does_not_grant_the_lock(ask: Ask, expired: str) -> None:
    async def scenario(services: Services) -> None:
        waits = await waiting(services, ask)
        await heard_of_the_release(services)
        assert not waits.done()
        await moves_on(services, ask)
        assert not waits.done()
        services.trio.cut.clear()
        with pytest.raises(CoordinationError, match=expired):
            await services.had(waits)

    run(scenario)


@BOTH
def test_a_waiter_gets_the_lock_after_its_release(ask: Ask, expired: str) -> None:
    async def scenario(services: Services) -> None:
        waits = await waiting(services, ask)
        await services.had(services.at[1].unlock(UnlockRequest(b"n/a")))
        await services.had(waits)
        assert await services.keys() == [b"n/b"]

    run(scenario)


@BOTH
def test_a_waiter_gets_the_lock_when_the_cluster_has_a_majority_again(ask: Ask, expired: str) -> None:
    async def scenario(services: Services) -> None:
        waits = await waiting(services, ask)
        await heard_of_the_release(services)
        services.trio.cut |= {1, 2, 3}
        for _ in range(20):  # longer than the timeout of a request
            services.trio.pass_time(1.0)
            await asyncio.sleep(0)
        assert not waits.done()
        services.trio.cut.clear()
        await services.had(waits)
        assert await services.keys() == [b"n/b"]

    run(scenario)


@BOTH
def test_a_waiter_that_leaves_during_the_confirmation_holds_no_lock(ask: Ask, expired: str) -> None:
    async def scenario(services: Services) -> None:
        waits = await waiting(services, ask)
        await heard_of_the_release(services)
        assert not waits.done()
        waits.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waits
        services.trio.cut.clear()
        await services.had(ask(services, 2, NEXT))
        assert await services.keys() == [b"n/c"]

    run(scenario)


@BOTH
def test_a_lock_that_was_lost_right_after_its_grant_is_not_reported_as_held(ask: Ask, expired: str) -> None:
    async def scenario(services: Services) -> None:
        trio = services.trio
        await services.leases()
        await services.had(services.at[3].lease_revoke(LeaseRevokeRequest(HOLDER)))  # member 3 now has a session
        asked = asyncio.create_task(ask(services, 3, WAITER))
        await asyncio.sleep(0)
        trio[3].replica.pump(trio.now)
        ((sender, _, request),) = trio.in_flight
        trio.in_flight.clear()
        trio[1].replica.receive(sender, request, trio.now)
        trio.cut.add(3)
        await services.turns()
        assert await services.keys() == [b"n/b"]
        await services.had(services.at[1].lease_revoke(LeaseRevokeRequest(WAITER)))
        assert not asked.done()
        trio.cut.clear()
        with pytest.raises(CoordinationError, match=expired):
            await services.had(asked)

    run(scenario)
