"""What a request causes is no fact about its backend, and harms no other request."""

from random import Random

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site


def runs(site: Site, prefix: str) -> int:
    return sum(target.startswith(prefix) for backend in site.backends for target in backend.targets)


@pytest.mark.parametrize("many_pages", others_in_ci([False, True]))
def test_a_slow_504_is_seldom_repeated_but_the_victims_of_a_crash_are(virtual: VirtualDaemon, many_pages: bool) -> None:
    site = Site(virtual, 4)
    for backend in site.backends:
        backend.reply = lambda asked: Reply(504, after=3) if "/rates" in asked.target else Reply(after=0.1)
    for _ in range(50):
        virtual.begin("/rates" + site.new_page() * many_pages)
        virtual.traffic(4, 0.5)
    assert runs(site, "/rates") < 60
    calls = [virtual.begin() for _ in range(40)]
    site.backends[0].crash()
    assert {call.wait().status for call in calls} == {200}


def test_slow_failures_of_one_backend_are_all_repeated(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, "outlier_detection: off")
    site.backends[0].reply = Reply(504, after=8)
    assert {call.wait().status for call in virtual.traffic(4, 12)} == {200}


def test_a_backup_gets_the_request_although_the_budget_is_used_up(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 4, backup=True)
    for backend in site.backends[:3]:
        backend.reply = Reply(504, after=5)
    assert site.ask("/slow") == "d"
    assert runs(site, "/slow") == 3


def test_an_export_that_blocks_the_checks_runs_to_its_end(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 4, "health_check: /healthz")
    virtual.advance(1)
    for backend in site.backends:
        backend.reply = lambda _, backend=backend: setattr(backend, "check_reply", SILENT) or Reply(after=45)
    call = virtual.begin("/export")
    virtual.advance(45.1)
    assert call.status == 200
    assert runs(site, "/export") == 1


def test_requests_that_wait_behind_an_export_get_a_copy(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, "health_check: /healthz")
    virtual.advance(1)
    site.answer_with(Reply(after=45), "/export")
    export = virtual.begin("/export")
    [busy] = [backend for backend in site.backends if backend.requests]
    busy.capacity, busy.check_reply = 1, SILENT
    calls = [virtual.begin(site.new_page()) for _ in range(4)]
    virtual.begin()
    virtual.begin("/export")
    assert busy.targets.count("/export") == 2
    virtual.advance(25)
    assert [call.status for call in (export, *calls)] == [0, 200, 200, 200, 200]
    assert virtual.metric("balancer_retries_total", reason="backend_unhealthy") == 2
    assert (export.wait().status, runs(site, "/export")) == (200, 2)


@pytest.mark.parametrize("pages", others_in_ci(["a", "abcdefgh"]))
def test_posts_with_bad_data_move_no_traffic_to_a_canary(virtual: VirtualDaemon, pages: str) -> None:
    virtual.start("pools: {app: {strategy: weighted, backends: [{address: 10.0.0.1:80, weight: 19}, 10.0.0.2:80]}}")
    rng = Random(1)
    for backend in virtual.backends():
        backend.reply = lambda _: Reply(500 if rng.random() < 0.25 else 200)
    for number in range(300):
        virtual.ask(f"/{rng.choice(pages)}/{number}", method="POST")
        virtual.advance(0.05)
    assert [len(backend.requests) for backend in virtual.backends()] == [285, 15]
