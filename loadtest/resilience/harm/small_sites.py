"""Draws a site with one to four small backends, and a deployment or a trouble that its requests cause."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from msgspec import structs

from balancer.config import model
from loadtest.resilience.harm.site import CANARY, END, START, Extra, Fault, Site

_LONG_PATIENCE = 60.0  # of a client that knows its page to be slow


def small_site(trouble: str, seed: int) -> Site:
    """`trouble` is a key of TROUBLES."""
    rng = Random(f"small site {seed}")
    return replace(TROUBLES[trouble](rng, START + rng.uniform(2.0, 8.0)), trouble=trouble)


def _site(rng: Random, count: int, slots: int, load: float, *, needs_check: bool = False) -> Site:
    rate = rng.uniform(15.0, 40.0)
    mean_time = count * slots * load / rate
    checks = (model.HealthCheck(),) * 3 + (model.HealthCheck(interval=1.0, timeout=0.9),)
    strategies: tuple[model.StrategyName, ...] = (*("round_robin",) * 4, "least_connections", "adaptive")
    pool = model.Pool(
        name="web",
        backends=tuple(model.Backend(name=f"b{number}") for number in range(count)),
        strategy=rng.choice(strategies),
        health_check=rng.choice(checks if needs_check else (*checks, None, None)),
    )
    return Site(
        pool=pool,
        workers=rng.choice((1, 1, 2)),
        rate=rate,
        load=load,
        slots=slots,
        mean_time=mean_time,
        deadline=max(rng.choice((3.0, 5.0, 10.0)), 10 * mean_time),
        pages=rng.choice((1, 8, 256, 0)),
        posts=rng.choice((0.0, 0.2)),
        checks_wait=rng.random() < 0.75,
    )


def _at(backends: Sequence[model.Backend], *faults: Fault) -> dict[str, list[Fault]]:
    return {each.name: list(faults) for each in backends}


def _slow_error(rng: Random, start: float) -> Site:
    """One page holds a slot while it waits for a provider that is down. Without retries, the slots suffice."""
    site = _site(rng, rng.randint(2, 4), rng.choice((2, 4, 8)), rng.uniform(0.1, 0.4))
    seconds = rng.uniform(1.0, 5.0)
    rate = rng.uniform(0.15, 0.4) * len(site.pool.backends) * site.slots / seconds
    page = Extra(start, END, rate, (b"/quote",), seconds / site.mean_time, patience=_LONG_PATIENCE)
    status = rng.choice((504, 504, 502, 503, 500))
    fault = Fault(start, END + _LONG_PATIENCE, status, targets=page.targets, in_checks=False, after_work=True)
    return replace(site, extras=[page], faults=_at(site.pool.backends, fault))


def _long_exports(rng: Random, start: float) -> Site:
    """An export keeps its backend from answering anything, checks included."""
    site = _site(rng, rng.randint(2, 4), 1, rng.uniform(0.05, 0.4), needs_check=True)
    cost = rng.uniform(12.0, 30.0) / site.mean_time
    exports = Extra(start, END - 20.0, 1 / 15, (b"/export",), cost, patience=_LONG_PATIENCE, posts=0.0)
    return replace(site, extras=[exports], checks_wait=True)


def _bad_posts(rng: Random, start: float) -> Site:
    """Some POSTs get 500 at any backend, because of their data. The canary has as much capacity as weight."""
    count = rng.choice((1, 1, 2))
    site = _site(rng, count, rng.choice((10, 20)) // count, rng.uniform(0.4, 0.75))
    backends = (*(structs.replace(each, weight=site.slots) for each in site.pool.backends), model.Backend(name=CANARY))
    pool = structs.replace(site.pool, strategy="weighted", backends=backends)
    fault = Fault(start, END, 500, rng.uniform(0.02, 0.15), in_checks=False, by_data=True)
    return replace(site, pool=pool, posts=rng.choice((0.5, 1.0)), faults=_at(backends, fault))


def _rolling_restart(rng: Random, start: float) -> Site:
    """The script waits for the backend itself, not for the proxy's checks."""
    site = _site(rng, rng.choice((2, 2, 3)), 4, rng.uniform(0.1, 0.45))
    down = rng.uniform(4.0, 12.0)
    step = down + rng.uniform(1.0, 5.0)
    faults = {
        each.name: [Fault(start + number * step, start + number * step + down, "refuses", restarts=True)]
        for number, each in enumerate(site.pool.backends)
    }
    return replace(site, faults=faults)


