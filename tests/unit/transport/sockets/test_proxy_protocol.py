"""Headers of the PROXY protocol: what is written, what is read, and what is refused."""

from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address

import google_crc32c
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from balancer.transport.sockets.proxy_protocol import (
    HEADER_BYTES,
    LINE_BYTES,
    OWN_CONNECTION,
    SIGNATURE,
    ConnectionEnds,
    ProxyHeaderError,
    Version,
    header_end,
    header_for,
    parse_header,
)

UNTIMED = settings(deadline=None)
IPV4 = ConnectionEnds("192.0.2.1", 50000, "198.51.100.7", 443)
IPV6 = ConnectionEnds("2001:db8::1", 50000, "2001:db8::7", 443)
PORTS = st.integers(0, 65535)
ADDRESSES = st.integers(0, 2**32 - 1).map(IPv4Address) | st.integers(2**64, 2**128 - 1).map(IPv6Address)
ENDS = st.builds(ConnectionEnds, ADDRESSES.map(str), PORTS, ADDRESSES.map(str), PORTS)
VERSIONS = st.sampled_from(["v1", "v2"])
BODY = b"\x11" + (12).to_bytes(2, "big") + bytes((192, 0, 2, 1, 198, 51, 100, 7)) + bytes((195, 80, 1, 187))


def binary(*values: tuple[int, bytes], command: int = 0x21, family: int = 0x11, addresses: bytes = BODY[3:]) -> bytes:
    """A header of version 2 with additional values."""
    rest = addresses + b"".join(bytes((kind,)) + len(value).to_bytes(2, "big") + value for kind, value in values)
    return SIGNATURE + bytes((command, family)) + len(rest).to_bytes(2, "big") + rest


def test_written_headers_have_the_form_of_the_specification() -> None:
    assert header_for("v1", IPV4) == b"PROXY TCP4 192.0.2.1 198.51.100.7 50000 443\r\n"
    assert header_for("v1", IPV6) == b"PROXY TCP6 2001:db8:0:0:0:0:0:1 2001:db8:0:0:0:0:0:7 50000 443\r\n"
    assert header_for("v1", None) == b"PROXY UNKNOWN\r\n"
    assert header_for("v2", IPV4) == SIGNATURE + b"\x21" + BODY == binary()
    assert header_for("v2", None) == SIGNATURE + b"\x20\x00\x00\x00"


@given(VERSIONS, ENDS)
@UNTIMED
def test_a_written_header_can_be_read(version: Version, ends: ConnectionEnds) -> None:
    assert parse_header(header_for(version, ends)) == ends


@given(VERSIONS, ENDS, st.binary(max_size=20), st.floats(0, 1, exclude_max=True))
@UNTIMED
def test_the_end_of_a_header_is_found_only_when_the_whole_header_has_arrived(
    version: Version, ends: ConnectionEnds, behind: bytes, part: float
) -> None:
    header = header_for(version, ends)
    assert header_end(header + behind) == len(header)
    assert header_end(header[: int(part * len(header))]) == -1


@given(st.binary(max_size=40) | st.binary(max_size=40).map(SIGNATURE.__add__) | st.binary().map(b"PROXY ".__add__))
@UNTIMED
def test_any_input_is_read_or_refused(data: bytes) -> None:
    with suppress(ProxyHeaderError):
        end = header_end(data)
        assert -1 <= end <= len(data)
        if end >= 0:
            parse_header(data[:end])


@pytest.mark.parametrize(
    ("header", "ends"),
    [
        (b"PROXY UNKNOWN\r\n", None),
        (b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n", None),
        (b"PROXY TCP6 ::ffff:192.0.2.1 ::ffff:198.51.100.7 50000 443\r\n", IPV4),
        (OWN_CONNECTION, None),
        (binary(command=0x20), None),  # the load balancer's own connection, whose addresses do not count
        (binary(family=0x00, addresses=b""), None),
        (binary(family=0x31, addresses=bytes(216)), None),
        (binary(family=0x12), None),
        (binary((0xEA, b"vpce-0123"), (0x04, b"")), IPV4),
    ],
)
def test_optional_parts_of_headers_are_accepted(header: bytes, ends: ConnectionEnds | None) -> None:
    assert header_end(header) == len(header)
    assert parse_header(header) == ends


@pytest.mark.parametrize(
    "header",
    [
        b"PROXY TCP4 192.0.2.1 198.51.100.7 50000\r\n",
        b"PROXY TCP4 192.0.2.1  198.51.100.7 50000 443\r\n",
        b"PROXY TCP4 192.0.2.1 198.51.100.7 50000 65536\r\n",
        b"PROXY TCP4 192.0.2.1 198.51.100.7 050 443\r\n",
        b"PROXY TCP4 192.0.2.01 198.51.100.7 50000 443\r\n",
        b"PROXY TCP4 2001:db8::1 2001:db8::7 50000 443\r\n",
        b"PROXY TCP6 192.0.2.1 198.51.100.7 50000 443\r\n",
        b"PROXY UDP4 192.0.2.1 198.51.100.7 50000 443\r\n",
        b"PROXY UNKNOWNS\r\n",
        b"PROXY TCP4 192.0.2.1 198.51.100.7 50000 443\nX\r\n",
        binary(command=0x22),
        binary(command=0x11),
        binary(family=0x13),
        binary(addresses=b"short"),
        binary(addresses=BODY[3:] + b"\x04"),
        binary(addresses=BODY[3:] + b"\x04\x00\x05abc"),
        binary((0x03, b"\x00\x00\x00\x01")),
        binary((0x03, b"\x00")),
    ],
)
def test_invalid_headers_are_refused(header: bytes) -> None:
    assert header_end(header) == len(header)
    with pytest.raises(ProxyHeaderError):
        parse_header(header)


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n",
        b"\x16\x03\x01",
        b"proxy ",
        b"PROXY TCP4 " + b"1" * LINE_BYTES,
        SIGNATURE + b"\x21\x11" + HEADER_BYTES.to_bytes(2, "big"),
    ],
)
def test_data_without_a_header_is_refused_at_once(data: bytes) -> None:
    with pytest.raises(ProxyHeaderError):
        header_end(data)


def test_a_valid_checksum_is_accepted() -> None:
    empty = binary((0x03, bytes(4)), (0x04, b"padding"))
    header = binary((0x03, google_crc32c.value(empty).to_bytes(4, "big")), (0x04, b"padding"))
    assert parse_header(header) == IPV4
