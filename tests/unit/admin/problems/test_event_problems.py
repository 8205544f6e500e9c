"""Events become problems, and these problems end."""

from string import Formatter

from balancer.admin.problems.event_problems import _ROWS, EACH_MAX, PAST, event_problems
from balancer.telemetry import events
from balancer.telemetry.recent_events import LoggedEvent, RecentEvents, Value


def logged(time: float, event: str, **fields: Value) -> LoggedEvent:
    return LoggedEvent(time, "warning", event, fields)


def texts(*lines: LoggedEvent, started: float = 0.0, now: float = 100.0, longest: float = 0.0) -> list[str]:
    recent = RecentEvents()
    recent.add(lines)
    return [f"{each.place}: {each.text}" for each in event_problems(recent, started, now, lambda pool: longest)]


def test_each_problem_text_uses_only_fields_of_its_event() -> None:
    for row in _ROWS:
        used = {name for _, name, _, _ in Formatter().parse(row.text) if name} if isinstance(row.text, str) else set()
        assert used | {*row.by} <= {*events.EVENTS[row.event].fields}, row.event


def test_crashes_of_workers_are_reported_for_a_while_but_requested_exits_are_not() -> None:
    ends = [logged(time, events.WORKER_ENDED, worker=1, code=0, signal=11, asked=time == 70) for time in (50, 60, 70)]
    [text] = texts(*ends)
    assert text.startswith("workers: worker 1 crashed or was killed (signal SIGSEGV)")
    assert text.endswith("; 2 such cases in the last 2 minutes")
    assert texts(*ends, now=60 + PAST) == []


def test_a_problem_is_cleared_by_its_recovery_event_or_by_a_new_supervisor() -> None:
    failed = logged(10, events.LOOK_UPS_FAIL, host="{app}", error="timeout")
    assert len(texts(failed)) == 1
    assert texts(failed, logged(20, events.LOOK_UPS_WORK)) == []
    assert texts(failed, started=15) == []


def test_each_flooding_client_is_one_problem_up_to_a_limit() -> None:
    floods = [
        logged(90, events.CLIENT_FLOODS, listener="web", client=f"10.0.0.{n // 2}", per_second=1500, share=0.9)
        for n in range(60)
    ]
    [text] = texts(*floods[:2])
    assert text.startswith("listener web: client 10.0.0.0 floods it: one worker gets 1,500 requests per second")
    assert len(texts(*floods)) == EACH_MAX


def test_a_silent_backend_is_not_reported_as_hanging_if_slow_answers_are_usual() -> None:
    silent = logged(90, events.BACKEND_HANGS, pool="app", backend="a", waiting=7, silent_ms=20_000)
    [text] = texts(silent, longest=2.0)
    assert "it hangs" in text
    assert "long polls" in text
    assert texts(silent, longest=25.0) == []


def test_a_failing_trace_collector_is_a_problem_until_it_recovers() -> None:
    failed = logged(10, events.TRACE_EXPORT_FAILED, collector="http://traces", error="refused")
    assert texts(failed) == ["tracing: the collector http://traces does not accept traces: refused"]
    assert texts(failed, logged(20, events.TRACE_EXPORT_RECOVERED, collector="http://traces")) == []
    lost = [logged(90, events.TRACES_LOST, reason=reason, count=1200) for reason in ("queue_full", "worker_limit")]
    assert texts(*lost) == ["tracing: 1,200 traces were lost, because the collector is away or too slow"]


def test_a_backend_paused_by_retry_after_is_reported_until_shortly_after_the_pause() -> None:
    rest = logged(10, events.BACKEND_RESTS, pool="app", backend="a", status=429, duration_ms=300_000)
    assert texts(rest, now=310) == ["pool app: a: it answered 429 with Retry-After, and was given a rest of 300 s"]
    assert texts(rest, now=400) == []
