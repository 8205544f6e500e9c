"""Publishes the report of this balancer, and keeps the reports of all balancers in memory.

    /balancer/reports/NAME  a `Report`, bound to the balancer's lease

Invariant: only changes are written. Traffic counts as changed only after a large step, and at most once in
TRAFFIC_EVERY seconds. So an idle cluster writes nothing, and a steady one almost nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

import msgspec

from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.nodes import NODES_MAX, Nodes
from balancer.fleet.presence.report import Report, read_report
from balancer.transport.scheduling.ticks import sleep_about

PREFIX: Final = "/balancer/reports/"
LOOK_EVERY: Final = 1.0  # seconds between two comparisons of our state with the published one
TRAFFIC_EVERY: Final = 10.0
# A rate has changed if it differs from the published one by this share, and by this many requests per second.
TRAFFIC_SHARE, TRAFFIC_STEP = 0.25, 0.15
NOT_REPORTED: Final = "it has not reported its state"


class Reports:
    """The reports of all running balancers. This balancer publishes its own only after `connect`."""

    def __init__(self, link: ClusterLink, nodes: Nodes) -> None:
        self._link = link
        self._nodes = nodes
        self._describe: Callable[[], Awaitable[Report]] | None = None
        self._published = KeyMirror(PREFIX, "reports", str, read_report, most=NODES_MAX)

    def connect(self, describe: Callable[[], Awaitable[Report]]) -> None:
        """Set the function that returns the current report of this balancer."""
        self._describe = describe

    def of_live(self) -> dict[str, Report]:
        """Return the published report of each running balancer, also of this one. It never waits for the cluster.

        A balancer whose report has not arrived yet, or is unreadable, gets a report that is not ready, with the reason
        NOT_REPORTED.
        """
        return {name: self._report_of(name) for name in sorted(self._nodes.live)}

    def _report_of(self, name: str) -> Report:
        return self._published.values.get(name) or Report(release=self._nodes.release_of(name), reason=NOT_REPORTED)

    async def run(self) -> None:
        published = self._published
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("report", self._publish))
            tasks.create_task(self._link.keep_following("reports", PREFIX, read=published.read, apply=published.apply))

    async def _publish(self, reached: Reached) -> None:
        name, now = self._link.name, asyncio.get_running_loop().time
        key = f"{PREFIX}{name}"
        await self._link.client.get(key)
        reached()
        written_with, written_at = 0, -inf
        while True:
            lease = self._nodes.lease
            if lease is not None and self._describe is not None:
                report = await self._describe()
                # The comparison is with the cluster's copy, so a report that another client has changed is repaired.
                known = self._published.values.get(name) if lease.id == written_with else None
                if known is None or _differs(report, known, with_traffic=now() >= written_at + TRAFFIC_EVERY):
                    answer = await self._link.client.put(key, msgspec.json.encode(report), lease=lease.id)
                    self._published.wrote(name, report, answer.header.revision)
                    written_with, written_at = lease.id, now()
            await sleep_about(LOOK_EVERY if lease is not None else LOOK_EVERY / 10)


def _differs(new: Report, old: Report, *, with_traffic: bool) -> bool:
    if msgspec.structs.replace(new, per_second=old.per_second, errors_per_second=old.errors_per_second) != old:
        return True
    rates = ((new.per_second, old.per_second), (new.errors_per_second, old.errors_per_second))
    return with_traffic and any(_has_moved(*pair) for pair in rates)


def _has_moved(rate: float, published: float) -> bool:
    if rate == 0:
        return published != 0
    return abs(rate - published) > max(TRAFFIC_SHARE * published, TRAFFIC_STEP)
