"""The schema of DNS providers, which create the records for the challenge `dns`."""

import re
from typing import Annotated, ClassVar, Final

from balancer.config.model.dns_providers import PROVIDERS
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import FileOrSecret, Text, duration, of
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean

VARIABLE: Final = re.compile(r"[A-Za-z_]\w*", re.ASCII)


def _provider(text: str) -> str:
    if text.lower() in PROVIDERS:
        return text.lower()
    raise ValueError(
        f"{shown(text)} is not known (other providers need a dns_program); {did_you_mean(text, PROVIDERS)}"
    )


def _variable(text: str) -> str:
    if not VARIABLE.fullmatch(text):  # the text may be the secret itself, so the message leaves it out
        raise ValueError("is not the name of a variable; write only the name, such as DNS_TOKEN")
    return text


def _server(text: str) -> str:
    addresses.name_server(text)
    return text


Servers = Annotated[list[Annotated[str, of("name server", _server)]], OneOrMany()]


class Setting(Base):
    """One setting of a DNS provider, with exactly one of these keys. A single value is `value`."""

    short: ClassVar[str] = "value"

    value: Text | None = key(None, description="The value, if it is no secret. Unset: none.")
    env: Annotated[str, of("name of a variable", _variable)] | None = key(
        None,
        description="Variable in the environment of the daemon that has the value. Unset: none.",
        example="DNS_TOKEN",
    )
    file: FileOrSecret | None = key(
        None, description="File with the value. It is read for each order. Unset: `value` or `env` has it."
    )


class DnsProvider(Base):
    """Create the DNS records for `challenge: dns` at a provider."""

    name: Annotated[str, of(" or ".join(PROVIDERS), _provider)] = key(
        description="The provider. rfc2136 is a DNS server that accepts signed updates, such as BIND or Knot.",
        example="cloudflare",
    )
    settings: dict[Text, Setting] = key(
        dict,
        description="Credentials and other settings; the manual on HTTPS lists those of each provider. Secrets need "
        "`file` or `env`. Empty: none.",
    )
    resolvers: Servers = key(
        list,
        description="DNS servers that find the zone of a name, as IP or IP:PORT. Name public ones if your network has "
        "its own version of the zone. Empty: the servers in /etc/resolv.conf.",
    )
    name_servers: Servers = key(
        list,
        description="IP addresses of the DNS servers that must have a new record before the CA looks for it. Empty: "
        "the name servers of the zone.",
    )
    delay: Annotated[float, duration("0s", "5m")] = key(
        "10s",
        description="Time to wait after the name servers have the record. 10s: large providers have many servers at "
        "one address.",
    )