def _leaving(rng: Random, start: float) -> Site:
    """Backends answer their checks with 503, and later lose their application. The others can carry the load."""
    count = rng.randint(2, 4)
    staying = rng.choice((1, count // 2))
    site = _site(rng, count, 4, rng.uniform(0.3, 0.8) * staying / count, needs_check=True)
    removed = start + rng.uniform(10.0, 15.0)
    end = removed + rng.uniform(10.0, 25.0)
    says_no = Fault(start, end, 503, targets=())
    is_gone = Fault(removed, end, rng.choice((404, 404, "crashes")))
    return replace(site, faults=_at(site.pool.backends[staying:], is_gone, says_no))


def _only_backend_restarts(rng: Random, start: float) -> Site:
    site = _site(rng, 1, rng.choice((2, 4, 8)), rng.uniform(0.1, 0.6))
    down = rng.choice((rng.uniform(0.5, 3.0), rng.uniform(0.5, 3.0), rng.uniform(3.0, 15.0)))
    restarts = [Fault(begin, begin + down, "refuses", restarts=True) for begin in (start, start + 25.0)]
    return replace(site, faults=_at(site.pool.backends, *restarts))


def _export_at_only_backend(rng: Random, start: float) -> Site:
    """An export outlasts the timeout. The other slots can carry the site."""
    site = _site(rng, 1, rng.choice((2, 2, 3)), rng.uniform(0.1, 0.4))
    timeout = rng.uniform(4.0, 10.0)
    pool = structs.replace(site.pool, timeouts=model.PoolTimeouts(first_byte=timeout))
    cost = timeout * rng.uniform(2.0, 3.5) / site.mean_time
    exports = Extra(start, END - 20.0, 1 / 20, (b"/export",), cost, patience=_LONG_PATIENCE, posts=0.0)
    return replace(site, pool=pool, extras=[exports])


def _frozen_majority(rng: Random, start: float) -> Site:
    """The one backend that is left can carry the load."""
    count = rng.choice((3, 3, 4))
    site = _site(rng, count, 4, rng.uniform(0.1, 0.7) / count, needs_check=rng.random() < 0.5)
    pool = structs.replace(site.pool, timeouts=model.PoolTimeouts(first_byte=rng.choice((60.0, 60.0, 10.0, 2.0))))
    freeze = Fault(start, start + rng.uniform(20.0, 50.0), "hangs")
    return replace(site, pool=pool, faults=_at(pool.backends[1:], freeze))


def _limited_checks(rng: Random, start: float) -> Site:
    """The database is away for a while. The limit is far above the regular checks of each proxy."""
    site = _site(rng, rng.choice((1, 1, 2)), 4, rng.uniform(0.1, 0.6))
    pool = structs.replace(site.pool, health_check=model.HealthCheck())
    outage = Fault(start, start + rng.uniform(15.0, 35.0), rng.choice((503, 500)))
    return replace(site, pool=pool, check_limit=60, faults=_at(pool.backends, outage))


def _network_gap(rng: Random, start: float) -> Site:
    site = _site(rng, rng.choice((1, 1, 2, 3)), 8, rng.uniform(0.1, 0.3))
    hit = rng.choice((site.pool.backends, site.pool.backends[:1]))
    gap = Fault(start, start + rng.uniform(1.0, 12.0), "vanishes")
    return replace(site, deadline=rng.choice((5.0, 10.0, 30.0)), faults=_at(hit, gap))


def _shared_server(rng: Random, _start: float) -> Site:
    site = _site(rng, 1, 2, rng.uniform(0.5, 0.8), needs_check=True)
    return replace(site, neighbours=rng.randint(5, 15))


TROUBLES: dict[str, Callable[[Random, float], Site]] = {
    "slow error of a page": _slow_error,
    "long exports": _long_exports,
    "bad POSTs beside a canary": _bad_posts,
    "rolling restart": _rolling_restart,
    "leaving by the check": _leaving,
    "restart of the only backend": _only_backend_restarts,
    "export at the only backend": _export_at_only_backend,
    "frozen majority": _frozen_majority,
    "limited checks": _limited_checks,
    "gap in the network": _network_gap,
    "pools that share a server": _shared_server,
}
