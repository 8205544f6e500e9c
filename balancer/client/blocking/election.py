"""Elections for blocking code."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from balancer.client.blocking.lock import Acquisition, Grant, require_blocking, require_finished
from balancer.client.blocking.portal import Portal
from balancer.client.blocking.stream import Stream
from balancer.client.election import Candidacy
from balancer.client.election import Election as AsyncElection
from balancer.client.election import Leadership as AsyncLeadership
from balancer.client.kv import Text
from balancer.cluster.store.responses import KeyValue

T = TypeVar("T")


class Leadership(Grant):
    """A leadership that this process holds: a grant with a value that other clients can read."""

    _grant: AsyncLeadership

    def proclaim(self, value: Text) -> None:
        self._portal.call(partial(self._grant.proclaim, value))

    def resign(self) -> None:
        self.give_up()


class Election:
    """One election, with the calls of the asyncio client."""

    def __init__(self, portal: Portal, election: AsyncElection) -> None:
        self._portal = portal
        self._election = election

    def __repr__(self) -> str:
        return repr(self._election)

    def campaign(
        self,
        value: Text,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        margin: float | None = None,
        rejoin: bool = True,
        thread_local: bool = True,
    ) -> Acquisition[Leadership]:
        create = partial(self._election.campaign, value, ttl=ttl, timeout=timeout, margin=margin, rejoin=rejoin)
        return Acquisition(self._portal, create, Leadership, thread_local=thread_local)

    def run(
        self,
        function: Callable[[Leadership], T],
        *,
        value: Text | None = None,
        ttl: float = 10.0,
        margin: float | None = None,
    ) -> T:
        """Call `function` in this thread whenever this client leads. It must return once `leadership.lost` is set.

        This call then campaigns again. It ends when `function` returns as leader, or raises an error that no outage
        caused, or with ClosedError when the client is closed.
        """
        require_blocking(function)
        candidacy = Candidacy(self._election.name, value)
        campaign = self.campaign(candidacy.value, ttl=ttl, margin=margin)
        while True:
            with candidacy.attempt(), campaign as leadership:
                candidacy.elected(leadership._grant)
                result = function(leadership)
                require_finished(function, result)
                return result
            self._portal.wait(partial(asyncio.sleep, candidacy.pause))

    def leader(self) -> KeyValue | None:
        return self._portal.call(self._election.leader)

    def observe(self) -> Stream[KeyValue]:
        return Stream(self._portal, self._election.observe())
