"""The examples of docs/concepts/failing-backends.md, in the order of its rules. Times count from the trouble."""

from tests.support.virtual.backends import HOLD, SILENT, Reply
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site


def started(virtual: VirtualDaemon, size: int, pool: str = "") -> Site:
    """The next turn is that of backend a."""
    site = Site(virtual, size, pool)
    virtual.advance(1)
    while site.ask("/") != site.name(site.backends[-1]):
        pass
    for backend in site.backends:
        backend.requests.clear()
    return site


def test_1_a_failed_request_goes_to_another_backend(virtual: VirtualDaemon) -> None:
    site = started(virtual, 2)
    site.backends[0].reply = SILENT
    call = virtual.begin()
    assert (call.wait().body, call.seconds) == (b"b", on_time(60))
    site.reload(1)
    call = virtual.begin("/alone")
    assert (call.wait().status, call.seconds) == (504, on_time(60))
    assert site.backends[0].targets.count("/alone") == 1


def test_2_retries_that_do_not_help_have_a_budget(virtual: VirtualDaemon) -> None:
    started(virtual, 3).answer_with(Reply(504, after=5), "/quote")
    for seconds in (10, 5, 5):
        call = virtual.begin("/quote")
        assert (call.wait().status, call.seconds) == (504, on_time(seconds))


def test_3_an_unsent_request_waits(virtual: VirtualDaemon) -> None:
    site = started(virtual, 1)
    site.backends[0].crash()
    early, late = virtual.traffic(0.5, 4, method="POST")
    site.repair(*site.backends)
    assert (early.wait().status, round(early.seconds)) == (502, 3)
    assert late.wait().status == 200
    assert 2 <= late.seconds <= 2.7


def test_4_five_failures_eject_a_backend(virtual: VirtualDaemon) -> None:
    site = started(virtual, 2)
    site.backends[0].reply = Reply(500)
    assert [call.status for call in virtual.traffic(10, 1)] == [500, 200] * 5
    assert {call.wait().body for call in virtual.traffic(10, 4)} == {b"b"}
    site.repair(*site.backends)
    assert {call.wait().body for call in virtual.traffic(10, 4.5)} == {b"b"}
    virtual.traffic(10, 2.7)
    assert site.answers(4) == {"a": 2, "b": 2}


def test_5_a_silent_backend_gets_only_trials(virtual: VirtualDaemon) -> None:
    frozen = started(virtual, 3).backends[0]
    frozen.reply = HOLD
    counts = []
    for seconds in (1, 1, 2, 4):
        virtual.traffic(30, seconds)
        counts.append(len(frozen.requests))
    assert counts == [6, 7, 8, 9]


def test_6_three_failed_checks_take_a_backend_out(virtual: VirtualDaemon) -> None:
    site = started(virtual, 2, "health_check: /healthz")
    site.backends[0].check_reply = Reply(503)
    assert 1.8 <= virtual.until(lambda: virtual.events("backend.became_unhealthy")) <= 7.7
    assert site.answers(4) == {"b": 4}
    virtual.advance(20)
    site.repair(*site.backends)
    assert 0.9 <= virtual.until(lambda: virtual.events("backend.became_healthy")[2:]) <= 6.6
    assert site.answers(4) == {"a": 2, "b": 2}


def test_7_requests_at_a_frozen_backend_get_a_copy(virtual: VirtualDaemon) -> None:
    frozen = started(virtual, 2, "health_check: /healthz").backends[0]
    frozen.reply = frozen.check_reply = SILENT
    export = virtual.begin("/export")
    virtual.ask()
    virtual.advance(1)
    cart = virtual.begin("/cart")
    assert cart.wait().body == b"b"
    assert 7.8 <= 1 + cart.seconds <= 13.8
    assert not export.done


def test_8_a_busy_backend_that_is_only_slow_serves_everything(virtual: VirtualDaemon) -> None:
    [only] = started(virtual, 1, "health_check: /healthz").backends
    only.reply = only.check_reply = Reply(after=3)
    assert {call.wait().status for call in virtual.traffic(2, 30)} == {200}
    assert virtual.events("backend.became_unhealthy")


def test_9_traffic_moves_only_while_the_others_can_carry_it(virtual: VirtualDaemon) -> None:
    site = started(virtual, 2)
    for backend in site.backends:
        backend.reply, backend.capacity = Reply(after=0.05), 1
    virtual.traffic(30, 3)
    site.backends[0].reply = Reply(500)
    virtual.traffic(30, 0.5)
    assert {call.status for call in virtual.traffic(30, 0.5)} <= {0, 200}
    assert 500 in {call.status for call in virtual.traffic(30, 2)}
    assert site.up() == "b"
