"""Calls, deadlines and statuses of gRPC."""

import math

import pytest

from balancer import errors
from balancer.config.model import ListenerLimits
from balancer.protocols import grpc
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.response import parse_response_head


def call(kind: str = "application/grpc", timeout: str = "", method: str = "POST") -> grpc.Call | None:
    more = f"grpc-timeout: {timeout}\r\n" if timeout else ""
    raw = f"{method} /a.B/C HTTP/1.1\r\nHost: a\r\nContent-Type: {kind}\r\n{more}\r\n".encode()
    return grpc.call_of(parse_request_head(raw, ListenerLimits()), 100.0)


@pytest.mark.parametrize(
    ("kind", "is_web"),
    [
        ("application/grpc", False),
        ("application/grpc+proto", False),
        ("Application/GRPC; charset=utf-8", False),
        ("application/grpc-web+json", True),
        ("application/grpc-web-text", True),
        ("application/grpcx", None),
        ("application/grpc-webs", None),
        ("text/plain; a=application/grpc", None),
    ],
)
def test_the_content_type_makes_a_call(kind: str, is_web: bool | None) -> None:
    found = call(kind)
    assert (None if found is None else found.is_web) is is_web
    assert call(kind, method="PUT") is None


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2H", 7200), ("3M", 180), ("4S", 4), ("5m", 0.005), ("6u", 6e-6), ("0n", 0), ("100000000u", 100)]
    + [(wrong, math.inf) for wrong in ("5", "5s", "-5S", "1.5S", "S", "9" * 5000 + "S")],
    ids=lambda value: str(value)[:12],
)
def test_the_timeout_of_a_call(text: str, seconds: float) -> None:
    assert call(timeout=text).timeout == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["50m", "7S", "99999999m", "99999999S", "99999999M", "99999999H"])
def test_the_rest_of_a_timeout_has_eight_digits_and_is_never_shorter(text: str) -> None:
    first = call(timeout=text)
    rest = first.timeout_line(100.01).decode().partition(": ")[2]
    assert len(rest) <= 9
    assert (first.timeout - 0.01) * (1 - 1e-9) <= call(timeout=rest).timeout <= first.timeout


def test_a_passed_deadline_is_no_negative_timeout() -> None:
    assert call(timeout="1S").timeout_line(200.0) == b"\r\ngrpc-timeout: 1000n"


def test_only_the_last_tenth_of_a_timeout_is_near_the_deadline() -> None:
    assert [call(timeout="10S").is_due(now) for now in (108.9, 109.1, 111.0)] == [False, True, True]
    assert not call().is_due(1e9)


@pytest.mark.parametrize(
    ("status", "field", "trailers", "code", "counts_as"),
    [
        (200, "", "grpc-status: 0\r\n", 0, 200),
        (200, "", "a: b\r\nGrpc-Status: 5\r\n", 5, 404),
        (200, "grpc-status: 14\r\n", "", 14, 503),
        (200, "grpc-status: 17\r\n", "", 2, 500),
        (200, "grpc-status: -1\r\n", "", 2, 500),
        (200, "x-grpc-status: 0\r\n", "", 2, 500),
        (502, "", "", 14, 502),
        (404, "", "", 12, 404),
    ],
)
def test_a_response_counts_with_its_status(status: int, field: str, trailers: str, code: int, counts_as: int) -> None:
    head, one = parse_response_head(f"HTTP/1.1 {status} \r\n{field}\r\n".encode(), b"POST"), call()
    one.read_head(head, True, trailers.encode())
    assert (one.status, head.status) == (code, counts_as)
    assert head.status_line.startswith(b"HTTP/1.1 %d" % status)


def test_no_own_error_looks_like_a_success_or_a_cancellation() -> None:
    for outcome in errors.OUTCOMES.values():
        assert grpc.own_status(outcome, outcome.status) > (grpc.OK if outcome.status == 499 else grpc.CANCELLED)


def test_a_message_is_percent_encoded() -> None:
    assert grpc.status_lines(8, "100 % ä\r\n") == b"grpc-status: 8\r\ngrpc-message: 100 %25 %C3%A4%0D%0A\r\n"
