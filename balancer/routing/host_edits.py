"""The header changes of single hosts. They are applied after the changes of the listener, and before the changes of the
route.

If all hosts of a route have the same changes, these changes are compiled at the start. All other routes look up the
host for each request.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final

from balancer.config.model import RouteHeaders
from balancer.routing.edits import RouteEdits, VaryingEdits
from balancer.routing.values import RequestValues

HOSTS_REMEMBERED: Final = 1000
"""A route caches the compiled changes for at most this many hosts, about 2 KB each. With more hosts, some changes must
be compiled again.
"""

type Combine = Callable[[RouteHeaders | None], RouteEdits]
"""Returns all header changes of a route, including the changes of a host."""


def name_for(hosts: Collection[str], host: str) -> str | None:
    """Return the name in `hosts` that applies to `host`: the same name, or else the longest wildcard. O(labels)."""
    if host in hosts:
        return host
    dot = host.find(".", 1)
    while dot > 0:
        wildcard = "*" + host[dot:]
        if wildcard in hosts:
            return wildcard
        dot = host.find(".", dot + 1)
    return None


def with_hosts(hosts: Mapping[str, RouteHeaders], served: Collection[str], combine: Combine) -> RouteEdits:
    """Return the changes of a route. `hosts` has the changes of single hosts, and `served` are the hosts in the
    conditions of the route. If `served` is empty, the route serves all hosts.
    """
    if not hosts:
        return combine(None)
    names = {name_for(hosts, host) for host in served}
    if len(names) == 1 and not any(host.startswith("*") for host in served):
        name = names.pop()
        return combine(None if name is None else hosts[name])
    edits = combine(None)
    edits.varying = HostEdits(hosts, combine)
    return edits


class HostEdits(VaryingEdits):
    """The changes of a route with several hosts. They are compiled when a client first requests the host."""

    __slots__ = ("_combine", "_hosts", "_made")

    def __init__(self, hosts: Mapping[str, RouteHeaders], combine: Combine) -> None:
        self.late = False
        self._hosts = hosts
        self._combine = combine
        self._made: dict[str | None, RouteEdits] = {}

    @property
    def remembered(self) -> int:
        return len(self._made)

    def for_request(self, values: RequestValues) -> RouteEdits:
        name = name_for(self._hosts, values.head.host.decode("latin-1"))
        edits = self._made.get(name)
        if edits is None:
            if len(self._made) >= HOSTS_REMEMBERED:
                self._made.clear()
            edits = self._made[name] = self._combine(None if name is None else self._hosts[name])
        return edits if edits.varying is None else edits.varying.for_request(values)
