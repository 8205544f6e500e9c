"""Which pools get TCP connections, UDP datagrams or HTTP requests."""

from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.routes import Route


def tcp_pools(file: File) -> set[str]:
    """Return the names of all pools that get TCP connections. Some of these pools may not exist."""
    found: set[str] = set()
    for listener in file.listeners.values():
        if listener.tcp is not None:
            found |= {listener.tcp.pool or "", *listener.tcp.server_names.values()}
        if listener.tls is not None:
            found |= set(listener.tls.passthrough.values())
    return found - {""}


def udp_pools(file: File) -> set[str]:
    return {listener.udp.pool for listener in file.listeners.values() if listener.udp is not None}


def pools_of(route: Route) -> set[str]:
    found = {route.pool or "", route.fallback or "", *route.function_pools}
    if route.split is not None:
        found.update(route.split.pools)
    if route.files is not None:
        found.add(route.files.php or "")
    return found - {""}


def pools_named_in(part: Listener | Route) -> set[str]:
    """Return the pools that get HTTP requests because of `part`, also as mirrors and for authentication."""
    found = {service.pool or "" for service in part.forward_auth}
    found |= {login.pool or "" for login in (*part.jwt, part.oidc) if login is not None}
    if isinstance(part, Route):
        found |= pools_of(part) | {mirror.pool for mirror in part.mirror}
    return found - {""}


def http_pools(file: File) -> set[str]:
    parts: list[Listener | Route] = [*file.listeners.values(), *file.routes]
    return {name for part in parts for name in pools_named_in(part)}
