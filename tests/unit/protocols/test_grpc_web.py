"""The translation between gRPC-Web and gRPC, with reads that end anywhere."""

from base64 import b64decode, b64encode
from itertools import accumulate, pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.model import ListenerLimits
from balancer.errors import BAD_GRPC_WEB, ProtocolError
from balancer.protocols.grpc_web import Base64Decoder, WebResponse, grpc_fields, is_grpc
from balancer.protocols.http1.forwarding import response_head
from balancer.protocols.http1.message import ResponseHead
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.response import parse_response_head

BINARY, TEXT = "Content-Type: application/grpc-web+proto", "Content-Type: application/grpc-web-text"
CUTS = st.lists(st.integers(0, 200), max_size=12)


def response_to(*fields: str, head: str = "a: 1") -> WebResponse:
    raw = "\r\n".join(("POST /a.B/C HTTP/1.1", "Host: a", *fields, "", "")).encode()
    return WebResponse(parse_request_head(raw, ListenerLimits()), head_with(head))


def head_with(*fields: str) -> ResponseHead:
    return parse_response_head("\r\n".join(("HTTP/1.1 200 OK", "date: x", *fields, "", "")).encode(), b"POST")


def parts_of(data: bytes, cuts: list[int]) -> list[bytes]:
    return [data[start:end] for start, end in pairwise([0, *sorted(min(cut, len(data)) for cut in cuts), len(data)])]


def decoded(parts: list[bytes]) -> bytes:
    decoder = Base64Decoder()
    return b"".join(decoder.decode(part, number == len(parts)) for number, part in enumerate(parts, 1))


def by_groups(text: bytes) -> bytes:
    return b"".join(b64decode(text[at : at + 4], validate=True) for at in range(0, len(text), 4))


# Requests.


@pytest.mark.parametrize(
    ("web", "grpc", "is_text"),
    [
        (b"application/grpc-web", b"application/grpc", False),
        (b"application/grpc-web+proto", b"application/grpc+proto", False),
        (b"Application/GRPC-Web+json; charset=utf-8", b"application/grpc+json; charset=utf-8", False),
        (b"application/grpc-web-text", b"application/grpc", True),
        (b"application/grpc-web-text+proto", b"application/grpc+proto", True),
    ],
)
@pytest.mark.parametrize("after", [b"", b"\r\nA: 1"])
def test_a_request_gets_the_type_of_grpc_and_no_length(web: bytes, grpc: bytes, is_text: bool, after: bytes) -> None:
    lines, decoder = grpc_fields(b"\r\nHost: a\r\nContent-Length: 8\r\nContent-Type: " + web + after)
    assert lines == b"\r\nHost: a\r\ncontent-type: " + grpc + after
    assert (decoder is not None) == is_text


@pytest.mark.parametrize("line", [b"Content-Type: application/grpc-webby", b"X-Content-Type: application/grpc-web"])
def test_other_types_stay(line: bytes) -> None:
    lines = b"\r\nContent-Length: 8\r\n" + line
    assert grpc_fields(lines) == (lines, None)


@given(st.lists(st.binary(max_size=30), max_size=6), CUTS, st.sampled_from([b"", b"\n", b"\r\n"]))
def test_base64_may_have_padding_in_the_middle(flushed: list[bytes], cuts: list[int], line_end: bytes) -> None:
    text = b"".join(b64encode(each) + line_end for each in flushed)
    assert decoded(parts_of(text, cuts)) == b"".join(flushed)


def test_complete_groups_are_decoded_at_once() -> None:
    decoder = Base64Decoder()
    assert [decoder.decode(part, False) for part in (b"YWJjZ", b"A=", b"=")] == [b"abc", b"", b"d"]


@pytest.mark.parametrize(
    "text", [b"\0\0\0\0\3abc", b"YW J", b"YW-_", b"====", b"Y===", b"YQ=j", b"=YWJ", b"YWJj====", b"YQ", b"YWJjZ"]
)
def test_invalid_base64_is_refused_wherever_the_reads_end(text: bytes) -> None:
    for cut in range(len(text) + 1):
        with pytest.raises(ProtocolError) as caught:
            decoded(parts_of(text, [cut]))
        assert caught.value.outcome is BAD_GRPC_WEB


@given(st.text("AQ==/!", max_size=12).map(str.encode), CUTS)
def test_the_result_does_not_depend_on_the_reads(text: bytes, cuts: list[int]) -> None:
    def result(parts: list[bytes]) -> bytes | None:
        try:
            return decoded(parts)
        except ProtocolError:
            return None

    whole = result([text])
    assert result(parts_of(text, [cut % 13 for cut in cuts])) == whole
    assert whole is None or whole == by_groups(text)


# Responses.


@pytest.mark.parametrize(
    ("asked", "grpc", "web"),
    [
        ((BINARY,), "application/grpc", "application/grpc-web"),
        ((BINARY, "Accept: */*"), "application/grpc+json", "application/grpc-web+json"),
        ((TEXT,), "application/grpc+proto", "application/grpc-web-text+proto"),
        ((BINARY, "Accept: application/grpc-web-text"), "application/grpc", "application/grpc-web-text"),
    ],
)
def test_a_response_gets_the_type_of_grpc_web_and_no_stale_length(asked: tuple[str, ...], grpc: str, web: str) -> None:
    head = head_with(f"content-type: {grpc}", "content-length: 5", "a: 1")
    assert is_grpc(head)
    for length, line in ((-1, "Transfer-Encoding: chunked"), (0, "Content-Length: 0"), (40, "Content-Length: 40")):
        sent = response_head(response_to(*asked).head(head, length), 1, False, b"", None)
        assert sent.decode().split("\r\n")[1:-2] == ["date: x", f"content-type: {web}", "a: 1", line]


@pytest.mark.parametrize("line", ["content-type: text/html", "content-type: application/grpc-web", "a: 1"])
def test_other_responses_are_not_translated(line: str) -> None:
    assert not is_grpc(head_with(line))


@given(st.lists(st.binary(max_size=30), max_size=6), CUTS, st.booleans())
def test_each_part_passes_at_once_and_the_borders_are_known(contents: list[bytes], cuts: list[int], text: bool) -> None:
    messages = [b"\0" + len(each).to_bytes(4, "big") + each for each in contents]
    borders = set(accumulate(map(len, messages), initial=0))
    response, passed = response_to(TEXT if text else BINARY), 0
    for part in parts_of(b"".join(messages), cuts):
        assert response.body(part) == (b64encode(part) if text else part)
        passed += len(part)
        assert response.is_between_messages == (passed in borders)


def test_trailers_become_a_message() -> None:
    message = b"\x80\0\0\0\x16grpc-status: 0\r\na: 1\r\n"
    assert response_to(BINARY).trailers(message[5:]) == message
    assert response_to(TEXT).trailers(message[5:]) == b64encode(message)


def test_trailers_only_gets_no_message() -> None:
    assert response_to(TEXT, head="grpc-status: 5").trailers(b"") == b""


@pytest.mark.parametrize("lines", [b"", b"x-grpc-status: 0\r\n"])
def test_a_response_without_a_status_is_no_success(lines: bytes) -> None:
    assert response_to(BINARY).trailers(lines)[5:].startswith(lines + b"grpc-status: 2\r\ngrpc-message: balancer: ")
