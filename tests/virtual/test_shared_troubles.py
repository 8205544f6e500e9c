"""Troubles that touch several or all backends. The protections of a pool must not make them worse."""

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, RESET, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

FALLBACK = "fallback: sorry"

pytestmark = pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.ci)])


@pytest.mark.parametrize("size", [2, 4])
def test_no_get_fails_while_the_backends_restart_one_after_the_other(
    virtual: VirtualDaemon, workers: int, size: int
) -> None:
    site, calls = Site(virtual, size, workers=workers), []
    for backend in site.backends * 2:
        backend.crash()
        calls += virtual.traffic(12 * size, 0.5)
        site.repair(backend)
        calls += virtual.traffic(40, 0.05)
    assert virtual.events("backend.ejected")
    assert {call.status for call in calls} == {200}


@pytest.mark.parametrize("spreads", [False, True])
def test_all_backends_serve_at_once_after_a_shared_outage(virtual: VirtualDaemon, workers: int, spreads: bool) -> None:
    site = Site(virtual, 4, "slow_start: 30s", workers=workers)
    site.answers(8)
    if spreads:
        site.backends[0].reply = Reply(500)
        site.ask_until(lambda: virtual.events("backend.ejected"))
    site.answer_with(Reply(500))
    assert site.answers(40) == {"500": 40}
    virtual.advance(0.5)
    assert site.up() == "abcd"
    causes = [event["cause"] for event in virtual.events("backend.returned")]
    assert causes == ["others_fail"] * len(virtual.events("backend.ejected"))
    site.repair(*site.backends)
    assert site.answers(24) == dict.fromkeys("abcd", 6)


@pytest.mark.parametrize("failure", others_in_ci([Reply(503), RESET]), ids=["503", "reset"])
@pytest.mark.parametrize("method", others_in_ci(["GET", "POST"]))
def test_one_bad_record_sends_no_other_record_to_the_fallback(
    virtual: VirtualDaemon, workers: int, method: str, failure: Reply
) -> None:
    site = Site(virtual, 3, route=FALLBACK, workers=workers)
    site.answer_with(failure, "/item/666")
    for in_a_row in (1, 1, 1, 20, 1):
        site.answers(in_a_row, "/item/666", method=method)
        assert {site.ask(f"/item/{number}", method=method) for number in range(6 * workers)} == set("abc")
        virtual.advance(0.1)
    assert virtual.events("backend.ejected") == []


def test_the_maintenance_page_ends_with_the_outage(virtual: VirtualDaemon, workers: int) -> None:
    site = Site(virtual, 3, route=FALLBACK, workers=workers)
    site.answer_with(Reply(503), "/cart")
    assert site.answers(10, "/cart") == {"sorry": 10}
    site.repair(*site.backends)
    assert set(site.answers(10, "/cart")) <= set("abc")


def test_the_fallback_serves_rare_pages_too_while_all_backends_drop_requests(
    virtual: VirtualDaemon, workers: int
) -> None:
    site = Site(virtual, 2, route=FALLBACK, workers=workers)
    site.answer_with(RESET)
    site.answers(6 * workers, "/")
    for _ in range(3):
        assert (site.answers(10, "/"), site.ask()) == ({"sorry": 10}, "sorry")


@pytest.mark.parametrize("connections", ["new", "reused", "hedged"])
def test_a_request_that_crashes_its_backend_ends_only_two_of_them(
    virtual: VirtualDaemon, workers: int, connections: str
) -> None:
    site = Site(virtual, 6, "hedge: 20ms" if connections == "hedged" else "", backup=True, workers=workers)
    site.answer_with(HOLD, "/report")
    if connections == "reused":
        site.answers(10)
    call = virtual.begin("/report")
    virtual.advance(0.1)
    assert sum(len(each.held) for each in site.backends) == (2 if connections == "hedged" else 1)
    for _ in range(2):
        next(each for each in site.backends if each.held).take().backend.crash()
        virtual.advance(0.1)
    assert call.status == 502
    survivors = {site.name(each) for each in site.backends if "/report" not in each.targets}
    assert (len(survivors), set(site.answers(10))) == (4, survivors - {"f"})


def test_no_request_fails_if_the_first_half_of_a_pool_refuses_connections(virtual: VirtualDaemon, workers: int) -> None:
    site = Site(virtual, 20, workers=workers)
    for backend in site.backends[:10]:
        backend.crash()
    assert set(site.answers(36)) == set("klmnopqrst")


def test_an_overloaded_backend_gives_traffic_back_to_an_ejected_one(virtual: VirtualDaemon, workers: int) -> None:
    # Without retries there are no early trials, so only the overload can end this ejection.
    site = Site(virtual, 2, "retry: off, outlier_detection: {base_ejection: 5m}", workers=workers)
    ejected, survivor = site.backends
    ejected.reply, survivor.reply, survivor.capacity = Reply(500), Reply(body=b"b", after=0.05), 1
    site.ask_until(lambda: virtual.events("backend.ejected"))
    site.repair(ejected)
    assert {call.wait().body for call in virtual.traffic(15, 4 * workers)} == {b"b"}
    assert virtual.events("pool.protections_suspended") == []
    assert {call.wait().body for call in virtual.traffic(40, 3)} == {b"a", b"b"}
    assert {event["backends"] for event in virtual.events("pool.protections_suspended")} == {"a"}
    assert site.up() == "ab"
    assert any("backends were overloaded" in each["text"] for each in virtual.admin("/api/v1/status")["problems"])
