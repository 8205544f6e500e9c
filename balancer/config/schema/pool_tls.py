"""The schema of TLS for connections to backends. Pools and their health checks have this section."""

import ssl
from typing import Annotated

from balancer.config.model import NEVER_OFFERED, REQUESTED_HOST
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Boolean, FileOrSecret, of


def _server_name(text: str) -> str:
    return text if text == REQUESTED_HOST else addresses.server_name(text)


def cipher_list(text: str) -> str:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers(f"{text}:{NEVER_OFFERED}")
    except ssl.SSLError, ValueError:
        raise ValueError("selects no cipher of TLS 1.2; write DEFAULT, or names that `openssl ciphers` lists") from None
    return text


class PoolTls(Base):
    """TLS for connections to backends."""

    ca: FileOrSecret | None = key(
        None,
        description="PEM file with the trusted certificates: root CAs, intermediate CAs, or the certificates of the "
        "backends themselves. Unset: those of the system.",
    )
    server_name: Annotated[str, of("host or {host}", _server_name)] | None = key(
        None,
        description="Name that is sent as SNI and must be in the backend's certificate. {host} stands for the host "
        "that the backend gets in the Host header, for servers with several sites. Unset: the host of the backend in "
        "the file. But with `verify: false`, a backend without a name, such as 10.0.0.5, gets {host}.",
    )
    verify: Boolean = key(
        True,
        description="Check the certificate and the name of the backend. true: this prevents impersonation.",
    )
    ciphers: Annotated[str, of("cipher list of OpenSSL", cipher_list)] | None = key(
        None,
        description="Ciphers for TLS 1.2, such as DEFAULT for older backends. Those without a certificate or without "
        "encryption are never offered. Unset: only those with forward secrecy "
        "and authenticated encryption.",
    )
    renegotiation: Boolean = key(
        False,
        description="Let backends renegotiate TLS 1.2, as IIS does to ask for a client certificate. false: it has "
        "caused security flaws.",
    )
    require_close_notify: Boolean = key(
        True,
        description="A response with neither a length nor chunks is complete only if the backend ends TLS with a "
        "close_notify. true: this detects truncation.",
    )
    cert: FileOrSecret | None = key(
        None,
        description="PEM file with a client certificate and its chain, for backends that require one. Unset: no "
        "certificate is sent.",
    )
    key: FileOrSecret | None = key(
        None, description="PEM file with the key of `cert`. Unset: only possible if `cert` is unset as well."
    )
