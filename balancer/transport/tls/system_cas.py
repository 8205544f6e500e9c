"""The CAs that the operating system trusts.

`SSLContext.load_default_certs` looks where the OpenSSL of this Python was built to look. For conda-forge's Python, that
is a private bundle, which lacks the CAs that an administrator has added, and keeps those that were removed.

As in OpenSSL, SSL_CERT_FILE replaces the bundle, SSL_CERT_DIR replaces the directory, and what cannot be read is
skipped. All functions read files, so a worker calls them only in a thread.
"""

import os
import ssl
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch, Alpine
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)
_DIRECTORIES: Final = ("/etc/ssl/certs", "/etc/pki/tls/certs")
_HASHED_NAMES: Final = "????????.[0-9]*"  # the names that `openssl rehash` makes


def load_system_cas(context: ssl.SSLContext) -> None:
    """Make `context` trust the CAs of this moment. Its handshakes read no files."""
    for path in system_ca_files():
        with suppress(OSError):
            context.load_verify_locations(cafile=path)


def attach_system_cas(context: ssl.SSLContext) -> None:
    """Make `context` trust the CAs, also those that are added later. Its handshakes look for them in the directory."""
    if sys.platform != "linux":
        context.load_default_certs()  # on Windows, this reads the system's store
        return
    with suppress(OSError):
        context.load_verify_locations(cafile=_bundle())
    if directories := _directories():
        context.load_verify_locations(capath=directories)


def system_ca_files() -> dict[Path, bytes]:
    """Return the content of the bundle, and of each file in the directory that the bundle does not contain."""
    bundle = Path(_bundle())
    bundled = _content(bundle)
    found = {bundle: bundled} if bundled else {}
    for directory in filter(None, _directories().split(":")):
        for path in sorted(Path(directory).glob(_HASHED_NAMES)):
            content = _content(path)
            if content.strip() not in bundled:
                found[path] = content
    return found


def _bundle() -> str:
    of_system = next(filter(os.path.isfile, _BUNDLES), ssl.get_default_verify_paths().openssl_cafile)
    return os.environ.get("SSL_CERT_FILE", of_system)


def _directories() -> str:
    """Return a list with colons."""
    of_system = next(filter(os.path.isdir, _DIRECTORIES), ssl.get_default_verify_paths().openssl_capath)
    return os.environ.get("SSL_CERT_DIR", of_system)


def _content(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
