"""If no DNS server answers at a start, the daemon uses the addresses of the previous daemon."""

import asyncio
import os
from pathlib import Path

from structlog.testing import capture_logs

from balancer.config.model import Backend, Config, Pool
from balancer.daemon.sources.names.backend_names import BackendNames
from balancer.daemon.sources.names.saved_names import AGE_MAX, SavedNames
from tests.support.network.name_server import Resolver

CONFIG = Config(listeners=(), routes=(), pools=(Pool(name="p", backends=(Backend(name="a", host="app", port=80),)),))


def addresses(path: Path, resolver: Resolver) -> list[str]:
    """Return the addresses that a new daemon uses for the name, and save them."""

    async def start() -> list[str]:
        names = BackendNames(resolver, saved=SavedNames(path))
        found = await names.resolve(await names.expand(CONFIG))
        names.use(CONFIG, found)
        names.save()
        return [address[0] for address in found.addresses["p", "a"]]

    return asyncio.run(start())


def test_a_start_without_a_dns_server_uses_the_last_addresses(tmp_path: Path) -> None:
    resolver = Resolver(app=["10.0.0.1"])
    path = tmp_path / "names.json"
    assert addresses(path, resolver) == ["10.0.0.1"]
    resolver.failing = {"app"}
    assert addresses(path, resolver) == ["10.0.0.1"]
    resolver.failing = set()
    resolver.known["app"] = ["10.0.0.2"]
    assert addresses(path, resolver) == ["10.0.0.2"]


def test_addresses_saved_long_ago_are_not_used(tmp_path: Path) -> None:
    resolver = Resolver(app=["10.0.0.1"])
    path = tmp_path / "names.json"
    addresses(path, resolver)
    resolver.failing = {"app"}
    then = path.stat().st_mtime - AGE_MAX - 1
    os.utime(path, (then, then))
    assert addresses(path, resolver) == []


def test_a_damaged_file_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / "names.json"
    path.write_text('{"app": 1}')
    with capture_logs() as logged:
        assert SavedNames(path).load() == {}
    assert [line["event"] for line in logged] == ["name.unreadable"]
