"""Compares the default settings with plain ones: without outlier detection, slow start and adaptive concurrency."""

from typing import NamedTuple

from msgspec.structs import replace

from balancer.config import model
from loadtest.resilience.harm.draws import draw
from loadtest.resilience.harm.rules import RULES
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


def gains(seed: int) -> dict[str, Gain]:
    site, found = draw(seed), {}
    in_time, fast = _shares(site, site.pool, seed)
    for name, switch in RULES.items():
        with switch.patch():
            without = _shares(site, switch.settings(site.pool), seed)
        found[name] = Gain(in_time - without[0], fast - without[1])
    return found


def _shares(site: Site, pool: model.Pool, seed: int) -> tuple[float, float]:
    result = site.run(pool, seed)
    fast = sum(seconds < FAST * site.mean_time for seconds in result.seconds)
    return 100 * result.in_time, 100 * fast / result.requests


def compare(seed: int) -> Comparison:
    site = draw(seed)
    plain = replace(site.pool, outlier_detection=None, slow_start=None, adaptive_concurrency=False)
    return Comparison(seed, site.trouble, *(100 * site.run(pool, seed).in_time for pool in (site.pool, plain)))
