"""The limit that an overloaded pool finds by itself, with a real daemon.

A crowd sends 2.5 times as many requests as the backends can serve. Without a limit, none of them is served in time. A
busy machine can interrupt the limit, so the tests wait for a good period, and assert nothing about the others.
"""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
import yaml

from balancer.balancing.overload.controller import LINGERS
from balancer.balancing.overload.long_pages import LONG_POLL
from tests.support.daemons import reloads
from tests.support.daemons.scripted import Scene, eventually, request
from tests.support.origins.crowded_site import THREADS, Crowd, CrowdedSite

CALM, CROWDED = 60, 250  # requests per second; two backends serve 100
PERIOD = 100  # requests
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket")


class Shop:
    """A daemon before two of three backends. `settings` are those of the pool."""

    def __init__(self, site: CrowdedSite, folder: Path, workers: int, settings: dict[str, Any]) -> None:
        self.site = site
        pool = {"backends": self.addresses(0, 1), "queue_timeout": "1s", "retry": {}, "outlier_detection": {}}
        pool["adaptive_concurrency"] = True
        log = {"fields": ["all", "queue_ms"]}
        route = {"name": "app", "pool": "app", "priority": "{header.X-Priority}", "access_log": log}
        listeners = {"web": {"bind": "127.0.0.1:0"}}
        self.scene = Scene(
            {"workers": workers, "listeners": listeners, "routes": [route], "pools": {"app": pool | settings}}, folder
        )

    def addresses(self, *numbers: int) -> list[str]:
        return [self.site.backends[number].address for number in numbers]

    def send(self, crowd: Crowd) -> Crowd:
        return self.site.send(crowd, self.scene.daemon.address("web"))

    def warm_up(self) -> None:
        """Show the daemon the usual response time."""
        calm = self.send(Crowd(CALM, patience=30))
        assert eventually(lambda: calm.statuses[200] >= 60)
        calm.is_stopped = True

    def overload(self) -> Crowd:
        self.warm_up()
        crowd = self.send(Crowd(CROWDED))
        assert self.is_limited(crowd)
        return crowd

    def queued(self) -> float:
        return self.scene.metric("balancer_queued_total", pool="app")

    def has_period(self, crowd: Crowd, is_good: Callable[[int, float], bool]) -> bool:
        """Wait for PERIOD requests in a row for which `is_good(served, queued)` holds."""

        def next_is_good() -> bool:
            total, served, queued = crowd.statuses.total(), crowd.statuses[200], self.queued()
            assert eventually(lambda: crowd.statuses.total() >= total + PERIOD)
            return is_good(crowd.statuses[200] - served, self.queued() - queued)

        return eventually(next_is_good)

    def is_limited(self, crowd: Crowd) -> bool:
        """Whether requests wait in the queue, and at least half as many are served as the backends could serve."""
        return self.has_period(crowd, lambda served, queued: served >= PERIOD / 5 and queued >= PERIOD / 2)

    def reload(self, workers: int | None = None, **settings: object) -> None:
        daemon = self.scene.daemon
        configuration = yaml.safe_load(daemon.config_path.read_text())
        configuration["pools"]["app"] |= settings
        configuration["workers"] = workers or configuration["workers"]
        daemon.write(configuration)
        assert reloads.by_request(daemon).ok


Open = Callable[..., Shop]


@pytest.fixture
def open_shop(tmp_path: Path) -> Iterator[Open]:
    with ExitStack() as stack:
        site = stack.enter_context(closing(CrowdedSite(3)))

        def opened(workers: int, **settings: Any) -> Shop:
            shop = Shop(site, tmp_path, workers, settings)
            stack.callback(check, shop.scene)
            stack.callback(shop.scene.close)
            return shop

        def check(scene: Scene) -> None:
            assert "Traceback" not in scene.daemon.stderr

        yield opened


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.ci
def test_the_limit_serves_clients_and_ends_after_the_overload(open_shop: Open, workers: int) -> None:
    shop = open_shop(workers)
    shop.overload().is_stopped = True

    def takes_a_burst_at_once() -> bool:
        queued = shop.queued()
        with ExitStack() as stack:
            talks = [stack.enter_context(shop.scene.connect("web")).send(request("/poll?0.1")) for _ in range(100)]
            statuses = {talk.response().status for talk in talks}
        return statuses == {200} and shop.queued() == queued

    assert eventually(lambda: shop.scene.metric("balancer_queue_length", pool="app") == 0)
    assert eventually(lambda: pause(shop) and takes_a_burst_at_once())


def pause(shop: Shop) -> bool:
    """Wait until no request has waited for longer than the limit lingers."""
    queued = shop.queued()
    return not eventually(lambda: shop.queued() > queued, LINGERS + 0.3)


