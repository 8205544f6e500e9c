"""The export of traces to collectors that work, fail or refuse."""

import asyncio
import json
from collections.abc import Iterator
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from balancer.config.model import Tracing
from balancer.daemon import trace_export
from balancer.daemon.trace_export import BATCH_MAX, TraceExport
from balancer.telemetry.request_record import Recorded
from tests.support.daemons.scripted import PATIENCE, Origin, ok
from tests.support.monitoring.request_records import TRACE, record
from tests.support.running.polling import until

type Logged = list[tuple[str, dict[str, Any]]]


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> Logged:
    found: Logged = []

    def note(event: str, **fields: Any) -> None:
        found.append((event.removeprefix("tracing."), fields))

    monkeypatch.setattr(trace_export, "log", SimpleNamespace(info=note, warning=note))
    monkeypatch.setattr(trace_export, "PAUSE", 0.001)
    monkeypatch.setattr(trace_export, "LAST_TIMEOUT", PATIENCE)
    return found


@pytest.fixture
def collector() -> Iterator[Origin]:
    with Origin() as made:
        yield made


def export(collector: Origin, answers: list[bytes], count: int, untraced: int = 0) -> list[int]:
    """Export `count` traces until the collector has used its `answers`. Return the sizes of the batches."""
    collector.fallback = lambda talk, _: bool(answers and (answer := answers.pop(0)) and talk.send(answer))

    async def story() -> None:
        traces = TraceExport(Random(1))
        traces.configure(Tracing(collector=f"http://127.0.0.1:{collector.port}/v1/traces"))
        traces.add(Recorded((record(), *[record(trace=TRACE)] * count), untraced=untraced))
        running = asyncio.create_task(traces.run())
        await until(lambda: not answers, PATIENCE)
        await traces.finish()
        running.cancel()

    asyncio.run(story())
    return [len(json.loads(each.body)["resourceSpans"][0]["scopeSpans"][0]["spans"]) for each in collector.requests]


def test_traces_are_sent_in_batches(collector: Origin, logged: Logged) -> None:
    assert export(collector, [ok(b"{}"), ok(b"")], BATCH_MAX + 1) == [BATCH_MAX, 1]
    assert logged == []
    assert collector.requests[0].field("user-agent").startswith("balancer/")


def test_a_warning_of_the_collector_is_logged_once(collector: Origin, logged: Logged) -> None:
    export(collector, [ok(b'{"partialSuccess": {"errorMessage": "old schema"}}')] * 2, BATCH_MAX + 1)
    assert [(event, fields["message"]) for event, fields in logged] == [("collector_warns", "old schema")]


@pytest.mark.parametrize("value", ["600", "Fri, 31 Dec 2100 23:59:59 GMT"])
def test_nothing_is_sent_until_the_time_in_retry_after(collector: Origin, logged: Logged, value: str) -> None:
    assert export(collector, [ok(b"", f"Retry-After: {value}", status="429 Busy")], 3) == [3]
    assert logged[-1] == ("traces_lost", {"reason": "stopped", "count": 3})


def test_the_export_goes_on_after_the_time_in_retry_after(
    collector: Origin, logged: Logged, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trace_export, "RETRY_AFTER_MAX", 0.02)
    assert export(collector, [ok(b"", "Retry-After: 99999", status="503 Busy"), ok(b"{}")], 3) == [3, 3]


def test_a_batch_is_sent_again_until_the_collector_is_back(collector: Origin, logged: Logged) -> None:
    assert export(collector, [ok(b"<html>", status="503 Busy"), b"", ok(b"{}")], 3) == [3, 3, 3]
    assert [event for event, _ in logged] == ["export_failed", "export_recovered"]


@pytest.mark.parametrize(
    ("answer", "lost"),
    [
        (ok(b'{"message": "too old"}', status="400 Bad"), 3),
        (ok(b"\n<!DOCTYPE html><title>Log in</title>", "Content-Type: text/html"), 3),
        (ok(b'{"partialSuccess": {"rejectedSpans": "2", "errorMessage": "too old"}}'), 2),
    ],
)
def test_refused_traces_are_counted_and_not_repeated(
    collector: Origin, logged: Logged, answer: bytes, lost: int
) -> None:
    assert export(collector, [answer], 3) == [3]
    assert ("web page" if b"html" in answer else "too old") in logged[0][1]["error"]
    assert logged[1:] == [("traces_lost", {"reason": "refused", "count": lost})]


def test_each_lost_trace_is_counted(collector: Origin, logged: Logged, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trace_export, "QUEUE_MAX", 5)
    export(collector, [b""], 8, untraced=2)
    lost = {fields["reason"]: fields["count"] for event, fields in logged if event == "traces_lost"}
    assert lost == {"worker_limit": 2, "queue_full": 3, "stopped": 5}
