"""Our daemon and nginx. Each serves many cells at the same time: a cell has its own host name, pool and backends."""

import http.client
import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from typing import Any

import yaml

from balancer.proxy.upstream import outcome_reports
from loadtest.harness.origin import nginx_user
from loadtest.harness.processes import running, wait_listening
from tests.integration.conditions.backends import Backend
from tests.integration.conditions.table import STRATEGIES, Condition
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.daemons.reloads import by_request
from tests.support.network.ports import free_ports
from tests.support.samples.promised_shares import settings_for

PATIENCE = 60.0
NGINX_STRATEGIES = {
    "random": "random;",
    "weighted_random": "random;",
    "least_connections": "least_conn;",
    "consistent_hash": "hash $remote_addr consistent;",
    "sticky_address": "ip_hash;",
}
"""The nearest that nginx has. For all others: its round robin, which follows weights."""
_WITH_BACKUPS = ("least_connections",)
"""nginx refuses backups with `random`, `hash` and `ip_hash`, and gets its round robin instead."""


@dataclass(frozen=True, slots=True)
class Site:
    """One cell as a proxy sees it. `name` is its pool, and the first part of its host name."""

    name: str
    condition: Condition
    strategy: str
    backends: Mapping[str, Backend]

    @property
    def host(self) -> str:
        """The value of the Host field in its requests."""
        return f"{self.name}.example"


class Ours:
    """The balancer's daemon. It runs during the `with` block of `running`."""

    def __init__(self, sites: Sequence[Site], workers: int, folder: Path) -> None:
        self.sites = sites
        self.workers = workers
        self.folder = folder
        self._added: set[str] = set()  # names of sites whose last backend a reload has added
        self._reloading = Lock()

    @contextmanager
    def running(self) -> Iterator[int]:
        """Start the daemon. Yields its port."""
        with Daemon(self._configuration(), self.folder) as self.daemon:
            yield self.daemon.address("web")[1]

    def drain(self) -> None:
        """Drain the backends that are drained in their condition."""
        for site in self.sites:
            for name, server in site.condition.servers.items():
                if server.drained:
                    self._patch(site.name, name, {"state": "drain"})

    def await_health(self, failing: bool) -> None:
        """Wait until the health checks know the state of every backend. `failing`: faulty backends now fail their
        checks.
        """
        due = {
            (site.name, name): "unhealthy" if failing and server.does.status != 200 else "up"
            for site in self.sites
            if site.condition.checked
            for name, server in site.condition.servers.items()
        }
        assert wait_until(lambda: due.items() <= self._states().items(), PATIENCE), self._states()

    def await_verdict(self) -> None:
        """Give the supervisor its turn to judge the failures so far.

        Workers report failures in batches, and on a busy machine several requests fit in before the verdict.
        """
        time.sleep(2 * outcome_reports.EVERY)  # nothing shows from outside that a worker has sent its batch
        self._states()  # the supervisor asks each worker for this, and so reads its earlier reports first

    def _states(self) -> dict[tuple[str, str], str]:
        """The state of each backend, by the name of its pool and its own name."""
        pools = json.loads(get(self.daemon.admin_address, "/api/v1/pools")[1])["pools"]
        return {(pool["name"], one["name"]): one["state"] for pool in pools for one in pool["backends"]}

    def add(self, site: Site) -> None:
        """Reload the configuration with the last backend of this site, which was missing until then."""
        with self._reloading:
            self._added.add(site.name)
            self.daemon.write(self._configuration())
            reloaded = by_request(self.daemon)
        assert reloaded.ok, reloaded

    def _patch(self, pool: str, backend: str, change: dict[str, Any]) -> None:
        connection = http.client.HTTPConnection(*self.daemon.admin_address, timeout=PATIENCE)
        with closing(connection):
            path = f"/api/v1/pools/{pool}/backends/{backend}"
            connection.request("PATCH", path, json.dumps(change), self.daemon.admin_headers)
            response = connection.getresponse()
            assert response.status == 200, response.read()

    def _configuration(self) -> str:
        routes, pools = [], {}
        for site in self.sites:
            main, spare = [], []
            for name, server in site.condition.servers.items():
                if server.added and site.name not in self._added:
                    continue
                entry: dict[str, Any] = {"name": name, "address": f"127.0.0.1:{site.backends[name].port}"}
                entry |= {"weight": server.weight} if server.weight != 1 else {}
                entry |= {"max_connections": server.max_connections} if server.max_connections else {}
                entry |= {"backup": True} if server.backup else {}
                (spare if server.fallback else main).append(entry)
            route = {"name": site.name, "match": {"hosts": site.host}, "pool": site.name}
            strategy = settings_for(STRATEGIES[site.strategy], [entry.get("weight", 1) for entry in main])
            pools[site.name] = {**strategy, **site.condition.settings, "backends": main}
            if spare:
                route["fallback"] = f"{site.name}-spare"
                pools[route["fallback"]] = {"backends": spare}
            routes.append(route)
        return yaml.safe_dump(
            {
                "workers": self.workers,
                "listeners": {"web": {"bind": "127.0.0.1:0", "trusted_proxies": "127.0.0.1"}},
                "routes": routes,
                "pools": pools,
            },
            sort_keys=False,
        )


