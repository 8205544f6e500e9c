"""Which backends get requests while health checks fail, and what happens to the requests that they have."""

import pytest

from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, RESET, SILENT, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

INTERVAL, FAST_INTERVAL, TIMEOUT, JITTER = 5, 1, 2, 0.1
NOTICED = (INTERVAL + 2 * FAST_INTERVAL) * (1 + JITTER)  # three checks have got an answer by then
SICK = Reply(503)


def checked(virtual: VirtualDaemon, size: int, more: str = "", *, backup: bool = False) -> Site:
    site = Site(virtual, size, f"health_check: /healthz, {more}", backup=backup, workers=2)
    virtual.until(lambda: len(virtual.events("backend.became_healthy")) == size, 1)
    return site


def test_a_backend_gets_nothing_after_three_failed_checks_until_it_passes_two(virtual: VirtualDaemon) -> None:
    site = checked(virtual, 2)
    site.backends[0].check_reply = SICK
    virtual.until(lambda: virtual.events("backend.became_unhealthy"), NOTICED)
    [event] = virtual.events("backend.became_unhealthy", pool="app", backend="a")
    assert event["evidence"] == "status 503, expected 200-399"
    assert virtual.metric("balancer_health_checks_total", backend="a") == 1 + 3
    assert (site.up(), site.answers(4)) == ("b", {"b": 4})
    site.repair(site.backends[0])
    seconds = virtual.until(lambda: virtual.events("backend.became_healthy")[2:], NOTICED)
    assert seconds == pytest.approx(INTERVAL + FAST_INTERVAL, rel=JITTER)
    assert (site.up(), site.answers(4)) == ("ab", {"a": 2, "b": 2})


def test_clients_get_503_at_once_if_a_pool_has_no_healthy_backend(virtual: VirtualDaemon) -> None:
    site = checked(virtual, 1)
    [backend] = site.backends
    backend.check_reply = SICK
    virtual.advance(NOTICED + 10)  # until then, requests wait
    call = virtual.begin()
    assert (call.status, call.wait().field("retry-after"), backend.requests) == (503, "1", [])
    virtual.logged(reason="pool_down", attempts=0)
    site.repair(backend)
    virtual.advance(NOTICED)
    assert site.ask() == "a"


def test_a_backup_serves_only_while_no_other_backend_is_healthy(virtual: VirtualDaemon) -> None:
    site = checked(virtual, 2, backup=True)
    for reply, serving in ((Reply(), "a"), (SICK, "b"), (Reply(), "a")):
        site.backends[0].check_reply = reply
        virtual.advance(NOTICED)
        assert site.answers(4) == {serving: 4}


def test_below_the_panic_threshold_a_failed_request_succeeds_at_another_backend(virtual: VirtualDaemon) -> None:
    site = checked(virtual, 3, "panic_threshold: 50%")
    for backend in site.backends[1:]:
        backend.check_reply, backend.reply = SICK, RESET
    virtual.advance(NOTICED)
    assert virtual.metric("balancer_panic", pool="app") == 1
    assert site.answers(30) == {"a": 30}
    assert site.backends[1].requests, "it has its turns all the same"
    site.reload(3, "health_check: /healthz", workers=2)
    assert virtual.metric("balancer_panic", pool="app") == 0


@pytest.mark.parametrize("check", [SICK, SILENT])
def test_by_default_a_majority_that_says_no_or_answers_nothing_stays_out(virtual: VirtualDaemon, check: Reply) -> None:
    site = checked(virtual, 3)
    site.backends[1].check_reply = site.backends[2].check_reply = check
    virtual.advance(NOTICED + 3 * TIMEOUT)
    assert (site.up(), site.answers(12)) == ("a", {"a": 12})


@pytest.mark.parametrize("setting", ["", "outlier_detection: off"])
def test_a_request_outlasts_a_hasty_restart_of_two_backends(virtual: VirtualDaemon, setting: str) -> None:
    site = checked(virtual, 2, setting)
    first, second = site.backends
    first.crash()
    site.ask_until(lambda: virtual.events("backend.became_unhealthy"), rate=2)
    site.repair(first)
    second.crash()
    assert site.ask() == "a"


@pytest.mark.parametrize(("refuses", "per_minute"), [(False, 10 * 24), (True, 60 + 9 * 24)])
def test_only_a_server_without_responses_gets_quick_checks_and_only_from_one_pool(
    virtual: VirtualDaemon, refuses: bool, per_minute: int
) -> None:
    pools = ", ".join(f"{name}: {{backends: [10.0.0.1:80], health_check: /{name}}}" for name in ("app", *"bcdefghij"))
    virtual.start(f"pools: {{{pools}}}")
    server = virtual.backend("10.0.0.1:80")
    server.check_reply, server.connects = SICK, "refuse" if refuses else "accept"
    virtual.advance(NOTICED)
    before = virtual.metric("balancer_health_checks_total")
    virtual.advance(60)
    assert virtual.metric("balancer_health_checks_total") - before == pytest.approx(per_minute, abs=8)
    server.check_reply, server.connects = Reply(), "accept"
    virtual.advance(1.2 * (FAST_INTERVAL if refuses else INTERVAL))
    assert virtual.metric("balancer_backend_up") == 10


@pytest.mark.parametrize("limit", ["health.checks.QUICK_MAX", "health.quick_checks.SERVERS_MAX"])
def test_quick_checks_are_bounded(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(f"balancer.{limit}", 0)
    checked(virtual, 1).backends[0].crash()
    virtual.advance(10 * INTERVAL)
    assert virtual.metric("balancer_health_checks_total") <= 25


@pytest.mark.parametrize(
    ("check", "method"),
    others_in_ci([(SICK, "GET"), (SICK, "DELETE"), (SILENT, "DELETE"), (SILENT, "POST")], unpack=True),
)
def test_a_backend_that_begins_to_fail_its_checks_finishes_its_request(
    virtual: VirtualDaemon, check: Reply, method: str
) -> None:
    """Checks that get 503 show that the backend still works. And a change must never run at two backends at once."""
    site = checked(virtual, 2)
    site.answer_with(HOLD)
    call = virtual.begin(method=method)
    other, busy = sorted(site.backends, key=lambda each: len(each.held))
    busy.check_reply = check
    virtual.advance(NOTICED + 3 * TIMEOUT + 1)
    assert site.up() == site.name(other)
    busy.take().answer()
    assert (call.status, other.requests) == (200, [])


def test_a_waiting_get_is_copied_when_the_checks_get_no_answer_but_not_at_a_drain(virtual: VirtualDaemon) -> None:
    site = checked(virtual, 2, backup=True)
    assert site.answers(2, "/") == {"a": 2}  # both workers know that the page is quick
    site.backends[0].reply = SILENT
    call = virtual.begin()
    site.change("a", state="drain")
    virtual.advance(1)
    assert (site.ask(), call.done) == ("b", False)
    site.backends[0].check_reply = SILENT
    virtual.until(lambda: virtual.events("backend.became_unhealthy"), NOTICED + 3 * TIMEOUT)
    assert (virtual.until(lambda: call.done), call.wait().body) == (on_time(0), b"b")
    assert virtual.metric("balancer_retries_total", reason="backend_unhealthy") == 1
