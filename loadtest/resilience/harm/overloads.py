"""Draws a small site whose health checks time out for a long time, because it is overloaded or only slow."""

import math
from collections.abc import Callable
from dataclasses import replace
from random import Random

from balancer.config import model
from loadtest.resilience.harm.site import Extra, Fault, Site

BEGIN, END = 20.0, 320.0
BURST = 40.0
_STEP = 5  # seconds for which a slow site keeps its response time


def calm_site(*, backends: int = 2, slots: int = 2, capacity: float = 8.0, patience: float = 30.0) -> Site:
    """Return a site at half of its capacity."""
    entries = tuple(model.Backend(name=f"b{number}") for number in range(backends))
    pool = model.Pool(name="web", backends=entries, health_check=model.HealthCheck())
    mean_time = backends * slots / capacity
    return Site(pool=pool, rate=capacity / 2, load=0.5, slots=slots, mean_time=mean_time, deadline=patience, end=END)


def overloaded(site: Site, factor: float, seconds: float = math.inf) -> Site:
    """From BEGIN on, the site gets `factor` times its capacity."""
    crowd = Extra(BEGIN, BEGIN + seconds, site.rate / site.load * factor - site.rate)
    return replace(site, extras=[crowd])


def slowed(site: Site, first: float, last: float) -> Site:
    """Requests and checks wait without occupying a slot: for `first` seconds at BEGIN, and for `last` at the end."""
    slope = (last - first) / (site.end - BEGIN)
    times = range(int(BEGIN), int(site.end) + _STEP, _STEP)
    faults = [Fault(time, time + _STEP, "waits", factor=first + slope * (time - BEGIN)) for time in times]
    return replace(site, faults={each.name: faults for each in site.pool.backends})


def _crawling(site: Site, rng: Random) -> Site:
    fault = Fault(BEGIN, math.inf, "crawls", factor=rng.uniform(2.5, 5.0))
    return replace(site, faults={each.name: [fault] for each in site.pool.backends})


TROUBLES: dict[str, Callable[[Site, Random], Site]] = {
    "lasting overload, a crowd": lambda site, rng: overloaded(site, rng.choice((1.2, 1.5, 2.0, 3.0))),
    "lasting overload, less capacity": _crawling,
    "lasting slowness": lambda site, _: slowed(site, 3.0, 3.0),
    "growing slowness": lambda site, _: slowed(site, 3.0, site.deadline / 2),
    "burst of 40 s": lambda site, _: overloaded(site, 1.5, BURST),
}


def busy_site(trouble: str, seed: int) -> Site:
    """`trouble` is a key of TROUBLES."""
    rng = Random(f"busy site {seed}")
    site = calm_site(
        backends=rng.choice((1, 2, 2, 4)),
        slots=rng.choice((1, 2, 4)),
        capacity=rng.uniform(8.0, 20.0),
        patience=rng.choice((10.0, 30.0)),
    )
    return TROUBLES[trouble](replace(site, trouble=trouble, workers=rng.choice((1, 1, 4))), rng)
