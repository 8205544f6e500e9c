"""Automatic certificates. If the original orders certificates by itself, the imported configuration does the same."""

from typing import Any, Final

from msgspec import Struct, field

from balancer.config.model.acme import LETS_ENCRYPT
from balancer.config.schema.acme import AUTHORITIES, EMAIL
from balancer.migration.dns_providers import DnsProvider
from balancer.migration.plan import Listener, Loss, Place, Plan
from balancer.migration.variables import filled

# These authorities issue certificates only to clients with an account.
_CUSTOMERS: Final = (AUTHORITIES["zerossl"], AUTHORITIES["google"])


class Authority(Struct):
    """The authority from which the original gets certificates. `url` is its directory.

    `roots` is a file that verifies the certificate of the authority itself. `dns_provider` is set if the original uses
    the DNS challenge. Only certificates for wildcards need this challenge. `dns` is its translation.
    """

    place: Place
    url: str = LETS_ENCRYPT
    roots: str = ""
    email: str = ""
    key_type: str = ""
    dns_provider: str = ""
    dns: DnsProvider = field(default_factory=DnsProvider)
    challenge: str = ""  # http or tls, if the original allows only one of them


def order_from(authority: Authority, listener: Listener, hosts: list[str], more: list[str], plan: Plan) -> None:
    """Let `listener` order certificates.

    `hosts` are the names in its routes. `more` has further names, such as wildcards.
    """
    settings: dict[str, Any] = {}
    if authority.url in _CUSTOMERS or not authority.url.startswith("https:"):
        advice = "write it as `authority` in `tls.acme`, with https or with `external_account`; Let's Encrypt is used"
        plan.omit(authority.place, advice, Loss.BROKEN)
    elif authority.url != LETS_ENCRYPT:
        settings = {"authority": authority.url, **({"authority_ca": authority.roots} if authority.roots else {})}
    if authority.key_type.upper().startswith("RSA"):
        settings["key_type"] = "rsa"
    provider = authority.dns_provider
    if authority.dns.section:
        settings |= {"challenge": "dns", "dns_provider": authority.dns.section}
        listener.notes += authority.dns.notes
    elif provider:
        settings |= {"challenge": "dns", "dns_program": f"/usr/local/bin/{provider}-record"}
        listener.notes.append(f"`dns_program`: write your program that creates and removes DNS records at {provider}.")
    elif authority.challenge:
        settings["challenge"] = authority.challenge
    if EMAIL.fullmatch(filled(authority.email)):
        settings["email"] = authority.email
    elif authority.email:
        plan.omit(authority.place, f"{authority.email} is no address for mail")
    # Without the key `hosts`, the balancer orders certificates for the hosts of all routes.
    named = {"hosts": hosts} if listener.certificates else {}
    listener.tls["acme"] = {**named, "agree_to_terms": True, **settings}
    name = settings.get("authority", "Let's Encrypt")
    listener.notes.append(f"Read the terms of service of {name}, which `agree_to_terms` accepts.")
    possible = [name for name in more if provider or not name.startswith("*.")]
    if len(possible) < len(more):
        plan.omit(authority.place, "certificates for names such as *.example.com need a DNS challenge", Loss.BROKEN)
    if possible:
        # Public logs list the names of all certificates, so a wildcard keeps the names below it private.
        uncovered = [host for host in hosts if f"*.{host.partition('.')[2]}" not in possible]
        listener.tls["acme"]["hosts"] = list(dict.fromkeys([*possible, *uncovered]))
