"""Certificate authorities and certificates for tests, made once in each process."""

import atexit
import contextlib
import functools
import shutil
import ssl
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any, cast

# cryptography would import this at its first use, and the sanitizers would then report what the import loses.
import cryptography.hazmat.backends.openssl.backend  # noqa: F401
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes as PrivateKey
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from tests.support.real_parts.programs import require_program

_KEYS: dict[str, Callable[[], PrivateKey]] = {
    "ec": lambda: ec.generate_private_key(ec.SECP256R1()),
    "secp256k1": lambda: ec.generate_private_key(ec.SECP256K1()),
    "rsa": lambda: rsa.generate_private_key(65537, 2048),
    "ed25519": ed25519.Ed25519PrivateKey.generate,
}
_USAGES = {
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
    "emailProtection": ExtendedKeyUsageOID.EMAIL_PROTECTION,
    "anyExtendedKeyUsage": ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE,
}
_USAGE_OF_AUTHORITIES = x509.KeyUsage(
    key_cert_sign=True,
    crl_sign=True,
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True)
class Pair:
    """The files of a certificate and its key."""

    cert_path: Path
    key_path: Path

    @property
    def cert(self) -> bytes:
        """PEM."""
        return self.cert_path.read_bytes()

    @property
    def key(self) -> bytes:
        """PEM, not encrypted."""
        return self.key_path.read_bytes()


def tls_files(pair: Pair, *, ca: str = "test authority") -> dict[str, Any]:
    """The settings `ca`, `cert` and `key` of a program that has this certificate and trusts this authority."""
    return {"ca": str(authority(ca).cert_path), "cert": str(pair.cert_path), "key": str(pair.key_path)}


@functools.cache
def _folder() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="balancer-certificates-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    return folder


def openssl(*arguments: str | Path) -> None:
    """Run the command in a folder of its own; RuntimeError with what it said when it fails."""
    command = [str(require_program("openssl")), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, cwd=_folder())
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr}")


def authority(name: str = "test authority") -> Pair:
    """A CA; the same name gives the same one. `X below Y` is an intermediate one that Y signed, others are roots."""
    return _authority(name)


@functools.cache
def _authority(name: str) -> Pair:
    stem = name.replace(" ", "-")
    pair = Pair(_folder() / f"{stem}.pem", _folder() / f"{stem}.key")
    above = name.partition(" below ")[2]
    draft = _draft(30).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    draft = draft.add_extension(_USAGE_OF_AUTHORITIES, critical=True)
    _write(pair, draft, name, _KEYS["ec"](), authority(above) if above else None)
    return pair


@functools.cache
def issued(
    *names: str,
    ca: str = "test authority",
    common_name: str = "",
    key: str = "ec",
    usage: str = "serverAuth,clientAuth",
    expired: bool = False,
    days: int = 30,
) -> Pair:
    """A certificate for DNS names, IP addresses and rights such as balancer:may:admin, signed by that authority.

    `key`: one of _KEYS. `expired`: it was valid for one day in 2020; else it is for so many `days` from now on.
    Equal arguments give the same files.
    """
    signer = authority(ca)
    folder = Path(tempfile.mkdtemp(dir=_folder()))
    pair = Pair(folder / "cert.pem", folder / "key.pem")
    draft = _draft(1, datetime(2020, 1, 1, tzinfo=UTC)) if expired else _draft(days)
    draft = draft.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=False)
    draft = draft.add_extension(x509.ExtendedKeyUsage([_USAGES[each] for each in usage.split(",")]), critical=False)
    if names:
        draft = draft.add_extension(x509.SubjectAlternativeName(map(_alternative_name, names)), critical=False)
    _write(pair, draft, common_name or "test", _KEYS[key](), signer)
    return pair


def _alternative_name(name: str) -> x509.GeneralName:
    if name.startswith("balancer:"):
        return x509.UniformResourceIdentifier(name)
    is_address = name.replace(".", "").isdigit() or ":" in name
    return x509.IPAddress(ip_address(name)) if is_address else x509.DNSName(name)


def _draft(days: int, start: datetime | None = None) -> x509.CertificateBuilder:
    # OpenSSL reads a coarse clock, which can still be in the second before.
    start = start or datetime.now(UTC) - timedelta(milliseconds=50)
    draft = x509.CertificateBuilder().serial_number(x509.random_serial_number())
    return draft.not_valid_before(start).not_valid_after(start + timedelta(days=days))


def _write(pair: Pair, draft: x509.CertificateBuilder, name: str, key: PrivateKey, signer: Pair | None) -> None:
    """Sign `draft`, and write both files. Without `signer`, the certificate signs itself."""
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    issuer, issuer_key = subject, key
    if signer is not None:
        issuer = x509.load_pem_x509_certificate(signer.cert).subject
        issuer_key = cast("PrivateKey", serialization.load_pem_private_key(signer.key, None))
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    issuer_key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
    draft = draft.subject_name(subject).issuer_name(issuer).public_key(key.public_key())
    draft = draft.add_extension(key_id, critical=False).add_extension(issuer_key_id, critical=False)
    pem = serialization.Encoding.PEM
    pair.cert_path.write_bytes(draft.sign(issuer_key, hashes.SHA256()).public_bytes(pem))
    pair.key_path.touch(mode=0o600)
    pair.key_path.write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))


def client_hello() -> bytes:
    """The first bytes of a TLS handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="127.0.0.1").do_handshake()
    return sent.read()
