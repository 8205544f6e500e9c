"""The recent events stay small, and frequent events do not push out rare ones."""

import io

import msgspec
import pytest

from balancer.telemetry import events, logs
from balancer.telemetry.recent_events import (
    EACH_MAX,
    ITEMS_MAX,
    TEXT_MAX,
    LoggedEvent,
    RecentEvents,
    newest_of_each_kind,
    short_fields,
)


def at(time: float, kind: str) -> LoggedEvent:
    return LoggedEvent(time, "info", kind, {})


def test_frequent_events_do_not_push_out_a_rare_one() -> None:
    recent = RecentEvents()
    recent.add([at(1, "reload"), *(at(time, "ejection") for time in range(2, 10 * EACH_MAX))])
    kept = recent.since(0)
    assert (len(kept), kept[0], kept[-1]) == (EACH_MAX + 1, at(1, "reload"), at(10 * EACH_MAX - 1, "ejection"))
    assert newest_of_each_kind(kept, 3) == [kept[0], *kept[-2:]]


def ejected(time: float, backend: str) -> LoggedEvent:
    return LoggedEvent(time, "warning", "ejection", {"pool": "app", "backend": backend})


def test_repeats_of_one_backend_do_not_push_out_another_and_stay_counted() -> None:
    recent = RecentEvents()
    recent.add([ejected(1, "other"), *(ejected(time, "dead") for time in range(2, 1002))])
    other, *dead = recent.since(0)
    assert (other, len(dead)) == (ejected(1, "other"), EACH_MAX - 1)
    assert (dead[0].began, sum(each.count for each in dead)) == (2, 1000)


def test_the_oldest_subjects_make_room_if_nothing_repeats_or_they_are_too_old_to_be_shown() -> None:
    recent = RecentEvents()
    recent.add(ejected(time, str(time)) for time in range(1, 301))
    assert [each.time for each in recent.since(0)] == list(range(301 - EACH_MAX, 301))
    recent.add(ejected(time, "dead") for time in range(5000, 5010))
    assert (len(recent.since(0)), len(recent.since(300))) == (EACH_MAX, 10)


def test_events_are_selected_by_time_and_kind_and_sorted_by_time() -> None:
    recent = RecentEvents()
    recent.add([at(4, "a"), at(3, "b"), at(2, "a"), at(1, "a")])
    assert recent.since(1) == [at(2, "a"), at(3, "b"), at(4, "a")]
    assert recent.since(1, "b", "unknown") == [at(3, "b")]


def test_events_are_taken_only_once() -> None:
    recent = RecentEvents()
    recent.add([at(1, "a"), at(2, "b")])
    assert (recent.take(), recent.take()) == ([at(1, "a"), at(2, "b")], [])


def test_fields_of_any_type_are_shortened_and_can_be_serialised() -> None:
    given = {"long": "x" * 10_000, "many": list(range(25)), "file": "a\udcff", "huge": 2**70, "none": None, "n": 3}
    fields = short_fields(given)
    assert fields == {
        "long": "x" * TEXT_MAX + "...",
        "many": [*map(str, range(ITEMS_MAX)), "and 15 more"],
        "file": "a\\udcff",
        "huge": str(2**70),
        "none": None,
        "n": 3,
    }
    logged = LoggedEvent(1.0, "info", "a", fields)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(logged), type=LoggedEvent) == logged


@pytest.mark.parametrize("target", ["/up?token=secret", "/up;session=secret?a"])
def test_a_target_loses_the_parts_that_can_be_secret(target: str) -> None:
    assert short_fields({"target": target}) == {"target": "/up"}


def test_the_log_level_hides_no_event_from_the_api(monkeypatch: pytest.MonkeyPatch) -> None:
    recent, stream = RecentEvents(), io.StringIO()
    monkeypatch.setattr(logs, "RECENT", recent)
    monkeypatch.setattr(logs.logging, "basicConfig", lambda **_: None)
    logs.configure("error", "json", stream)
    logs.get_logger().info(events.WORKER_READY, pid=7)
    logs.get_logger().debug(events.WORKER_STARTED, pid=7)
    logs.set_level("info")
    assert stream.getvalue() == ""
    assert [(each.level, each.event, each.fields) for each in recent.take()] == [
        ("info", events.WORKER_READY, {"pid": 7})
    ]


def test_a_mapping_in_a_field_is_not_shown_in_python_notation() -> None:
    assert short_fields({"parts": {"data_path": False, "http2": True}}) == {"parts": "data_path:false,http2:true"}
