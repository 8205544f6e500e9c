"""The contestants: each one is a proxy with one set of settings. `loadtest/peers/uneven_*` has their other settings."""

from dataclasses import dataclass
from typing import Final

from loadtest.harness.proxies import OURS

PEERS: Final = ("nginx", "haproxy", "envoy")
_FULL_SCAN = "selection_method: FULL_SCAN"


@dataclass(frozen=True, slots=True)
class Contestant:
    """`strategy` is written as in the configuration of the `product`.

    - `hedge`: late requests get a second copy.
    - `short_queue`: requests wait for a full backend for at most half of the clients' deadline.
    - `limits_itself`: Envoy's filter for adaptive concurrency refuses requests when the latency rises.
    - `retries_500`: the balancer repeats each request that gets 500, as all peers are configured to do.
    - `unlimited`: `adaptive_concurrency: false`. Otherwise `adaptive` has this limit, and no other strategy has it.
    - `proxies`: so many independent proxies share the load and the backends.
    """

    product: str
    strategy: str
    hedge: bool = False
    short_queue: bool = False
    limits_itself: bool = False
    retries_500: bool = False
    unlimited: bool = False
    workers: int = 1
    proxies: int = 1


CONTESTANTS: Final = {
    "round_robin": Contestant(OURS, "round_robin"),
    "weighted": Contestant(OURS, "weighted"),
    "least_connections": Contestant(OURS, "least_connections"),
    "adaptive": Contestant(OURS, "adaptive"),
    "adaptive-hedge": Contestant(OURS, "adaptive", hedge=True),
    "adaptive-short-queue": Contestant(OURS, "adaptive", short_queue=True),
    "adaptive-retry-500": Contestant(OURS, "adaptive", retries_500=True),
    "adaptive-4-workers": Contestant(OURS, "adaptive", workers=4),
    "adaptive-2-balancers": Contestant(OURS, "adaptive", proxies=2),
    "adaptive-no-limit": Contestant(OURS, "adaptive", unlimited=True),
    "nginx-round-robin": Contestant("nginx", ""),
    "nginx-least-conn": Contestant("nginx", "least_conn;"),
    "nginx-random-two": Contestant("nginx", "random two least_conn;"),
    "nginx-least-time": Contestant("nginx", "least_time header;"),
    "nginx-least-time-inflight": Contestant("nginx", "least_time header inflight;"),
    "haproxy-roundrobin": Contestant("haproxy", "roundrobin"),
    "haproxy-leastconn": Contestant("haproxy", "leastconn"),
    "haproxy-random-two": Contestant("haproxy", "random(2)"),
    "haproxy-short-queue": Contestant("haproxy", "leastconn", short_queue=True),
    "envoy-two-choices": Contestant("envoy", "selection_method: N_CHOICES"),
    "envoy-full-scan": Contestant("envoy", _FULL_SCAN),
    "envoy-bias": Contestant("envoy", "active_request_bias: {default_value: 4, runtime_key: bias}"),
    "envoy-hedge": Contestant("envoy", _FULL_SCAN, hedge=True),
    "envoy-short-queue": Contestant("envoy", _FULL_SCAN, short_queue=True),
    "envoy-concurrency": Contestant("envoy", _FULL_SCAN, limits_itself=True),
}
