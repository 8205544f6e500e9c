"""What a load remembers for the next one: each route and pool in its final form, and the facts that `selection` needs.

The *shape* of a part is a hash of all that the checks of other parts can notice about it, apart from the relations that
`selection` follows. So one part of a shape can stand in for all of them. A key counts with its value unless it is
listed here, so a new key costs at worst time.
"""

import re
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec

from balancer.config import model
from balancer.config.checks.headers import entries_for
from balancer.config.excerpt.chunks import Written
from balancer.config.model.acme import public_names
from balancer.config.schema.file import File
from balancer.config.schema.pools import Pool
from balancer.config.schema.routes import Route
from balancer.config.schema.tcp_pools import pools_of

# Of these keys, other checks notice only that they are there, and which values of the request they use.
_OWN_IN_ROUTES: Final = frozenset(
    (
        *("name", "pool", "fallback", "split", "mirror", "redirect", "files", "internal_files"),
        *("headers", "rewrite", "timeout", "timeouts", "max_body", "cors"),
    )
)
_OWN_INSIDE: Final = {
    "match": frozenset(("hosts", "path", "path_prefix", "path_regex")),
    "respond": frozenset(("body",)),
}
_OWN_IN_POOLS: Final = frozenset(
    ("backends", "backends_from", "health_check", "host", "tls", "sticky", "fastcgi", "timeouts", "keepalive")
)
_PLACEHOLDER: Final = re.compile(rb'\{[^{}"]+')


class RoutePart(msgspec.Struct, array_like=True, eq=False, gc=False):
    written: Written
    pools: tuple[str, ...]  # all that it names
    match: model.Match | None  # for `covers`; None if the route is disabled
    is_served: bool
    condition_size: int
    shape: bytes = b""
    is_mentioned: bool = False  # in a warning
    is_shadowed: bool = False
    result: model.Route | None = None


class PoolPart(msgspec.Struct, array_like=True, eq=False, gc=False):
    written: Written
    was: str
    claims: tuple[str, ...]  # pools that share one of these are compared with each other
    shape: bytes = b""
    is_mentioned: bool = False
    result: model.Pool | None = None


class Memo(msgspec.Struct, frozen=True):
    """`frame` is a hash of all else that the parts depend on: the other sections, the directory, and our version."""

    frame: bytes = b""
    variables: dict[str, str | None] = {}  # those that were read, with their values
    routes: list[RoutePart] = []
    pools: list[PoolPart] = []


def hashed(value: object) -> bytes:
    return blake2b(msgspec.msgpack.encode(value), digest_size=16).digest()


def claims_of(pool: Pool) -> tuple[str, ...]:
    claims = []
    if pool.sticky is not None and pool.sticky.cookie is not None:
        claims.append(f"cookie {pool.sticky.cookie}")
    if pool.backends_from is not None and pool.backends_from.prefix is not None:
        claims.append("prefix")
    return tuple(claims)


def route_shape(data: Mapping[str, Any], route: Route, file: File) -> bytes:
    """`data` is the route as in `Source.data`."""
    hosts = route.match.hosts
    has_acme = any(listener.tls is not None and listener.tls.acme is not None for listener in file.listeners.values())
    return hashed(
        (
            list(_outline(data, _OWN_IN_ROUTES)),
            [listener.serves(route.name) for listener in file.listeners.values()],
            sorted({file.pools[name].protocol for name in pools_of(route) if name in file.pools}),
            bool(hosts),
            has_acme and bool(public_names(hosts)),
            entries_for(hosts, file) if file.hosts else (),
        )
    )


def pool_shape(data: object, pool: Pool) -> bytes:
    has_service = any(backend.address.startswith(model.SERVICE) for backend in pool.backends)
    return hashed((list(_outline(data, _OWN_IN_POOLS)) if isinstance(data, dict) else (), has_service))


def _outline(data: Mapping[str, Any], own: frozenset[str]) -> Iterator[tuple[str, object]]:
    for key, value in data.items():
        if key in own:
            yield key, _PLACEHOLDER.findall(msgspec.json.encode(value))
        elif key in _OWN_INSIDE and isinstance(value, dict):
            yield key, list(_outline(value, _OWN_INSIDE[key]))
        else:
            yield key, value
