"""A body has the same content and the same end, wherever its bytes are split."""

import pytest

from balancer.errors import BAD_RESPONSE_BODY, ProtocolError
from balancer.protocols.http1.body import RequestBody, ResponseBody
from balancer.protocols.http1.message import CHUNKED
from balancer.protocols.http1.response import parse_response_head

CHUNKS = b"2\r\nhe\r\n3\r\nllo\r\n0\r\nX-Sum: 1\r\n\r\n"


def response(fields: bytes) -> ResponseBody:
    return ResponseBody(parse_response_head(b"HTTP/1.1 200 OK\r\n" + fields + b"\r\n", b"GET"))


@pytest.mark.parametrize(("length", "sent", "trailers"), [(5, b"hello", b""), (CHUNKED, CHUNKS, b"X-Sum: 1\r\n")])
def test_a_request_body_ends_before_the_next_request(length: int, sent: bytes, trailers: bytes) -> None:
    for split in range(len(sent)):
        body = RequestBody(length, sent[:split])
        first, used = body.take_first()
        assert (used, body.end) == (split, -1)
        rest, end = body.feed(sent[split:] + b"GET /next")
        assert (first + rest, split + end, body.trailers) == (b"hello", len(sent), trailers)


@pytest.mark.parametrize(
    ("fields", "sent", "trailers"),
    [(b"Content-Length: 5\r\n", b"hello", b""), (b"Transfer-Encoding: chunked\r\n", CHUNKS, b"X-Sum: 1\r\n")],
)
def test_a_response_body_begins_at_its_offset_and_ends_before_further_bytes(
    fields: bytes, sent: bytes, trailers: bytes
) -> None:
    for split in range(len(sent)):
        body = response(fields)
        first, end = body.feed(b"head" + sent[:split], 4)
        assert end == -1
        rest, end = body.feed(sent[split:] + b"more", 0)
        assert (first + rest, split + end, body.trailers) == (b"hello", len(sent), trailers)


def test_a_response_without_framing_has_no_end() -> None:
    body = response(b"")
    assert [body.feed(b"headhello", 4), body.feed(CHUNKS, 0)] == [(b"hello", -1), (CHUNKS, -1)]


def test_an_invalid_chunk_of_a_response_is_the_fault_of_the_backend() -> None:
    with pytest.raises(ProtocolError) as caught:
        response(b"Transfer-Encoding: chunked\r\n").feed(b"xyz\r\n", 0)
    assert caught.value.outcome is BAD_RESPONSE_BODY
