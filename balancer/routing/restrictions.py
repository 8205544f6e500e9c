"""The clients that `balancer block` refuses, and the routes that `balancer maintenance` closes. No I/O.

Both come before all access rules, so no rule of the file lifts them. They are in no plan, so a change needs no reload.
"""

import math
from collections.abc import Mapping
from typing import Final

from balancer.protocols.http1.network_sets import Networks

RETRY_AFTER_MAX: Final = 3600.0  # seconds; a long maintenance usually ends early


class Restrictions:
    """Those in force at `now`. `blocks` and `routes` have the monotonic time of each end, by network and by route.
    `next_end` is 0 if none is in force.
    """

    __slots__ = ("_networks", "_routes", "next_end")

    def __init__(self, blocks: Mapping[str, float], routes: Mapping[str, float], now: float) -> None:
        self._networks = Networks(tuple([network for network, end in blocks.items() if end > now]))
        self._routes = {route: end for route, end in routes.items() if end > now}
        self.next_end = min([end for end in [*blocks.values(), *routes.values()] if end > now], default=0.0)

    def is_blocked(self, client: str) -> bool:
        return self._networks.contains(client)

    @property
    def routes(self) -> list[str]:
        """The names of the routes in maintenance."""
        return list(self._routes)

    def is_in_maintenance(self, route: str) -> bool:
        return route in self._routes

    def maintenance_fields(self, route: str, now: float) -> bytes:
        seconds = math.ceil(min(self._routes[route] - now, RETRY_AFTER_MAX))
        return b"Retry-After: %d\r\nCache-Control: no-store\r\n" % max(seconds, 1)
