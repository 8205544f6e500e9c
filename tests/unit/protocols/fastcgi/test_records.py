"""Records of FastCGI, against the examples of its specification."""

import random

import pytest

from balancer.errors import ProtocolError
from balancer.protocols.fastcgi.records import PARAMS, STDIN, STDOUT, RecordReader, begin, check_end, stream


def record(kind: int, content: bytes, padding: int = 0, request: int = 1) -> bytes:
    return bytes((1, kind, 0, request)) + len(content).to_bytes(2) + bytes((padding, 0)) + content + bytes(padding)


def test_a_request_begins_with_its_role_and_parameters() -> None:
    long = b"v" * 200
    block = b"\x01\x00a" + b"\x01\x80\x00\x00\xc8b" + long
    head = record(1, b"\x00\x01\x00" + bytes(5))
    assert begin({b"a": b"", b"b": long}, keep=False) == head + record(PARAMS, block) + record(PARAMS, b"")
    assert begin({}, keep=True)[10] == 1


def test_long_content_is_divided() -> None:
    content = random.Random(1).randbytes(200_000)
    reader = RecordReader()
    pieces = list(reader.feed(stream(STDIN, content)))
    assert [len(piece) for _, piece in pieces] == [65535, 65535, 65535, 200_000 - 3 * 65535]
    assert b"".join(piece for _, piece in pieces) == content


def test_records_are_found_however_the_data_is_split() -> None:
    sent = [(STDOUT, b"abc"), (7, b""), (STDOUT, b"x" * 300), (3, bytes(8))]
    data = b"".join(record(kind, content, padding=5) for kind, content in sent)
    for size in (1, 7, 100, len(data)):
        reader = RecordReader()
        found = [one for at in range(0, len(data), size) for one in reader.feed(data[at : at + size])]
        assert found == sent


@pytest.mark.parametrize("data", [b"HTTP/1.1 400 Bad Request\r\n", record(STDOUT, b"", request=2)])
def test_invalid_records_are_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError, match="no FastCGI"):
        list(RecordReader().feed(data))


def test_the_end_record_shows_whether_the_request_was_served() -> None:
    check_end(bytes(8))
    with pytest.raises(ProtocolError, match="overloaded"):
        check_end(b"\x00\x00\x00\x00\x02\x00\x00\x00")
    with pytest.raises(ProtocolError, match="invalid"):
        check_end(b"")
