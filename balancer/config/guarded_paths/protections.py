"""What the guards of a configuration ask of each route, besides its own access rules."""

from typing import NamedTuple

from balancer.config.guarded_paths.entrances import OPEN, entrances_of, is_answer
from balancer.config.guarded_paths.identity_headers import RouteKey, identity_headers
from balancer.config.guarded_paths.probes import hosts_of
from balancer.config.model import Config
from balancer.config.model.access_rules import knows_visitors


class Protection(NamedTuple):
    identity_headers: frozenset[str] = frozenset()  # clients cannot send these
    checked_headers: frozenset[str] = frozenset()  # but the function of the route gets these credentials among them
    beside_client_guard: bool = False  # `match.client` may guard some of its requests, behind a proxy that may cache


def protections(config: Config) -> dict[RouteKey, Protection]:
    """Routes that need nothing are left out."""
    guarded = []
    beside: set[RouteKey] = set()
    for entrance in entrances_of(config):
        by_client = list(entrance.client_guards())
        names = {name for name, ways in entrance.ways.items() if ways != OPEN}
        guarded.append((entrance, names.union(guard.route.name for guard in by_client)))
        if knows_visitors(entrance.listener):  # any route of the host may take another spelling of a guarded path
            sites = {hosts_of(guard.match) for guard in by_client}
            routes = (route for hosts in sites for route in entrance.of_hosts(hosts) if not is_answer(route))
            beside.update((entrance.listener.name, route.name) for route in routes)
    needs = {key: Protection(*each) for key, each in identity_headers(config, guarded).items() if each.removed}
    return needs | {key: needs.get(key, Protection())._replace(beside_client_guard=True) for key in beside}
