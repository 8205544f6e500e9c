"""Host names of backends change while the daemon runs: they appear late, move, disappear, or have two addresses."""

import json
import socket
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.own_etc import OwnHosts
from tests.support.daemons.queries import get
from tests.support.network.dns_server import DnsServer
from tests.support.origins.address_servers import AddressServers

OLD, NEW = "127.0.0.2", "127.0.0.3"
SOON = 15.0


class Site:
    """A daemon with one pool for each of these names. The Host field selects the pool."""

    NAMES = ("late", "moving", "leaving", "localhost", "never")

    def __init__(self, folder: Path, servers: AddressServers) -> None:
        self.servers = servers
        self.hosts = OwnHosts(folder)
        self._known: dict[str, list[str]] = {}
        self.set(moving=[OLD], leaving=[OLD])
        pools = {name: {"backends": [f"{name}:{servers.port}"]} for name in self.NAMES}
        self.configuration = {
            "workers": 2,
            "dns": {"refresh": "1s", "grace": "2s"},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in self.NAMES],
            "pools": pools,
        }
        self.daemon = Daemon(self.configuration, folder, launcher=self.hosts.launcher)

    def set(self, **addresses: list[str]) -> None:
        """Change the addresses of these names."""
        self._known |= addresses
        self.hosts.set(**self._known)

    def ask(self, name: str) -> tuple[int, str]:
        """The status, and the address that answered."""
        status, body = get(self.daemon.address("web"), f"/{name}")
        return status, body.decode()

    def backend(self, name: str) -> dict[str, Any]:
        """The only backend of a pool, as the admin API shows it."""
        pools = json.loads(get(self.daemon.admin_address, "/api/v1/pools")[1])["pools"]
        found: dict[str, Any] = next(pool["backends"][0] for pool in pools if pool["name"] == name)
        return found


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with closing(AddressServers(OLD, NEW, "127.0.0.1")) as servers:
        site = Site(tmp_path_factory.mktemp("site"), servers)
        with site.daemon:
            yield site


@pytest.mark.ci
def test_a_name_that_is_known_only_after_the_start_is_served(site: Site) -> None:
    assert site.ask("late")[0] == 503
    found = site.backend("late")
    assert found["state"] == "unresolved"
    assert "looked up every second" in found["evidence"]
    status, text = get(site.daemon.admin_address, "/readyz")
    assert (status, f"late:{site.servers.port} of pool late" in text.decode()) == (200, True)
    site.set(late=[NEW])
    assert wait_until(lambda: site.ask("late") == (200, NEW), SOON)


@pytest.mark.ci
def test_a_server_that_moves_to_another_address_is_followed_without_a_failed_request(site: Site) -> None:
    with SteadyLoad(site.daemon.address("web"), clients=4, target="/moving", pause=0.002) as load:
        load.go_on(50)
        site.set(moving=[OLD, NEW])
        assert wait_until(lambda: len(site.backend("moving")["addresses"]) == 2, SOON)
        load.go_on(50)
        site.set(moving=[NEW])
        assert wait_until(lambda: site.backend("moving")["addresses"] == [f"{NEW}:{site.servers.port}"], SOON)
        load.go_on(50)
    assert load.kinds() == {}
    assert {site.ask("moving") for _ in range(10)} == {(200, NEW)}


@pytest.mark.ci
def test_a_removed_name_keeps_its_addresses_for_the_grace_period(site: Site) -> None:
    site.set(leaving=[])
    states = []

    def is_unresolved() -> bool:
        states.append((site.ask("leaving")[0], site.backend("leaving")["state"]))
        return states[-1] == (503, "unresolved")

    assert wait_until(is_unresolved, SOON)
    assert states[0] == (200, "up")
    site.set(leaving=[OLD])
    assert wait_until(lambda: site.ask("leaving") == (200, OLD), SOON)


def test_a_server_with_an_ipv4_and_an_ipv6_address_is_one_backend(site: Site) -> None:
    assert {site.ask("localhost") for _ in range(10)} == {(200, "127.0.0.1")}
    found = site.backend("localhost")
    assert found["addresses"] == [f"127.0.0.1:{site.servers.port}"]
    assert found["connections"]["failed"] == 0


