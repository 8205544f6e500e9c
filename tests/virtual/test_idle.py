"""Periodic work visits only what has changed, and still misses nothing."""

import gc
import sys
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import balancer
from balancer.admin import pool_statuses
from balancer.daemon.admin import traffic_view
from tests.support.virtual.backends import RESET, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon, virtual_daemon

PACKAGE = str(Path(balancer.__file__).parent)
PAIR = "pools: {app: {backends: [10.0.0.1:80, 10.0.0.2:80]}}"


def site(size: int) -> str:
    routes = [f"{{name: r{n}, match: {{path: /{n}}}, pool: p{n}}}" for n in range(size)]
    pools = [f"p{n}: {{backends: [10.0.0.1:80]}}" for n in range(size)]
    return f"routes: [{', '.join(routes)}]\npools: {{{', '.join(pools)}}}"


def lines_run(virtual: VirtualDaemon, rate: float, seconds: float) -> Counter[str]:
    """Count the interpreted lines that the daemon runs, by function, while the first pool gets requests."""
    lines = Counter[str]()

    def count(frame: FrameType, event: str, argument: object) -> Any:
        if not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        lines[frame.f_code.co_qualname] += 1
        return count

    tracer, collects = sys.gettrace(), gc.isenabled()
    gc.disable()  # a collection would end the generators of earlier tests
    sys.settrace(count)
    try:
        virtual.traffic(rate, seconds, "/0")
    finally:
        sys.settrace(tracer)
        if collects:
            gc.enable()
    return lines


def test_idle_pools_cause_no_work(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic_view, "FINE_POINTS", 0)  # only small sites have this history
    idle, busy = {}, {}
    for size in (10, 300):
        with virtual_daemon(tmp_path_factory.mktemp("site")) as virtual:
            virtual.start(site(size))
            for number in range(0, size, 5):
                assert virtual.ask(f"/{number}").status == 200
            virtual.advance(100.5)
            idle[size] = lines_run(virtual, 0, 60)
            busy[size] = lines_run(virtual, 0.2, 15).total()
    assert idle[10]
    assert dict(idle[300] - idle[10]) == dict(idle[10] - idle[300]) == {}
    assert busy[300] == pytest.approx(busy[10], rel=0.02)


def test_a_pool_notices_silence_after_an_idle_time(virtual: VirtualDaemon) -> None:
    virtual.start(PAIR)
    virtual.traffic(10, 1)
    virtual.advance(30)
    virtual.backend("10.0.0.1:80").reply = SILENT
    virtual.traffic(40, 1)
    assert [each["backend"] for each in virtual.events("backend.fell_silent")] == ["10.0.0.1:80"]


def test_an_idle_pool_reports_that_its_connection_has_closed(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {backends: [10.0.0.1:80], keepalive: {idle: 30s}}}")
    virtual.ask()
    virtual.advance(29)
    assert virtual.metric("balancer_upstream_connections") == 1
    virtual.advance(2)
    assert virtual.metric("balancer_upstream_connections") == 0


@pytest.mark.parametrize("reply", [Reply(after=0.4), Reply(status=404), Reply(status=500)], ids=["slow", "404", "500"])
def test_a_scrape_has_the_problems_of_the_status(virtual: VirtualDaemon, reply: Reply) -> None:
    virtual.start(PAIR)
    virtual.advance(20)
    virtual.backend("10.0.0.1:80").reply = reply
    virtual.traffic(5, 10)
    scraped = {labels["kind"] for labels, _ in virtual.samples("balancer_problems")}
    assert scraped
    assert scraped == {each["kind"] for each in virtual.admin("/api/v1/status")["problems"]}


def large_pool(size: int, keys: str = "") -> str:
    return f"pools: {{app: {{backends: [{', '.join(f'10.0.0.{n}:80' for n in range(1, size + 1))}], {keys}}}}}"


@pytest.mark.parametrize(
    ("reply", "troubled", "keys"),
    [
        (Reply(after=0.4), 1, ""),
        (Reply(after=0.4), 5, ""),
        (Reply(status=404), 1, ""),
        (Reply(status=500), 1, ""),
        (Reply(status=500), 6, ""),
        (SILENT, 1, "timeouts: {first_byte: 1s}"),
        (RESET, 5, "health_check: /health, panic_threshold: 50%"),
    ],
    ids=["slow", "most are slow", "404", "500", "all answer 500", "silent", "panic"],
)
def test_the_survey_finds_the_same_as_a_visit_of_all_backends(
    virtual: VirtualDaemon, reply: Reply, troubled: int, keys: str
) -> None:
    async def both() -> tuple[object, object]:
        pools = await view.pools()
        everything = await view.listed_problems(await view.problems(), pools)
        return everything, await view.survey()

    virtual.start(large_pool(6, keys))
    view = virtual.components.view
    virtual.traffic(12, 12)
    for backend in virtual.backends()[-troubled:]:
        backend.reply = backend.check_reply = reply
    found = []
    for rate in (12, 12, 12, 0, 0, 0):
        virtual.traffic(rate, 7 if rate else 25)
        everything, surveyed = virtual.run(both())
        assert surveyed == everything
        found.append(everything)
    assert any(found)


def test_the_survey_skips_the_working_backends_of_a_pool(
    virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    virtual.start(large_pool(30, "health_check: /health"))
    virtual.backend("10.0.0.7:80").crash()
    virtual.traffic(10, 15)
    visited = []
    monkeypatch.setattr(pool_statuses, "address_of", lambda backend: visited.append(backend.name) or backend.name)
    assert [each.backend for each in virtual.run(virtual.components.view.survey())] == ["10.0.0.7:80"]
    assert visited == ["10.0.0.1:80", "10.0.0.7:80"]
