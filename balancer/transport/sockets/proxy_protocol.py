"""The PROXY protocol: a load balancer begins a connection with a header that has the client's address.

This module reads and writes headers of version 1 (a line of text) and version 2 (binary). HAProxy defines them in
doc/proxy-protocol.txt. Invariant: the functions do no I/O, and `header_end` never treats a byte of the client's data as
a part of the header.
"""

import re
import struct
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, Literal, NamedTuple

import google_crc32c

from balancer.errors import BalancerError
from balancer.protocols.http1.mapped_addresses import plain_address

type Version = Literal["v1", "v2"]

SIGNATURE: Final = b"\r\n\r\n\0\r\nQUIT\n"  # the beginning of a header of version 2
LINE_BYTES: Final = 107  # the longest line of version 1 that the protocol allows
# The longest accepted header of version 2. Load balancers can add values such as the client's certificate, which
# usually has 1 to 2 KB. nginx has the same limit.
HEADER_BYTES: Final = 4096
# The header of version 2 (LOCAL) for a connection that belongs to no client, such as a health check.
OWN_CONNECTION: Final = SIGNATURE + b"\x20\0\0\0"

PORT_MAX: Final = 65535
_LINE: Final = b"PROXY "
# The number of bytes before the addresses in version 2: signature, version and command, family, length.
_FIXED: Final = 16
_PROXY, _LOCAL = 0x21, 0x20
_TCP4, _TCP6 = 0x11, 0x21
_DGRAM: Final = 0x02  # the low four bits of a family
_ADDRESSES: Final = {_TCP4: struct.Struct("!4s4sHH"), _TCP6: struct.Struct("!16s16sHH")}
# The address families of version 2 that are not TCP: unknown, UDP and Unix sockets. Their addresses are ignored.
_OTHER_FAMILIES: Final = frozenset({0x00, 0x10, 0x20, 0x30, 0x01, 0x02, 0x12, 0x22, 0x31, 0x32})
_CHECKSUM: Final = 0x03
_port = rb"(0|[1-9][0-9]{0,4})"
_tcp_line = re.compile(rb"PROXY TCP([46]) ([0-9A-Fa-f:.]+) ([0-9A-Fa-f:.]+) " + _port + b" " + _port + rb"\r\n")
_unknown_line = re.compile(rb"PROXY UNKNOWN(?: [^\r\n]*)?\r\n")


class ProxyHeaderError(BalancerError):
    """The connection does not begin with a valid header. The message describes the problem."""


class ConnectionEnds(NamedTuple):
    """The addresses of both ends of a client's connection. `own` is the address to which the client connected."""

    client: str
    client_port: int
    own: str
    own_port: int


def header_end(data: bytes) -> int:
    """Return the length of the header at the beginning of `data`, or -1 if the header is incomplete.

    With -1, all of `data` belongs to the header. Raises ProxyHeaderError as soon as the data cannot be a header.
    """
    if data.startswith(_LINE):
        end = data.find(b"\r\n", 0, LINE_BYTES) + 2
        if end >= 2:
            return end
        if len(data) >= LINE_BYTES:
            raise ProxyHeaderError(f"the line of the PROXY protocol does not end within {LINE_BYTES} bytes")
        return -1
    if data.startswith(SIGNATURE):
        if len(data) < _FIXED:
            return -1
        end = _FIXED + int.from_bytes(data[_FIXED - 2 : _FIXED], "big")
        if end > HEADER_BYTES:
            raise ProxyHeaderError(f"the header of the PROXY protocol has {end} bytes, more than {HEADER_BYTES}")
        return end if len(data) >= end else -1
    if _LINE.startswith(data) or SIGNATURE.startswith(data):
        return -1
    raise ProxyHeaderError(
        "the connection does not begin with a header of the PROXY protocol: let the load balancer send one, or remove "
        "its address from `proxy_protocol`"
    )


def parse_header(header: bytes) -> ConnectionEnds | None:
    """Return the addresses in a complete header. Raises ProxyHeaderError.

    Return None if the connection belongs to the load balancer itself, or if its client does not use TCP. Then use the
    real addresses of the connection.
    """
    return _parse_line(header) if header.startswith(_LINE) else _parse_binary(header)


