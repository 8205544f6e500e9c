"""The routes of TCP connections and UDP sessions. The data path uses them like HTTP routes.

Such a route has only hosts and a pool. The host of a connection is the server name that its TLS client sends.
"""

from collections.abc import Mapping

import msgspec

from balancer.config import model

UNNAMED = "-"
"""The name of the default route. It is used if the client's server name is missing or not in `server_names`."""


def for_tcp(listener: model.Listener) -> model.Listener:
    """Keep only the settings for TCP or UDP. Otherwise a setting such as a login could replace the network checks."""
    tls, tcp = listener.tls, listener.tcp
    if tls is not None and tcp is not None:
        tls = msgspec.structs.replace(tls, alpn=tcp.alpn)
    return model.Listener(
        name=listener.name,
        bind=listener.bind,
        tls=tls,
        tcp=tcp,
        udp=listener.udp,
        proxy_protocol=listener.proxy_protocol,
        allow=listener.allow,
        deny=listener.deny,
        rate_limits=listener.rate_limits,
        maps=listener.maps,
        access_log=listener.access_log,
        limits=listener.limits,
        timeouts=listener.timeouts,
    )


def tcp_routes(listener: model.Listener) -> dict[str, model.Route]:
    """Return the routes of a TCP or UDP listener by name, in order of priority. An HTTP listener has none."""
    if listener.udp is not None:
        return {UNNAMED: model.Route(name=UNNAMED, action=model.PoolAction(pool=listener.udp.pool))}
    tcp = listener.tcp
    if tcp is None:
        return {}
    made = {route.name: route for route in _by_server_name(tcp.server_names)}
    if tcp.pool is not None:
        made[UNNAMED] = model.Route(name=UNNAMED, action=model.PoolAction(pool=tcp.pool))
    return made


def passthrough_routes(listener: model.Listener) -> list[model.Route]:
    """Return the routes for TLS connections that the listener does not decrypt, in order of priority."""
    return [] if listener.tls is None else _by_server_name(listener.tls.passthrough)


def _by_server_name(pools: Mapping[str, str]) -> list[model.Route]:
    """Return one route for each server name. Exact names come first, and then the longest wildcards."""
    names = sorted(pools, key=lambda name: (name.startswith("*."), -name.count(".")))
    return [
        model.Route(name=name, match=model.Match(hosts=(name,)), action=model.PoolAction(pool=pools[name]))
        for name in names
    ]
