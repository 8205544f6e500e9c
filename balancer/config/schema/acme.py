"""The schema of automatic certificates (ACME, RFC 8555)."""

import re
from typing import Annotated, ClassVar, Final

from balancer.config.model.acme import LETS_ENCRYPT, STORAGE
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.dns_providers import DnsProvider
from balancer.config.schema.fields import Boolean, FileOrSecret, FilePath, Host, Text, choice, of
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean

AUTHORITIES: Final = {
    "letsencrypt": LETS_ENCRYPT,
    "letsencrypt-staging": "https://acme-staging-v02.api.letsencrypt.org/directory",
    "zerossl": "https://acme.zerossl.com/v2/DV90",
    "google": "https://dv.acme-v02.api.pki.goog/directory",
}
"""The directories of well-known authorities by their short names."""
_URL: Final = re.compile(r"https://[!-~]+")
EMAIL: Final = re.compile(r"[!-+\--~]+@[0-9A-Za-z.-]+")


def _authority(text: str) -> str:
    if text.lower() in AUTHORITIES:
        return AUTHORITIES[text.lower()]
    if _URL.fullmatch(text):
        return str(text)
    if "://" in text:
        raise ValueError(f"{shown(text)} is not possible; the URL of an authority begins with https://")
    raise ValueError(f"{shown(text)} is not known; {did_you_mean(text, AUTHORITIES)}; or write the URL of a directory")


def _email(text: str) -> str:
    address = text.removeprefix("mailto:")
    if not EMAIL.fullmatch(address):
        raise ValueError(f"{shown(text)} is not an address for mail; write one such as admin@example.com")
    return address


class ExternalAccount(Base):
    """Your account at a CA that gives certificates only to its customers (external account binding)."""

    key_id: Text = key(description="The key ID that the CA gave you.", example="kid-1")
    key_file: FileOrSecret = key(
        description="File with the HMAC key that the CA gave you, in base64.", example="hmac.key"
    )


class Acme(Base):
    """Get certificates from a certificate authority (CA) such as Let's Encrypt, and renew them in time."""

    least: ClassVar[str] = "{agree_to_terms: true}"

    hosts: Annotated[list[Host], OneOrMany()] = key(
        list,
        description="The host names. Each gets its own certificate, so one with wrong DNS records does not affect the "
        "others. Empty: all public names in `match.hosts` of the routes that this listener serves.",
    )
    agree_to_terms: Boolean = key(
        False,
        description="Whether you agree to the terms of service of the CA. This must be true. false: only you can "
        "agree to them.",
    )
    email: Annotated[str, of("address for mail", _email)] | None = key(
        None, description="Address at which the CA can reach you. Unset: none."
    )
    authority: Annotated[str, of("letsencrypt, letsencrypt-staging, zerossl, google or URL", _authority)] = key(
        "letsencrypt",
        description="The CA: a name, or the URL of its ACME directory. Use letsencrypt-staging for tests. "
        "letsencrypt: it is free, and browsers trust it.",
    )
    authority_ca: FileOrSecret | None = key(
        None,
        description="PEM file with the CA certificates that verify the connection to `authority`, for a private CA "
        "such as step-ca. Unset: the system's CAs.",
    )
    external_account: ExternalAccount | None = key(
        None, description="Your account at the CA. ZeroSSL and Google need it. Unset: none."
    )
    key_type: Annotated[str, choice("ecdsa", "rsa")] = key(
        "ecdsa",
        description="Type of the keys: ECDSA with P-256, or RSA with 2048 bits. ecdsa: handshakes are faster.",
    )
    challenge: Annotated[str, choice("auto", "http", "tls", "dns")] = key(
        "auto",
        description="How the CA validates the names: at port 80 (http), at port 443 (tls), or by a record that "
        "`dns_provider` or `dns_program` creates (dns). auto: http if a listener serves plain HTTP, and otherwise "
        "tls. If http fails, the next order uses tls, except with `coordination`, because other balancers can only "
        "answer http.",
    )
    dns_provider: DnsProvider | None = key(
        None,
        description="Provider at which the balancer creates a DNS record, for `challenge: dns`. Unset: none.",
    )
    dns_program: FilePath | None = key(
        None,
        description="Program that creates a DNS record, in place of `dns_provider`. It is called as `PROGRAM present "
        "NAME VALUE`, and later with `cleanup` in place of `present`. Unset: none.",
    )
    storage: FilePath = key(
        STORAGE,
        description="Directory for the certificates, their keys and the account. It must survive a restart of the "
        f"machine, because CAs limit the number of certificates per week. {STORAGE}: the usual place for "
        "such data.",
    )
    shared_secret_file: FileOrSecret | None = key(
        None,
        description="File with a secret that all balancers of a cluster have. With it, they share one certificate per "
        "name, and its key is encrypted in the cluster. Unset: the cluster token does this; without one, each "
        "balancer orders its own certificates.",
    )
