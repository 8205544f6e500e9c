"""nginx with its defaults: `max_fails=1`, `fail_timeout=10s`, `proxy_next_upstream error timeout`.

A status is never a failure. nginx 1.22 has no health checks, no queue and no session cookie. So the model ignores
limits, and keeps sessions by a hash.
"""

from balancer.errors import CLIENT_GONE, Outcome
from loadtest.resilience.harm.models.proxy import UNSENT, Exchange, ProxyModel
from loadtest.resilience.harm.models.upstreams import Upstream
from loadtest.resilience.harm.site import Site, Visits

FAIL_TIMEOUT = 10


class Nginx(ProxyModel):
    """A failed backend gets one request after each FAIL_TIMEOUT, and returns if that does not fail."""

    connect_timeout = 60.0

    def __init__(self, site: Site, visits: Visits) -> None:
        super().__init__(site, visits)
        self._strategy = "consistent_hash" if site.pool.sticky else site.pool.strategy
        self._skipped_until: dict[Upstream, int] = {}
        self._on_trial: set[Upstream] = set()
        self._phase = self.rng.random()

    @property
    def _second(self) -> int:
        """nginx compares whole seconds, so it skips a backend for 10 to 11 s."""
        return int(self.timeline.now + self._phase)

    def dispatch(self, exchange: Exchange) -> None:
        second = self._second

        def usable(upstream: Upstream) -> bool:
            return second > self._skipped_until.get(upstream, -1) and upstream not in exchange.tried

        for tier in self.tiers:
            if upstream := tier.pick(self._strategy, exchange.request.client, usable):
                if upstream in self._skipped_until:
                    self._skipped_until[upstream] = second + FAIL_TIMEOUT
                    self._on_trial.add(upstream)
                self.send(exchange, upstream)
                return
        self.respond(exchange, 502)

    def attempt_ended(self, exchange: Exchange, outcome: Outcome, status: int) -> None:
        upstream = exchange.tried[-1]
        was_on_trial = upstream in self._on_trial
        self._on_trial.discard(upstream)
        if status or outcome is CLIENT_GONE:
            if was_on_trial:
                del self._skipped_until[upstream]
            self.respond(exchange, status)
            return
        if len(self.upstreams) > 1:  # an only backend is never skipped
            self._skipped_until[upstream] = self._second + FAIL_TIMEOUT
        if outcome in UNSENT or exchange.request.method != b"POST":
            self.dispatch(exchange)
        else:
            self.respond(exchange, 502)

    def client_left(self, exchange: Exchange) -> None:
        if exchange.attempt is not None:
            exchange.attempt.reply(CLIENT_GONE, 0)
