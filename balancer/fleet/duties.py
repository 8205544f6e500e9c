"""Duties: tasks that one balancer does for all balancers of the cluster. Each duty has its own election.

Invariant: a balancer stops its work on a duty before another balancer can begin the duty. The balancer uses its own
clock to decide when to stop. But the system may pause the process just after it has read the clock, and the process
would then stop too late. So a duty writes to the cluster only in transactions with a guard. The guard is a condition
that fails if the balancer is not the leader any more. The transaction then has no effect.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

from balancer.client.election import Election, Leadership
from balancer.client.errors import LockLostError, NotAcquiredError, NotReachedError, RefusedError
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import NO_SPACE
from balancer.cluster.store.requests import Compare
from balancer.fleet.keys import DUTIES
from balancer.fleet.link import ClusterLink, Reached
from balancer.telemetry import events, metrics
from balancer.telemetry.aggregate import Aggregate
from balancer.telemetry.logs import get_logger

log = get_logger()

REST = 1.0
"""After a duty has ended, the balancer waits this many seconds before it joins the next election.

The pause lets other balancers win that election. It also keeps a failing duty from restarting in a tight loop.
"""

type Work = Callable[[Compare], Awaitable[None]]
"""Does the task of a duty, until it is cancelled or has nothing more to do. It gets the guard of the duty."""
type Relief = Callable[[], Awaitable[None]]
"""Makes room in a full store. Every balancer may do this, because no balancer can win a duty in a full store."""


class Duty:
    """`work` runs at only one balancer at a time, but `in_full_store` may run at several."""

    def __init__(
        self, link: ClusterLink, counted: Aggregate, name: str, work: Work, *, in_full_store: Relief | None = None
    ) -> None:
        self._link = link
        self._counted = counted
        self._name = name
        self._work = work
        self._relief = in_full_store
        self._show(here=False)

    async def run(self) -> None:
        """Take part in the elections, until cancelled. Then give up the duty."""
        await self._link.keep(f"duty {self._name}", self._campaign)

    async def _campaign(self, reached: Reached) -> None:
        """Take part in the election for a duty. After winning it, do the work."""
        election = self._link.client.election(DUTIES.at(self._name), interrupt=False)  # `_serve` cancels the work
        failure: CoordinationError | None = None
        try:
            async with AsyncExitStack() as held:
                leadership = await self._win(election, held, reached)
                failure = await self._serve(leadership)
        except LockLostError:
            pass  # `_serve` has already logged the error
        except RefusedError as error:
            if error.message != NO_SPACE.message:
                raise
            if self._relief is not None:
                await self._relief()
        await asyncio.sleep(REST)
        if failure is not None:
            raise failure

    async def _win(self, election: Election, held: AsyncExitStack, reached: Reached) -> Leadership:
        """Campaign whenever nobody leads. A place in the queue would cost the cluster two requests per second."""
        campaign = partial(election.campaign, self._link.name, ttl=DUTIES.lease, rejoin=False)
        while True:
            leader = await election.leader()
            reached()
            if leader is not None:
                await self._link.until_changed(leader.key)
                continue
            try:
                return await held.enter_async_context(campaign(timeout=0))
            except NotAcquiredError:
                continue  # another balancer was faster
            except NotReachedError:  # a single try has only a second, and a busy cluster needs its duties too
                return await held.enter_async_context(campaign())

    async def _serve(self, leadership: Leadership) -> CoordinationError | None:
        """Do the work as leader.

        Return the error if the work fails. Return None if it completes or leadership is lost.
        """
        reason = "it failed"
        self._show(here=True)
        log.info(events.DUTY_BEGAN, duty=self._name, token=leadership.token)
        try:
            async with leadership.while_held():
                await self._work(leadership.guard)
            reason = "it is done"
        except LockLostError as lost:
            reason = leadership.why or str(lost)
        except CoordinationError as error:
            reason = str(error)
            return error
        except asyncio.CancelledError:
            reason = "this balancer stops"
            raise
        finally:
            self._show(here=False)
            log.info(events.DUTY_ENDED, duty=self._name, reason=reason)
        return None

    def _show(self, *, here: bool) -> None:
        self._counted.set(metrics.CLUSTER_DUTY, (self._name,), float(here))
