"""Chunked bodies: the result does not depend on how the input is split, and two other readers (llhttp and h11) agree.

The readers differ on purpose in these cases. llhttp and h11 accept chunk sizes above 2**53, and extensions of any
length. h11 accepts white space after a size, any bytes in an extension, trailers that continue on the next line, and
lines that end with only LF. llhttp accepts `;a=` without a value, and `;;`. Our reader accepts white space around `;`
and `=`, which the others refuse in some places. It also accepts trailers named Content-Length and Transfer-Encoding,
and drops them when it forwards the message. llhttp refuses these trailers.
"""

import h11
import httptools
from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.errors import ProtocolError
from balancer.protocols.http1.framing import LAST_CHUNK, ChunkedDecoder, encode_chunk, forwardable_trailers, last_chunk
from tests.support.running.tiers import examples

type Verdict = tuple[str, bytes, bytes, int]
"""The result ("end", "more" or "refused"), the payload, the trailers or error, and the bytes read (0 if refused)."""

HEAD = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"


def ours(pieces: list[bytes]) -> Verdict:
    """Return the verdict of our reader. It gets the input in these pieces."""
    decoder = ChunkedDecoder()
    out: list[bytes] = []
    passed = 0
    for piece in pieces:
        try:
            end = decoder.feed(piece, 0, out)
        except ProtocolError as error:
            return "refused", b"", error.detail.encode(), 0
        if end >= 0:
            return "end", b"".join(out), decoder.trailers, passed + end
        passed += len(piece)
    return "more", b"".join(out), b"", passed


class _Collector:
    def __init__(self) -> None:
        self.body = b""
        self.messages = 0

    def on_body(self, body: bytes) -> None:
        if not self.messages:
            self.body += body

    def on_message_complete(self) -> None:
        self.messages += 1


def llhttp(wire: bytes) -> tuple[str, bytes]:
    """Return the verdict and the payload of httptools' parser, which also reads the bytes after the message."""
    collector = _Collector()
    try:
        httptools.HttpRequestParser(collector).feed_data(HEAD + wire)
    except httptools.HttpParserError:
        return ("end", collector.body) if collector.messages else ("refused", b"")
    return ("end" if collector.messages else "more"), collector.body


def by_h11(wire: bytes) -> tuple[str, bytes]:
    """Return the verdict and the payload of h11."""
    connection = h11.Connection(h11.SERVER)
    connection.receive_data(HEAD + wire)
    body = b""
    try:
        while True:
            event = connection.next_event()
            if event is h11.NEED_DATA:
                return "more", body
            if isinstance(event, h11.Data):
                body += bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                return "end", body
    except h11.RemoteProtocolError:
        return "refused", b""


tokens = st.text("abcXYZ09-_!", min_size=1, max_size=6).map(str.encode)
quoted = st.sampled_from([b'""', b'"a"', b'"a;b=c"', b'"\\"\\\\"', b'"\t \xe9"'])
extensions = st.lists(
    st.one_of(tokens, st.tuples(tokens, st.one_of(tokens, quoted)).map(b"=".join)).map(lambda text: b";" + text),
    max_size=2,
).map(b"".join)
payloads = st.one_of(st.binary(min_size=1, max_size=40), st.just(b"\r\n0\r\n\r\n"), st.just(b"x" * 300))
sizes = st.sampled_from([b"%x", b"%X", b"%03x", b"%016X"])
trailer_lines = st.tuples(
    tokens, st.sampled_from([b":", b": ", b":\t"]), st.sampled_from([b"", b"v", b"a b \xff"])
).map(lambda parts: b"".join(parts) + b"\r\n")


