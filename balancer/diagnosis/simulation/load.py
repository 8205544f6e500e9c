"""A load as plain structures: when requests arrive, and how each backend behaves. Times are in seconds.

Invariant: the phases of a backend are sorted, and the first one begins at 0.
"""

import math
from typing import Final, Literal

import msgspec

type State = Literal["up", "paused", "down"]

FAILS_AFTER: Final = 0.001  # seconds that a described backend needs for an error
OTHER_ROUTE: Final = "other"  # the route of the requests that belong to no described route
_Z_99: Final = 2.3263478740408408  # the 99th percentile of the standard normal distribution


class Time(msgspec.Struct, frozen=True):
    """The time that the work for a request takes. It is log-normal, or constant if `p99` equals `median`."""

    median: float
    p99: float

    @property
    def sigma(self) -> float:
        """The standard deviation of the time's logarithm."""
        return math.log(self.p99 / self.median) / _Z_99

    def at(self, score: float) -> float:
        """Return the time that is `score` standard deviations above the median."""
        return self.median * math.exp(self.sigma * score)


class Phase(msgspec.Struct, frozen=True, kw_only=True):
    """How a backend behaves from `start` until its next phase.

    - `slots`: the number of requests that the backend works on at once. Further requests wait inside the backend. None
      means no limit.
    - `state`: while the backend is paused, no work advances. While it is down, connections are reset and refused.
    - `fails`: the share of the requests that get the status 500 after FAILS_AFTER, without using a slot.
    """

    start: float
    time: Time
    slots: int | None = None
    state: State = "up"
    fails: float = 0.0


class Backend(msgspec.Struct, frozen=True, kw_only=True):
    """One backend. `weight` and `max_connections` are settings of the balancer. The last phase never ends. `usual` is
    the behaviour without any change.
    """

    name: str
    usual: Phase
    phases: tuple[Phase, ...]
    weight: int = 1
    max_connections: int | None = None


class Rate(msgspec.Struct, frozen=True):
    """From `start` until `end`, `per_second` requests arrive on average."""

    start: float
    end: float
    per_second: float


class Route(msgspec.Struct, frozen=True):
    """A kind of request. `share` is its fraction of all requests. It takes `cost` times as long as usual."""

    name: str
    share: float
    cost: float


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """`rates` cover the time from 0 to `duration` without gaps. The shares of `routes` add up to 1. Clients leave after
    `deadline`, or never if it is None. `usual_rate` is the rate without any change.
    """

    duration: float
    usual_rate: float
    rates: tuple[Rate, ...]
    backends: tuple[Backend, ...]
    routes: tuple[Route, ...] = (Route(OTHER_ROUTE, 1.0, 1.0),)
    deadline: float | None = None
