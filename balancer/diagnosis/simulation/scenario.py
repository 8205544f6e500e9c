"""The input of a simulation: the requests of the clients, and the servers behind the backends.

A described load and an access log are both converted into a `Scenario`. A scenario has no state, so several simulations
can use it.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final, Protocol

import msgspec

from balancer.diagnosis.simulation.timeline import Timeline
from balancer.errors import Outcome


class Request(msgspec.Struct, frozen=True, gc=False):
    """A request that arrives at the balancer at the time `time`.

    - `cost`: its work takes this many times as long as usual.
    - `luck`: a random number between 0 and 1 that determines the duration of its first attempt. It is the same for all
      settings, so chance does not decide which setting looks better.
    - `client`: the key for `consistent_hash` and for sessions.
    - `transfer`: the seconds that its body keeps the connection busy after the response head.
    - `patience`: its client leaves after this time. None means the deadline of the scenario.
    """

    time: float
    route: str
    cost: float = 1.0
    luck: float = 0.5
    client: bytes = b""
    method: bytes = b"GET"
    target: bytes = b"/"
    transfer: float = 0.0
    patience: float | None = None


CHECK: Final = Request(0.0, "health check", cost=0.01, target=b"/health")


class Job(Protocol):
    """An attempt as a server sees it."""

    request: Request
    luck: float

    def reply(self, outcome: Outcome, status: int) -> None:
        """Give the result to the balancer. `status` is the status of the response, or 0 if there is no response."""


class Server(Protocol):
    """The program behind a backend."""

    def receive(self, job: Job) -> None:
        """Accept a request. Exactly one call of `job.reply` follows, but not during this call."""


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """Times are in seconds on the virtual clock.

    - `requests` returns the requests in the order of their times.
    - `servers` maps the name of each backend to a function that creates its server.
    - `start`: earlier requests only warm the balancer up, and do not count.
    - `deadline`: clients leave after this time.
    - `answers_checks`: the servers know how to answer CHECK. Otherwise the pool's health checks are left out.
    - `local_sessions`: a session lives in one backend. A response of another backend is a login page, so it fails.
    """

    requests: Callable[[Random], Iterable[Request]]
    servers: Mapping[str, Callable[[Timeline, Random], Server]]
    start: float = 0.0
    deadline: float = math.inf
    answers_checks: bool = False
    local_sessions: bool = False
