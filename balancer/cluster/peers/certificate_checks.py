"""Checks the certificates of members, and explains refusals in words. No I/O; the caller gives the time.

OpenSSL verifies the authority and the dates of each certificate. For outgoing connections, it also verifies the host.
But for incoming connections, OpenSSL accepts certificates that are valid only for clients. Programs that use the API
may have such certificates from the same authority, and could pose as members. So `fault_of` refuses these certificates.
"""

import ssl
from typing import Final

from balancer.transport.tls.token_tls import PeerTls, TokenTls
from balancer.transport.tls.x509 import Certificate

_UNKNOWN: Final = "was not signed by an authority in `ca`"
_EARLY: Final = "is not valid yet; compare the clocks of the two machines"
_LATE: Final = "has expired"
_PURPOSE: Final = "is not valid for this purpose; the certificate of a member must be for servers and clients"
_HOST: Final = "does not contain the host of its address"
_VERIFY_CODES: Final = {
    2: _UNKNOWN,
    9: _EARLY,
    10: _LATE,
    18: _UNKNOWN,
    19: _UNKNOWN,
    20: _UNKNOWN,
    21: _UNKNOWN,
    26: _PURPOSE,
    62: _HOST,
    64: _HOST,
}
"""Maps codes of OpenSSL's x509_vfy.h to texts that describe what is wrong with a certificate."""
_ALERTS: Final = {
    "CERTIFICATE_EXPIRED": _LATE,
    "UNKNOWN_CA": _UNKNOWN,
    "UNSUPPORTED_CERTIFICATE": _PURPOSE,
    "CERTIFICATE_REQUIRED": "is missing",
}
"""Maps TLS alerts of the other member to texts that explain why it refuses our certificate (RFC 8446 section 6.2)."""


def fault_of(certificate: Certificate, now: float) -> str:
    """Check a connecting member's certificate after OpenSSL did. Return the problem, or "". `now` is a Unix time.

    OpenSSL does not verify the end date again when a connection resumes a TLS session, so it is checked here.
    """
    if not certificate.serves:
        return "the certificate of the connecting member is only for clients; a member needs one for servers as well"
    if certificate.ends <= now:
        return f"the certificate of the connecting member {_LATE}"
    return ""


def is_alert(error: ssl.SSLError) -> bool:
    """Whether the other member ended the handshake, for example because it refuses our certificate."""
    return "_ALERT_" in (error.reason or "")


def is_of_unknown_ca(error: ssl.SSLError) -> bool:
    """Whether one of the two members does not trust the CA of the other."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _VERIFY_CODES.get(error.verify_code) == _UNKNOWN
    return (error.reason or "").endswith("_ALERT_UNKNOWN_CA")


def explained(error: ssl.SSLError, other: str, tls: PeerTls | None = None) -> str:
    """Return why a TLS handshake failed. `other` is the name of the other member in this text."""
    if isinstance(tls, TokenTls) and is_of_unknown_ca(error):
        return (
            f"{other} has another cluster token than this member, whose fingerprint is {tls.fingerprints}: give both "
            "the same `token_file`"
        )
    reason = error.reason or str(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate of {other} {_VERIFY_CODES.get(error.verify_code) or f'fails: {error.verify_message}'}"
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return f"{other} has sent no certificate"
    _, alert, kind = reason.partition("_ALERT_")
    if alert and kind in _ALERTS:
        return f"the certificate of this member {_ALERTS[kind]}"
    return f"TLS failed: {reason.lower().replace('_', ' ')}"