@st.composite
def bodies(draw: st.DrawFn) -> tuple[bytes, bytes, bytes]:
    """Generate a valid body. Returns its bytes on the wire, its payload and its trailers."""
    wire = payload = b""
    for chunk in draw(st.lists(payloads, max_size=5)):
        wire += draw(sizes) % len(chunk) + draw(extensions) + b"\r\n" + chunk + b"\r\n"
        payload += chunk
    trailers = b"".join(draw(st.lists(trailer_lines, max_size=3)))
    return wire + b"0" + draw(extensions) + b"\r\n" + trailers + b"\r\n", payload, trailers


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Generate a valid body with up to three changes as in request smuggling, and sometimes with more bytes."""
    wire = bytearray(draw(bodies())[0] + draw(st.sampled_from([b"", b"GET / HTTP/1.1\r\n\r\n"])))
    for _ in range(draw(st.integers(1, 3))):
        place = draw(st.integers(0, len(wire)))
        width = draw(st.integers(0, 2))
        wire[place : place + width] = draw(
            st.sampled_from(
                [b"", b"\r", b"\n", b"\r\n", b" ", b"\t", b";", b"=", b'"', b"\\", b"0", b"f", b":", b"\x00", b"-"]
            )
        )
    return bytes(wire)


@st.composite
def cuts(draw: st.DrawFn, source: st.SearchStrategy[bytes]) -> tuple[bytes, list[bytes]]:
    """Generate a body, and return it as a whole and in pieces."""
    wire = draw(source)
    places = sorted(draw(st.lists(st.integers(0, len(wire)), max_size=6)))
    return wire, [wire[a:b] for a, b in zip([0, *places], [*places, len(wire)], strict=True)]


@given(cuts(bodies().map(lambda body: body[0] + b"tail")))
@settings(deadline=None)
def test_a_body_in_pieces_gives_the_same_result_as_the_whole_body(cut: tuple[bytes, list[bytes]]) -> None:
    wire, pieces = cut
    assert ours(pieces) == ours([wire])


@given(cuts(damaged()))
@examples(200, small=50)
def test_a_damaged_body_in_pieces_gives_the_same_error_as_the_whole_body(cut: tuple[bytes, list[bytes]]) -> None:
    wire, pieces = cut
    assert ours(pieces) == ours([wire])


@given(bodies())
@settings(deadline=None, max_examples=20)
def test_a_body_split_at_any_byte_gives_the_same_result_as_the_whole_body(body: tuple[bytes, bytes, bytes]) -> None:
    wire, payload, trailers = body
    expected = ("end", payload, trailers, len(wire))
    assert ours([bytes((octet,)) for octet in wire]) == expected
    for place in range(len(wire) + 1):
        assert ours([wire[:place], wire[place:]]) == expected


@given(bodies())
@settings(deadline=None)
def test_llhttp_and_h11_read_each_valid_body_in_the_same_way(body: tuple[bytes, bytes, bytes]) -> None:
    wire, payload, _ = body
    assert ours([wire])[:2] == ("end", payload)
    assert llhttp(wire) == ("end", payload)
    assert by_h11(wire) == ("end", payload)


@given(damaged())
@examples(400, small=100)
def test_llhttp_and_h11_read_each_accepted_body_in_the_same_way(wire: bytes) -> None:
    verdict, payload, trailers, _ = ours([wire])
    if verdict == "refused" or b"content-length" in trailers.lower() or b"transfer-encoding" in trailers.lower():
        return
    stricter = [("refused", b"")] if b" " in wire or b"\t" in wire else []
    assert llhttp(wire) in [(verdict, payload), *stricter]
    assert by_h11(wire) in [(verdict, payload), *stricter]


@given(st.lists(st.lists(st.binary(max_size=50), max_size=4), max_size=6), st.lists(trailer_lines, max_size=3))
@settings(deadline=None)
def test_written_bodies_are_read_correctly_by_llhttp_and_h11(chunks: list[list[bytes]], lines: list[bytes]) -> None:
    trailers = b"".join(lines)
    wire = b"".join(encode_chunk(pieces) for pieces in chunks) + last_chunk(trailers)
    payload = b"".join(piece for pieces in chunks for piece in pieces)
    assert ours([wire]) == ("end", payload, forwardable_trailers(trailers), len(wire))
    assert llhttp(wire) == by_h11(wire) == ("end", payload)


@given(st.lists(trailer_lines, max_size=5).map(b"".join))
@settings(deadline=None)
def test_filtering_trailers_twice_has_the_same_result_as_once(trailers: bytes) -> None:
    once = forwardable_trailers(trailers)
    assert forwardable_trailers(once) == once


@given(st.integers(1, 3000), st.integers(1, 700))
@settings(deadline=None)
def test_many_small_chunks_are_returned_in_few_pieces_without_loss(count: int, cut: int) -> None:
    payload = bytes(number % 251 for number in range(count))
    wire = b"".join(b"1\r\n%c\r\n" % octet for octet in payload) + LAST_CHUNK
    decoder = ChunkedDecoder()
    received = b""
    for place in range(0, len(wire), cut):
        out: list[bytes] = []
        decoder.feed(wire[place : place + cut], 0, out)
        assert len(out) <= 256 + count // 256
        received += b"".join(out)
    assert received == payload
