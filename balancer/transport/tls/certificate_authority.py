"""The authority of one cluster. It makes the certificates of the cluster's members and clients.

This module reads and writes no files. It needs `cryptography`, which takes 18 MB of memory. So only commands import it,
and members that have a cluster token.

Invariant: only member certificates are valid as server certificates, and only client certificates have a common name,
which names the user. So a client cannot act as a member, and a member cannot act as a user.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from balancer.credentials.cluster_token import CaKey
from balancer.credentials.rights import NamedCredential

AUTHORITY_LIFE: Final = timedelta(days=3650)
"""Ten years, because operators must copy a new authority to all members and clients."""
LIFE: Final = timedelta(days=730)
"""Two years. Only a client's certificate can be revoked, so a thief can use a member's key until its certificate ends.

With a shorter life, operators would have to copy files to all machines more often. A much longer life is impossible,
because Apple's systems refuse server certificates that are valid for more than 825 days.
"""
YOUNG: Final = timedelta(days=240)
"""Certificates that are older than this are renewed. So it is enough if operators run the command once a year.

Operators may also run the command earlier, to add a member. Younger certificates then stay as they are.
"""
COMMON_NAME_MAX: Final = 64
"""The maximum length of a common name in characters (RFC 5280 appendix A.1, ub-common-name)."""
_EARLIER: Final = timedelta(days=1)
"""Certificates are valid from one day before they are made, because the clocks of other machines may be slow."""

_ALWAYS: Final = datetime(1970, 1, 2, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The CA of a token ends only with its token (RFC 5280 section 4.1.2.5)."""

_Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class AuthorityError(ValueError):
    """A file cannot be used. The message is the rest of a sentence: the caller adds the file's path in front."""


class Issued(msgspec.Struct, frozen=True):
    """A new certificate with its key, both as PEM, and the time at which the certificate ends."""

    certificate: bytes
    key: bytes
    ends: datetime


