"""Lists all balancers of the cluster for the admin API, including the missing ones.

A balancer is missing if it is known, but not alive. The members of an embedded cluster are known, except its spares. A
balancer without a member makes itself known with a key that outlives it.

Invariant: the key has a long lease, so the row of a retired machine ends by itself.
"""

import asyncio
import shlex
from contextlib import suppress
from typing import Final

from balancer.admin.balancers import Balancers, BalancerStatus
from balancer.cluster.store.errors import CoordinationError
from balancer.fleet.keys import KNOWN
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.differing_pools import Releases
from balancer.fleet.presence.membership import Membership
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.presence.report import FORMAT, TEXT_MAX, Report, causes_of
from balancer.fleet.presence.reports import NOT_REPORTED, Reports
from balancer.fleet.values import Mark
from balancer.transport.scheduling.ticks import sleep_about

READ_WITHIN: Final = 1.0  # seconds; after that, the names of the last read are used
LOOK_EVERY: Final = 1.0
MISSING: Final = "it is stopped, or cut off from the cluster"


class Roster:
    def __init__(
        self, link: ClusterLink, nodes: Nodes, reports: Reports, membership: Membership, releases: Releases
    ) -> None:
        self._link = link
        self._nodes = nodes
        self._releases = releases
        self._reports = reports
        self._membership = membership
        self._known: list[str] = []

    async def status(self, own: Report) -> Balancers:
        """`own` is the current report of this balancer, which is newer than the published one."""
        await self._read_known()
        link = self._link
        live = self._reports.of_live() | {link.name: own}
        if self._membership.obstacle and link.member is not None and link.member.report is not None:
            # Without a majority, no lease ends, so only the connections of the member show who is gone.
            live = {name: report for name, report in live.items() if name not in link.member.report.unreached}
        rows = {name: BalancerStatus(name=name[:TEXT_MAX], state="missing", reason=MISSING) for name in self._names()}
        rows |= {name: _row_of(name[:TEXT_MAX], report) for name, report in live.items()}
        listed = tuple(rows[name] for name in sorted(rows))
        differences = tuple(f"{each.place}: {each.text}" for each in self._releases.problems)
        differences += tuple(self._releases.certificates)
        return Balancers(name=link.name, error=self._membership.obstacle, balancers=listed, differences=differences)

    async def missing(self) -> list[str]:
        await self._read_known()
        return self.last_missing()

    def last_missing(self) -> list[str]:
        """Like `missing`, but it never waits for the cluster."""
        return [name[:TEXT_MAX] for name in self._names() if name not in self._nodes.live]

    def outdated(self, *, with_unreported: bool = False) -> list[str]:
        """Return the running balancers that do not read today's decisions."""
        reports = ((name, each) for name, each in self._reports.of_live().items() if each.format < FORMAT)
        return [name for name, each in reports if with_unreported or each.reason != NOT_REPORTED]

    @property
    def is_current(self) -> bool:
        """Whether this balancer sees which others run."""
        return self._nodes.lease is not None and self._link.name in self._nodes.live

    def missing_without_member(self) -> list[str]:
        """Return the missing balancers that `Membership` does not report. It never waits for the cluster."""
        live = self._nodes.live
        if self._link.name not in live:  # the names have not been read yet
            return []
        members = self._members()
        return [name[:TEXT_MAX] for name in self._known if name not in live and name not in members]

    def removal_of(self, name: str) -> str:
        """Return the command that ends the row of a balancer."""
        if name in self._members():
            return f"balancer cluster members remove {shlex.quote(name)}"
        return f"balancer cluster kv del {shlex.quote(KNOWN.at(name))}"

    async def run(self) -> None:
        """Read the known names when a balancer comes or goes, and while one is missing."""
        read_for: set[str] = set()
        while True:
            await sleep_about(LOOK_EVERY)
            live = set(self._nodes.live)
            if (live != read_for or self.missing_without_member()) and await self._read_known():
                read_for = live

    def _names(self) -> list[str]:
        return [*self._members(), *self._known]

    def _members(self) -> list[str]:
        member, settings = self._link.member, self._link.member_settings
        if member is not None and member.report is not None:
            return [name for name in member.report.members if name not in member.report.spares]
        return [] if settings is None else [*settings.members]

    async def _read_known(self) -> bool:
        if self._membership.obstacle:
            return False
        with suppress(CoordinationError, TimeoutError):  # `Membership` reports a cluster that does not answer
            async with asyncio.timeout(READ_WITHIN):
                answer = await self._link.client.get_prefix(
                    KNOWN.prefix, limit=KNOWN.most, serializable=True, keys_only=True
                )
            self._known = [KNOWN.name_of(kv) for kv in answer.kvs]
            return True
        return False

    async def stay_known(self) -> None:
        """Keep the key of this balancer until cancelled, and then leave it in the cluster."""
        await self._link.keep("known balancers", self._keep_key)

    async def _keep_key(self, reached: Reached) -> None:
        client, key = self._link.client, KNOWN.at(self._link.name)
        await client.get(key)
        lease = await client.lease(KNOWN.lease).start()
        try:
            await client.put(key, KNOWN.encode(Mark()), lease=lease)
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
        causes=causes_of(report),
        local_decisions=report.local_decisions,
    )
