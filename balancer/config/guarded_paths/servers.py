"""Tells which pools lead to the same servers, and which of them to the same pages."""

from collections.abc import Iterable, Iterator

import msgspec

from balancer.config.model import Backend, Pool


def servers_of(pool: Pool, *, with_backups: bool = True) -> Iterator[object]:
    yield from (_server(backend) for backend in pool.backends if with_backups or not backend.backup)
    source = pool.backends_from
    if source is not None:
        yield source.prefix, repr(source.kubernetes)


def _server(backend: Backend) -> object:
    host = "localhost" if backend.host in ("127.0.0.1", "::1") else backend.host.lower()
    return host, backend.port, backend.path, backend.service


def twins_of(pools: Iterable[Pool]) -> dict[str, str]:
    """Return the pools that share their pages with another one, each with the name that stands for its group.

    They have a server in common, and ask it for the same site. Backups do not count, since many sites share one.
    """
    groups: dict[str, list[str]] = {}
    first_users: dict[object, str] = {}
    for pool in pools:
        groups[pool.name] = [pool.name]
        site = _site(pool)
        for server in servers_of(pool, with_backups=False):
            earlier, own = groups[first_users.setdefault((server, site), pool.name)], groups[pool.name]
            if earlier is not own:
                larger, smaller = sorted((earlier, own), key=len, reverse=True)
                larger += smaller
                groups.update(dict.fromkeys(smaller, larger))
    return {name: group[0] for name, group in groups.items() if len(group) > 1}


def _site(pool: Pool) -> object:
    """Return the settings by which one server tells its sites apart."""
    host = "keep" if pool.host == "backend" else pool.host.lower()
    return host, pool.fastcgi and msgspec.json.encode(pool.fastcgi)
