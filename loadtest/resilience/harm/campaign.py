"""Compares the default settings with plain ones: without outlier detection, slow start and adaptive concurrency."""

from typing import NamedTuple

from msgspec.structs import replace

from balancer.config import model
from loadtest.resilience.harm.draws import draw
from loadtest.resilience.harm.rules import GUESSES, RULES
from loadtest.resilience.harm.site import Site

FAST = 4.0
HARM = 2.0  # the defaults do harm if they serve this many points fewer requests in time


class Comparison(NamedTuple):
    """The percentages of requests that were served in time."""

    seed: int
    trouble: str
    defaults: float
    plain: float

    @property
    def gain(self) -> float:
        return self.defaults - self.plain

    @property
    def is_harm(self) -> bool:
        return self.gain < -HARM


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
    pools = {False: site.pool, True: guessing(site.pool)}
    shares = {is_guess: _shares(site, pool, seed) for is_guess, pool in pools.items()}
    for name, switch in RULES.items():
        with switch.patch():
            without = _shares(site, switch.settings(pools[name in GUESSES]), seed)
        in_time, fast = shares[name in GUESSES]
        found[name] = Gain(in_time - without[0], fast - without[1])
    return found


def _shares(site: Site, pool: model.Pool, seed: int) -> tuple[float, float]:
    result = site.run(pool, seed)
    fast = sum(seconds < FAST * site.mean_time for seconds in result.seconds)
    return 100 * result.in_time, 100 * fast / result.requests


def compare(seed: int, site: Site | None = None) -> Comparison:
    site = site or draw(seed)
    plain = replace(site.pool, outlier_detection=None, slow_start=None, adaptive_concurrency=False)
    return Comparison(seed, site.trouble, *(100 * site.run(pool, seed).in_time for pool in (site.pool, plain)))