def _parse_line(line: bytes) -> ConnectionEnds | None:
    if _unknown_line.fullmatch(line):
        return None
    match = _tcp_line.fullmatch(line)
    if match is not None:
        family = IPv4Address if match[1] == b"4" else IPv6Address
        ports = int(match[4]), int(match[5])
        with suppress(ValueError):
            client, own = (str(plain_address(family(match[group].decode("ascii")))) for group in (2, 3))
            if max(ports) <= PORT_MAX:
                return ConnectionEnds(client, ports[0], own, ports[1])
    raise ProxyHeaderError(f"the line of the PROXY protocol is not valid: {line.decode('latin-1')!a}")


def _parse_binary(header: bytes) -> ConnectionEnds | None:
    command, family = header[len(SIGNATURE)], header[len(SIGNATURE) + 1]
    if command == _LOCAL:
        return None
    if command != _PROXY:
        raise ProxyHeaderError(f"the PROXY protocol has no version and command 0x{command:02x}")
    form = _ADDRESSES.get(family)
    if form is None:
        if family in _OTHER_FAMILIES:
            return None
        raise ProxyHeaderError(f"the PROXY protocol has no address family 0x{family:02x}")
    if len(header) < _FIXED + form.size:
        raise ProxyHeaderError("the header of the PROXY protocol ends within the addresses")
    _check_additions(header, _FIXED + form.size)
    client, own, client_port, own_port = form.unpack_from(header, _FIXED)
    return ConnectionEnds(
        str(plain_address(ip_address(client))), client_port, str(plain_address(ip_address(own))), own_port
    )


def _check_additions(header: bytes, place: int) -> None:
    """Verify the checksum, if the additional values after the addresses contain one."""
    while place < len(header):
        begin = place + 3  # one byte for the type, and two for the length
        place = begin + int.from_bytes(header[begin - 2 : begin], "big")
        if begin > len(header) or place > len(header):
            raise ProxyHeaderError("the header of the PROXY protocol ends within a value")
        if header[begin - 3] == _CHECKSUM:
            without = header[:begin] + bytes(place - begin) + header[place:]
            if header[begin:place] != google_crc32c.value(without).to_bytes(4, "big"):
                raise ProxyHeaderError("the checksum in the header of the PROXY protocol is wrong")


def header_for(version: Version, ends: ConnectionEnds | None, *, udp: bool = False) -> bytes:
    """Return the header for a connection. `ends` is None if no client's address is known.

    Only version 2 can describe `udp`, where each datagram needs the header.
    """
    if ends is None:
        return b"PROXY UNKNOWN\r\n" if version == "v1" else OWN_CONNECTION
    addresses = [plain_address(ip_address(text.partition("%")[0])) for text in (ends.client, ends.own)]
    if all(address.version == 4 for address in addresses):
        family = _TCP4
        packed = [address.packed for address in addresses]
    else:  # in version 1, both addresses must be IPv4 or both IPv6
        family = _TCP6
        packed = [bytes(10) + b"\xff\xff" + each.packed if each.version == 4 else each.packed for each in addresses]
    ports = ends.client_port, ends.own_port
    if version == "v2":
        form = _ADDRESSES[family]
        fixed = SIGNATURE + bytes((_PROXY, family & 0xF0 | _DGRAM if udp else family)) + form.size.to_bytes(2, "big")
        return fixed + form.pack(*packed, *ports)
    words = [b"TCP4" if family == _TCP4 else b"TCP6", *map(_digits, packed), *(b"%d" % port for port in ports)]
    return _LINE + b" ".join(words) + b"\r\n"


def _digits(packed: bytes) -> bytes:
    """Return an address for a line of version 1. An IPv6 address has all eight numbers, because some receivers refuse
    the form `::ffff:192.0.2.1`.
    """
    if len(packed) == 4:
        return str(IPv4Address(packed)).encode("ascii")
    return b":".join(b"%x" % number for number in struct.unpack("!8H", packed))
