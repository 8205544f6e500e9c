"""Troubles of the last backend that serves a pool."""

import pytest

from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site


@pytest.mark.parametrize("target", ["/broken", "/report/{}", "/search?page={}"])
@pytest.mark.parametrize(("failures", "workers"), [(1, 1), (3, 4)])
def test_one_broken_page_moves_no_site_to_its_backup(
    virtual: VirtualDaemon, target: str, failures: int, workers: int
) -> None:
    site = Site(virtual, 2, f"outlier_detection: {{consecutive_failures: {failures}}}", backup=True, workers=workers)
    site.backends[0].reply = lambda asked: Reply(body=b"a") if asked.target == "/" else Reply(500)
    assert site.answers(4, "/") == {"a": 4}
    assert {site.ask(target.format(number)) for number in range(25)} == {"500"}
    assert site.answers(4, "/") == {"a": 4}


def test_the_backup_takes_over_if_all_pages_are_broken(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, backup=True)
    site.backends[0].reply = Reply(500)
    assert site.answers(10) == {"500": 6, "b": 4}


def test_the_backup_takes_over_if_a_few_pages_are_all_that_visitors_ask_for(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, backup=True)
    assert site.ask("/") == "a"
    site.backends[0].reply = Reply(500)
    assert [site.ask(target) for target in ["/", "/cart"] * 4][-1] == "b"


def test_a_backend_that_is_back_serves_as_soon_as_the_last_one_refuses(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "health_check: /healthz")
    first, second = site.backends
    first.check_reply = Reply(503)
    virtual.until(lambda: virtual.events("backend.became_unhealthy"), 10)
    site.repair(first)
    second.crash()
    call = virtual.begin(method="POST")
    assert call.wait().body == b"a"
    assert (call.seconds or 0) < 1


def test_refusals_cause_at_most_one_check_per_second(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "health_check: {path: /healthz, interval: 1m}")
    site.backends[0].check_reply = Reply(503)
    virtual.until(lambda: virtual.events("backend.became_unhealthy"), 70)
    site.backends[1].crash()
    virtual.traffic(10, 20)
    assert 3 < virtual.metric("balancer_health_checks_total", backend="a", result="failed") <= 3 + 10


@pytest.mark.parametrize("check", ["", "health_check: /healthz"])
@pytest.mark.parametrize("boot_seconds", [0, 4])
def test_sessions_leave_a_dead_sole_backend_when_a_new_one_serves(
    virtual: VirtualDaemon, check: str, boot_seconds: float
) -> None:
    site = Site(virtual, 1, f"sticky: cookie, {check}")
    cookie = f"Cookie: {virtual.ask().all('set-cookie')[0].partition(';')[0]}"
    site.backends[0].crash()
    virtual.traffic(1, 12, "/", cookie)
    site.reload(2, f"sticky: cookie, {check}")
    site.backends[1].connects = "refuse" if boot_seconds else "accept"
    virtual.traffic(1, boot_seconds)
    site.repair(site.backends[1])
    site.ask_until(lambda: site.ask() == "b")
    assert site.ask("/", cookie) == "b"


def test_the_backup_takes_over_if_the_only_endpoint_stops_working(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, backup=True)
    virtual.traffic(5, 1, "/api")
    assert site.ask("/metrics") == "a"
    site.backends[0].reply = Reply(500)
    assert site.answers(20, "/api") == {"500": 15, "b": 5}
