"""The configuration of a contestant for a described load, and the command that starts it.

All products get the same backends, weights and limits.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from balancer.diagnosis.simulation.load import Backend, Load
from loadtest.balancing.uneven.contestants import Contestant
from loadtest.balancing.uneven.program import PATIENCE
from loadtest.harness.origin import nginx_user
from loadtest.harness.proxies import OURS
from loadtest.harness.templates import fill

type Commands = Mapping[str, tuple[str, ...]]
"""Product -> the words that start it."""

_ENVOY_TYPES = "type.googleapis.com/envoy.extensions"
_Z_95 = 1.645  # the 95th percentile of the standard normal distribution


@dataclass(frozen=True, slots=True)
class Setup:
    """What a configuration is made from. Its files go into `folder`, and the proxy listens on `port`."""

    contestant: Contestant
    load: Load
    port: int
    backend_ports: tuple[int, ...]
    folder: Path

    def backends(self) -> list[tuple[Backend, int]]:
        """Each backend with its port."""
        return list(zip(self.load.backends, self.backend_ports, strict=True))

    def short_wait(self) -> float:
        """The seconds that a request may wait in a short queue."""
        return (self.load.deadline or PATIENCE) / 2


def configure(setup: Setup, commands: Commands) -> list[str]:
    """Write the configuration. Returns the command line that starts the contestant with it."""
    product = setup.contestant.product
    arguments = {OURS: _balancer, "nginx": _nginx, "haproxy": _haproxy, "envoy": _envoy}[product](setup)
    return [*commands[product], *arguments]


def _fill(setup: Setup, name: str, values: Mapping[str, object]) -> str:
    shared = {"PORT": setup.port, "STRATEGY": setup.contestant.strategy}
    return str(fill(f"peers/uneven_{name}", setup.folder / name, {**shared, **values}))


def _balancer(setup: Setup) -> list[str]:
    contestant = setup.contestant
    is_plain = contestant.strategy == "round_robin"  # it stands for equal turns
    servers = [
        {
            "address": f"127.0.0.1:{port}",
            "weight": 1 if is_plain else backend.weight,
            "max_connections": backend.max_connections or "off",
        }
        for backend, port in setup.backends()
    ]
    routes = [{"name": route.name, "match": {"path": f"/{route.name}"}, "pool": "web"} for route in setup.load.routes]
    more = ["hedge: on"] if contestant.hedge else []
    more += ["adaptive_concurrency: false"] if contestant.unlimited else []
    more += [f"queue_timeout: {setup.short_wait() * 1000:.0f}ms"] if contestant.short_queue else []
    if contestant.retries_500:
        more.append("retry: {attempts: 3, when: [connect_failure, reset, timeout, 500, 502, 503, 504]}")
    values = {
        "WORKERS": contestant.workers,
        "RUNTIME": setup.folder / "runtime",
        "ROUTES": json.dumps(routes),
        "SERVERS": json.dumps(servers),
        "MORE": "\n    ".join(more),
    }
    return ["run", _fill(setup, "balancer.yaml", values)]


def _nginx(setup: Setup) -> list[str]:
    servers = [
        f"server 127.0.0.1:{port} weight={backend.weight} max_conns={backend.max_connections or 0};"
        for backend, port in setup.backends()
    ]
    file = _fill(setup, "nginx.conf", {"USER": nginx_user(), "SERVERS": "\n    ".join(servers)})
    return ["-p", str(setup.folder), "-e", "stderr", "-c", file]


def _haproxy(setup: Setup) -> list[str]:
    servers = [
        f"server {backend.name} 127.0.0.1:{port} weight {backend.weight} maxconn {backend.max_connections or 0}"
        for backend, port in setup.backends()
    ]
    queue = f"{setup.short_wait() * 1000:.0f}ms" if setup.contestant.short_queue else "5s"
    return ["-db", "-f", _fill(setup, "haproxy.conf", {"QUEUE": queue, "SERVERS": "\n  ".join(servers)})]


def _envoy(setup: Setup) -> list[str]:
    contestant, backends = setup.contestant, setup.load.backends
    servers = [
        {
            "endpoint": {"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}},
            "load_balancing_weight": backend.weight,
        }
        for backend, port in setup.backends()
    ]
    limit = max(backend.max_connections or 0 for backend in backends)  # Envoy has one limit for all hosts
    # Envoy needs a fixed delay for its second copy. It gets the true 95th percentile, which ours has to learn.
    usual = min(backend.phases[0].time.at(_Z_95) for backend in backends)
    # Envoy limits the length of its queue, and not the time in it.
    short_queue = round(limit * len(backends) * setup.short_wait() / usual)
    values = {
        "SERVERS": json.dumps(servers),
        "HEDGE": json.dumps(contestant.hedge),
        "PERTRY": f"{usual:.3f}s" if contestant.hedge else "60s",
        # Each second copy would count as a failure of the first host.
        "OUTLIERS": "" if contestant.hedge else "outlier_detection: {max_ejection_percent: 50}",
        # Without a limit, a short stall causes copies of all requests, and the copies make the stall longer.
        "RETRIES": 16 if contestant.hedge else 16000,
        "LIMIT": json.dumps([{"max_connections": limit}] if limit else []),
        "QUEUE": short_queue if contestant.short_queue and limit else 16000,
        "FILTER": f"- {json.dumps(_concurrency_filter())}" if contestant.limits_itself else "",
    }
    file = _fill(setup, "envoy.yaml", values)
    return ["-c", file, "--concurrency", "1", "--disable-hot-restart", "--log-level", "error"]


def _concurrency_filter() -> dict[str, object]:
    controller = {
        "concurrency_limit_params": {"concurrency_update_interval": "0.1s"},
        "min_rtt_calc_params": {"interval": "60s", "min_concurrency": 16, "buffer": {"value": 100}},
    }
    kind = f"{_ENVOY_TYPES}.filters.http.adaptive_concurrency.v3.AdaptiveConcurrency"
    return {"name": "concurrency", "typed_config": {"@type": kind, "gradient_controller_config": controller}}
