"""The limits of the repair. `tests/property/test_sloppy_heads.py` has the forms that it accepts."""

import pytest

from balancer.config.model import ListenerLimits
from balancer.errors import ProtocolError
from balancer.protocols.http1.framing import ChunkedDecoder
from balancer.protocols.http1.request import RequestParser
from balancer.protocols.http1.response import parse_response_head

PARSER = RequestParser(ListenerLimits(uri_bytes=100))


@pytest.mark.parametrize(
    "raw",
    [
        b"GET /a b HTTP/1.1\nHost: a\n\n",
        b"GET /%\xc3\xa9 HTTP/1.1\nHost: a\n\n",
        b"GET http://a:443/ HTTP/1.1\nHost: a\n\n",
        b"GET http://a:80:80/ HTTP/1.1\nHost: a\n\n",
        b"GET http://a\\b/ HTTP/1.0\n\n",
        b"GET / HTTP/1.1\nHost: a\r\r\n\n",
        b"GET / HTTP/1.1\nHost: a\nA: b\n c\n\n",
        b"GET / HTTP/1.1\nHost: a\n\nGET / HTTP/1.1\r\n\r\n",
        b"PUT / HTTP/1.1\nHost: a\nContent-Length: 05\nContent-Length: 5\n\n",
        b"PUT / HTTP/1.1\nHost: a\nContent-Length: 0 5\n\n",
        b"PUT / HTTP/1.1\nHost: a\nContent-Length: 05\nTransfer-Encoding: chunked\n\n",
        b"PUT / HTTP/1.1\r\nHost: a\nTransfer-Encoding: chunked\r\n\r\n",
        b"PUT / HTTP/1.0\nTransfer-Encoding: chunked\n\n",
    ],
)
def test_a_head_with_two_meanings_is_refused(raw: bytes) -> None:
    with pytest.raises(ProtocolError):
        PARSER.parse(raw)


@pytest.mark.parametrize("start", [b"GET /a  HTTP/1.1", b"GET ws://a/ HTTP/1.1", b"GET / HTTP/1.1\r\na: b\nc: d"])
def test_a_value_of_http2_never_becomes_a_separator(start: bytes) -> None:
    raw = start + b"\r\nhost: a\r\n\r\n"
    assert PARSER.parse(raw).host == b"a"
    with pytest.raises(ProtocolError):
        PARSER.parse_translated(raw)


def test_the_limit_of_a_target_counts_the_received_bytes() -> None:
    assert PARSER.parse(b"GET /%b HTTP/1.0\r\n\r\n" % (b"\xe9" * 99)).target == b"/" + b"%E9" * 99
    with pytest.raises(ProtocolError, match="uri_bytes"):
        PARSER.parse(b"GET /%b HTTP/1.0\r\n\r\n" % (b"\xe9" * 100))


def test_a_repeated_expectation_counts_once() -> None:
    head = PARSER.parse(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n%b\r\n" % (b"Expect: 100-continue\r\n" * 2))
    assert (head.field(b"expect"), head.rare.continues, head.keep_alive) == ([b"100-continue"], True, True)


@pytest.mark.parametrize("value", [b"{6F1C-11}", b"|4bf9.1.", b"Root=1-5;Self=2", b"a" * 255])
def test_the_request_ids_of_other_systems_stay(value: bytes) -> None:
    assert PARSER.parse(b"GET / HTTP/1.0\r\nX-Request-Id: %b\r\n\r\n" % value).request_id == value


def test_each_chunk_of_a_long_body_may_have_a_short_padding() -> None:
    body = b"1       \r\nx\r\n" * 3000 + b"0\r\n\r\n"
    assert ChunkedDecoder().feed(body, 0, []) == len(body)
    with pytest.raises(ProtocolError, match="in one message"):
        ChunkedDecoder().feed(body.replace(b" ", b" " * 20), 0, [])


def test_each_chunk_of_a_long_body_may_have_a_signature() -> None:
    body = b"400;chunk-signature=%b\r\n%b\r\n" % (b"a" * 64, bytes(1024)) * 300 + b"0\r\n\r\n"
    assert ChunkedDecoder().feed(body, 0, []) == len(body)


def test_a_control_byte_never_becomes_the_space_before_a_coding() -> None:
    with pytest.raises(ProtocolError):
        parse_response_head(b"HTTP/1.1 200 OK\r\nTransfer-Encoding:\x0bchunked\r\n\r\n", b"GET")
