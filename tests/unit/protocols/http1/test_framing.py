"""Chunked bodies: how they are read and written, and which ones are refused."""

import pytest

from balancer.errors import BAD_BODY, ProtocolError
from balancer.protocols.http1.framing import LAST_CHUNK, ChunkedDecoder, encode_chunk, forwardable_trailers, last_chunk
from tests.support.running.rows import failing


def read(wire: bytes) -> tuple[int, bytes, bytes]:
    """Feed `wire` to a new decoder. Return the offset, the payload and the trailers."""
    decoder = ChunkedDecoder()
    out: list[bytes] = []
    return decoder.feed(wire, 0, out), b"".join(out), decoder.trailers


def refusal(wire: bytes) -> str:
    with pytest.raises(ProtocolError) as caught:
        read(wire)
    assert caught.value.outcome is BAD_BODY
    return caught.value.detail


@pytest.mark.parametrize(
    ("wire", "payload", "trailers"),
    [
        (b"0\r\n\r\n", b"", b""),
        (b"5\r\nhello\r\n0\r\n\r\n", b"hello", b""),
        (b"a\r\n0123456789\r\nA\r\n0123456789\r\n0\r\n\r\n", b"0123456789" * 2, b""),
        (b"0000000000000005\r\nhello\r\n0000000000000000\r\n\r\n", b"hello", b""),
        (b"5;a\r\nhello\r\n0;b=c\r\n\r\n", b"hello", b""),
        (b'5;a=b;c="d; e\\"\t\\\\\xe9";f\r\nhello\r\n0\r\n\r\n', b"hello", b""),
        (b'5;a=""\r\nhello\r\n0\r\n\r\n', b"hello", b""),
        (b"5 \t; a\r\nhello\r\n0 ;b\r\n\r\n", b"hello", b""),
        (b'5;a = b ; c\t=\t"d" ;e ;f\r\nhello\r\n0\r\n\r\n', b"hello", b""),
        (b"2\r\n\r\n\r\n2\r\n0\r\r\n0\r\n\r\n", b"\r\n0\r", b""),
        (b"0\r\nA:b\r\nc-D: \t e\xe9 \r\nEmpty:\r\n\r\n", b"", b"A:b\r\nc-D: \t e\xe9 \r\nEmpty:\r\n"),
    ],
)
def test_no_byte_after_the_end_of_a_body_is_read(wire: bytes, payload: bytes, trailers: bytes) -> None:
    assert read(wire) == (len(wire), payload, trailers)
    assert read(wire + b"GET / HTTP/1.1\r\n\r\n") == (len(wire), payload, trailers)
    assert read(wire[:-1])[0] == -1


WHOLE = b'3;a="b"\r\nabc\r\n1b\r\n' + b"x" * 27 + b"\r\n2\r\nyz\r\n0;c\r\nA: b\r\nC:\r\n\r\n"


def test_a_body_is_read_correctly_however_it_is_split() -> None:
    end = len(WHOLE)
    in_two = [[cut, end] for cut in range(1, end)]
    in_many = [[*range(step, end, step), end] for step in range(1, 12)]
    for cuts in in_two + in_many:
        decoder = ChunkedDecoder()
        out: list[bytes] = []
        start = 0
        for cut in cuts:
            behind = decoder.feed(b"before" + WHOLE[start:cut], 6, out)
            assert behind == (6 + cut - start if cut == end else -1), cuts
            start = cut
        assert (b"".join(out), decoder.trailers) == (b"abc" + b"x" * 27 + b"yz", b"A: b\r\nC:\r\n"), cuts


def test_the_decoder_reports_how_many_bytes_of_the_current_chunk_are_missing() -> None:
    decoder = ChunkedDecoder()
    left = []
    for piece in (b"1", b"b\r\n", b"x" * 20, b"x" * 7, b"\r\n", b"0\r\n", b"\r\n"):
        decoder.feed(piece, 0, [])
        left.append(decoder.chunk_left)
    assert left == [0, 27, 7, 0, 0, 0, 0]


