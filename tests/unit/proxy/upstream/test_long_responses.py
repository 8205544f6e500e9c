"""Which unfinished responses are streams, and which are slow."""

import pytest

from balancer.protocols.http1.response import parse_response_head
from balancer.proxy.upstream.long_responses import LASTING, SMALL_BYTES, is_long

PAGE, JSON = "Content-Type: text/html; charset=utf-8", "Content-Type: application/json"


@pytest.mark.parametrize(
    ("field", "seconds", "sent", "sent_before", "expected"),
    [
        (JSON, 1, 300, -1, False),
        (JSON, 9, 300, 300, False),
        (JSON, 2, 310, 300, True),
        (JSON, LASTING, 300, 300, True),
        (PAGE, 2, 310, 300, False),
        (PAGE, LASTING, 300, 300, False),
        (PAGE, LASTING, 310, 300, True),
        (PAGE, 1, SMALL_BYTES + 1, -1, True),
        (f"Content-Length: {SMALL_BYTES + 1}", 1, 300, -1, True),
    ],
)
def test_a_body_is_a_stream_if_it_is_large_flows_or_lasts(
    field: str, seconds: float, sent: int, sent_before: int, expected: bool
) -> None:
    head = parse_response_head(f"HTTP/1.1 200 OK\r\n{field}\r\n\r\n".encode(), b"GET")
    assert is_long(head, seconds, sent, sent_before) is expected
