"""The client regards a lease as lost before the cluster may end it. A lost lease never counts as held again."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest

from balancer.client.background import Background
from balancer.client.calls import Calls
from balancer.client.errors import LeaseLostError, NotReachedError, RefusedError
from balancer.client.json import StreamItem
from balancer.client.lease import Context, Lease
from balancer.cluster.store.errors import Code
from balancer.cluster.store.requests import LeaseGrantRequest, LeaseRevokeRequest
from balancer.cluster.store.responses import LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeResponse
from tests.support.running.rows import failing
from tests.support.running.virtual_loop import run_virtually


@dataclass
class Cluster(Calls):
    """A cluster with leases. Its clock runs `rate` times as fast as that of the client, and its network may fail."""

    rate: float = 1.0
    there: Callable[[], float] = lambda: 0.0  # seconds that a request needs to arrive
    back: Callable[[], float] = lambda: 0.0
    reachable: bool = True
    ends: dict[int, float] = field(default_factory=dict)  # for each lease: its end by the cluster's clock
    ttls: dict[int, int] = field(default_factory=dict)
    least_ttl: int = 1
    renewals: int = 0

    def now(self) -> float:
        return asyncio.get_running_loop().time() * self.rate

    def alive(self, lease: int) -> bool:
        return self.ends.get(lease, -1.0) > self.now()

    async def repeat(self, path: str, request: Any, answer: Any, *, timeout: float | None = None) -> Any:
        await self._travel(self.there, 5.0)
        if isinstance(request, LeaseGrantRequest):
            request = LeaseGrantRequest(request.TTL, len(self.ttls) + 1)
            self.ttls[request.ID] = max(request.TTL, self.least_ttl)
            self.ends[request.ID] = self.now() + self.ttls[request.ID]
            found: Any = LeaseGrantResponse(ID=request.ID, TTL=self.ttls[request.ID])
        else:
            assert isinstance(request, LeaseRevokeRequest)
            if self.ends.pop(request.ID, None) is None:
                raise RefusedError(Code.NOT_FOUND, "etcdserver: requested lease not found")
            found = LeaseRevokeResponse()
        await self._travel(self.back, 5.0)
        return found

    async def read(self, path: str, request: Any, answer: Any, *, timeout: float | None = None, **_: bool) -> Any:
        assert path == "/v3/lease/keepalive"
        timeout = timeout or 5.0
        self.renewals += 1
        until = asyncio.get_running_loop().time() + timeout
        await self._travel(self.there, timeout)
        ttl = self.ttls[request.ID] if self.alive(request.ID) else 0
        if ttl:
            self.ends[request.ID] = self.now() + ttl
        await self._travel(self.back, until - asyncio.get_running_loop().time())
        found = LeaseKeepAliveResponse(ID=request.ID, TTL=ttl)
        body = {name: getattr(found, name) for name in ("ID", "TTL") if getattr(found, name)}
        return StreamItem(result=msgspec.Raw(msgspec.json.encode(body)))

    async def _travel(self, takes: Callable[[], float], patience: float) -> None:
        seconds = takes()
        await asyncio.sleep(max(0.0, min(seconds, patience)))
        if seconds > patience or not self.reachable:
            raise NotReachedError("the cluster was not reached: nobody answers")


type Scenario = Callable[[Cluster, Context], Awaitable[None]]


def scenario(run: Scenario, cluster: Cluster | None = None, seed: int = 1) -> None:
    async def running() -> None:
        there = cluster or Cluster()
        background = Background()
        context = Context.of(there, background, asyncio.get_running_loop().time, random.Random(seed))
        await run(there, context)
        await background.close(5.0)
        assert len(asyncio.all_tasks()) == 1

    run_virtually(running())


def test_a_lease_lives_as_long_as_its_holder_renews_it() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        async with Lease(context, 10) as lease:
            await asyncio.sleep(1000)
            assert lease.held
            assert cluster.alive(lease.id)
            assert 290 < cluster.renewals < 320
        assert not lease.held
        assert not lease.lost.is_set()
        assert cluster.ends == {}

    scenario(run)


@pytest.mark.parametrize(("ttl", "margin"), [(1, 0.5), (5, 0.5), (10, 1.0), (60, 6.0)])
def test_a_lease_without_renewal_counts_as_lost_shortly_before_its_ttl_ends(ttl: int, margin: float) -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        lease = await Lease(context, ttl).start()
        cluster.reachable = False
        await lease.lost.wait()
        assert asyncio.get_running_loop().time() == pytest.approx(ttl - margin)
        assert "not renewed in time" in lease.why

    scenario(run)


def test_the_margin_of_a_lease_can_be_configured() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        lease = await Lease(context, 10, 4).start()
        cluster.reachable = False
        await lease.lost.wait()
        assert asyncio.get_running_loop().time() == pytest.approx(6)

    scenario(run)


def test_the_ttl_of_a_lease_counts_from_the_moment_when_its_request_is_sent() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        cluster.there, cluster.back = lambda: 0.5, lambda: 1.0
        lease = await Lease(context, 10).start()
        assert lease.remaining == pytest.approx(10 - 1 - 1.5)
        await lease.revoke()

    scenario(run)


def test_a_lease_that_is_granted_too_late_is_revoked() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        cluster.back = lambda: 2.0
        with pytest.raises(LeaseLostError):
            await Lease(context, 2).start()
        await context.background.close(5.0)
        assert cluster.ends == {}

    scenario(run)


def test_a_cluster_may_grant_a_longer_lease() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        async with Lease(context, 1) as lease:
            assert (lease.ttl, lease.remaining) == (20, 18)

    scenario(run, Cluster(least_ttl=20))


def test_a_lease_that_the_cluster_ended_is_lost_at_the_next_renewal() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        lease = await Lease(context, 9).start()
        cluster.ends.clear()
        await lease.lost.wait()
        assert asyncio.get_running_loop().time() == pytest.approx(3)
        assert "does not know it" in lease.why

    scenario(run)


def test_a_renewal_that_fails_is_tried_again_before_the_end() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        lease = await Lease(context, 10).start()
        cluster.reachable = False
        await asyncio.sleep(8)
        cluster.reachable = True
        await asyncio.sleep(2)
        assert lease.held
        assert 4 < cluster.renewals < 20
        await lease.revoke()

    scenario(run)


def test_a_renewal_without_an_answer_leaves_time_for_another_renewal() -> None:
    """The first member hangs, and the next connection leads to another member."""

    async def run(cluster: Cluster, context: Context) -> None:
        lease = await Lease(context, 10).start()
        takes = iter([100.0])
        cluster.there = lambda: next(takes, 0.0)
        await asyncio.sleep(30)
        assert lease.held

    scenario(run)


def test_an_answer_after_the_deadline_does_not_bring_a_lease_back() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        clock = Skewed(context.clock)
        lease = await Lease(context._replace(clock=clock), 10).start()
        cluster.back = lambda: 1.0
        await asyncio.sleep(10 / 3 + 0.5)  # a renewal is in progress
        clock.ahead = 60.0  # the process was stopped for a minute, and no timer has run since then
        await asyncio.sleep(1.0)
        assert not lease.held
        assert lease.lost.is_set()
        assert lease.remaining == 0

    scenario(run)


def test_a_lease_is_no_longer_held_after_its_deadline_even_without_a_timer() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        clock = Skewed(context.clock)
        lease = await Lease(context._replace(clock=clock), 10).start()
        assert lease.held
        clock.ahead = 9.0
        assert not lease.held
        assert lease.lost.is_set()
        clock.ahead = 0.0
        assert not lease.held

    scenario(run)


class Skewed:
    """A clock that a test can set ahead."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.ahead = 0.0

    def __call__(self) -> float:
        return self.clock() + self.ahead


