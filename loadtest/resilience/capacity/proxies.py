"""Starts a proxy with the settings of a row, from the configurations `capacity_*` in loadtest/peers/."""

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from loadtest.harness.origin import nginx_user
from loadtest.harness.processes import reserved_port, running, wait_listening
from loadtest.harness.proxies import announced_ports
from loadtest.harness.templates import fill
from loadtest.resilience.capacity.conditions import Condition

EARLIER = "earlier"  # the column of another build of the balancer


@dataclass(frozen=True, slots=True)
class Proxy:
    """A column. Only builds of the balancer have a `command`."""

    name: str
    command: tuple[str, ...] = ()

    def can_run(self, condition: Condition) -> bool:
        """The free nginx has no queue."""
        return not (condition.queue and self.name == "nginx")


@contextmanager
def running_proxy(proxy: Proxy, condition: Condition, ports: Sequence[int], folder: Path) -> Iterator[int]:
    """Yield the port of the proxy. `ports` are those of the backends, then that of the fallback. Raises RunError."""
    addresses = [f"127.0.0.1:{port}" for port in ports]
    regular, fallback = addresses[: condition.backends], addresses[condition.backends :]
    with reserved_port() as port:
        values: dict[str, object] = {"PORT": port, "FOLDER": folder}
        if proxy.command:
            values |= _balancer(condition, regular, fallback)
            argv = [*proxy.command, "run", str(fill("peers/capacity_balancer.yaml", folder / "balancer.yaml", values))]
        elif proxy.name == "nginx":
            values |= _nginx(condition, regular, fallback)
            config = fill("peers/capacity_nginx.conf", folder / "nginx.conf", values)
            argv = ["nginx", "-p", str(folder), "-e", "stderr", "-c", str(config)]
        else:
            values |= _haproxy(condition, regular, fallback)
            argv = ["haproxy", "-db", "-f", str(fill("peers/capacity_haproxy.conf", folder / "haproxy.cfg", values))]
        with running(argv, core=None, folder=folder, stdout=subprocess.PIPE) as process:
            if proxy.command:
                announced_ports(process, folder, listeners=1)
            else:
                wait_listening(port, process, folder)
            yield port


def _weighted(condition: Condition, regular: list[str]) -> Iterator[tuple[str, int]]:
    return zip(regular, condition.weights or [1] * len(regular), strict=True)


def _balancer(condition: Condition, regular: list[str], fallback: list[str]) -> dict[str, object]:
    limit = {"max_connections": condition.slots} if condition.queue else {}
    backends = [{"address": address, "weight": weight, **limit} for address, weight in _weighted(condition, regular)]
    web: dict[str, object] = {"backends": backends}
    route, pools = {"name": "all", "pool": "web"}, {"web": web}
    if condition.by_load:
        web["strategy"] = "adaptive"
    if condition.tuned:
        web["strategy"] = "least_connections"
    if condition.weights:
        web["strategy"] = "weighted"
    if condition.checks:
        web["health_check"] = "/healthz"
    if condition.short_timeout:
        web["timeouts"] = {"first_byte": "1s"}
    if fallback:
        route["fallback"] = "maintenance"
        pools["maintenance"] = {"backends": fallback}
    return {"ROUTE": json.dumps(route), "POOLS": json.dumps(pools)}


def _nginx(condition: Condition, regular: list[str], fallback: list[str]) -> dict[str, object]:
    fails = " max_fails=5" if condition.peers_retry and not condition.tuned else ""
    servers = [f"server {address} weight={weight}{fails};" for address, weight in _weighted(condition, regular)]
    servers += [f"server {address} backup;" for address in fallback]
    more = ["proxy_read_timeout 1s;"] if condition.short_timeout else []
    if condition.peers_retry:
        more += ["proxy_next_upstream error timeout http_502 http_503 http_504;", "proxy_next_upstream_tries 3;"]
    return {
        "USER": nginx_user(),
        "STRATEGY": "least_conn;" if condition.by_load or condition.tuned else "",
        "SERVERS": "\n    ".join(servers),
        "MORE": "\n      ".join(more),
    }


def _haproxy(condition: Condition, regular: list[str], fallback: list[str]) -> dict[str, object]:
    limit = f" maxconn {condition.slots}" if condition.queue else ""
    observe = " observe layer7 error-limit 3 on-error mark-down" if condition.tuned else ""
    servers = [
        f"server s{number} {address} weight {weight} check{limit}{observe}"
        for number, (address, weight) in enumerate(_weighted(condition, regular))
    ]
    servers += [f"server maintenance {address} check backup" for address in fallback]
    more = ["option httpchk GET /healthz"] if condition.checks else []
    if condition.peers_retry:
        more += ["retries 2", "retry-on conn-failure empty-response response-timeout 502 503 504"]
    if condition.tuned:
        more.append("option redispatch 1")
    return {
        "SERVERTIMEOUT": 1 if condition.short_timeout else 60,
        "STRATEGY": "leastconn" if condition.by_load or condition.tuned else "roundrobin",
        "SERVERS": "\n  ".join(servers),
        "MORE": "\n  ".join(more),
    }
