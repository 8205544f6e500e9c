"""A reader for some fields of X.509 certificates: subject, issuer, names, validity and type of key.

OpenSSL verifies certificates. This module only reads a few fields, to show them to operators and to choose a
certificate. The standard library returns these fields only for the certificate of a peer, not for a certificate in a
file. The format is defined in RFC 5280 section 4.1 and ITU-T X.690. Reading a certificate takes 0.1 ms, a twentieth of
the time of a handshake.
"""

import binascii
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final

import msgspec

from balancer.disk.text_encoding import as_utf8

_BLOCK: Final = re.compile(rb"-----BEGIN ((?:X509 |TRUSTED )?CERTIFICATE)-----(.*?)-----END \1-----", re.DOTALL)
_VERSION, _EXTENSIONS = 0xA0, 0xA3
_DNS_NAME, _IP_ADDRESS = 0x82, 0x87
_ALTERNATIVE_NAMES: Final = b"\x06\x03\x55\x1d\x11"
_KEY_USAGE: Final = b"\x06\x03\x55\x1d\x0f"
_MAY_SIGN: Final = 0x80  # a bit in the first byte of the key usage, which means that the key may sign
_EXTENDED_KEY_USAGE: Final = b"\x06\x03\x55\x1d\x25"
_BASIC_CONSTRAINTS: Final = b"\x06\x03\x55\x1d\x13"
_UNDERSTOOD: Final = {_ALTERNATIVE_NAMES, _KEY_USAGE, _EXTENDED_KEY_USAGE, _BASIC_CONSTRAINTS}
"""Extensions that all clients know. A certificate with any other critical extension is not `usual`."""
_SERVING: Final = (b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01", b"\x06\x04\x55\x1d\x25\x00")
"""The purposes of certificates that can serve TLS: server authentication, and any purpose."""
_CONNECTING: Final = (b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02", b"\x06\x04\x55\x1d\x25\x00")
"""The purposes of certificates that a client can use: client authentication, and any purpose."""
_COMMON_NAME, _ORGANIZATION = b"\x06\x03\x55\x04\x03", b"\x06\x03\x55\x04\x0a"
_KEY_TYPES: Final = {
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01": "RSA",
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a": "RSA-PSS",
    b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01": "ECDSA",
    b"\x06\x03\x2b\x65\x70": "Ed25519",
    b"\x06\x03\x2b\x65\x71": "Ed448",
}
_USUAL_CURVES: Final = (  # the identifiers of the curves P-256, P-384 and P-521
    b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
    b"\x06\x05\x2b\x81\x04\x00\x22",
    b"\x06\x05\x2b\x81\x04\x00\x23",
)
# The encodings of BMPString and UniversalString. All other types of strings are read as UTF-8.
_WIDE: Final = {0x1E: "utf-16-be", 0x1C: "utf-32-be"}
_UTC_TIME: Final = 0x17

type _Item = tuple[int, int, int, int]
"""A value in DER: its tag, its start, the start of its content, and its end."""


class Certificate(msgspec.Struct, frozen=True):
    """One certificate. `begins` and `ends` are Unix times. `subject` and `issuer` are in DER, only for comparisons.

    - `names` has the DNS names in lower case and the IP addresses. If the certificate lists neither, `names` has the
      common name (RFC 6125 section 6.4.4).
    - `title` is the name of the certificate in messages.
    - `serves` and `connects`: whether the certificate is valid for servers, and for clients.
    - `usual` is True if all clients accept this kind of key, and if the key may sign handshakes.
    - `pem` is the block of the certificate in its file, or b"" for the certificate of a peer.
    """

    subject: bytes
    issuer: bytes
    title: str
    names: tuple[str, ...]
    serves: bool
    connects: bool
    key_type: str
    usual: bool
    begins: float
    ends: float
    pem: bytes

    @property
    def self_signed(self) -> bool:
        """Whether the certificate is its own issuer, like all root certificates."""
        return self.subject == self.issuer

    def covers(self, host: str) -> bool:
        """Whether the certificate is valid for this host name or IP address. A wildcard matches exactly one label."""
        try:
            return str(ip_address(host)) in self.names
        except ValueError:
            name = host.lower().removesuffix(".")
            return name in self.names or f"*.{name.partition('.')[2]}" in self.names


def certificate_blocks(pem: bytes) -> list[tuple[bytes, bytes]]:
    """For each certificate in a PEM file, return its whole block, and the base64 text in this block."""
    return [(block[0] + b"\n", block[2]) for block in _BLOCK.finditer(as_utf8(pem))]


def read_certificates(pem: bytes) -> list[Certificate]:
    """Return the certificates in the order of the PEM file. Raises ValueError if a certificate is not valid."""
    found = []
    for block, encoded in certificate_blocks(pem):
        try:
            found.append(_certificate(binascii.a2b_base64(encoded.decode("ascii")), block))
        except (ValueError, IndexError) as error:
            raise ValueError(f"certificate {len(found) + 1} of the file cannot be read: {error}") from error
    return found


def read_der(der: bytes) -> Certificate:
    """Return the certificate of a peer, which `getpeercert(True)` returned. Raises ValueError if it is not valid."""
    try:
        return _certificate(der, b"")
    except IndexError as error:
        raise ValueError(f"the certificate cannot be read: {error}") from error


def _certificate(der: bytes, pem: bytes) -> Certificate:
    [body, *_] = _inside(der, _item(der, 0))
    fields = [item for item in _inside(der, body) if item[0] != _VERSION]
    _, _, issuer, validity, subject, key = fields[:6]
    begins, ends = _inside(der, validity)
    extensions = [item for item in fields[6:] if item[0] == _EXTENSIONS]
    common = _part(der, subject, _COMMON_NAME)
    alternatives = _extension(der, extensions, _ALTERNATIVE_NAMES)
    if alternatives is None:
        names: tuple[str, ...] = (common.lower().removesuffix("."),) if common else ()
    else:
        names = tuple(filter(None, (_name(tag, der[start:end]) for tag, _, start, end in alternatives)))
    purposes = _extension(der, extensions, _EXTENDED_KEY_USAGE)
    [algorithm, *_] = _inside(der, key)
    kind, *settings = _inside(der, algorithm)
    identifier = der[kind[1] : kind[3]]
    key_type = _KEY_TYPES.get(identifier, identifier.hex())
    usual = key_type == "RSA" or (
        key_type == "ECDSA" and any(der[one[1] : one[3]] in _USUAL_CURVES for one in settings)
    )
    usage = _value(der, extensions, _KEY_USAGE)
    return Certificate(
        subject=der[subject[1] : subject[3]],
        issuer=der[issuer[1] : issuer[3]],
        title=next(iter(names), "") if alternatives else common or _part(der, subject, _ORGANIZATION) or "no name",
        names=names,
        serves=purposes is None or any(der[one[1] : one[3]] in _SERVING for one in purposes),
        connects=purposes is None or any(der[one[1] : one[3]] in _CONNECTING for one in purposes),
        key_type=key_type,
        usual=usual
        and (usage is None or bool(der[usage[2] + 1] & _MAY_SIGN))
        and _critical(der, extensions) <= _UNDERSTOOD,
        begins=_time(der, begins),
        ends=_time(der, ends),
        pem=pem,
    )


def _item(der: bytes, at: int) -> _Item:
    tag, length, content = der[at], der[at + 1], at + 2
    if length & 0x80:
        octets = length & 0x7F
        length = int.from_bytes(der[content : content + octets], "big")
        content += octets
    if content + length > len(der):
        raise ValueError("it is cut off")
    return tag, at, content, content + length


def _inside(der: bytes, item: _Item) -> Iterator[_Item]:
    _, _, at, end = item
    while at < end:
        found = _item(der, at)
        yield found
        at = found[3]


def _extension(der: bytes, extensions: list[_Item], kind: bytes) -> list[_Item] | None:
    """Return the items of the list in the extension `kind`, or None if the certificate does not have it."""
    listed = _value(der, extensions, kind)
    return None if listed is None else list(_inside(der, listed))


def _critical(der: bytes, extensions: list[_Item]) -> set[bytes]:
    """Return the identifiers of all critical extensions.

    A client refuses a certificate with an unknown critical extension.
    """
    found = set()
    for outer in extensions:
        [all_of_them] = _inside(der, outer)
        for extension in _inside(der, all_of_them):
            identifier, *flag, _ = _inside(der, extension)
            if flag:
                found.add(der[identifier[1] : identifier[3]])
    return found


def _value(der: bytes, extensions: list[_Item], kind: bytes) -> _Item | None:
    """Return the value of the extension `kind`, or None if the certificate does not have it."""
    for outer in extensions:
        [all_of_them] = _inside(der, outer)
        for extension in _inside(der, all_of_them):
            identifier, *_, value = _inside(der, extension)
            if der[identifier[1] : identifier[3]] == kind:
                [found] = _inside(der, value)
                return found
    return None


def _name(tag: int, content: bytes) -> str:
    if tag == _DNS_NAME:
        return content.decode("ascii", "replace").lower().removesuffix(".")
    if tag == _IP_ADDRESS and len(content) in (4, 16):
        return str(ip_address(content))
    return ""


def _part(der: bytes, name: _Item, kind: bytes) -> str:
    """Return the last attribute of the type `kind` in a subject or issuer, such as its common name, or ""."""
    text = ""
    for several in _inside(der, name):
        for part in _inside(der, several):
            identifier, value = _inside(der, part)
            if der[identifier[1] : identifier[3]] == kind:
                text = der[value[2] : value[3]].decode(_WIDE.get(value[0], "utf-8"), "replace")
    return text


def _time(der: bytes, item: _Item) -> float:
    """Convert a time to Unix time. Years with two digits are between 1950 and 2049 (RFC 5280 section 4.1.2.5.1)."""
    text = der[item[2] : item[3]].decode("ascii")
    if item[0] == _UTC_TIME:
        text = ("19" if text[:2] >= "50" else "20") + text
    if len(text) != 15 or text[-1] != "Z":
        raise ValueError(f"{text} is not a valid time")
    month, day, hour, minute, second = (int(text[at : at + 2]) for at in range(4, 14, 2))
    return datetime(int(text[:4]), month, day, hour, minute, second, tzinfo=UTC).timestamp()