@pytest.mark.ci
def test_streams_and_long_polls_never_wait_and_hold_no_place(open_shop: Open) -> None:
    shop = open_shop(1)
    scene = shop.scene
    with ExitStack() as stack:
        # Nothing in the request shows that these two pages last long, so the daemon must have seen them once.
        stack.enter_context(scene.connect("web")).send(request("/lines?first"))
        poll = stack.enter_context(scene.connect("web")).send(request(f"/poll?{LONG_POLL + 0.5}"))
        shop.warm_up()
        assert poll.response().status == 200
        crowd = shop.send(Crowd(CROWDED))
        assert shop.is_limited(crowd)
        kinds = {"/socket": UPGRADE, "/events": ("Accept: text/event-stream",), "/lines": (), "/poll?1": ()}
        with ExitStack() as streams:
            talks = [
                streams.enter_context(scene.connect("web", source="127.0.0.2")).send(request(target, *fields))
                for target, fields in kinds.items()
                for _ in range(10)
            ]
            assert shop.is_limited(crowd)
            assert [talk.head().status for talk in talks] == [101] * 10 + [200] * 30
    assert eventually(lambda: len(waits_of(shop, "127.0.0.2")) == len(talks))
    assert set(waits_of(shop, "127.0.0.2")) == {0}


def waits_of(shop: Shop, client: str) -> list[float]:
    return [line["queue_ms"] for line in shop.scene.log() if line["client"] == client]


@pytest.mark.ci
def test_one_client_that_abandons_its_requests_holds_back_nobody_else(open_shop: Open) -> None:
    shop = open_shop(2)
    shop.warm_up()
    other = shop.send(Crowd(20, patience=60, sources=("127.0.0.3",)))
    abandoning = shop.send(Crowd(CROWDED, sources=("127.0.0.2",)))
    assert shop.is_limited(abandoning)
    served = other.statuses[200]
    assert eventually(lambda: other.statuses[200] >= served + 20)
    assert set(other.statuses) == {200}
    assert set(waits_of(shop, "127.0.0.3")) == {0}


@pytest.mark.full
def test_max_connections_stays_the_limit(open_shop: Open) -> None:
    """This limit is too high for the patience of the clients, so most work is wasted."""
    most = 10 * THREADS
    shop = open_shop(2)
    shop.reload(backends=[{"address": address, "max_connections": most} for address in shop.addresses(0, 1)])
    shop.warm_up()
    crowd = shop.send(Crowd(CROWDED, patience=0.3))
    assert eventually(lambda: crowd.statuses[0] >= 3 * PERIOD)
    crowd.is_stopped = True
    backends = shop.site.backends[:2]
    assert eventually(lambda: not any(backend.pages for backend in backends))
    queued = shop.queued()
    with ExitStack() as stack:
        for _ in range(2 * most + 5):
            stack.enter_context(shop.scene.connect("web")).send(request("/events", "Accept: text/event-stream"))
        assert eventually(lambda: shop.queued() >= queued + 5)
        assert eventually(lambda: shop.scene.metric("balancer_backend_in_flight", pool="app") == 2 * most)


@pytest.mark.full
def test_priorities_decide_who_is_served(open_shop: Open) -> None:
    shop = open_shop(2)
    shop.overload()

    def the_important_are_served() -> bool:
        with ExitStack() as stack:
            talks = [
                stack.enter_context(shop.scene.connect("web")).send(request("/page", f"X-Priority: {priority}"))
                for priority in [1, -1] * 10
            ]
            statuses = [talk.response().status for talk in talks]
        # Every tenth turn goes to a low priority, so that none starves.
        return statuses[::2] == [200] * 10 and 503 in statuses[1::2]

    assert eventually(the_important_are_served)


@pytest.mark.full
def test_the_limit_follows_reloads(open_shop: Open) -> None:
    shop = open_shop(2)
    crowd = shop.overload()
    shop.reload(backends=shop.addresses(2, 1))  # the first backend has the memory that the workers share
    assert eventually(lambda: shop.site.backends[2].answered >= 10)
    assert shop.is_limited(crowd)
    shop.reload(adaptive_concurrency=False)
    assert shop.has_period(crowd, lambda _, queued: queued == 0)
    assert eventually(lambda: shop.scene.metric("balancer_queue_length", pool="app") == 0)


@pytest.mark.full
def test_the_limit_returns_after_its_workers_were_killed(open_shop: Open) -> None:
    shop = open_shop(2)
    crowd = shop.overload()
    daemon = shop.scene.daemon
    for number, pid in daemon.workers().items():  # one of them leads
        os.kill(pid, signal.SIGKILL)
        assert eventually(lambda: daemon.workers().get(number, pid) != pid)  # noqa: B023
        assert shop.is_limited(crowd)
