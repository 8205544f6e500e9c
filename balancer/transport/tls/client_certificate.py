"""The values of a client's certificate as text, for backends and the access log."""

import hashlib
import re
import ssl
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final
from urllib.parse import quote

_SHORT: Final = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "STREET",
    "userId": "UID",
}
"""The short names for the parts of a subject or issuer (RFC 4514 section 3)."""
_SPECIAL: Final = re.compile(r'[",+;<>\\]|^[# ]| $')
_SEPARATORS: Final = re.compile(r"[,\\]")
_KINDS: Final = {"IP Address": "IP"}

type Fields = Mapping[str, Any]
"""The result of `ssl.SSLSocket.getpeercert`. It is empty if the client sent no certificate."""


def subject_of(certificate: Fields | None) -> bytes:
    """Return the subject in the form of RFC 4514, such as `CN=alice,O=Example`, or b"" if there is no certificate."""
    return _name((certificate or {}).get("subject", ()))


def _name(parts: Iterable[Iterable[tuple[str, str]]]) -> bytes:
    """Return a subject or issuer in the form of RFC 4514. The last part of the name comes first."""
    texts = (
        "+".join(f"{_SHORT.get(kind, kind)}={_escaped(text)}" for kind, text in part) for part in reversed([*parts])
    )
    return ",".join(texts).encode("utf-8")


def _escaped(text: str) -> str:
    return _SPECIAL.sub(lambda found: "\\" + found[0], text)


def common_name_of(certificate: Fields | None) -> str:
    """Return the common name in the subject, or "" if there is none."""
    subject = (certificate or {}).get("subject", ())
    names = [text for part in subject for kind, text in part if kind == "commonName"]
    return names[-1] if names else ""


def _alternative_names(fields: Fields) -> bytes:
    """Return names such as `DNS:a.example,email:a@b.example`. A comma inside of a name gets a backslash."""
    names = (
        f"{_KINDS.get(kind, kind)}:{_SEPARATORS.sub(lambda found: chr(92) + found[0], text)}"
        for kind, text in fields.get("subjectAltName", ())
        if isinstance(text, str)
    )
    return ",".join(names).encode("utf-8")


_VALUES: Final[dict[str, Callable[[Fields, bytes], bytes]]] = {
    "subject": lambda fields, der: subject_of(fields),
    "common_name": lambda fields, der: common_name_of(fields).encode("utf-8"),
    "san": lambda fields, der: _alternative_names(fields),
    "issuer": lambda fields, der: _name(fields.get("issuer", ())),
    "serial": lambda fields, der: str(fields.get("serialNumber", "")).encode("ascii"),
    "fingerprint": lambda fields, der: hashlib.sha256(der).hexdigest().encode("ascii"),
    "certificate": lambda fields, der: quote(ssl.DER_cert_to_PEM_cert(der), safe="").encode("ascii"),
}
# Maps the name of each value to its function. `balancer/config/model/value_names.py` describes the values.


class ClientCertificate:
    """The certificate that a client sent on one connection, or none.

    A certificate here is always valid, because OpenSSL refuses the handshake of a client with an invalid one.
    """

    __slots__ = ("_der", "_fields", "_known")

    def __init__(self, tls: ssl.SSLObject | None) -> None:
        """`tls` is None for a connection without TLS."""
        try:
            self._der = (None if tls is None else tls.getpeercert(True)) or b""
        except ValueError:  # after a fatal error of TLS, OpenSSL reports the handshake as unfinished
            self._der = b""
        self._fields: Fields = tls.getpeercert() or {} if tls is not None and self._der else {}
        self._known: dict[str, bytes] = {}

    def value(self, name: str) -> bytes:
        """Return the value `name`. If the client sent no certificate, this is b"", except for the value `verify`."""
        if name == "verify":  # `verify` has the same values as in nginx
            return b"SUCCESS" if self._der else b"NONE"
        if not self._der:
            return b""
        known = self._known.get(name)
        if known is None:
            known = self._known[name] = _VALUES[name](self._fields, self._der)
        return known
