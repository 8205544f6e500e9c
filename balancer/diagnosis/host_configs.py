"""Cuts a configuration down to the routes that can get the requests for one host.

An explanation visits all routes. The audit of an import needs some for each host, so its cost would grow with the
square of the hosts.

Invariant: only routes whose `hosts` exclude the host are left out, and the others keep their order.
"""

from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from balancer.config import model
from balancer.diagnosis.explaining.question import Asked

_ALL_HOSTS: Final = ""


class HostConfigs:
    def __init__(self, whole: model.Config) -> None:
        self.whole = whole
        self._places: dict[str, list[int]] = defaultdict(list)  # of the routes, by host or wildcard
        for place, route in enumerate(whole.routes):
            for host in route.match.hosts or (_ALL_HOSTS,):
                self._places[host].append(place)

    def of(self, asked: Asked) -> model.Config:
        """Return the configuration for a request whose Host is that of its URL."""
        if asked.address is not None or "%" in asked.host:  # these have several spellings
            return self.whole
        host = asked.host
        wildcards = [f"*{host[dot:]}" for dot, sign in enumerate(host) if sign == "."]
        places = {place for name in (_ALL_HOSTS, host, *wildcards) for place in self._places.get(name, ())}
        routes = tuple(self.whole.routes[place] for place in sorted(places))
        is_kept = {route.name for route in routes}.__contains__
        listeners = tuple(
            replace(
                listener,
                routes=tuple(filter(is_kept, listener.routes)),
                plain_routes=tuple(filter(is_kept, listener.plain_routes)),
            )
            for listener in self.whole.listeners
        )
        return replace(self.whole, routes=routes, listeners=listeners)
