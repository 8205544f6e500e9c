"""The virtual daemon has the parts on which other tests rely, and leaves nothing behind."""

import gc
import os
import time
from pathlib import Path

import pytest

from balancer import clock
from balancer.proxy.exchange.exchange import DECIDING, Exchange
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, RESET, Reply
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon

TWO = """
    workers: 2
    pools:
      app: {backends: [10.0.0.1:80, 10.0.0.2:80], health_check: /healthz, strategy: random}
"""
ONE = "pools: {app: {backends: ['%s'], retry: off}}"


def test_a_request_is_in_the_log_and_in_the_metrics(virtual: VirtualDaemon) -> None:
    virtual.backend("10.0.0.1:80").reply = Reply(201, b"made", after=3)
    virtual.start(ONE % "10.0.0.1:80")
    assert virtual.ask("/new", method="POST", body=b"x").body == b"made"
    assert virtual.logged(target="/new")["total_ms"] == pytest.approx(3000, abs=1)
    assert virtual.metric("balancer_upstream_connects_total", result="ok") == 1
    assert virtual.admin("/api/v1/pools")["pools"][0]["name"] == "app"


@pytest.mark.parametrize("connects", others_in_ci(["refuse", "drop", "accept"]))
def test_health_checks_reach_the_backends_and_their_results_each_worker(virtual: VirtualDaemon, connects: str) -> None:
    virtual.start(TWO)
    good, bad = virtual.backends()
    virtual.advance(10)
    bad.connects, bad.check_reply = connects, Reply(500)
    virtual.advance(30)
    assert {call.status for call in virtual.traffic(20, 1)} == {200}
    assert len(good.requests) == 20
    assert virtual.events(backend=bad.address)


def test_a_backend_has_a_capacity(virtual: VirtualDaemon) -> None:
    virtual.start(ONE % "10.0.0.1:80")
    [backend] = virtual.backends()
    backend.reply, backend.capacity = Reply(after=1), 2
    calls = [virtual.begin() for _ in range(5)]
    virtual.advance(4)
    assert [call.seconds for call in calls] == pytest.approx([1, 1, 2, 2, 3], abs=0.01)


def test_a_test_can_answer_for_a_backend(virtual: VirtualDaemon) -> None:
    virtual.start(ONE % "unix:/app.sock")
    [backend] = virtual.backends()
    backend.reply = HOLD
    call = virtual.begin(method="PUT", body=b"abc")
    served = backend.take()
    assert served.body() == b"abc"
    served.answer(Reply(202))
    assert call.status == 202
    backend.reply = RESET
    assert virtual.ask(method="POST").status == 502


def test_a_reload_looks_up_the_names_of_the_test(virtual: VirtualDaemon) -> None:
    virtual.start(ONE % "10.0.0.1:80")
    virtual.names["app.test"] = ["10.0.0.9"]
    virtual.reload(ONE % "app.test:80")
    virtual.ask("/moved")
    assert virtual.backend("10.0.0.9:80").targets == ["/moved"]


def test_an_exception_in_the_daemon_fails_the_test(virtual: VirtualDaemon) -> None:
    virtual.loop.call_later(1, lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        virtual.advance(2)


def test_a_transition_outside_the_table_of_exchange_fails_the_test(virtual: VirtualDaemon) -> None:
    forward = Exchange.forward

    def forward_and_go_back(exchange: Exchange, *arguments: object) -> None:
        forward(exchange, *arguments)
        state = exchange.state
        exchange.state = DECIDING
        exchange.state = state

    virtual.start(ONE % "10.0.0.1:80")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Exchange, "forward", forward_and_go_back)
        with pytest.raises(AssertionError, match="no transition from AWAITING_HEAD to DECIDING"):
            virtual.ask()


def test_a_run_repeats_exactly_and_leaves_nothing_behind(tmp_path: Path) -> None:
    def run() -> list[str]:
        with virtual_daemon(tmp_path) as daemon:
            daemon.start(TWO)
            daemon.traffic(20, 2)
            return [line["backend"] for line in daemon.log()]

    def descriptors() -> int:
        gc.collect()
        return len(os.listdir("/proc/self/fd"))

    first = run()
    before = descriptors()
    assert run() == first
    assert len(set(first)) == 2
    assert descriptors() <= before
    assert (clock.monotonic, clock.wall) == (time.monotonic, time.time)
