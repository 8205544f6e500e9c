"""Lists all balancers of the cluster for the admin API, including the missing ones.

A balancer is missing if it is known, but not alive. The members of an embedded cluster are known. A balancer without a
member makes itself known with a key that outlives it:

    /balancer/known/NAME  {"version": 1}

Invariant: the key has a lease of KNOWN_FOR seconds, so the row of a retired machine ends by itself.
"""

import asyncio
from contextlib import suppress
from typing import Final

from balancer.admin.balancers import Balancers, BalancerStatus
from balancer.cluster.store.errors import CoordinationError
from balancer.daemon.cluster.link import ClusterLink, Reached
from balancer.daemon.cluster.membership import Membership
from balancer.daemon.cluster.nodes import NODES_MAX
from balancer.daemon.cluster.report import TEXT_MAX, Report
from balancer.daemon.cluster.reports import NOT_REPORTED, Reports

PREFIX: Final = "/balancer/known/"
KNOWN_FOR: Final = 24 * 3600.0
READ_WITHIN: Final = 1.0  # seconds; after that, the names of the last read are used
_VALUE: Final = b'{"version":1}'
_MISSING: Final = "it is stopped, or cut off from the cluster"


class Roster:
    def __init__(self, link: ClusterLink, reports: Reports, membership: Membership) -> None:
        self._link = link
        self._reports = reports
        self._membership = membership
        self._known: list[str] = []

    async def status(self, own: Report) -> Balancers:
        """`own` is the current report of this balancer, which is newer than the published one."""
        await self._read_known()
        link = self._link
        live = self._reports.of_live() | {link.name: own}
        rows = {name: BalancerStatus(name=name[:TEXT_MAX], state="missing", reason=_MISSING) for name in self._names()}
        rows |= {name: _row_of(name[:TEXT_MAX], report) for name, report in live.items()}
        listed = tuple(rows[name] for name in sorted(rows))
        return Balancers(name=link.name, error=self._membership.obstacle, balancers=listed)

    async def missing(self) -> list[str]:
        await self._read_known()
        live = self._reports.of_live()
        return [name[:TEXT_MAX] for name in self._names() if name not in live]

    def _names(self) -> list[str]:
        member, settings = self._link.member, self._link.member_settings
        if member is not None and member.report is not None:
            return [*member.report.members, *self._known]
        return [*(() if settings is None else settings.members), *self._known]

    async def _read_known(self) -> None:
        if self._membership.obstacle:
            return
        with suppress(CoordinationError, TimeoutError):  # `Membership` reports a cluster that does not answer
            async with asyncio.timeout(READ_WITHIN):
                answer = await self._link.client.get_prefix(PREFIX, limit=NODES_MAX, serializable=True, keys_only=True)
            self._known = [kv.key.decode(errors="replace").removeprefix(PREFIX) for kv in answer.kvs]

    async def stay_known(self) -> None:
        """Keep the key of this balancer until cancelled, and then leave it in the cluster."""
        await self._link.keep("known balancers", self._keep_key)

    async def _keep_key(self, reached: Reached) -> None:
        client, key = self._link.client, f"{PREFIX}{self._link.name}"
        await client.get(key)
        lease = await client.lease(KNOWN_FOR).start()
        try:
            await client.put(key, _VALUE, lease=lease)
        except CoordinationError:
            await lease.give_up()  # or each attempt would leave a lease behind for a day
            raise
        reached()
        try:
            async with lease.while_held():
                await asyncio.Event().wait()
        finally:
            lease.retire()


def _row_of(name: str, report: Report) -> BalancerStatus:
    if report.reason == NOT_REPORTED:
        return BalancerStatus(name=name, state="unknown", reason=NOT_REPORTED, version=report.release)
    return BalancerStatus(
        name=name,
        state="ready" if report.ready else "not_ready",
        reason=report.reason,
        version=report.release,
        has_listeners=report.has_listeners,
        fingerprint=report.fingerprint if report.has_listeners else None,
        shared=report.shared,
        per_second=report.per_second,
        errors_per_second=report.errors_per_second,
        problems=report.problems,
        problems_total=report.problems_total,
    )
