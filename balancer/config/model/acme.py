"""Automatic certificates, as plain structures."""

from collections.abc import Iterable
from typing import Final, Literal

from balancer.config.model.base import Struct
from balancer.config.model.dns_providers import DnsProvider

LETS_ENCRYPT: Final = "https://acme-v02.api.letsencrypt.org/directory"
STORAGE: Final = "/var/lib/balancer-certificates"
_PRIVATE: Final = ("localhost", "local", "internal", "lan", "home.arpa", "invalid", "example", "test", "onion")
"""Public authorities issue no certificates for names that end with one of these words."""


class ExternalAccount(Struct, frozen=True, kw_only=True):
    """The account of the operator at the authority. `key_file` has the HMAC key of this account."""

    key_id: str
    key_file: str


class Acme(Struct, frozen=True, kw_only=True):
    """Certificates that the balancer orders and renews. If `hosts` is empty, the hosts of the routes are used."""

    hosts: tuple[str, ...] = ()
    email: str | None = None
    authority: str = LETS_ENCRYPT
    authority_ca: str | None = None  # None means the authorities that the system trusts
    external_account: ExternalAccount | None = None
    key_type: Literal["ecdsa", "rsa"] = "ecdsa"
    challenge: Literal["auto", "http", "tls", "dns"] = "auto"
    dns_provider: DnsProvider | None = None
    dns_program: str | None = None
    storage: str = STORAGE
    shared_secret_file: str | None = None


def public_names(hosts: Iterable[str]) -> list[str]:
    """Return the hosts for which a public authority can issue a certificate without the DNS challenge."""
    return [host for host in dict.fromkeys(hosts) if _is_public(host)]


def _is_public(host: str) -> bool:
    private = any(host == name or host.endswith(f".{name}") for name in _PRIVATE)
    return "." in host and "*" not in host and ":" not in host and not host.rpartition(".")[2].isdigit() and not private