@pytest.mark.ci
def test_backends_follow_changes_of_srv_records(tmp_path: Path) -> None:
    """The configuration names its own DNS server."""
    service = "_http._tcp.app.test."
    with closing(AddressServers(OLD, NEW, "127.0.0.1")) as servers, DnsServer() as dns:
        port = servers.port
        dns.records = {
            (service, "SRV"): [f"10 3 {port} old.test.", f"20 1 {port} spare.test."],
            ("old.test.", "A"): [OLD],
            ("new.test.", "A"): [NEW],
            ("spare.test.", "A"): ["127.0.0.1"],
        }
        configuration = {
            "dns": {"refresh": "1s", "servers": [dns.address]},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "app"}],
            "pools": {"app": {"strategy": "weighted", "backends": [f"srv:{service}"]}},
        }
        with Daemon(configuration, tmp_path) as daemon:

            def told() -> list[tuple[str, int, bool]]:
                backends = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"][0]["backends"]
                return [(one["name"], one["weight"], one["backup"]) for one in backends]

            spare = (f"spare.test:{port}", 1, True)
            assert told() == [(f"old.test:{port}", 3, False), spare]
            assert {get(daemon.address("web"), "/") for _ in range(8)} == {(200, OLD.encode())}
            dns.records[service, "SRV"] = [f"10 5 {port} new.test.", f"20 1 {port} spare.test."]
            assert wait_until(lambda: told() == [(f"new.test:{port}", 5, False), spare], SOON)
            assert {get(daemon.address("web"), "/") for _ in range(8)} == {(200, NEW.encode())}


@pytest.mark.ci
def test_names_whose_addresses_all_fail_are_looked_up_until_dns_has_new_ones(tmp_path: Path) -> None:
    """Nothing listens at the old address. Each pool notices this in another way."""
    kinds = ("web", "tcp", "udp", "checked")
    with closing(AddressServers(NEW)) as servers, DnsServer() as dns:
        pools: dict[str, Any] = {}
        for kind in (*kinds, "idle"):
            dns.records[f"_{kind}._tcp.test.", "SRV"] = [f"0 1 {servers.port} {kind}.test."]
            dns.records[f"{kind}.test.", "A"] = [OLD]
            pools[kind] = {"backends": [f"srv:_{kind}._tcp.test."], "outlier_detection": "off"}
        pools["checked"]["health_check"] = {"path": "/", "interval": "1s"}
        configuration = {
            "dns": {"refresh": "24h", "servers": [dns.address]},
            "listeners": {
                "web": {"bind": "127.0.0.1:0"},
                **{kind: {"bind": "127.0.0.1:0", kind: kind} for kind in ("tcp", "udp")},
            },
            "routes": [{"name": kind, "match": {"path": f"/{kind}"}, "pool": kind} for kind in ("web", "checked")],
            "pools": pools,
        }
        with Daemon(configuration, tmp_path) as daemon, socket.socket(type=socket.SOCK_DGRAM) as udp:
            dns.asked.clear()
            assert get(daemon.address("web"), "/web")[0] == 502
            with suppress(ConnectionError), socket.create_connection(daemon.address("tcp"), SOON) as tcp:
                tcp.recv(1)
            udp.sendto(b"?", daemon.address("udp"))
            assert wait_until(lambda: all((f"{kind}.test.", "A") in dns.asked for kind in kinds), SOON)
            dns.records |= {(f"{kind}.test.", "A"): [NEW] for kind in kinds}

            def moved() -> set[str]:
                found = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["pools"]
                return {pool["name"] for pool in found if pool["backends"][0]["addresses"] == [f"{NEW}:{servers.port}"]}

            assert wait_until(lambda: moved() == set(kinds), SOON)
            assert wait_until(lambda: get(daemon.address("web"), "/checked") == (200, NEW.encode()), SOON)
            assert ("idle.test.", "A") not in dns.asked
