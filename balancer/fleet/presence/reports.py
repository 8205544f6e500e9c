"""Publishes the report of this balancer, and keeps the reports of all balancers in memory.

Invariant: only changes are written. Traffic counts as changed only after a large step, and at most once in
TRAFFIC_EVERY seconds. So an idle cluster writes nothing, and a steady one almost nothing.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from math import inf
from typing import Final

import msgspec

from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import REPORTS
from balancer.fleet.presence.report import Report
from balancer.transport.scheduling.ticks import sleep_about

LOOK_EVERY: Final = 1.0  # seconds between two comparisons of our state with the published one
TRAFFIC_EVERY: Final = 10.0
# A rate has changed if it differs from the published one by this share, and by this many requests per second.
TRAFFIC_SHARE, TRAFFIC_STEP = 0.25, 0.15
NOT_REPORTED: Final = "it has not reported its state"


class Reports:
    """`describe` returns the current report of this balancer."""

    def __init__(self, keys: KeySpace, describe: Callable[[], Awaitable[Report]]) -> None:
        self._keys = keys
        self._nodes = keys.nodes
        self._describe = describe
        self._published = keys.mirror(REPORTS, "reports", REPORTS.decode)

    def of_live(self) -> dict[str, Report]:
        """Return the published report of each running balancer, also of this one. It never waits for the cluster.

        A balancer whose report has not arrived yet, or is unreadable, gets a report that is not ready, with the reason
        NOT_REPORTED.
        """
        return {name: self._report_of(name) for name in sorted(self._nodes.live)}

    def _report_of(self, name: str) -> Report:
        return self._published.values.get(name) or Report(release=self._nodes.release_of(name), reason=NOT_REPORTED)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keys.keep_publishing("report", REPORTS, self._changed_reports))
            tasks.create_task(self._published.run())

    async def _changed_reports(self) -> AsyncGenerator[Report]:
        now, written_at = asyncio.get_running_loop().time, -inf
        while True:
            await self._nodes.until_leased()
            report = await self._describe()
            # The comparison is with the cluster's copy, so a report that another client has changed is repaired.
            known = self._keys.published(REPORTS) and self._published.values.get(self._keys.name)
            if known is None or _differs(report, known, with_traffic=now() >= written_at + TRAFFIC_EVERY):
                yield report
                written_at = now()
            await sleep_about(LOOK_EVERY)


def _differs(new: Report, old: Report, *, with_traffic: bool) -> bool:
    if msgspec.structs.replace(new, per_second=old.per_second, errors_per_second=old.errors_per_second) != old:
        return True
    rates = ((new.per_second, old.per_second), (new.errors_per_second, old.errors_per_second))
    return with_traffic and any(_has_moved(*pair) for pair in rates)


def _has_moved(rate: float, published: float) -> bool:
    if rate == 0:
        return published != 0
    return abs(rate - published) > max(TRAFFIC_SHARE * published, TRAFFIC_STEP)
