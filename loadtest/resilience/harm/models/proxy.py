"""What both models need: clients with deadlines and sessions, and attempts with a timeout. It decides nothing."""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random

from balancer.config import model
from balancer.diagnosis.simulation.logins import Logins
from balancer.diagnosis.simulation.result import Result
from balancer.diagnosis.simulation.scenario import Request
from balancer.diagnosis.simulation.timeline import Timeline, Timeouts
from balancer.errors import CONNECT_FAILED, CONNECT_TIMEOUT, FIRST_BYTE_TIMEOUT, Outcome
from loadtest.resilience.harm.models.upstreams import Tier, Upstream
from loadtest.resilience.harm.site import START, Server, Site, Visits, discount

UNSENT = (CONNECT_FAILED, CONNECT_TIMEOUT)
_SCRAMBLE = 997.0  # as in the simulator, so that a retry has the same luck behind each proxy


@dataclass(slots=True, eq=False)
class Attempt:
    """A request or a health check at a server. Only its first result counts."""

    request: Request
    luck: float
    on_result: Callable[[Outcome, int], None]
    over: bool = False

    def reply(self, outcome: Outcome, status: int) -> None:
        if not self.over:
            self.over = True
            self.on_result(outcome, status)

    def expire(self) -> None:
        self.reply(FIRST_BYTE_TIMEOUT, 0)


@dataclass(slots=True, eq=False)
class Exchange:
    """A request in the proxy. It is `over` when its client has a result or has left."""

    request: Request
    cookie: Upstream | None  # the backend that the request named when it was sent
    tried: list[Upstream] = field(default_factory=list)
    attempt: Attempt | None = None
    over: bool = False


class ProxyModel(ABC):
    """One run of a site behind a peer, which gets the site's strategy, weights, backups, sessions and timeout."""

    connect_timeout: float

    def __init__(self, site: Site, visits: Visits) -> None:
        self.site = site
        self.timeline = Timeline()
        self.rng = Random(f"peer {visits.seed}")
        self.cookies: dict[bytes, Upstream] = {}  # by client
        self._visits = visits
        self._not_found: set[float] = set()
        self._result = Result()
        self._waiting = 0
        self._logins = Logins(START)
        self._timeouts: Timeouts[Attempt] = Timeouts(self.timeline, site.pool.timeouts.first_byte or math.inf)
        regular = [each for each in site.pool.backends if not each.backup]
        backups = [each for each in site.pool.backends if each.backup]
        fallback = site.fallback.backends if site.fallback else ()
        self.tiers = [self._tier(backends) for backends in (regular, backups, fallback) if backends]
        self.upstreams = [each for tier in self.tiers for each in tier.upstreams]

    def _tier(self, backends: Sequence[model.Backend]) -> Tier:
        upstreams = []
        for each in backends:
            rng = Random(f"server {each.name} {self._visits.seed}")
            server = Server(
                self.site, each.name, self._not_found, self.timeline, rng, connect_timeout=self.connect_timeout
            )
            upstreams.append(Upstream(each.name, server, each.weight, each.max_connections or math.inf))
        return Tier(upstreams, self.rng)

    @abstractmethod
    def dispatch(self, exchange: Exchange) -> None:
        """Find a backend for the request."""

    @abstractmethod
    def attempt_ended(self, exchange: Exchange, outcome: Outcome, status: int) -> None:
        """Decide what follows the attempt at `exchange.tried[-1]`. `status` is 0 without a response."""

    @abstractmethod
    def client_left(self, exchange: Exchange) -> None:
        """Decide what becomes of the request."""

    def run(self) -> Result:
        for request in self._visits.requests:
            self.timeline.run_until(request.time)
            exchange = Exchange(request, self.cookies.get(request.client))
            self._waiting += 1
            self.timeline.at(request.time + (request.patience or self.site.deadline), self._leave, exchange)
            self.dispatch(exchange)
        self.timeline.run_while(lambda: self._waiting > 0)
        self._result.logouts = self._logins.lost
        return discount(self._result, self._not_found)

    def send(self, exchange: Exchange, upstream: Upstream) -> None:
        luck = exchange.request.luck * _SCRAMBLE ** min(len(exchange.tried), 3) % 1.0
        exchange.attempt = Attempt(exchange.request, luck, partial(self._release, exchange))
        exchange.tried.append(upstream)
        upstream.in_flight += 1
        self._timeouts.start(exchange.attempt)
        upstream.server.receive(exchange.attempt)

    def _release(self, exchange: Exchange, outcome: Outcome, status: int) -> None:
        exchange.tried[-1].in_flight -= 1
        exchange.attempt = None
        self.attempt_ended(exchange, outcome, status)

    def respond(self, exchange: Exchange, status: int) -> None:
        if not exchange.over:
            is_good = status < 500 and self._keeps_session(exchange)
            self._count(exchange, self.timeline.now - exchange.request.time if is_good else None)

    def _keeps_session(self, exchange: Exchange) -> bool:
        if self.site.pool.sticky is None:
            return True
        return self._logins.note_answer(exchange.request, exchange.tried[-1].name, self.timeline.now)

    def _leave(self, exchange: Exchange) -> None:
        if not exchange.over:
            self._count(exchange, math.inf)
            self.client_left(exchange)

    def _count(self, exchange: Exchange, seconds: float | None) -> None:
        exchange.over = True
        self._waiting -= 1
        if exchange.request.time >= START:
            name = exchange.tried[-1].name if exchange.tried else None
            self._result.add(exchange.request.time - START, seconds, name, len(exchange.tried))
