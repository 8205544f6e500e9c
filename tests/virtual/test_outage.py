"""All backends of a pool are down. Clients wait out a restart, and get their error at once in a long outage."""

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site


def test_clients_get_503_at_once_and_200_within_a_check_after_the_return(virtual: VirtualDaemon) -> None:
    virtual.start("""
        workers: 2
        pools:
          app:
            backends: [10.0.0.1:80, 10.0.0.2:80]
            health_check: {path: /healthz, interval: 1s, healthy_after: 1}
    """)
    virtual.traffic(20, 2)
    for backend in virtual.backends():
        backend.crash()
    virtual.traffic(4, 10.5)
    assert {(call.status, call.seconds < 0.001) for call in virtual.traffic(20, 3)} == {(503, True)}
    for backend in virtual.backends():
        backend.connects = "accept"
    assert virtual.traffic(20, 1.25)[-1].wait().status == 200


def crashed(virtual: VirtualDaemon, size: int = 1, pool: str = "", **options) -> Site:
    site = Site(virtual, size, pool, **options)
    site.answers(2)
    for backend in site.backends:
        backend.crash()
    virtual.advance(0.01)
    return site


@pytest.mark.parametrize(
    ("size", "pool"), others_in_ci([(1, ""), (9, ""), (2, "health_check: /healthz"), (2, "hedge: 50ms")], unpack=True)
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_requests_wait_out_each_restart(virtual: VirtualDaemon, size: int, pool: str, method: str) -> None:
    site = crashed(virtual, size, pool, workers=2)
    for _ in range(2):
        before = sum(len(backend.requests) for backend in site.backends)
        calls = virtual.traffic(5, 2, method=method)
        site.repair(*site.backends)
        assert {call.wait().status for call in calls} == {200}
        assert sum(len(backend.requests) for backend in site.backends) == before + len(calls)
        site.answers(4)
        for backend in site.backends:
            backend.crash()
        virtual.advance(0.01)


@pytest.mark.parametrize("pool", ["", "buffer_requests: 1MiB"])
def test_a_large_body_arrives_whole_after_the_restart(virtual: VirtualDaemon, pool: str) -> None:
    site = crashed(virtual, pool=pool)
    [backend] = site.backends
    body = bytes(range(256)) * 1000
    call = virtual.begin(method="POST", body=body)
    virtual.advance(1.2)
    backend.connects, backend.reply = "accept", HOLD
    served = backend.take()
    assert served.body() == body
    served.answer()
    assert call.wait().status == 200


def test_each_request_waits_its_own_time_until_the_outage_is_long(virtual: VirtualDaemon) -> None:
    crashed(virtual)
    calls = virtual.traffic(1 / 3, 18)
    assert [(call.status, round(call.seconds)) for call in calls] == [(502, each) for each in (3, 3, 3, 3, 0, 0)]


def test_requests_outlast_a_gap_in_the_network(virtual: VirtualDaemon) -> None:
    site = crashed(virtual)
    site.backends[0].connects = "drop"
    call = virtual.begin(method="POST")
    virtual.advance(8)
    site.repair(*site.backends)
    assert call.wait().status == 200


def test_a_short_restart_comes_before_the_fallback(virtual: VirtualDaemon) -> None:
    site = crashed(virtual, route="fallback: sorry")
    calls = virtual.traffic(0.5, 4, method="POST")
    site.repair(*site.backends)
    assert [call.wait().body for call in calls] == [b"sorry", b"a"]


def test_the_fallback_serves_at_once_when_checks_have_failed(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1, "health_check: /healthz", route="fallback: sorry")
    site.backends[0].check_reply = Reply(503)
    virtual.until(lambda: virtual.events("pool.went_down"))
    call = virtual.begin()
    assert (call.wait().body, round(call.seconds)) == (b"sorry", 0)


def test_a_request_waits_for_the_successor_of_the_last_backend(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 1)
    site.reload(0)
    call = virtual.begin()
    virtual.advance(1)
    site.reload(1)
    assert call.wait().status == 200


@pytest.mark.parametrize(("pool", "waits"), [("", True), ("health_check: /healthz", False)])
def test_after_a_quiet_time_only_checks_know_that_the_outage_is_long(virtual: VirtualDaemon, pool, waits) -> None:
    crashed(virtual, pool=pool)
    virtual.ask()
    virtual.advance(20)
    call = virtual.begin()
    virtual.advance(1)
    assert call.done != waits


def test_the_status_reports_no_failing_pool_after_a_restart(virtual: VirtualDaemon) -> None:
    site = crashed(virtual)
    calls = virtual.traffic(3, 2)
    site.repair(*site.backends)
    virtual.advance(2.5)
    assert {call.status for call in calls} == {200}
    assert "all of its backends fail" not in str(virtual.admin("/api/v1/status")["problems"])


def test_the_number_of_waiting_requests_is_bounded(virtual: VirtualDaemon, monkeypatch) -> None:
    monkeypatch.setattr("balancer.health.outage.WAITERS_MAX", 2)
    crashed(virtual)
    assert [call.status for call in virtual.traffic(4, 1)] == [0, 0, 502, 502]


def test_waiting_requests_take_turns_to_try_the_backend(virtual: VirtualDaemon) -> None:
    crashed(virtual)
    calls = [virtual.begin() for _ in range(30)]
    virtual.advance(4)
    assert sum(line["attempts"] for line in virtual.log(status=502)) in range(2 * len(calls), 2 * len(calls) + 7)


@pytest.mark.parametrize(
    ("pool", "route", "status"),
    [
        ("retry: {wait: off}", "", 502),
        ("retry: off", "", 502),
        ("retry: {when: [503]}", "", 502),
        ("health_check: {path: /primary, role: primary}", "", 502),
        ("retry: {wait: off}", "fallback: sorry", 200),
        ("", "timeout: 50ms", 504),
    ],
)
def test_these_settings_come_before_the_wait(virtual: VirtualDaemon, pool: str, route: str, status: int) -> None:
    crashed(virtual, pool=pool, route=route)
    call = virtual.begin()
    virtual.advance(0.1)
    assert call.status == status


def test_the_request_of_a_client_that_has_left_is_not_sent(virtual: VirtualDaemon) -> None:
    site = crashed(virtual)
    call = virtual.begin("/left", method="POST")
    virtual.advance(1)
    call.leave()
    site.repair(*site.backends)
    virtual.advance(3)
    assert "/left" not in site.backends[0].targets
    virtual.assert_at_rest()


def test_a_drained_backend_gets_no_waiting_request(virtual: VirtualDaemon) -> None:
    site = crashed(virtual)
    call = virtual.begin()
    site.change("a", state="drain")
    site.repair(*site.backends)
    assert call.wait().status == 503
