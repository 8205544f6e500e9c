"""Elections for blocking code."""

import asyncio
from collections.abc import Callable
from functools import partial

from balancer.client.acquire import Interrupt, Timeout
from balancer.client.blocking.lock import Acquirable, Acquisition, Grant, require_blocking, require_finished
from balancer.client.blocking.stream import Stream
from balancer.client.election import Candidacy
from balancer.client.election import Election as AsyncElection
from balancer.client.election import Leadership as AsyncLeadership
from balancer.client.interruption.body import call_program
from balancer.client.kv import Text
from balancer.cluster.store.responses import KeyValue


class Leadership(Grant):
    """A leadership that this process holds: a grant with a value that other clients can read."""

    _grant: AsyncLeadership

    def proclaim(self, value: Text) -> None:
        self._portal.call(partial(self._grant.proclaim, value))

    def resign(self) -> None:
        self.give_up()


class Election(Acquirable[Leadership]):
    """One election, with the calls of the asyncio client: `with client.election("scheduler") as leadership: ...`."""

    _lock: AsyncElection

    def __repr__(self) -> str:
        return repr(self._lock)

    def campaign(
        self,
        value: Text | None = None,
        *,
        ttl: float | None = None,
        timeout: Timeout = ...,
        margin: float | None = None,
        rejoin: bool = True,
        thread_local: bool | None = None,
        interrupt: Interrupt | None = None,
    ) -> Acquisition[Leadership]:
        create = partial(self._lock.campaign, value, ttl=ttl, timeout=timeout, margin=margin, rejoin=rejoin)
        return Acquisition(self._portal, create, Leadership, self._usage.updated(thread_local, interrupt))

    def run[T](
        self,
        function: Callable[[Leadership], T],
        *,
        value: Text | None = None,
        ttl: float | None = None,
        margin: float | None = None,
    ) -> T:
        """Call `function` in this thread whenever this client leads. At a loss, interrupt it and campaign again.

        This call ends when `function` returns as leader, or raises an error that no outage caused, or with ClosedError
        when the client is closed.
        """
        require_blocking(function)
        candidacy = Candidacy(self.name)
        campaign = self.campaign(value, ttl=ttl, timeout=None, margin=margin)
        while True:
            with candidacy.attempt(), campaign as leadership:
                candidacy.elected(leadership._grant)
                result: T = call_program(function, leadership)
                require_finished(function, result)
                return result
            self._portal.wait(partial(asyncio.sleep, candidacy.pause))

    def leader(self) -> KeyValue | None:
        return self._portal.call(self._lock.leader)

    def observe(self) -> Stream[KeyValue]:
        return Stream(self._portal, self._lock.observe())