# In each entry, only the last byte is wrong: the bytes before it could be the beginning of a valid body.
REFUSED_AT_THE_LAST_BYTE = [
    b"\r",
    b"\n",
    b";",
    b" ",
    b"+",
    b"-",
    b"g",
    b"0x",
    b"5 \n",
    b"5\t\n",
    b"5 0",
    b"5 a",
    b"5 =",
    b"5_",
    b"5\n",
    b"5\r\r",
    b"5\rh",
    b"5;\r",
    b"5;;",
    b"5; \r",
    b"5; ;",
    b"5;\n",
    b"5;a \n",
    b"5;a b",
    b"5;a\n",
    b"5;a\x00",
    b"5;a\r\r",
    b"5;a\rb",
    b"5;a=\r",
    b"5;a= \r",
    b"5;a=;",
    b"5;a=b \n",
    b"5;a=b =",
    b'5;a=b"',
    b'5;"',
    b'5;a="\r',
    b'5;a="\n',
    b'5;a="\x01',
    b'5;a="\x7f',
    b'5;a="\\\r',
    b'5;a="b"c',
    b'5;a="b" c',
    b"5\r\nhellow",
    b"5\r\nhello\n",
    b"5\r\nhello0",
    b"5\r\nhello\r0",
    b"5\r\nhello\r\r",
    b"5\r\nhello\r\n\r",
    b"0\r\n\n",
    b"0\r\n\r0",
    b"0\r\n ",
    b"0\r\n\t",
    b"0\r\n:",
    b"0\r\nA ",
    b"0\r\nA\r",
    b"0\r\nA\n",
    b"0\r\nA(",
    b"0\r\nA:b\n",
    b"0\r\nA:b\x00",
    b"0\r\nA:b\x7f",
    b"0\r\nA:b\rc",
    b"0\r\nA:b\r\n ",
    b"0\r\nA:b\r\n\n",
    b"0\r\nA:b\r\n\rc",
    b"FFFFFFFFFFFFFF",
    b"20000000000001",  # 2**53 + 1
    b"00000000000000005",  # 17 digits
]


def test_a_malformed_body_is_refused_at_its_first_wrong_byte() -> None:
    def check(wire: bytes) -> None:
        assert read(wire[:-1])[0] == -1
        assert refusal(wire)

    assert failing(check, REFUSED_AT_THE_LAST_BYTE) == []


def test_a_refusal_names_the_byte_and_the_place() -> None:
    assert refusal(b"5\r\nhelloX") == "byte 0x58 where a chunk's data must end in CRLF"
    assert refusal(b"5;a=\x00") == "byte 0x00 in a chunk extension"
    assert refusal(b"0\r\nA b") == "byte 0x20 in a trailer field's name"


def test_a_chunk_of_the_largest_size_is_accepted() -> None:
    assert read(b"20000000000000\r\nab") == (-1, b"ab", b"")


def test_chunk_extensions_have_a_size_limit_per_chunk() -> None:
    most = b";" + b"x" * (256 - 1)
    assert read(b"1%b\r\na\r\n0%b\r\n\r\n" % (most, most))[1] == b"a"
    assert "256" in refusal(b"1%bx" % most)


