"""A certificate for the listeners of one run, and the clients' side of TLS."""

import ssl
import subprocess
from pathlib import Path

from loadtest.harness.processes import RunError, environment


def make_certificate(folder: Path) -> tuple[Path, Path]:
    """A certificate for this run, ECDSA P-256 as most sites have: (certificate, key)."""
    cert, key = folder / "cert.pem", folder / "key.pem"
    argv = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    argv += ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    try:
        subprocess.run(
            [*argv, "-keyout", str(key), "-out", str(cert)], capture_output=True, check=True, env=environment()
        )
    except FileNotFoundError as missing:
        raise RunError("openssl is not installed: apt-get install openssl") from missing
    except subprocess.CalledProcessError as failed:
        raise RunError(f"openssl made no certificate: {failed.stderr.decode(errors='replace').strip()}") from failed
    return cert, key


def trusting(*protocols: str) -> ssl.SSLContext:
    """What a client needs to connect. It accepts any certificate, because that of a run is its own. `protocols` are
    offered by ALPN.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # a default context would load all authorities, which is slow
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ecdh_curve("prime256v1")  # some machines prefer a key exchange that is far slower
    if protocols:
        context.set_alpn_protocols(protocols)
    return context
