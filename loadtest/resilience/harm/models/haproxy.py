"""HAProxy with `check`, `option redispatch` and `option allbackups`, and otherwise with its defaults.

Only checks take a backend out, and only failed connections are retried. The checks use HTTP if the site has a health
check, and otherwise only connect.
"""

from collections import Counter
from functools import partial

from balancer.config import model
from balancer.diagnosis.simulation.scenario import CHECK
from balancer.errors import COMPLETED, Outcome
from loadtest.resilience.harm.models.proxy import UNSENT, Attempt, Exchange, ProxyModel
from loadtest.resilience.harm.models.upstreams import Upstream
from loadtest.resilience.harm.site import Neighbour, Site, Visits

INTER = 2.0  # also the timeout of a check
RISE = 2
FALL = 3
RETRIES = 3
TURN_AROUND = 1.0
QUEUE_TIMEOUT = 5.0


class Haproxy(ProxyModel):
    """`_queue` has the waiting requests, oldest first, each with the backend that it needs, or None for any."""

    connect_timeout = 5.0

    def __init__(self, site: Site, visits: Visits) -> None:
        super().__init__(site, visits)
        sticky_by = site.pool.sticky.by if site.pool.sticky else None
        self._strategy = "consistent_hash" if sticky_by == "address" else site.pool.strategy
        self._sets_cookies = sticky_by == "cookie"
        self._queue: dict[Exchange, Upstream | None] = {}
        self._up = set(self.upstreams)
        self._serving = self.tiers[0]
        self._contrary_checks: Counter[Upstream] = Counter()
        check = site.pool.health_check
        self._inter = INTER if check is None or check == model.HealthCheck() else check.interval
        for number, upstream in enumerate(self.upstreams):
            self.timeline.at(self._inter * number / len(self.upstreams), self._check, upstream)
            for place in range(site.neighbours):
                self.timeline.at(self._inter * place / site.neighbours, self._check_neighbour, upstream)

    def dispatch(self, exchange: Exchange) -> None:
        if not self._up:
            self.respond(exchange, 503)
        else:
            self._send_or_queue(exchange, self._home(exchange) or self._pick(exchange))

    def _home(self, exchange: Exchange) -> Upstream | None:
        home = exchange.cookie
        return home if home in self._up and not exchange.tried else None

    def _pick(self, exchange: Exchange) -> Upstream | None:
        """Avoid the backend of the last attempt if possible. A hash also picks a full backend."""
        usable = self._up.__contains__ if self._strategy == "consistent_hash" else self._has_room
        pick = partial(self._serving.pick, self._strategy, exchange.request.client)
        if exchange.tried and (other := pick(lambda each: each is not exchange.tried[-1] and usable(each))):
            return other
        return pick(usable)

    def _has_room(self, upstream: Upstream) -> bool:
        return upstream in self._up and upstream.in_flight < upstream.limit

    def attempt_ended(self, exchange: Exchange, outcome: Outcome, status: int) -> None:
        upstream = exchange.tried[-1]
        if outcome in UNSENT and len(exchange.tried) <= RETRIES:
            self._retry(exchange, upstream)
        else:
            needs_cookie = self._sets_cookies and exchange.cookie is not upstream
            if status and needs_cookie and not exchange.over and upstream in self.tiers[0].upstreams:
                self.cookies[exchange.request.client] = upstream
            self.respond(exchange, status or 502)
        self._serve_queue(upstream)

    def _retry(self, exchange: Exchange, upstream: Upstream) -> None:
        has_choice = len(self._up.intersection(self.tiers[0].upstreams)) > 1
        is_bound = self._strategy == "consistent_hash" or exchange.cookie is upstream
        is_last = len(exchange.tried) == RETRIES
        if upstream not in self._up or is_last or (has_choice and not is_bound):
            self.timeline.at(self.timeline.now + (0.0 if has_choice else TURN_AROUND), self.dispatch, exchange)
        else:
            upstream.in_flight += 1  # the request keeps its place
            self.timeline.at(self.timeline.now + TURN_AROUND, self._reconnect, exchange)

    def _reconnect(self, exchange: Exchange) -> None:
        exchange.tried[-1].in_flight -= 1
        self.send(exchange, exchange.tried[-1])

    def client_left(self, exchange: Exchange) -> None:
        """Without `option abortonclose`, the request goes on."""

    # The queue.

    def _send_or_queue(self, exchange: Exchange, upstream: Upstream | None) -> None:
        if upstream is not None and self._has_room(upstream):
            self.send(exchange, upstream)
        else:
            self._queue[exchange] = upstream
            self.timeline.at(self.timeline.now + QUEUE_TIMEOUT, self._expire, exchange)

    def _expire(self, exchange: Exchange) -> None:
        if exchange in self._queue:
            del self._queue[exchange]
            self.respond(exchange, 503)

    def _serve_queue(self, upstream: Upstream) -> None:
        while self._queue and self._has_room(upstream):
            wanted = (upstream, None) if upstream in self._serving.upstreams else (upstream,)
            exchange = next((each for each, needed in self._queue.items() if needed in wanted), None)
            if exchange is None:
                return
            del self._queue[exchange]
            self.send(exchange, upstream)

    # Health checks.

    def _check(self, upstream: Upstream) -> None:
        if self.site.pool.health_check is None:
            self._checked(upstream, COMPLETED, 200 if upstream.server.listens else 0)
            return
        check = Attempt(CHECK, CHECK.luck, partial(self._checked, upstream))
        self.timeline.at(self.timeline.now + self._inter, Attempt.expire, check)
        upstream.server.receive(check)

    def _check_neighbour(self, upstream: Upstream) -> None:
        def plan_next(_outcome: Outcome, _status: int) -> None:
            self.timeline.at(self.timeline.now + self._inter, self._check_neighbour, upstream)

        Neighbour(upstream.server).receive(Attempt(CHECK, CHECK.luck, plan_next))

    def _checked(self, upstream: Upstream, _outcome: Outcome, status: int) -> None:
        self.timeline.at(self.timeline.now + self._inter, self._check, upstream)
        passed = 200 <= status < 400
        if passed == (upstream in self._up):
            del self._contrary_checks[upstream]
            return
        self._contrary_checks[upstream] += 1
        if self._contrary_checks[upstream] == (RISE if passed else FALL):
            del self._contrary_checks[upstream]
            self._toggle(upstream)

    def _toggle(self, upstream: Upstream) -> None:
        self._up ^= {upstream}
        self._serving = next((tier for tier in self.tiers if self._up.intersection(tier.upstreams)), self.tiers[0])
        for exchange in [each for each, needed in self._queue.items() if needed is upstream]:
            del self._queue[exchange]
            self.dispatch(exchange)
        self._serve_queue(upstream)
