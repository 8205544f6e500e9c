"""Decides whether two results of an import serve alike.

The import derives names from the original's words, so a template and its filled file get different names. The
comparison therefore knows listeners, routes and pools by their positions.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from balancer.config.load import load
from balancer.config.model import Config
from balancer.errors import ConfigError

_POOL_KEYS: Final = ("pool", "fallback", "php", "otherwise")
_ROUTE_KEYS: Final = ("routes", "plain_routes", "bypasses")


def config_of(text: str, environ: Mapping[str, str]) -> Config | None:
    """Load the result of an import, or return None if it has errors."""
    try:
        return load(text.encode("utf-8"), "balancer.yaml", environ).config
    except ConfigError:
        return None


def behaviour(config: Config) -> object:
    """Return a value that is equal for configurations that differ only in names."""
    tree = msgspec.to_builtins(config)
    pools = {pool.name: index for index, pool in enumerate(config.pools)}
    routes = {route.name: index for index, route in enumerate(config.routes)}
    backends = [backend for pool in tree.get("pools", ()) for backend in pool.get("backends", ())]
    parts = [part for key in ("listeners", "routes", "pools") for part in tree.get(key, ())]
    for part in (*parts, *backends):
        del part["name"]
    return _numbered(tree, "", dict.fromkeys(_POOL_KEYS, pools) | dict.fromkeys(_ROUTE_KEYS, routes))


def _numbered(value: Any, key: str, positions: Mapping[str, Mapping[str, int]]) -> object:
    if key == "dns_provider":  # the import never copies its secrets, so only a template can name their variables
        return bool(value)
    if key == "weights" and isinstance(value, dict):
        return {positions["pool"].get(name, name): weight for name, weight in value.items()}
    if isinstance(value, dict):
        return {name: _numbered(inner, name, positions) for name, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_numbered(inner, key, positions) for inner in value]
    return positions.get(key, {}).get(value, value)
