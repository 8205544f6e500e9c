"""Counts the failed TLS handshakes of clients, and logs them with an explanation. Invalid headers of the PROXY protocol
are logged in the same way.

Any client can cause such failures all the time. So the log gets one line per minute for each kind, with the number of
failures since the last line. There is also a limit for all kinds together.
"""

import ssl
from typing import Final

from balancer.clock import monotonic
from balancer.errors import (
    TLS_CERTIFICATE_MISSING,
    TLS_CERTIFICATE_REFUSED,
    TLS_HANDSHAKE_BROKEN,
    TLS_NO_SHARED_CIPHER,
    TLS_NO_SHARED_VERSION,
    TLS_NOT_SPOKEN,
    TLS_REFUSED_BY_CLIENT,
    Outcome,
)
from balancer.proxy.exchange.recorder import Recorder
from balancer.telemetry import events, metrics
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.telemetry.registry import Registry
from balancer.transport.sockets.proxy_protocol import SIGNATURE

log = get_logger()

LINES_PER_MINUTE: Final = 20  # per worker, which is at most 8 MB a day

PROXY_HEADER: Final = "the client sends the PROXY protocol: add its address to `proxy_protocol` of the listener"
_CIPHER: Final = "the client shares no cipher, key exchange or signature with us that fits the certificate"
_REASONS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": (TLS_CERTIFICATE_MISSING, "the client must send a certificate, but sent none"),
    "UNSUPPORTED_PROTOCOL": (TLS_NO_SHARED_VERSION, "the client speaks only older versions of TLS than `min_version`"),
    "VERSION_TOO_LOW": (TLS_NO_SHARED_VERSION, "the client speaks only older versions of TLS than `min_version`"),
    "NO_SHARED_CIPHER": (TLS_NO_SHARED_CIPHER, _CIPHER),
    "NO_SHARED_GROUP": (TLS_NO_SHARED_CIPHER, _CIPHER),
    "NO_SUITABLE_KEY_SHARE": (TLS_NO_SHARED_CIPHER, _CIPHER),
    "NO_SUITABLE_SIGNATURE_ALGORITHM": (TLS_NO_SHARED_CIPHER, _CIPHER),
    "NO_SHARED_SIGNATURE_ALGORITHMS": (TLS_NO_SHARED_CIPHER, _CIPHER),
    "WRONG_VERSION_NUMBER": (TLS_NOT_SPOKEN, "the client does not speak TLS"),
    "HTTP_REQUEST": (TLS_NOT_SPOKEN, "the client speaks plain HTTP"),
}
"""For each reason that OpenSSL gives: the outcome, and the text for the log."""
_PROTOCOLS: Final = {
    b"PROXY ": PROXY_HEADER,
    SIGNATURE: PROXY_HEADER,
    b"SSH-": "the client speaks SSH",
}
"""Other protocols, by their first bytes."""


def explained(error: ssl.SSLError) -> tuple[Outcome, str]:
    reason = error.reason or ""
    if isinstance(error, ssl.SSLCertVerificationError):
        return TLS_CERTIFICATE_REFUSED, f"the client's certificate is not accepted: {error.verify_message}"
    if reason in _REASONS:
        return _REASONS[reason]
    _, alert, name = reason.partition("ALERT_")
    if alert:
        return TLS_REFUSED_BY_CLIENT, f"the client ended the handshake with the alert {name.lower().replace('_', ' ')}"
    return TLS_HANDSHAKE_BROKEN, (reason or str(error)).lower().replace("_", " ")


def protocol_of(first: bytes) -> str:
    """Return a description of the protocol that begins with these bytes, or "" if it may be TLS."""
    for begin, words in _PROTOCOLS.items():
        if first.startswith(begin):
            return words
    return "the client speaks plain HTTP" if first[:1].isupper() else ""


class HandshakeFailures:
    def __init__(self, registry: Registry, recorder: Recorder) -> None:
        self._recorder = recorder
        self._registry = registry
        self._limit = LineLimit(LINES_PER_MINUTE)

    def count(self, listener: str, client: str, outcome: Outcome, detail: str) -> int | None:
        """Count and record a failure. Return None if it must not be logged. Otherwise, return how many failures were
        skipped since the last log line.
        """
        self._recorder.add_refusal(listener, client, outcome, detail)
        self._registry.cells(metrics.TERMINATIONS, listener, outcome.source, outcome.phase, outcome.reason)[0] += 1
        return self._limit.admit((listener, outcome.reason), monotonic())

    def happened(self, listener: str, client: str, outcome: Outcome, detail: str) -> None:
        """Record that the handshake with `client` failed."""
        unlogged = self.count(listener, client, outcome, detail)
        if unlogged is not None:
            log.info(
                events.HANDSHAKE_FAILED,
                listener=listener,
                client=client,
                reason=outcome.reason,
                detail=detail,
                unlogged=unlogged,
            )
