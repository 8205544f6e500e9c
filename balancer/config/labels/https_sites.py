"""The hosts of routers with `tls`. Such routers answer only https.

In Traefik, settings of the entry point determine whether a router without `tls` answers https. The balancer does not
know these settings. So in the balancer, a router without `tls` answers https too. The exception is a host that also has
a router with `tls`. Without this exception, clients could avoid a login that only the router with `tls` requires.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from balancer.config.labels.conditions import Conditions, both
from balancer.config.schema.path_pattern import PatternError, compile_path_pattern

_HOST: Final = "{host}"
_UNKNOWN_HOST: Final = b"0.invalid"
"""No client requests this host. So if a pattern matches it, we assume that the pattern matches all hosts."""


class HttpsSites:
    """The hosts of all routers with `tls` at one listener. `rules` has the conditions of these routers."""

    def __init__(self, rules: Iterable[Conditions]) -> None:
        self._hosts: dict[str, None] = {}
        self._patterns: dict[str, Callable[[bytes], bool]] = {}
        self._for_all_hosts: list[Conditions] = []
        for rule in rules:
            if "hosts" in rule:
                self._hosts |= dict.fromkeys(rule["hosts"])
            elif (matches := _compiled(_pattern(rule))) and not matches(_UNKNOWN_HOST):
                self._patterns[_pattern(rule)] = matches
            else:
                self._for_all_hosts.append(rule)

    def rest_of(self, rule: Conditions) -> Conditions | None:
        """Return the conditions under which a router without `tls` answers https. `rule` has the conditions of the
        router. Returns None if the router never answers https.
        """
        names = rule.get("hosts", ())
        if all(map(self._has, names)) if names else rule in self._for_all_hosts or _pattern(rule) in self._patterns:
            return None
        if names and not any("*" in name for name in names):
            hosts = [name for name in names if self._has(name)]
            others: list[Conditions] = []
        else:
            hosts = list(self._hosts)
            others = [{"values_regex": {_HOST: pattern}} for pattern in self._patterns]
        others += [{"hosts": hosts}] if hosts else []
        return both(rule, {"not": others}) if others else rule

    def _has(self, host: str) -> bool:
        return (
            host in self._hosts
            or f"*.{host.partition('.')[2]}" in self._hosts
            or any(matches(host.encode()) for matches in self._patterns.values())
        )


def needs_https(settings: Mapping[str, str]) -> bool:
    """Whether a router with `settings` has `tls`. The label `tls` without a value means true."""
    is_on = settings.get("tls", "false").strip().lower() not in ("false", "f", "0")
    return is_on or any(name.startswith("tls.") and value.strip() for name, value in settings.items())


def _pattern(rule: Conditions) -> str:
    found: str = rule.get("values_regex", {}).get(_HOST, "")
    return found


def _compiled(pattern: str) -> Callable[[bytes], bool] | None:
    try:
        return compile_path_pattern(pattern) if pattern else None
    except PatternError:  # `translate` reports the router with this pattern
        return None
