"""What happens to the backends, beside their steady errors: overloads and crashes."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

import httpx

from tests.integration.operations.mixed_cluster.balancers import Balancer
from tests.integration.operations.mixed_cluster.clients import Browser
from tests.integration.operations.mixed_cluster.cluster_site import Site
from tests.integration.operations.mixed_cluster.servers import THREADS, Fleet
from tests.integration.operations.mixed_cluster.shop_app import REPORT_SECONDS

_CROWD_PATIENCE = 15.0
_OVERLOAD_SECONDS = (20, 45, 150)


def overload_shop(site: Site, rng: Random) -> None:
    _overload(site, "/shop", site.shop_fleet, rng.choice(_OVERLOAD_SECONDS), rng)


def overload_search(site: Site, rng: Random) -> None:
    _overload(site, "/search", site.search_fleet, rng.choice(_OVERLOAD_SECONDS), rng)


def burst_at_shop(site: Site, rng: Random) -> None:
    _overload(site, "/shop", site.shop_fleet, 2, rng)


def _overload(site: Site, prefix: str, fleet: Fleet, seconds: float, rng: Random) -> None:
    """New visitors arrive faster than the pool can serve them, whether or not the earlier ones got their pages."""
    capacity = len(fleet.listed) * THREADS / REPORT_SECONDS
    rate = capacity * rng.uniform(1.3, 2.0)
    site.journal.note(f"  {rate:.0f} visitors a second for {seconds} s; the pool can serve {capacity:.0f}")
    began = time.monotonic()
    with ThreadPoolExecutor(round(rate * _CROWD_PATIENCE)) as crowd:
        for number in range(round(rate * seconds)):
            time.sleep(max(0.0, began + number / rate - time.monotonic()))
            crowd.submit(_visit, site, rng.choice(site.balancers), f"{prefix}/reports/{number}")


def _visit(site: Site, balancer: Balancer, target: str) -> None:
    with site.journal.step(), closing(Browser()) as browser:
        browser.client.timeout = _CROWD_PATIENCE
        try:
            site.journal.count(f"crowd: status {browser.ask(balancer, 'GET', target).status_code}")
        except httpx.TransportError:
            site.journal.count("crowd: no response")


def crash_shop_server(site: Site, rng: Random) -> None:
    _crash(site, site.shop_fleet, rng)


def crash_search_server(site: Site, rng: Random) -> None:
    _crash(site, site.search_fleet, rng)


def _crash(site: Site, fleet: Fleet, rng: Random) -> None:
    with fleet.changing:
        server = rng.choice(fleet.running())
        site.journal.note(f"  {server.instance} crashes")
        server.kill()
        time.sleep(rng.choice([1, 5, 25]))
        server.start()