def hold_until_lost(seed: int) -> None:
    """Check that the cluster still has the lease whenever the client regards it as held, until the client loses it."""
    rng = random.Random(seed)
    ttl = rng.choice([1, 2, 5, 10, 30])
    slowest = ttl * rng.choice([0.01, 0.3, 0.8, 2])
    cluster = Cluster(
        rate=rng.uniform(0.9, 1.1),
        there=lambda: rng.uniform(0, slowest) ** 2 / slowest,
        back=lambda: rng.uniform(0, slowest) ** 2 / slowest,
    )

    async def run(cluster: Cluster, context: Context) -> None:
        lease = Lease(context, ttl)
        try:
            await lease.start()
        except LeaseLostError, NotReachedError:
            return
        for _ in range(2000):
            await asyncio.sleep(ttl / 50)
            if rng.random() < 0.02:
                cluster.reachable = not cluster.reachable
            if not lease.held:
                break
            assert cluster.alive(lease.id)
        lease.retire()

    scenario(run, cluster, seed)


def test_a_client_gives_up_a_lease_before_the_cluster_can_end_it() -> None:
    """The network has random delays and interruptions, and the cluster's clock may be 10 % faster."""
    assert failing(hold_until_lost, range(150)) == []


def test_work_that_needs_a_lease_is_cancelled_when_the_lease_is_lost() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        lease = await Lease(context, 10).start()
        cluster.reachable = False
        with pytest.raises(LeaseLostError, match="not renewed"):
            async with lease.while_held():
                await asyncio.sleep(1000)
        assert asyncio.get_running_loop().time() == pytest.approx(9)
        with pytest.raises(LeaseLostError):
            async with lease.while_held():
                raise AssertionError

    scenario(run)


def test_a_timeout_raised_while_a_lease_is_held_stays_a_timeout() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        async with Lease(context, 10) as lease:
            with pytest.raises(TimeoutError):
                async with lease.while_held():
                    raise TimeoutError

    scenario(run)


@pytest.mark.parametrize("after", [0.1, 0.6, 1.1, 1.6])
def test_a_cancelled_start_leaves_no_lease(after: float) -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        cluster.there, cluster.back = lambda: 0.5, lambda: 0.5

        async def hold() -> None:
            async with Lease(context, 10):
                await asyncio.sleep(1000)

        holder = asyncio.create_task(hold())
        await asyncio.sleep(after)
        holder.cancel()
        with pytest.raises(asyncio.CancelledError):
            await holder
        await context.background.close(5.0)
        assert cluster.ends == {}

    scenario(run)


def test_only_an_explicit_revocation_fails_if_the_cluster_is_unreachable() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        async with Lease(context, 10):
            cluster.reachable = False
        cluster.reachable = True
        lease = await Lease(context, 10).start()
        cluster.reachable = False
        with pytest.raises(NotReachedError):
            await lease.revoke()

    scenario(run)


def test_revoking_a_lease_twice_is_not_an_error() -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        async with Lease(context, 10) as lease:
            await lease.revoke()
            await lease.revoke()

    scenario(run)


@pytest.mark.parametrize(("ttl", "margin"), [(0, None), (-1, None), (10, 0), (10, 10), (10, 11)])
def test_an_impossible_ttl_or_margin_is_refused(ttl: float, margin: float | None) -> None:
    async def run(cluster: Cluster, context: Context) -> None:
        with pytest.raises(ValueError, match="TTL"):
            Lease(context, ttl, margin)

    scenario(run)
