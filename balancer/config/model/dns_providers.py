"""The providers at which the balancer creates DNS records for challenges, and their settings."""

from typing import Final, NamedTuple

from balancer.config.model.base import Struct


class Needs(NamedTuple):
    """The names of the settings of a provider. `ttl` is the lifetime of records in seconds, where providers have
    different minimums.
    """

    secrets: tuple[str, ...]
    required: tuple[str, ...] = ()
    optional: tuple[str, ...] = ()
    ttl: int = 60

    @property
    def names(self) -> tuple[str, ...]:
        return (*self.secrets, *self.required, *self.optional)


PROVIDERS: Final = {
    "cloudflare": Needs(("auth_token",), optional=("auth_username", "zone_id"), ttl=120),
    "desec": Needs(("auth_token",), ttl=3600),
    "digitalocean": Needs(("auth_token",)),
    "hetzner": Needs(("auth_token",)),
    "ovh": Needs(("auth_application_secret", "auth_consumer_key"), ("auth_entrypoint", "auth_application_key")),
    "porkbun": Needs(("auth_key", "auth_secret"), ttl=600),
    "rfc2136": Needs(("key",), ("server", "key_name"), ("key_algorithm",)),
    "route53": Needs(("auth_access_secret",), ("auth_access_key",), ("zone_id", "credentials")),
}
"""The names are those of dns-lexicon, except for rfc2136 and for `credentials`."""
KEY_ALGORITHMS: Final = ("hmac-sha256", "hmac-sha512", "hmac-sha384", "hmac-sha224", "hmac-sha1", "hmac-md5")
OF_MACHINE: Final = "machine"
"""With this value of `credentials`, the library of AWS searches for them itself, also at the metadata service."""


class Setting(Struct, frozen=True, kw_only=True):
    """A value, or the variable or file that has it. Secrets are never values, so no configuration contains them."""

    value: str | None = None
    env: str | None = None
    file: str | None = None


class DnsProvider(Struct, frozen=True, kw_only=True):
    """`resolvers` find the zone of a name. `name_servers` must have the record `delay` seconds before the authority
    looks for it. Empty lists mean the resolvers of the system, and the servers of the zone.
    """

    name: str
    settings: dict[str, Setting] = {}
    resolvers: tuple[str, ...] = ()
    name_servers: tuple[str, ...] = ()
    delay: float = 10.0
