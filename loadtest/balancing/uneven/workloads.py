"""The workloads: their files in `loadtest/workloads_uneven/`, the figure that decides each one, and its contestants."""

import math
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from balancer.diagnosis.simulation.described_load import read_load
from balancer.diagnosis.simulation.load import Load
from loadtest.harness.templates import LOADTEST

ROUNDS: Final = 3

_TWO = ("least_connections", "adaptive")
_THREE = ("round_robin", *_TWO)
_OVERLOADED = ("adaptive", "adaptive-4-workers", "adaptive-2-balancers", "adaptive-no-limit")
_OTHERS = ("haproxy-leastconn", "envoy-full-scan")
_BY_COUNT = ("nginx-least-conn", *_OTHERS)
_BY_TIME = ("nginx-least-time", *_OTHERS)
_BY_AGE = ("nginx-least-time-inflight", *_OTHERS)


@dataclass(frozen=True, slots=True)
class Workload:
    """`figure` names a field of `Figures`. `contestants` has the settings of each peer that trials found best.

    To save time, a round ends after `seconds`. It still has each fault of its file, and all rounds together have more
    than 50,000 requests. A workload that needs most of two cores runs `alone`.
    """

    title: str
    figure: str
    contestants: tuple[str, ...]
    seconds: float = math.inf
    alone: bool = False


WORKLOADS: Final = {
    "w1": Workload("One backend needs 2 s for a while", "in_time", (*_THREE, *_BY_AGE)),
    "w2": Workload("Two of 16 backends are 16 times slower", "p999", (*_THREE, "adaptive-4-workers", *_BY_TIME), 34),
    "w3": Workload("The capacity changes", "p99", (*_THREE, *_BY_TIME)),
    "w3-limits": Workload("The capacity changes, with limits", "p99", ("adaptive", "haproxy-leastconn")),
    "w4": Workload("Backends pause for 300 ms", "p999", (*_THREE, "adaptive-hedge", *_BY_AGE, "envoy-hedge"), 15),
    "w5": Workload("One backend fails fast", "in_time", (*_TWO, *_BY_COUNT), 40),
    "w6": Workload(
        "One backend fails a tenth of its requests", "in_time", (*_TWO, "adaptive-retry-500", *_BY_COUNT), 15
    ),
    "w7": Workload(
        "Three times the capacity for 10 s",
        "in_time",
        (*_OVERLOADED, "nginx-least-conn", "haproxy-leastconn", "envoy-concurrency"),
        20,
        alone=True,
    ),
    "w7-quarter": Workload("Three times the capacity of two backends", "in_time", ("adaptive", "adaptive-no-limit")),
    "w7-limits": Workload(
        "Three times the capacity, with limits",
        "in_time",
        ("adaptive", "nginx-least-conn", "haproxy-short-queue", "envoy-short-queue"),
        20,
        alone=True,
    ),
    "w8": Workload("One backend restarts, and is slow at first", "p99", (*_TWO, *_BY_TIME), 25),
    "w9": Workload("Unequal backends, right weights", "p99", (*_THREE, *_BY_TIME), 12),
    "w9-wrong": Workload("Unequal backends, wrong weights", "p99", (*_TWO, *_BY_AGE, "envoy-bias"), 12),
    "mixed": Workload("Cheap and costly requests", "p90", (*_TWO, *_BY_COUNT), 11),
    "equal": Workload("Equal backends, 60 % busy", "p99", (*_THREE, *_BY_COUNT), 5.5),
    "equal-90": Workload("Equal backends, 90 % busy", "p99", (*_THREE, "haproxy-leastconn"), 4),
}


def load_of(name: str, seconds: float | None) -> Load:
    """The load of one round. `seconds` replaces the usual length of the round."""
    load = read_load(LOADTEST / "workloads_uneven" / f"{name}.yaml")
    end = min(load.duration, seconds or WORKLOADS[name].seconds)
    rates = tuple(replace(rate, end=min(rate.end, end)) for rate in load.rates if rate.start < end)
    return replace(load, duration=end, rates=rates)
