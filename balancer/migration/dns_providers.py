"""Translates the DNS providers of Caddy's modules, and those of lego, which Traefik uses.

Invariant: no secret is copied. The result names the variable or the file that has it.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from msgspec import Struct, field

from balancer.config.model.dns_providers import KEY_ALGORITHMS, PROVIDERS
from balancer.config.schema import addresses
from balancer.migration.units import duration, seconds
from balancer.migration.variables import filled, has_reference, readable

_NAMES: Final = {
    "cloudflare": {
        "auth_token": ("api_token", "CF_DNS_API_TOKEN CLOUDFLARE_DNS_API_TOKEN"),
        "auth_username": ("", "CF_API_EMAIL CLOUDFLARE_EMAIL"),
    },
    "desec": {"auth_token": ("token", "DESEC_TOKEN")},
    "digitalocean": {"auth_token": ("api_token", "DO_AUTH_TOKEN")},
    "hetzner": {"auth_token": ("api_token", "HETZNER_API_TOKEN HETZNER_API_KEY")},
    "ovh": {
        "auth_entrypoint": ("endpoint", "OVH_ENDPOINT"),
        "auth_application_key": ("application_key", "OVH_APPLICATION_KEY"),
        "auth_application_secret": ("application_secret", "OVH_APPLICATION_SECRET"),
        "auth_consumer_key": ("consumer_key", "OVH_CONSUMER_KEY"),
    },
    "porkbun": {
        "auth_key": ("api_key", "PORKBUN_API_KEY"),
        "auth_secret": ("api_secret_key", "PORKBUN_SECRET_API_KEY"),
    },
    "rfc2136": {
        "server": ("server", "RFC2136_NAMESERVER DNSUPDATE_NAMESERVER"),
        "key_name": ("key_name", "RFC2136_TSIG_KEY DNSUPDATE_TSIG_KEY"),
        "key_algorithm": ("key_alg", "RFC2136_TSIG_ALGORITHM DNSUPDATE_TSIG_ALGORITHM"),
        "key": ("key", "RFC2136_TSIG_SECRET DNSUPDATE_TSIG_SECRET"),
    },
    "route53": {
        "auth_access_key": ("access_key_id", "AWS_ACCESS_KEY_ID"),
        "auth_access_secret": ("secret_access_key", "AWS_SECRET_ACCESS_KEY"),
        "zone_id": ("hosted_zone_id", "AWS_HOSTED_ZONE_ID"),
    },
}
"""For each setting of each provider: its name in a Caddyfile, and the variables of lego, the usual one first."""
_NEEDLESS: Final = (
    *("region", "max_retries", "debug_logging", "wait_for_route53_sync", "wait_for_propagation"),
    *("skip_route53_sync_on_delete", "route53_max_wait", "max_wait_dur"),
)
"""Options of Caddy's module for Route 53."""
_OTHER_LOGINS: Final = {
    "ovh": "OVH_(CLIENT_ID|ACCESS_TOKEN)(_FILE)?",
    "rfc2136": r"(RFC2136|DNSUPDATE)_(TSIG_FILE|(TSIG_GSS|RFC3645)_\w+)",
    "route53": "AWS_(PROFILE|SHARED_CREDENTIALS_FILE|ASSUME_ROLE_ARN)",
}
"""The variables with which lego logs in by other means than our settings."""
_FILE: Final = re.compile(r"\{file\.([^}]+)\}")

Setting = str | dict[str, str]


class DnsProvider(Struct):
    """`section` is `tls.acme.dns_provider`, or empty if the balancer does not know the provider. `notes` say what the
    user must do or check.
    """

    section: dict[str, Any] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    def wait(self, resolvers: Iterable[str], delay: str) -> None:
        """Add the resolvers of the original, and its pause before the check."""
        usable = []
        for each in resolvers:
            try:
                addresses.name_server(filled(each))
                usable.append(each)
            except ValueError:
                self.notes.append(f"`dns_provider.resolvers` needs IP addresses, so {readable(each)} is left out.")
        if self.section and usable:
            self.section["resolvers"] = usable
        if self.section and (pause := seconds(filled(delay))):
            self.section["delay"] = duration(pause, most=300)


