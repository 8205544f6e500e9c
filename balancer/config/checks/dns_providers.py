"""Checks of the settings of DNS providers. No message contains a value, because any of them may be a secret."""

from collections.abc import Iterator

from balancer.config.model.dns_providers import KEY_ALGORITHMS, OF_MACHINE, PROVIDERS
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema import addresses
from balancer.config.schema.dns_providers import DnsProvider, Setting
from balancer.errors import Problem

_CHOICES = {"key_algorithm": KEY_ALGORITHMS, "credentials": (OF_MACHINE,)}


def check_dns_provider(provider: DnsProvider, place: Path, source: Source) -> Iterator[Problem]:
    needs, spot = PROVIDERS[provider.name], (*place, "settings")
    for name, setting in provider.settings.items():
        if name not in needs.names:
            yield source.problem(
                (*spot, name, KEY), f"is no setting of {provider.name}; it has {', '.join(needs.names)}"
            )
        elif source.damaged((*spot, name)):
            continue
        elif "$" in source.written((*spot, name, "env")):
            yield source.problem((*spot, name, "env"), "needs the name of the variable; write NAME instead of ${NAME}")
        elif problem := _problem(name, setting, is_secret=name in needs.secrets):
            yield source.problem((*spot, name), problem)
    if source.damaged(spot) or not provider.settings.keys() <= set(needs.names):
        return
    needed = (*needs.required, *needs.secrets)
    if "credentials" in provider.settings:
        if any(name in provider.settings for name in needed):
            yield source.problem((*spot, "credentials"), f"replaces {' and '.join(needed)}; remove it, or remove them")
    elif missing := [name for name in needed if name not in provider.settings]:
        example = ", ".join(f"{name}: {'{file: FILE}' if name in needs.secrets else 'VALUE'}" for name in missing)
        role = f"; for the role of this machine, write credentials: {OF_MACHINE}" * ("credentials" in needs.names)
        yield source.problem(
            spot if source.given(spot) else place, f"{provider.name} needs settings: {{{example}}}{role}"
        )


def _problem(name: str, setting: Setting, *, is_secret: bool) -> str:
    value = setting.value
    if [value, setting.env, setting.file].count(None) != 2:
        return "needs exactly one of value, env and file"
    if value is None:
        return f"must be {OF_MACHINE}" if name == "credentials" else ""
    if is_secret:
        return "is a secret, and the configuration is not; write {file: FILE} or {env: VARIABLE}"
    if name in _CHOICES and value not in _CHOICES[name]:
        return f"must be {' or '.join(_CHOICES[name])}"
    if name == "server":
        try:
            addresses.server_with_port(value, 53)
        except ValueError:
            return "is no address of a DNS server; write, for example, ns1.example.com or 192.0.2.1:53"
    return ""