@contextmanager
def running_nginx(sites: Sequence[Site], workers: int, folder: Path) -> Iterator[int]:
    """Start nginx. Yields its port. RunError if nginx is not installed."""
    (port,) = free_ports(1)
    config = folder / "nginx.conf"
    config.write_text(_nginx_configuration(sites, workers, port, folder))
    argv = ["nginx", "-p", str(folder), "-e", str(folder / "nginx.log"), "-c", str(config)]
    with running(argv, core=None, folder=folder, stdout=folder / "nginx.out") as process:
        wait_listening(port, process, folder, PATIENCE)
        yield port


def _nginx_configuration(sites: Sequence[Site], workers: int, port: int, folder: Path) -> str:
    """A configuration with defaults, and two attempts after failed connections, timeouts, 502 and 503.

    The workers of nginx share what they know about failures (`zone`), as those of the balancer do.
    """
    temporary = " ".join(
        f"{module}_temp_path {folder}/{module};" for module in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    blocks = []
    for site in sites:
        strategy = NGINX_STRATEGIES.get(site.strategy, "")
        spare = any(server.backup or server.fallback for server in site.condition.servers.values())
        if spare and site.strategy not in _WITH_BACKUPS:
            strategy = ""
        servers = []
        for name, server in site.condition.servers.items():
            options = [f"weight={server.weight}"]
            options += [f"max_conns={server.max_connections}"] if server.max_connections else []
            options += ["backup"] if server.backup or server.fallback else []
            options += ["down"] if server.drained else []
            servers.append(f"server 127.0.0.1:{site.backends[name].port} {' '.join(options)};")
        blocks.append(
            f"upstream {site.name} {{ zone {site.name} 64k; {strategy} {' '.join(servers)} }}\n"
            f"server {{ listen 127.0.0.1:{port}; server_name {site.host};"
            f" location / {{ proxy_pass http://{site.name}; {site.condition.nginx} }} }}"
        )
    return "\n".join(
        [
            f"{nginx_user()} daemon off; worker_processes {workers}; pid {folder}/nginx.pid;",
            f"error_log {folder}/nginx.log crit; events {{ worker_connections 4096; }}",
            f"http {{ access_log off; {temporary}",
            "server_names_hash_max_size 4096;",
            "set_real_ip_from 127.0.0.1; real_ip_header X-Forwarded-For;",
            "proxy_next_upstream error timeout http_502 http_503; proxy_next_upstream_tries 2;",
            *blocks,
            "}",
        ]
    )