def of_caddy(name: str, options: Mapping[str, str]) -> DnsProvider:
    """`options` are the lines in the block of the provider. The key "" has a token that follows its name."""
    if name not in _NAMES:
        return DnsProvider()
    secrets, settings = PROVIDERS[name].secrets, dict[str, Setting]()
    for setting, (option, _) in _NAMES[name].items():
        text = options.get(option, "") if option else ""
        text = text or (options.get("", "") if secrets == (setting,) else "")
        if file := _FILE.fullmatch(text):
            settings[setting] = {"file": file[1]}
        elif has_reference(text) and (variable := re.fullmatch(r"\$(\w+)", readable(text))):
            settings[setting] = {"env": variable[1]}
        elif text and setting not in secrets:
            settings[setting] = text
    made = _completed(name, settings)
    known = {"", *_NEEDLESS, *(option for option, _ in _NAMES[name].values())}
    made.notes += [
        f"`dns_provider` has no setting for `{option}` of {name}." for option in options if option not in known
    ]
    return made


def of_lego(name: str, variables: Mapping[str, str], outside: Callable[[str], str]) -> DnsProvider:
    """`variables` are those of Traefik's container. A value is "" if only the machine knows it. `outside` returns the
    path on the machine for a path in the container.
    """
    name = {"dnsupdate": "rfc2136"}.get(name, name)
    if name not in _NAMES:
        return DnsProvider()
    chosen = {setting: _first_set(names, variables) for setting, (_, names) in _NAMES[name].items()}
    if name == "cloudflare":  # lego prefers the key of the whole account, if it has an address too
        if chosen["auth_username"] and (key := _first_set("CLOUDFLARE_API_KEY CF_API_KEY", variables)):
            chosen["auth_token"] = key
        else:
            del chosen["auth_username"]  # with an address, the token would count as such a key
    settings: dict[str, Setting] = {}
    for setting, variable in chosen.items():
        if not variables.get(variable) and (file := variables.get(f"{variable}_FILE")):
            settings[setting] = {"file": outside(file)}
        elif variables.get(variable) and setting not in PROVIDERS[name].secrets:
            settings[setting] = variables[variable]
        elif variable:
            settings[setting] = {"env": variable}
    if name == "rfc2136":  # lego has another default
        settings.setdefault("key_algorithm", "hmac-sha1" if "key" in settings else {"env": "RFC2136_TSIG_ALGORITHM"})
    made = _completed(name, settings)
    if any(re.match("(CF|CLOUDFLARE)_ZONE_API_TOKEN", each) for each in variables):
        made.notes.append("`dns_provider` has one token, which must also have the permission to read the zone.")
    others = [each for each in variables if name in _OTHER_LOGINS and re.fullmatch(_OTHER_LOGINS[name], each)]
    made.notes += [f"`dns_provider` has no setting for {each}, so it needs a key of its own." for each in others]
    return made


def _first_set(names: str, variables: Mapping[str, str]) -> str:
    return next((each for each in names.split() if each in variables or f"{each}_FILE" in variables), "")


def _completed(name: str, settings: dict[str, Setting]) -> DnsProvider:
    """Take the settings that the original does not show from the variables of lego."""
    needs, notes = PROVIDERS[name], []
    if name == "route53" and "auth_access_key" not in settings:
        notes.append("`dns_provider`: to use the role of this machine, replace the keys by `credentials: machine`.")
    for setting in (*needs.required, *needs.secrets):
        settings.setdefault(setting, {"env": _NAMES[name][setting][1].split()[0]})
    if isinstance(algorithm := settings.get("key_algorithm"), str):
        settings["key_algorithm"] = next((each for each in KEY_ALGORITHMS if each in algorithm.lower()), algorithm)
    if variables := [each["env"] for each in settings.values() if isinstance(each, dict) and "env" in each]:
        notes.insert(0, f"`dns_provider`: start the balancer with {', '.join(variables)} in its environment.")
    return DnsProvider({"name": name, "settings": settings}, notes)
