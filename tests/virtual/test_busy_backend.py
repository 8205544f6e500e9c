"""A backend that is too busy for its health checks, but answers requests."""

from typing import Any

import pytest

from balancer.balancing.overload.busy_pool import BusyPool
from tests.support.running.tiers import others_in_ci
from tests.support.virtual.backends import HOLD, SILENT, Reply
from tests.support.virtual.daemon import Call, VirtualDaemon
from tests.support.virtual.site import Site


@pytest.mark.parametrize("workers", others_in_ci([1, 2]))
def test_the_only_backend_stays_in_use_if_it_answers_but_its_checks_time_out(
    virtual: VirtualDaemon, workers: int
) -> None:
    virtual.start(f"workers: {workers}\npools: {{app: {{backends: [10.0.0.1:80], health_check: /healthz}}}}")
    virtual.traffic(2, 2)
    virtual.backends()[0].check_reply = SILENT
    assert {call.status for call in virtual.traffic(2, 40)} == {200}
    assert [each["evidence"] for each in virtual.events("pool.panic_began")] == ["0 of 1 usable, 1 busy"]
    assert [each["kind"] for each in virtual.admin("/api/v1/status")["problems"]] == ["pool_panic"]
    assert problems(virtual)[0]["remedy"].startswith("If it is overloaded, set its `max_connections`")


CHECK = "health_check: /healthz"
CAPACITY = 4  # requests per second


def small_site(virtual: VirtualDaemon, pool: str = "", **options: Any) -> Site:
    site = Site(virtual, 2, f"{CHECK}, {pool}", **options)
    for backend in site.backends:
        backend.capacity, backend.checks_wait = 1, True
        backend.reply = lambda asked: Reply(after=0.5) if asked.target == "/" else HOLD
    virtual.traffic(2, 5)
    return site


def crowd(virtual: VirtualDaemon, seconds: float, *fields: str, patience: float = 10) -> list[Call]:
    """Send three times the capacity."""
    calls = []
    for _ in range(round(3 * CAPACITY * seconds)):
        calls.append(virtual.begin("/", *fields))
        virtual.loop.call_later(patience, calls[-1].leave)
        virtual.advance(1 / (3 * CAPACITY))
    return calls


def problems(virtual: VirtualDaemon) -> list[dict[str, Any]]:
    return list(virtual.admin("/api/v1/status")["problems"])


@pytest.mark.parametrize("workers", others_in_ci([2, 1]))
def test_an_overloaded_pool_serves_fresh_requests_at_its_capacity(virtual: VirtualDaemon, workers: int) -> None:
    site = small_site(virtual, workers=workers)
    crowd(virtual, 60)
    site.reload(2, f"{CHECK}, queue_max: 500", workers=workers)
    calls = crowd(virtual, 10)
    crowd(virtual, 6)
    assert not virtual.log(status=503, reason="queue_timeout")
    times = [call.seconds or 0 for call in calls if call.status == 200]
    assert len(times) >= 0.9 * 10 * CAPACITY
    assert max(times) < 5
    virtual.traffic(1, 25)
    assert len(virtual.events("pool.overload_ended")) == len(virtual.events("pool.overload_began")) == 1
    assert max(each["missing_backends"] for each in virtual.events("pool.overload_measured")) <= 6  # 4 are missing
    virtual.traffic(100, 0.5, "/held")
    assert sum(len(backend.held) for backend in site.backends) == 50


def test_the_status_names_the_overload_and_streams_pass_the_windows(virtual: VirtualDaemon) -> None:
    site = small_site(virtual)
    poll = virtual.begin("/poll")
    virtual.traffic(2, 20)
    next(backend for backend in site.backends if backend.held).take().answer()
    assert poll.wait().status == 200
    crowd(virtual, 30, patience=60)
    problem, *others = problems(virtual)
    assert (problem["kind"], others) == ("pool_overloaded", [])
    assert problem["remedy"].startswith("Set `max_connections`")
    for _ in range(10):
        virtual.begin("/poll")
        virtual.begin("/events", "Accept: text/event-stream")
        virtual.begin("/socket", "Connection: Upgrade", "Upgrade: websocket")
    assert sum(len(backend.held) for backend in site.backends) == 30
    assert virtual.metric("balancer_queue_length") > 0
    site.reload(2, f"{CHECK}, adaptive_concurrency: false")
    assert virtual.metric("balancer_queue_length") == 0


@pytest.mark.ci
@pytest.mark.parametrize(
    ("pool", "each"),
    [
        ("queue_timeout: off", ""),
        ("panic_threshold: off", ""),
        ("adaptive_concurrency: false", ""),
        ("", "max_connections: 999"),
    ],
)
def test_written_settings_keep_their_meaning(virtual: VirtualDaemon, pool: str, each: str) -> None:
    small_site(virtual, pool, each=each)
    crowd(virtual, 20, patience=60)
    assert virtual.events("backend.became_unhealthy")
    assert not virtual.events("pool.overload_began")
    assert not virtual.log(reason="queue_timeout") + virtual.log(reason="pool_full")


def test_a_slow_site_survives_a_quiet_time_but_not_a_freeze(virtual: VirtualDaemon) -> None:
    [only] = Site(virtual, 1, CHECK).backends
    only.reply = only.check_reply = Reply(after=3)
    virtual.traffic(1, 20)
    virtual.advance(30)
    assert virtual.ask().status == 200
    only.reply = SILENT
    virtual.traffic(1, 15)
    assert virtual.ask().status == 503