def test_chunk_extensions_have_a_size_limit_per_message() -> None:
    chunk = b"1;%b\r\na\r\n" % (b"x" * 255)
    most = chunk * (16_384 // 256)
    assert read(most + LAST_CHUNK)[0] == len(most + LAST_CHUNK)
    assert "in one message" in refusal(most + b"1;x")


def test_a_trailer_section_has_a_size_limit() -> None:
    line = b"A: %b\r\n" % (b"x" * (8_192 - 5))
    assert len(line) == 8_192
    assert read(b"0\r\n" + line + b"\r\n") == (3 + len(line) + 2, b"", line)
    assert "trailer section over" in refusal(b"0\r\n" + b"A" + line + b"\r\n")
    assert "trailer section over" in refusal(b"0\r\nA:" + b"x" * 100_000)


@pytest.mark.parametrize("size", [5_000, 8_192])
def test_the_limit_of_a_trailer_section_is_exact_however_it_is_split(size: int) -> None:
    """The empty line at the end does not count. So only the second byte above the limit proves that the section is too
    long.
    """
    section = b"A: " + b"x" * (8_192 + 10)
    for room, refused in ((1, False), (2, True)):
        decoder = ChunkedDecoder()
        assert decoder.feed(b"0\r\n" + section[:size], 0, []) == -1
        rest = section[size : 8_192 + room]
        if refused:
            with pytest.raises(ProtocolError, match="trailer section over"):
                decoder.feed(rest, 0, [])
        else:
            assert decoder.feed(rest, 0, []) == -1
        assert decoder.trailers_too_large is refused


def test_a_trailer_section_that_ends_above_the_limit_is_refused() -> None:
    line = b"A: %b\r\n" % (b"x" * 1000)
    decoder = ChunkedDecoder()
    assert decoder.feed(b"0\r\n" + line * 6, 0, []) == -1
    with pytest.raises(ProtocolError, match="trailer section over"):
        decoder.feed(line * 3 + b"\r\n", 0, [])


def test_trailers_that_fit_are_not_too_large() -> None:
    decoder = ChunkedDecoder()
    line = b"A: %b\r\n" % (b"x" * (8_192 - 5))
    decoder.feed(b"0\r\n" + line + b"\r\n", 0, [])
    assert not decoder.trailers_too_large


def test_a_trailer_section_has_a_limited_number_of_fields() -> None:
    most = b"A:\r\n" * 64
    assert read(b"0\r\n" + most + b"\r\n")[2] == most
    assert "64 trailer fields" in refusal(b"0\r\n" + most + b"A")


def test_payload_that_fills_the_input_is_passed_on_without_a_copy() -> None:
    decoder = ChunkedDecoder()
    out: list[bytes] = []
    assert decoder.feed(b"ffff\r\n", 0, out) == -1
    middle, rest = b"x" * 0xFFF0, b"y" * 15
    assert decoder.feed(middle, 0, out) == -1
    assert decoder.feed(rest, 0, out) == -1
    assert [piece is whole for piece, whole in zip(out, (middle, rest), strict=True)] == [True, True]
    assert decoder.feed(b"\r\n0\r\n\r\n", 0, out) == 7


def test_the_input_is_read_from_the_given_offset() -> None:
    out: list[bytes] = [b"before"]
    wire = b"POST / HTTP/1.1\r\n\r\n" + b"3\r\nabc\r\n0\r\n\r\n"
    assert ChunkedDecoder().feed(wire, wire.index(b"3"), out) == len(wire)
    assert out == [b"before", b"abc"]


def test_empty_input_does_not_end_a_body() -> None:
    assert read(b"") == (-1, b"", b"")


@pytest.mark.parametrize("size", [1, 2, 3])
def test_the_payload_of_many_small_chunks_is_joined_to_a_few_pieces(size: int) -> None:
    chunks = [bytes([65 + number % 26]) * size for number in range(10_000)]
    wire = b"".join(encode_chunk([chunk]) for chunk in chunks) + LAST_CHUNK
    out = [b"kept"]
    assert ChunkedDecoder().feed(wire, 0, out) == len(wire)
    assert out[0] == b"kept"
    assert b"".join(out[1:]) == b"".join(chunks)
    assert len(out) < 10_000 / 256 + 256 + 2


@pytest.mark.parametrize(("chunks", "pieces"), [(255, 255), (256, 1), (257, 2)])
@pytest.mark.parametrize("there", [0, 300])
def test_the_pieces_of_one_input_are_joined_when_their_number_reaches_256(chunks: int, pieces: int, there: int) -> None:
    """Pieces that were in the list before the call are not joined."""
    out = [b"kept"] * there
    ChunkedDecoder().feed(encode_chunk([b"x"]) * chunks, 0, out)
    assert len(out) == there + pieces


def test_several_pieces_are_written_as_one_chunk() -> None:
    assert encode_chunk([b"a" * 10, b"", b"b" * 17]) == b"1b\r\n" + b"a" * 10 + b"b" * 17 + b"\r\n"


def test_an_empty_chunk_is_never_written_since_it_would_end_the_body() -> None:
    assert encode_chunk([]) == encode_chunk([b"", b""]) == b""


def test_a_trailer_that_could_contradict_the_head_is_dropped() -> None:
    def check(name: str) -> None:
        trailers = b"A: 1\r\n" + name.encode() + b": x\r\nB: 2\r\n"
        assert forwardable_trailers(trailers) == b"A: 1\r\nB: 2\r\n"
        assert last_chunk(trailers) == b"0\r\nA: 1\r\nB: 2\r\n\r\n"

    rows = [
        *(
            "Transfer-Encoding",
            "content-length",
            "Host",
            "Connection",
            "TE",
            "Trailer",
            "Upgrade",
            "Keep-Alive",
        ),
        *(
            "Authorization",
            "Proxy-Authorization",
            "Cookie",
            "Set-Cookie",
            "WWW-Authenticate",
            "Via",
            "Forwarded",
        ),
        *(
            "X-Forwarded-For",
            "x-forwarded-anything",
            "Content-Type",
            "Content-Encoding",
            "Content-Range",
            "Expect",
        ),
        *(
            "If-Match",
            "Cache-Control",
            "Location",
            "X-Request-Id",
            "Content_Length",
            "X_Forwarded_For",
            "Max-Forwards",
        ),
    ]
    assert failing(check, rows) == []


def test_fields_that_are_allowed_as_trailers_are_not_changed() -> None:
    trailers = b'grpc-Status: 0\r\nServer-Timing:db;dur=1 \r\nContent-Digest: sha-256=:x:\r\nETag: "a"\r\n'
    assert forwardable_trailers(trailers) == trailers


def test_fields_named_in_the_connection_header_are_dropped_from_trailers_too() -> None:
    trailers = b"X-Hop: 1\r\nX_Hop: 2\r\nX-End: 3\r\n"
    assert forwardable_trailers(trailers, frozenset([b"x-hop"])) == b"X-End: 3\r\n"
    assert last_chunk(trailers, frozenset([b"x_hop"])) == b"0\r\nX-Hop: 1\r\nX-End: 3\r\n\r\n"


def test_a_body_without_trailers_ends_with_the_last_chunk() -> None:
    assert last_chunk(b"") == LAST_CHUNK
    assert last_chunk(b"Host: x\r\n") == LAST_CHUNK
