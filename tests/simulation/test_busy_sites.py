"""Rule 8 at simulated sites whose health checks time out for five minutes."""

from dataclasses import replace

import pytest
from msgspec import structs

from balancer.config.model import Sticky
from loadtest.resilience.harm.campaign import compare
from loadtest.resilience.harm.overloads import BEGIN, BURST, END, calm_site, overloaded, slowed
from loadtest.resilience.harm.site import START, Site
from tests.support.running.tiers import others_in_full


def served(site: Site, **settings: object) -> float:
    return site.run(structs.replace(site.pool, **settings), site.visits(0)).in_time


@pytest.mark.parametrize("case", others_in_full([(3, 10, 1), (3, 30, 4), (1.5, 10, 4), (1.5, 30, 1)]))
def test_an_overloaded_site_serves_what_it_can(case: tuple[float, float, int]) -> None:
    factor, patience, workers = case
    result = compare(0, replace(overloaded(calm_site(patience=patience), factor), workers=workers))
    calm = (BEGIN - START) / 2
    possible = 100 * (calm + END - BEGIN) / (calm + factor * (END - BEGIN))
    assert result.defaults >= max(0.88 * possible, result.nginx, result.haproxy)


@pytest.mark.parametrize(("rate", "first", "last"), [(1, 3, 3), (10, 3, 10), (5, 8, 8)])
def test_a_site_that_is_only_slow_goes_on_serving(rate: float, first: float, last: float) -> None:
    site = replace(calm_site(), rate=rate, mean_time=0.01)
    assert served(slowed(site, first, last)) >= 0.97


def test_a_burst_costs_less_than_its_excess() -> None:
    site = overloaded(calm_site(), 1.5, BURST)
    excess = site.rate * BURST / len(site.visits(0).requests)
    assert served(site) > 1 - excess


def test_adaptive_concurrency_serves_as_much_if_its_limit_comes_first() -> None:
    site = replace(overloaded(calm_site(capacity=10, patience=5), 3), end=120)
    assert served(site, adaptive_concurrency=True) >= 0.98 * served(site)


def test_a_full_window_logs_nobody_out() -> None:
    site = replace(overloaded(calm_site(), 1.5), end=100, clients=300)
    pool = structs.replace(site.pool, sticky=Sticky())
    result = site.run(pool, site.visits(0))
    assert result.limited_s > 30
    assert result.logouts <= site.run(structs.replace(pool, adaptive_concurrency=False), site.visits(0)).logouts