class Authority:
    """An authority with its key. All arguments `now` must have a time zone."""

    def __init__(self, certificate: x509.Certificate, key: _Key) -> None:
        self._certificate = certificate
        self._key = key

    @classmethod
    def create(cls, now: datetime) -> Authority:
        return cls._self_signed("balancer cluster authority", _new_key(), now, now + AUTHORITY_LIFE)

    @classmethod
    def of_token(cls, key: CaKey) -> Authority:
        """Each call gives the same name and key, so its certificates verify with the result of any other call."""
        curve = ec.SECP256R1()
        scalar = int.from_bytes(key.seed) % (curve.group_order - 1) + 1
        return cls._self_signed(f"cluster token {key.fingerprint}", ec.derive_private_key(scalar, curve), *_ALWAYS)

    @classmethod
    def _self_signed(cls, title: str, key: _Key, now: datetime, ends: datetime) -> Authority:
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, title)])
        builder = _builder(name, name, key, now, ends)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        builder = builder.add_extension(_usage(authority=True), critical=True)
        return cls(builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def load(cls, certificates: bytes, key: bytes) -> Authority:
        """Return the authority in `certificates` to which `key` belongs. `certificates` may also contain other
        authorities.

        If this fails, raises AuthorityError with a message about the file of the key.
        """
        private = _private_key(key)
        try:
            known = x509.load_pem_x509_certificates(certificates)
        except ValueError:
            known = []
        for certificate in known:
            if _belong_together(certificate, private):
                return cls(certificate, private)
        raise AuthorityError("is not the key of the authority")

    @property
    def name(self) -> str:
        return str(self._certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)

    @property
    def certificate(self) -> bytes:
        return self._certificate.public_bytes(Encoding.PEM)

    @property
    def key(self) -> bytes:
        """The key of the authority as PEM. It is not encrypted."""
        return _text_of(self._key)

    @property
    def ends(self) -> datetime:
        return self._certificate.not_valid_after_utc

    def member(self, name: str, hosts: Sequence[str], now: datetime | None) -> Issued:
        """Make the certificate of a member. `hosts` are the names and IP addresses at which it is reached.

        Without `now`, it is valid at any date. This is only for a key that never leaves the process.
        """
        unit = x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, f"member {name}"[:COMMON_NAME_MAX])
        names = [_general_name(host) for host in hosts]
        return self._issue(x509.Name([unit]), now, names, is_server=True)

    def client(self, user: str, now: datetime, uris: Sequence[str] = ()) -> Issued:
        """Make the certificate of a client that acts as `user`, a name with 1 to 64 characters.

        `uris` come from `NamedCredential.uris`.
        """
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri) for uri in uris]
        return self._issue(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, user)]), now, names, is_server=False)

    def renewal_reason(self, certificate: bytes, key: bytes, hosts: Sequence[str], now: datetime) -> str:
        """Return the reason why `certificate` must be replaced, or "" if it can stay.

        `hosts` are as for `member`, and empty for the certificate of a client. Raises AuthorityError if the certificate
        comes from another authority, or has another purpose. Do not replace such a certificate.
        """
        found = self._own(certificate)
        if _serves(found) is not bool(hosts):
            raise AuthorityError(f"is the certificate of a {'client' if hosts else 'member'}")
        if missing := [host for host in hosts if _general_name(host) not in _names_of(found)]:
            return f"the old one was not for {', '.join(missing)}"
        if is_due(certificate, now):
            return f"the old one ends on {found.not_valid_after_utc.date()}"
        try:
            if not _belong_together(found, _private_key(key)):
                return "the old one had another key"
        except AuthorityError:
            return "the key of the old one was missing"
        return ""

    def subject_of(self, certificate: bytes) -> tuple[str, tuple[str, ...]]:
        """Return the name and the hosts with which `member` or `client` has made it. Raises AuthorityError."""
        found = self._own(certificate)
        hosts = tuple(str(name.value) for name in _names_of(found) if not _is_uri(name))
        kind = NameOID.ORGANIZATIONAL_UNIT_NAME if hosts else NameOID.COMMON_NAME
        if [attribute.oid for attribute in found.subject] != [kind] or _serves(found) is not bool(hosts):
            raise AuthorityError("was not made for a member or client by this command")
        name = str(found.subject.get_attributes_for_oid(kind)[0].value)
        return name.removeprefix("member ") if hosts else name, hosts

    def _own(self, certificate: bytes) -> x509.Certificate:
        try:
            found = x509.load_pem_x509_certificate(certificate)
            found.verify_directly_issued_by(self._certificate)
        except ValueError, TypeError, InvalidSignature:
            raise AuthorityError("is not a certificate of this authority") from None
        return found

    def _issue(
        self, subject: x509.Name, now: datetime | None, names: list[x509.GeneralName], *, is_server: bool
    ) -> Issued:
        key = _new_key()
        begins, ends = _ALWAYS if now is None else (now, min(now + LIFE, self.ends))
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = _builder(subject, self._certificate.subject, key, begins, ends)
        if is_server:
            purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        signed = (
            builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(authority=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(issuer, critical=False)
            .sign(self._key, hashes.SHA256())
        )
        return Issued(signed.public_bytes(Encoding.PEM), _text_of(key), ends)


def is_due(certificate: bytes, now: datetime) -> bool:
    """Whether a certificate is old enough for a renewal. `certificate` must be valid PEM."""
    return now >= x509.load_pem_x509_certificate(certificate).not_valid_before_utc + _EARLIER + YOUNG


def end_of(certificate: bytes) -> datetime:
    """Return the time at which a certificate ends. `certificate` must be valid PEM."""
    return x509.load_pem_x509_certificate(certificate).not_valid_after_utc


def credential_in(certificate: bytes) -> NamedCredential:
    """`certificate` must be valid PEM of a client's certificate."""
    found = x509.load_pem_x509_certificate(certificate)
    name = str(found.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
    return NamedCredential.from_uris(name, (str(each.value) for each in _names_of(found) if _is_uri(each)))


def _is_uri(name: x509.GeneralName) -> bool:
    return isinstance(name, x509.UniformResourceIdentifier)


def _new_key() -> ec.EllipticCurvePrivateKey:
    """Return a new P-256 key. All clients support P-256, and it signs ten times as fast as RSA."""
    return ec.generate_private_key(ec.SECP256R1())


def _private_key(pem: bytes) -> _Key:
    try:
        found = load_pem_private_key(pem, None)
    except TypeError:
        raise AuthorityError("is encrypted; decrypt it first") from None
    except ValueError:
        raise AuthorityError("has no PEM private key") from None
    if not isinstance(found, _Key):
        raise AuthorityError("has a key that is neither ECDSA nor RSA")
    return found


def _text_of(key: _Key) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _belong_together(certificate: x509.Certificate, key: _Key) -> bool:
    form = Encoding.DER, PublicFormat.SubjectPublicKeyInfo
    return certificate.public_key().public_bytes(*form) == key.public_key().public_bytes(*form)


def _builder(
    subject: x509.Name, issuer: x509.Name, key: _Key, now: datetime, ends: datetime
) -> x509.CertificateBuilder:
    public = key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _EARLIER)
        .not_valid_after(ends)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _usage(*, authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _names_of(certificate: x509.Certificate) -> list[x509.GeneralName]:
    try:
        return list(certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        return []


def _serves(certificate: x509.Certificate) -> bool:
    try:
        purposes = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return True
    return ExtendedKeyUsageOID.SERVER_AUTH in purposes
