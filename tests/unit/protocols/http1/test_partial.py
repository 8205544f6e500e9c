"""Heads that arrive in pieces. The result does not depend on where a head is split."""

import pytest

from balancer import errors
from balancer.protocols.http1.partial import PartialRequest, PartialResponse

LIMIT = 2048
URI = 100


def feed(partial: PartialRequest | PartialResponse, data: bytes, step: int) -> bytes | errors.Outcome | None:
    whole = None
    for start in range(0, len(data), step):
        try:
            whole = partial.add(data[start : start + step])
        except errors.ProtocolError as refusal:
            return refusal.outcome
    return whole


@pytest.mark.parametrize("step", [1, 3, 10_000])
@pytest.mark.parametrize(
    ("data", "outcome"),
    [
        (b"GET /x HTTP/1.1\n", None),
        (b"GET /x HTTP/1.1\r\nA: b\n", None),
        (b"GET /x\n", errors.BAD_REQUEST),
        (b"GET /x\r\n", errors.BAD_REQUEST),
        (b"\x16\x03\x01\x02", errors.BAD_REQUEST),
        (b"GET /" + b"x" * 200, errors.URI_TOO_LONG),
        (b"GET /" + b"x" * 5000, errors.URI_TOO_LONG),
        (b"GET /" + b"x" * 200 + b" HTTP/1.1\r\nA: b", errors.URI_TOO_LONG),
        (b"GET /x HTTP/1.1\r\nA: " + b"b" * 3000, errors.HEAD_TOO_LARGE),
        (b"GET /x HTTP/1.1\r\nA: b", None),
        (b"M" * 500, errors.METHOD_UNKNOWN),
        (b"M" * 500 + b" /x HTTP/1.1\r\nA: b", errors.METHOD_UNKNOWN),
        (b"M" * 20 + b" /x HTTP/1.1\r\nA: b", None),  # the method is checked when the head is complete
        (b"GE", None),
        (b"\r", None),
        (b"GET /x HTTP/9.9\r", None),
    ],
)
def test_an_incomplete_request_head_that_cannot_become_valid_is_refused_at_once(
    data: bytes, outcome: errors.Outcome | None, step: int
) -> None:
    assert feed(PartialRequest(LIMIT, URI), data, step) is outcome


@pytest.mark.parametrize("step", [1, 100, 10_000])
@pytest.mark.parametrize(
    ("partial", "begun", "limit", "outcome"),
    [
        (PartialRequest, b"GET /x HTTP/1.1\r\nA: ", LIMIT, errors.HEAD_TOO_LARGE),
        (PartialRequest, b"GET /", URI + 32, errors.URI_TOO_LONG),
        (PartialRequest, b"", 20, errors.METHOD_UNKNOWN),
        (PartialResponse, b"HTTP/1.1 200 OK\r\nA: ", LIMIT, errors.RESPONSE_HEAD_TOO_LARGE),
    ],
)
def test_an_incomplete_head_is_refused_as_soon_as_it_exceeds_a_limit(
    partial: type, begun: bytes, limit: int, outcome: errors.Outcome, step: int
) -> None:
    """A request line may have 32 bytes besides its target, for the method and the version. A method has at most 20
    bytes.
    """
    limits = (LIMIT, URI) if partial is PartialRequest else (LIMIT,)
    assert feed(partial(*limits), begun.ljust(limit, b"M"), step) is None
    assert feed(partial(*limits), begun.ljust(limit + 1, b"M"), step) is outcome


def test_a_target_and_a_method_may_have_exactly_the_longest_length() -> None:
    for target, outcome in ((URI, None), (URI + 1, errors.URI_TOO_LONG)):
        assert feed(PartialRequest(LIMIT, URI), b"GET /" + b"x" * (target - 1) + b" HTTP/1.1\r\n", 10_000) is outcome
    for method, outcome in ((20, None), (21, errors.METHOD_UNKNOWN)):
        assert feed(PartialRequest(LIMIT, URI), b"M" * method + b" /x HTTP/1.1\r\n", 10_000) is outcome


def test_an_empty_line_before_a_request_is_returned_with_the_request() -> None:
    assert PartialRequest(LIMIT, URI).add(b"\r\nGET /x") == b"\r\nGET /x"


@pytest.mark.parametrize("step", [1, 2, 5])
def test_a_complete_request_is_returned_unchanged(step: int) -> None:
    head = b"GET /x HTTP/1.1\r\nHost: a\r\n\r\n"
    assert feed(PartialRequest(LIMIT, URI), head, step) is not None
    assert feed(PartialRequest(LIMIT, URI), head, 1) == head
    assert feed(PartialRequest(LIMIT, URI), b"\r\n", 1) == b"\r\n"


@pytest.mark.parametrize("step", [1, 3, 10_000])
@pytest.mark.parametrize(
    ("data", "outcome"),
    [
        (b"SSH-2.0", errors.BAD_RESPONSE),
        (b"HTTQ", errors.BAD_RESPONSE),
        (b"HTTP/1.1 200 OK\n", None),
        (b"HTTP/1.1 200 OK\r\nA: " + b"b" * 3000, errors.RESPONSE_HEAD_TOO_LARGE),
        (b"HTTP/1.1 200 OK\r\nA: b\r\n", None),
        (b"HT", None),
    ],
)
def test_an_incomplete_response_head_that_cannot_become_valid_is_refused_at_once(
    data: bytes, outcome: errors.Outcome | None, step: int
) -> None:
    assert feed(PartialResponse(LIMIT), data, step) is outcome


def test_a_complete_response_is_returned_unchanged() -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
    assert feed(PartialResponse(LIMIT), head, 1) == head
