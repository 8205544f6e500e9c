"""Makes keys and self-signed certificates, and encrypts texts that are stored in the cluster."""

import base64
import os
from datetime import UTC, datetime, timedelta
from typing import Final, Literal

from cryptography import x509
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

PLACEHOLDER: Final = "balancer placeholder"
_PLACEHOLDER_LIFE: Final = timedelta(days=3650)
"""The lifetime of the placeholder, which is ten years. The daemon makes a new placeholder at each start, so the
placeholder never expires while a daemon runs.
"""
_VALIDATION_LIFE: Final = timedelta(days=7)
"""The lifetime of a certificate for a challenge. The exact value is not important, because the authority does not check
the dates of this certificate (RFC 8737 section 3).
"""
_ACME_IDENTIFIER: Final = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")
"""The extension `acmeIdentifier` (RFC 8737 section 3)."""
_NONCE: Final = 12
_VERSION: Final = b"balancer certificates 1"


def new_key(kind: Literal["ecdsa", "rsa"]) -> str:
    key = ec.generate_private_key(ec.SECP256R1()) if kind == "ecdsa" else rsa.generate_private_key(65537, 2048)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()


def placeholder() -> str:
    """Make a self-signed certificate with its key, and return both as PEM. No client trusts this certificate."""
    return _self_signed("placeholder.invalid", _PLACEHOLDER_LIFE, None)


def validation_certificate(host: str, key_authorization: str) -> str:
    """Return the certificate and key for the TLS challenge of `host` (RFC 8737), as PEM."""
    digest = hashes.Hash(hashes.SHA256())
    digest.update(key_authorization.encode())
    octets = digest.finalize()
    value = b"\x04" + bytes([len(octets)]) + octets  # an OCTET STRING in DER
    return _self_signed(host, _VALIDATION_LIFE, x509.UnrecognizedExtension(_ACME_IDENTIFIER, value))


def _self_signed(host: str, life: timedelta, extension: x509.UnrecognizedExtension | None) -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, PLACEHOLDER)])
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + life)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    )
    if extension is not None:
        builder = builder.add_extension(extension, critical=True)
    made = builder.sign(key, hashes.SHA256()).public_bytes(Encoding.PEM)
    return (made + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())).decode()


def seal(secret: str, purpose: str, text: str) -> str:
    """Encrypt `text` with AES-256-GCM and a random nonce. Decryption needs the same `purpose`."""
    nonce = os.urandom(_NONCE)
    return base64.b64encode(nonce + _cipher(secret).encrypt(nonce, text.encode(), purpose.encode())).decode()


def unseal(secret: str, purpose: str, text: str) -> str:
    """Decrypt `text`, which `seal` returned. Raises ValueError if this is not possible."""
    try:
        sealed = base64.b64decode(text, validate=True)
        return _cipher(secret).decrypt(sealed[:_NONCE], sealed[_NONCE:], purpose.encode()).decode()
    except InvalidTag, ValueError:
        raise ValueError("it cannot be decrypted; does every balancer have the same shared_secret_file?") from None


def _cipher(secret: str) -> AESGCM:
    """Return the cipher for `secret`. The secret is long and random, so a fast function is enough to derive the key."""
    return AESGCM(HKDF(hashes.SHA256(), 32, salt=None, info=_VERSION).derive(secret.encode()))
