"""Records how much each client has used of the cluster-wide rate limits, in this worker.

The worker reports these amounts to the supervisor, which exchanges them with the other balancers.
"""

import asyncio
import heapq
from collections.abc import Callable, Mapping

from balancer.routing.rate_limits.shared_counts import number_of

type SendUse = Callable[[Mapping[int, int]], None]

EVERY = 0.1  # seconds from the first use to its report
# The maximum number of clients in one report, because the cluster stores the reports. The clients that used the most
# come first. All other clients are counted only in this balancer.
REPORTED_MAX = 1000


def largest(used: Mapping[int, int], count: int) -> dict[int, int]:
    """Return the `count` largest entries, or all entries if there are at most `count`."""
    if len(used) <= count:
        return dict(used)
    return dict(heapq.nlargest(count, used.items(), key=lambda entry: entry[1]))


class SharedUse:
    """Counts how much of the rate limit each client has used since the last report. A tag identifies each client. The
    use is measured in nanoseconds: one request adds `Meter.interval`.
    """

    __slots__ = ("_used", "send")

    def __init__(self) -> None:
        self.send: SendUse | None = None
        self._used: dict[bytes, int] = {}

    def add(self, tag: bytes, nanoseconds: int) -> None:
        if self.send is None:  # this worker has no supervisor, so its reports would be lost
            return
        used = self._used
        if not used:
            asyncio.get_running_loop().call_later(EVERY, self._report)
        used[tag] = used.get(tag, 0) + nanoseconds

    def _report(self) -> None:
        used, self._used = self._used, {}
        if self.send is not None:
            self.send(largest({number_of(tag): value for tag, value in used.items()}, REPORTED_MAX))
