"""The lines of the access log. The Python function and the compiled function must return the same line."""

import json
import re
from datetime import UTC, datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from balancer.errors import OUTCOMES
from balancer.telemetry import access_line
from balancer.telemetry.access_line import ENDINGS, escape, format_line, format_line_twin, head_of
from balancer.telemetry.log_writer import PIPE_BYTES
from tests.support.real_parts.programs import in_ci
from tests.support.running.rows import failing

HEAD = head_of("web", "everything", "api")
NAMES = [
    "v", "time", "id", "client", "listener", "route", "pool", "backend", "attempts", "method", "target", "status",
    "ended_by", "phase", "reason", "bytes_in", "bytes_out", "connect_ms", "first_byte_ms", "total_ms",
]  # fmt: skip


def line_of(
    *,
    now: float = 1795262400.25,
    request_id: bytes = b"id-1",
    method: bytes = b"GET",
    target: bytes = b"/a?b=c",
    times: tuple[float, float, float] = (0.0012, 0.0123, 1.5),
    sizes: tuple[int, int] = (100, 20_000),
    status: int = 200,
    reason: str = "ok",
) -> bytes:
    """Return the line for a request. Both functions must return the same line."""
    what = (request_id, b"192.0.2.1", HEAD, escape("b1"), 1, method, target, status, ENDINGS[reason], *sizes, *times)
    line = format_line(now, *what)
    assert line == format_line_twin(now, *what)
    return line


def test_a_line_is_one_json_object_with_the_fields_in_their_order() -> None:
    line = line_of()
    assert line.endswith(b"}\n")
    fields = json.loads(line)
    assert list(fields) == NAMES
    assert fields == {
        "v": 1,
        "time": datetime.fromtimestamp(1795262400.25, UTC).strftime("%Y-%m-%dT%H:%M:%S.250Z"),
        "id": "id-1",
        "client": "192.0.2.1",
        "listener": "web",
        "route": "everything",
        "pool": "api",
        "backend": "b1",
        "attempts": 1,
        "method": "GET",
        "target": "/a?b=c",
        "status": 200,
        "ended_by": "-",
        "phase": "done",
        "reason": "ok",
        "bytes_in": 100,
        "bytes_out": 20_000,
        "connect_ms": 1.2,
        "first_byte_ms": 12.3,
        "total_ms": 1500.0,
    }


def test_the_line_has_the_reason_and_source_and_phase_of_each_outcome() -> None:
    def check(reason: str) -> None:
        fields = json.loads(line_of(reason=reason))
        outcome = OUTCOMES[reason]
        assert (fields["ended_by"], fields["phase"], fields["reason"]) == (outcome.source, outcome.phase, reason)

    assert failing(check, sorted(OUTCOMES)) == []


def test_a_step_that_was_not_reached_has_the_time_null() -> None:
    fields = json.loads(line_of(times=(-1.0, -1.0, 0.0)))
    assert (fields["connect_ms"], fields["first_byte_ms"], fields["total_ms"]) == (None, None, 0)


@given(st.floats(0, 4000), st.floats(0, 4000), st.integers(0, 2**45), st.integers(0, 999))
@example(0.04094, 0.04095, 4095, 0)
@example(0.04096, 0.041, 4096, 999)
def test_small_and_large_numbers_are_written_correctly(first_byte: float, total: float, size: int, status: int) -> None:
    fields = json.loads(line_of(times=(first_byte, first_byte, total), sizes=(size, size), status=status))
    assert (fields["bytes_in"], fields["bytes_out"], fields["status"]) == (size, size, status)
    assert fields["connect_ms"] == pytest.approx(first_byte * 1000, abs=0.0101)
    assert fields["first_byte_ms"] == pytest.approx(first_byte * 1000, abs=0.0101)
    assert fields["total_ms"] == pytest.approx(total * 1000, abs=0.0101)


@given(st.floats(0, 4e9))
def test_the_time_is_in_utc_with_milliseconds(now: float) -> None:
    text = json.loads(line_of(now=now))["time"]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", text)
    assert datetime.fromisoformat(text).timestamp() == pytest.approx(now, abs=0.0011)


@given(st.binary(max_size=60), st.binary(max_size=30), st.binary(max_size=6))
@example(b'a"b', b"c\\d", b"\x7f")
@example(b"\n", b"\r\n", b"\x00")
def test_text_of_a_client_stays_in_its_field_and_line(target: bytes, request_id: bytes, method: bytes) -> None:
    line = line_of(target=target, request_id=request_id, method=method)
    assert re.fullmatch(rb"[ -~]+\n", line)
    fields = json.loads(line)
    assert list(fields) == NAMES
    assert fields["target"] == target.decode("utf-8", "backslashreplace")
    assert fields["id"] == request_id.decode("utf-8", "backslashreplace")
    assert fields["method"] == method.decode("utf-8", "backslashreplace")


@pytest.mark.parametrize("target", [b"/" + b"a" * 60_000, b"\x00" * 60_000, "/é🙂".encode() * 20_000])
def test_a_line_fits_into_one_write_to_a_pipe_for_client_text_of_any_length(target: bytes) -> None:
    line = line_of(target=target, request_id=target, method=target)
    assert len(line) <= PIPE_BYTES
    fields = json.loads(line)
    assert fields["target"].endswith("...")
    assert fields["id"].endswith("...")


@given(st.text(max_size=40), st.integers(6, 100))
def test_escaped_text_is_valid_inside_a_json_string_and_respects_the_length_limit(text: str, limit: int) -> None:
    escaped = escape(text, limit)
    assert len(escaped) <= limit
    read_back = json.loads(b'"' + escaped + b'"')
    assert read_back == text or text.startswith(read_back.removesuffix("..."))


def test_ci_runs_the_compiled_function() -> None:
    """Without a compiler, an installation succeeds without a message. In CI, the compiled function would then not be
    tested.
    """
    assert access_line.COMPILED or not in_ci(), "not built: install a C compiler and Python's headers"


some_bytes = st.one_of(
    st.binary(max_size=60), st.just(b"a" * 2049), st.just(b"b" * 5000), st.from_regex(rb"[!#-Z]{0,9}")
)
seconds = st.one_of(st.floats(-1, 0.05), st.floats(-1, 1e12), st.just(0.04095))


@given(
    st.one_of(st.floats(0, 4e9), st.floats(0, 2.5e11)),
    st.tuples(*[some_bytes] * 7),
    st.tuples(st.integers(0, 4095), st.integers(0, 4095), st.integers(0, 2**70), st.integers(0, 2**70)),
    st.tuples(*[seconds] * 3),
)
def test_both_functions_return_the_same_line_for_any_input(
    now: float, texts: tuple[bytes, ...], numbers: tuple[int, ...], times: tuple[float, ...]
) -> None:
    request_id, client, head, backend, method, target, ending = texts
    attempts, status, *sizes = numbers
    what = (now, request_id, client, head, backend, attempts, method, target, status, ending, *sizes, *times)
    assert format_line(*what) == format_line_twin(*what)  # type: ignore[arg-type]


@pytest.mark.parametrize("wrong", [(), (1,), (0.0, *[b""] * 14), (0.0, *[0] * 14)])
def test_both_functions_refuse_wrong_arguments(wrong: tuple[object, ...]) -> None:
    for form in (format_line, format_line_twin):
        with pytest.raises(TypeError):
            form(*wrong)  # type: ignore[arg-type]
