"""Certificates with their chains and private keys. This module reads them from the content of PEM files, checks them,
and puts the chains into the order that TLS requires. It never writes keys to the disk.

Invariant: if a certificate and its key would make handshakes fail, the checks find this before the first client
connects. The error names the file.
"""

import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from balancer.disk.text_encoding import as_utf8
from balancer.transport.tls.memory_file import memory_file
from balancer.transport.tls.x509 import Certificate, read_certificates

_NO_CHECK_TIME: Final = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which the ssl module has no name
_STEPS_MAX: Final = 10  # steps of the test handshake in memory; a handshake with TLS 1.2 needs three
_TRIED_MAX: Final = 20  # the key is matched against at most this many certificates of a file; chains have 2 to 4
# The reasons that OpenSSL gives if the key belongs to another certificate, which may even have another key type.
_OTHER_KEY: Final = ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED")

type Files = Mapping[str, bytes]
"""The content of each file, by its path in the configuration."""


class UnusableFileError(ValueError):
    """A TLS file cannot be used. The message begins with its path, and describes the problem or its solution."""

    def __init__(self, path: str, what: str) -> None:
        super().__init__(f"{path} {what}")
        self.path = path


class KeyPair(msgspec.Struct, frozen=True):
    """A certificate with its key.

    `chain` begins with the certificate that belongs to the key. The certificate of its issuer comes next, then the
    certificate of that issuer's issuer, and so on. All other certificates of the file come last. `misplaced` is a
    message for the operator if the file has another order, and "" otherwise.
    """

    chain: tuple[Certificate, ...]
    key: bytes
    misplaced: str = ""

    def load_into(self, context: ssl.SSLContext) -> None:
        """Add this certificate to a context.

        It replaces only a certificate of the same key type. Raises ssl.SSLError.
        """
        _load(context, self.chain, self.key)


def load_pair(context: ssl.SSLContext, cert: str, key: str, files: Files) -> KeyPair:
    """Load the certificate in `cert` and the key in `key` into `context`, which must be new. Raises UnusableFileError.

    The certificate that belongs to the key must be first. If the file has another order, this function corrects it.
    """
    chain = _certificates_in(cert, files)
    private = content(key, files, "PRIVATE KEY")
    tried = context
    for place in range(min(len(chain), _TRIED_MAX)):
        ordered = in_order(chain, place)
        try:
            _load(tried, ordered, private)
            if tried is not context:
                _load(context, ordered, private)
        except ssl.SSLError as error:
            if error.reason not in _OTHER_KEY:
                raise UnusableFileError(cert, f"and {key} cannot be used: {_reason(error)}") from error
            # Continue with a new context, because the old context may still contain the certificate that failed.
            tried = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        except _EncryptedError:
            raise UnusableFileError(key, "is encrypted; decrypt it, since the daemon has no passphrase") from None
        else:
            return KeyPair(ordered, private, _wrong_order(cert, chain, ordered))
    raise UnusableFileError(key, f"is not the key of the certificate in {cert}")


def _certificates_in(path: str, files: Files) -> tuple[Certificate, ...]:
    """Return all certificates in the order of the file. Raises UnusableFileError."""
    pem = content(path, files, "CERTIFICATE")
    try:
        found = tuple(read_certificates(pem))
    except ValueError as error:
        raise UnusableFileError(path, f"holds no usable PEM certificate: {error}") from error
    if not found:
        raise UnusableFileError(path, "has no complete PEM certificate; a line -----END CERTIFICATE----- is missing")
    return found


def content(path: str, files: Files, kind: str) -> bytes:
    """Return the content of a PEM file. Raises UnusableFileError if the file has no block of the kind `kind`."""
    found = files.get(path)
    if found is None:
        raise UnusableFileError(path, "was not read; it must be a PEM file")
    found = as_utf8(found)
    if b"\n" not in found:
        found = found.replace(b"\r", b"\n")  # OpenSSL does not know the line ends of old Macs
    if b"-----BEGIN " not in found or kind.encode("ascii") + b"-----" not in found:
        raise UnusableFileError(path, f"holds no PEM {kind.lower()}; it must have a line -----BEGIN {kind}-----")
    return found


def _text_of(certificates: Sequence[Certificate]) -> str:
    return b"".join(certificate.pem for certificate in certificates).decode("ascii")


def in_order(chain: Sequence[Certificate], first: int) -> tuple[Certificate, ...]:
    """Return the certificates in this order: first the certificate at position `first`, then its chain of issuers, and
    then all other certificates.

    RFC 5246 section 7.4.2 requires this order, and RFC 8446 section 4.4.2 still recommends it.
    """
    left = list(chain)
    ordered = [left.pop(first)]
    while not ordered[-1].self_signed:
        issuer = next((one for one in left if one.subject == ordered[-1].issuer), None)
        if issuer is None:
            break
        left.remove(issuer)
        ordered.append(issuer)
    return (*ordered, *left)


def misplaced(path: str, chain: Sequence[Certificate]) -> str:
    """Return a message for the operator if the certificates in a file have the wrong order, and "" otherwise.

    Use this if the key is not known. The function assumes that the key belongs to the leaf: the certificate that issued
    no other certificate in `chain`. It returns "" unless there is exactly one leaf.
    """
    issuers = {one.issuer for one in chain if not one.self_signed}
    own = [place for place, one in enumerate(chain) if one.subject not in issuers]
    return _wrong_order(path, chain, in_order(chain, own[0])) if len(own) == 1 else ""


def prove(pair: KeyPair, context: ssl.SSLContext) -> None:
    """Make a test handshake with `context`, which must contain only `pair`.

    Raises ssl.SSLError if the chain, the key and the purpose of the certificate do not fit together. The test accepts
    an expired certificate, because an expired certificate is better than no service. This takes some milliseconds.
    """
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    # Verify with the certificate itself, because its root may be unknown.
    client.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    client.verify_flags = ssl.VerifyFlags(client.verify_flags | _NO_CHECK_TIME)
    client.load_verify_locations(cadata=_text_of(pair.chain))
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(to_client, to_server)
    far = context.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(_STEPS_MAX):
        for side in (near, far):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        if near.version() and near.getpeercert():
            return
    raise ssl.SSLError(f"no handshake within {_STEPS_MAX} steps")


class _EncryptedError(Exception):
    """OpenSSL asked for a passphrase."""


def _no_password() -> str:
    raise _EncryptedError


def _load(context: ssl.SSLContext, chain: Sequence[Certificate], key: bytes) -> None:
    with memory_file(_text_of(chain).encode("ascii")) as certificates, memory_file(key) as private:
        context.load_cert_chain(certificates, private, password=_no_password)


def _reason(error: ssl.SSLError) -> str:
    return (error.reason or str(error)).lower().replace("_", " ")


def _wrong_order(path: str, chain: Sequence[Certificate], ordered: Sequence[Certificate]) -> str:
    if tuple(chain) == tuple(ordered):
        return ""
    titles = ", ".join(certificate.title for certificate in ordered)
    return f"{path} has its certificates in the wrong order; write first that of its key, then its issuers: {titles}"