def test_a_pool_without_requests_keeps_no_windows(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    [only] = Site(virtual, 1, CHECK).backends
    only.reply = only.check_reply = Reply(after=3)
    virtual.traffic(1, 15)
    virtual.advance(45)
    looks: list[object] = []
    monkeypatch.setattr(BusyPool, "look", lambda pool, *_, **__: looks.append(pool))
    virtual.advance(10)
    assert not looks
    virtual.ask()
    assert looks


@pytest.mark.ci
def test_a_backup_serves_the_excess_without_being_flooded(virtual: VirtualDaemon) -> None:
    small_site(virtual, backup=True)
    crowd(virtual, 90)
    calls = crowd(virtual, 15)
    crowd(virtual, 10)
    assert sum(call.status == 200 for call in calls) >= 0.85 * 15 * CAPACITY


@pytest.mark.ci
def test_a_backend_that_serves_only_its_sessions_has_a_window(virtual: VirtualDaemon) -> None:
    small_site(virtual, "sticky: cookie")
    cookie = f"Cookie: {virtual.ask().field('set-cookie').partition(';')[0]}"
    virtual.traffic(3, 60, "/", cookie)
    calls = virtual.traffic(3, 5, "/", cookie)
    assert virtual.metric("balancer_queue_length") > 0
    assert {call.wait().status for call in calls} == {200}


@pytest.mark.ci
@pytest.mark.parametrize(("factor", "seconds", "workers"), [(2.5, 15, 2), (1.5, 65, 1)])
def test_patient_clients_wait_out_a_burst(virtual, workers, factor, seconds):
    small_site(virtual, workers=workers)
    calls = virtual.traffic(factor * CAPACITY, seconds)
    longest = (factor - 1) * seconds + 5 * workers  # by chance, one worker gets more of the backlog
    virtual.traffic(CAPACITY / 2, longest)
    assert virtual.events("pool.overload_began")
    assert {call.status for call in calls} == {200}
    assert max(call.seconds for call in calls) < longest


@pytest.mark.ci
@pytest.mark.parametrize("workers", [1, 2])
def test_a_lasting_overload_of_patient_clients_delays_only_its_excess(virtual, workers):
    small_site(virtual, workers=workers)
    virtual.traffic(1.4 * CAPACITY, 115)
    during = virtual.traffic(1.4 * CAPACITY, 15)
    after = virtual.traffic(CAPACITY / 2, 10)
    virtual.advance(15)
    assert sum(call.done and call.status == 200 and call.seconds < 15 for call in during) >= 0.75 * CAPACITY * 15
    assert all(call.done and call.status == 200 and call.seconds < 15 for call in after)


@pytest.mark.ci
@pytest.mark.parametrize(("pool", "seconds"), [("timeouts: {first_byte: 15s}", 15), ("queue_timeout: 5s", 5)])
def test_a_held_request_waits_for_first_byte_or_a_written_queue_timeout(virtual, pool, seconds):
    small_site(virtual, pool)
    virtual.traffic(1.5 * CAPACITY, 20)
    calls = virtual.traffic(100, 1)
    virtual.advance(seconds + 1)
    waits = [call.seconds for call in calls if call.done and call.status == 503]
    assert waits
    assert waits == pytest.approx([seconds] * len(waits), abs=0.1)


@pytest.mark.ci
@pytest.mark.parametrize("has_fallback", [False, True])
def test_held_requests_outlast_a_silence_of_all_backends_or_use_their_fallback(virtual, has_fallback):
    virtual.start(f"""
        routes: [{{pool: app, {"fallback: spare" * has_fallback}}}]
        pools: {{app: {{backends: [10.0.0.1:80], {CHECK}}}, spare: {{backends: [10.0.0.2:80]}}}}
    """)
    [only] = virtual.backends("app")
    only.capacity, only.checks_wait = 1, True
    only.reply = lambda asked: Reply(after=15 if asked.target == "/stall" else 0.5)
    virtual.traffic(4, 12)
    virtual.begin("/stall")
    calls = virtual.traffic(10, 3)
    assert virtual.metric("balancer_queue_length") > 0
    virtual.until(lambda: virtual.events("pool.went_down"), within=60)
    virtual.advance(0.5)
    assert bool(virtual.metric("balancer_queue_length")) != has_fallback
    new = virtual.begin("/")
    virtual.advance(3.5)  # it may wait for a restart
    assert (new.done, new.status) == (True, 200 if has_fallback else 503)
    assert {call.wait().status for call in calls} == {200}


@pytest.mark.ci
@pytest.mark.parametrize(("pool", "longest"), [("", 1200), ("queue_max: 1000", 1000)])
def test_only_a_written_queue_max_refuses_a_large_burst(virtual, pool, longest):
    small_site(virtual, pool)
    virtual.traffic(2 * CAPACITY, 20)
    virtual.traffic(1200, 1)
    assert longest - 5 <= virtual.metric("balancer_queue_length") <= longest + 100
    assert bool(virtual.log(reason="pool_full")) == bool(pool)


@pytest.mark.ci
def test_backends_with_a_hanging_health_page_get_all_that_they_can_answer(virtual):
    site = Site(virtual, 2, CHECK, workers=2)
    virtual.traffic(2, 5)
    for backend in site.backends:
        backend.check_reply = SILENT
        backend.reply = Reply(after=4)
    virtual.traffic(5, 10)
    rising = virtual.traffic(14, 30)
    later = virtual.traffic(14, 5)
    virtual.advance(5)
    assert {call.status for call in rising + later} == {200}
    assert max(call.seconds for call in later) < 4.1
