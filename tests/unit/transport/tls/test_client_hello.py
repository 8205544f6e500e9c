"""The server name in a ClientHello, which may arrive in any number of records and reads."""

import ssl

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from balancer.errors import TLS_HANDSHAKE_BROKEN, TLS_NOT_SPOKEN, Outcome, ProtocolError
from balancer.transport.tls.client_hello import HELLO_BYTES, ClientHelloReader

names = st.from_regex(r"[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?){0,4}", fullmatch=True)


def vector(size: int, content: bytes) -> bytes:
    return len(content).to_bytes(size) + content


def extension(kind: int, content: bytes) -> bytes:
    return kind.to_bytes(2) + vector(2, content)


def server_name(name: bytes, kind: int = 0) -> bytes:
    return extension(0, vector(2, bytes([kind]) + vector(2, name)))


def hello(*extensions: bytes, session: bytes = b"", ciphers: int = 4) -> bytes:
    """Return a ClientHello. Without extensions, it ends before the length of the extensions."""
    body = b"\x03\x03" + bytes(32) + vector(1, session) + vector(2, bytes(ciphers)) + vector(1, b"\0")
    body += vector(2, b"".join(extensions)) if extensions else b""
    return b"\x01" + vector(3, body)


def records(message: bytes, size: int = 2**14) -> bytes:
    """Split the message into records of at most this size."""
    parts = [message[at : at + size] for at in range(0, len(message), size)]
    return b"".join(b"\x16\x03\x01" + vector(2, part) for part in parts)


def read(data: bytes, size: int = 2**20) -> str | None:
    """Return what a reader finds if it gets `size` bytes at a time."""
    reader = ClientHelloReader()
    for at in range(0, len(data), size):
        found = reader.feed(data[at : at + size])
        if found is not None:
            return found
    return None


@given(
    name=names,
    before=st.lists(st.tuples(st.integers(1, 0xFFFF), st.binary(max_size=300)), max_size=5),
    session=st.binary(max_size=32),
    record=st.integers(1, 600),
    size=st.integers(1, 600),
    behind=st.binary(max_size=20),
)
@settings(max_examples=60)
def test_the_name_is_found_however_the_client_hello_is_split(
    name: str, before: list[tuple[int, bytes]], session: bytes, record: int, size: int, behind: bytes
) -> None:
    extensions = [extension(kind, content) for kind, content in before]
    message = hello(*extensions, server_name(name.encode()), session=session)
    whole = records(message, record)
    assert read(whole + behind, size) == name
    assert read(whole[:-1], size) is None, "it waits for the last byte"


def outcome_of(data: bytes, size: int) -> Outcome | None:
    """Return the outcome with which the reader refuses the data, or None."""
    try:
        read(data, size)
    except ProtocolError as error:
        return error.outcome
    return None


@given(data=st.binary(max_size=400), size=st.integers(1, 50))
@example(data=b"\x16\x03\x01\x00\x05\x01\x00\x00\x01\x00", size=1)
@settings(max_examples=200)
def test_the_reader_raises_only_protocol_errors_for_any_input(data: bytes, size: int) -> None:
    for begun in (data, b"\x16\x03\x01" + data, records(b"\x01" + vector(3, data)) if data else b""):
        assert outcome_of(begun, size) in (None, TLS_NOT_SPOKEN, TLS_HANDSHAKE_BROKEN)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("name", ["db.example.com", None])
def test_the_name_in_a_hello_of_openssl_is_found(version: ssl.TLSVersion, name: str | None) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.minimum_version = context.maximum_version = version
    sent = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    assert read(sent.read()) == (name or "")


@pytest.mark.parametrize(
    ("data", "found"),
    [
        (records(hello()), ""),
        (records(hello(extension(16, b"\0\x03\x02h2"))), ""),
        (records(hello(server_name(b"DB.Example.COM."))), "db.example.com"),
        (records(hello(server_name(b"later", kind=7))), ""),
    ],
)
def test_only_valid_server_names_are_returned(data: bytes, found: str) -> None:
    assert read(data) == found


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"GET / HTTP/1.1\r\n", "does not speak TLS"),
        (b"\x16\x02", "does not speak TLS"),
        (b"\x16\x03\x01\x00\x00", "has 0 bytes"),
        (b"\x16\x03\x01\xff\xff", "has 65535 bytes"),
        (records(b"\x02" + bytes(8)), "not a ClientHello"),
        (records(b"\x01" + (HELLO_BYTES).to_bytes(3)), "more than 64 KiB"),
        (records(hello(server_name(b"a.test"), server_name(b"b.test"))), "several server names"),
        (records(hello(server_name(b"a\r\nb"))), "not a host name"),
        (records(hello(server_name(b""))), "not a host name"),
        (records(hello(server_name(b"a" * 256))), "not a host name"),
        (records(hello(server_name("é".encode()))), "not a host name"),
        (records(hello(extension(0, b"\0\x09\0"))), "longer than the rest"),
    ],
)
def test_invalid_hellos_are_refused(data: bytes, why: str) -> None:
    with pytest.raises(ProtocolError, match=why):
        read(data, 1)


def test_a_client_hello_over_64_kib_is_refused_even_in_tiny_records() -> None:
    data = records(hello(*(extension(kind, bytes(1000)) for kind in range(100, 120))), 1)
    with pytest.raises(ProtocolError, match="more than 64 KiB"):
        read(data, 1000)
