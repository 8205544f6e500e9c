"""Compares the default settings with the models of nginx and HAProxy, and each rule with its absence."""

from typing import NamedTuple

from msgspec.structs import replace

from balancer.config import model
from balancer.diagnosis.simulation.result import Result
from loadtest.resilience.harm.draws import draw
from loadtest.resilience.harm.models.haproxy import Haproxy
from loadtest.resilience.harm.models.nginx import Nginx
from loadtest.resilience.harm.rules import GUESSES, RULES
from loadtest.resilience.harm.site import Site, Visits

FAST = 4.0
HARM = 2.0  # the defaults do harm if they serve this many points fewer requests in time
LOGIN_COST = 3  # requests for a lost login: the page that fails, the login, and the page again


def score(result: Result) -> float:
    """Return the percentage of requests that were served in time, less the cost of lost logins."""
    further_requests = (LOGIN_COST - 1) * result.logouts
    return 100 * (result.in_time - further_requests / max(result.requests, 1))


class Comparison(NamedTuple):
    """The `score` of each proxy."""

    seed: int
    trouble: str
    defaults: float
    nginx: float
    haproxy: float

    @property
    def gain(self) -> float:
        """The points by which the defaults beat the better model."""
        return self.defaults - max(self.nginx, self.haproxy)

    @property
    def is_behind_better(self) -> bool:
        return self.gain < -HARM

    @property
    def is_behind_both(self) -> bool:
        return self.defaults < min(self.nginx, self.haproxy) - HARM


class Gain(NamedTuple):
    """The points of requests that a rule wins: served in time, and served within FAST times the mean time."""

    in_time: float
    fast: float


def guessing(pool: model.Pool) -> model.Pool:
    """Return the pool with all rules that guess from response times."""
    detection = model.OutlierDetection(latency=True)
    return replace(pool, slow_start=30.0, outlier_detection=detection, adaptive_concurrency=True)


def gains(seed: int) -> dict[str, Gain]:
    """Judge the default rules with the defaults, and the others with all guesses on."""
    site, found = draw(seed), {}
    visits = site.visits(seed)
    pools = {False: site.pool, True: guessing(site.pool)}
    shares = {is_guess: _shares(site, pool, visits) for is_guess, pool in pools.items()}
    for name, switch in RULES.items():
        with switch.patch():
            without = _shares(site, switch.settings(pools[name in GUESSES]), visits)
        in_time, fast = shares[name in GUESSES]
        found[name] = Gain(in_time - without[0], fast - without[1])
    return found


def _shares(site: Site, pool: model.Pool, visits: Visits) -> tuple[float, float]:
    result = site.run(pool, visits)
    fast = sum(seconds < FAST * site.mean_time for seconds in result.seconds)
    return score(result), 100 * fast / result.requests


def run_all(seed: int, site: Site) -> dict[str, Result]:
    visits = site.visits(seed)
    return {
        "defaults": site.run(site.pool, visits),
        "nginx": Nginx(site, visits).run(),
        "haproxy": Haproxy(site, visits).run(),
    }


def compare(seed: int, site: Site | None = None) -> Comparison:
    site = site or draw(seed)
    shares = {name: score(result) for name, result in run_all(seed, site).items()}
    return Comparison(seed, site.trouble, **shares)
