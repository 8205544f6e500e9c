"""The file of the three balancers: the usual site, whose pool `app` no edit touches, and two more pools.

The shop has sticky sessions, and gets only edits that must keep them. The search has none, and also loses backends.
"""

import zlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Any

from tests.integration.faults.mixed import STRATEGIES
from tests.integration.operations.mixed_cluster.servers import Server
from tests.support.daemons.usual_site import SHOP
from tests.support.samples.promised_shares import allowed_strategy

SESSION_SECONDS = 90  # without a request; longer than a user's wait in an overload
FINGERPRINT_PATH = "/fingerprint"
RULES = "def admit(request):\n    return None\n"


@dataclass(frozen=True, kw_only=True)
class Pool:
    name: str
    backend_prefix: str = ""  # empty: the backends have no names
    host: str = "127.0.0.1"
    first_weight: int = 1
    strategy: str = "round_robin"
    slow_start: str = "1s"
    check_interval: str = "5s"
    cookie: str = ""
    absent_port: int = 0
    was: str = ""
    former_spelling: tuple[str, str] | None = None  # `backend_prefix` and `host` before their last edit

    def edited(self, rng: Random) -> Pool:
        """Change two settings. Each has few values, so that former names return."""
        stem = self.name.removesuffix("-b")
        values: dict[str, Sequence[object]] = {
            "name": (stem, f"{stem}-b"),
            "backend_prefix": ("", "web", "node"),
            "host": ("127.0.0.1", "localhost"),
            "first_weight": (1, 2, 3),
            "strategy": STRATEGIES,
            "slow_start": ("1s", "10s"),
            "check_interval": ("3s", "5s"),
        }
        if self.cookie:
            values["cookie"] = ("server", "route")
        changes = {}
        for key in rng.sample(list(values), 2):
            changes[key] = rng.choice([value for value in values[key] if value != getattr(self, key)])
        if "name" in changes:
            changes["was"] = self.name
        if changes.keys() & {"backend_prefix", "host"}:
            changes["former_spelling"] = (self.backend_prefix, self.host)
        return replace(self, **changes)

    def settings(self, servers: Sequence[Server]) -> dict[str, Any]:
        backends = [self._backend(server) for server in servers if server.port != self.absent_port]
        backends[0]["weight"] = self.first_weight
        settings = {
            "backends": backends,
            "strategy": allowed_strategy(self.strategy, (self.first_weight, 1)),
            "slow_start": self.slow_start,
            "health_check": {"path": "/healthz", "interval": self.check_interval},
        }
        if self.was:
            settings["was"] = self.was
        if self.cookie:
            settings["sticky"] = {"cookie": self.cookie, "ends_after": f"{SESSION_SECONDS}s"}
        return settings

    def _backend(self, server: Server) -> dict[str, Any]:
        backend = {"address": f"{self.host}:{server.port}"}
        if self.backend_prefix:
            backend["name"] = f"{self.backend_prefix}{server.port}"
        if self.former_spelling:
            prefix, host = self.former_spelling
            is_renamed = prefix and prefix != self.backend_prefix
            backend["was"] = f"{prefix}{server.port}" if is_renamed else f"{host}:{server.port}"
        return backend


def fingerprint(shop: Pool, search: Pool) -> str:
    """It tells a client which edits a worker has."""
    return str(zlib.crc32(f"{shop} {search}".encode()))


def routes(shop: Pool, search: Pool, rules: Path) -> list[dict[str, Any]]:
    def route(name: str, prefix: str, **action: object) -> dict[str, Any]:
        return {"name": name, "match": {"hosts": [SHOP], "path_prefix": prefix}, **action}

    return [
        route("fingerprint", FINGERPRINT_PATH, respond={"body": fingerprint(shop, search)}),
        route("shop", "/shop", pool=shop.name),
        route("partners", "/search/partners", pool=search.name, python=f"{rules}:admit"),
        route("search", "/search", pool=search.name),
    ]
