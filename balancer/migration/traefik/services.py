"""Converts services of Traefik into pools. A service that combines others gets their servers, or a split."""

import re
from fractions import Fraction
from graphlib import CycleError, TopologicalSorter
from math import lcm
from typing import Any, Final
from urllib.parse import urlsplit

from balancer.config.labels.definitions import Settings
from balancer.config.model.routes import SHARES_MAX
from balancer.migration.plan import Loss, Plan, Pool
from balancer.migration.traefik.directives import OF_POOLS, OF_TRANSPORTS, TLS_OF_POOLS
from balancer.migration.traefik.files import Entry, TraefikFiles
from balancer.migration.traefik.points import section, switch
from balancer.migration.units import byte_size
from balancer.migration.variables import with_port
from balancer.migration.words import use

_SERVER: Final = "loadbalancer.servers["
_COPIED_MAX: Final = 16 << 20  # the largest `max_body` of a mirror
_NAMES_SERVICE: Final = re.compile(r"(?:weighted|mirroring|failover)\.(?:.*\.name|service|fallback)")
_SINGLE: Final = ("mirroring.service", "failover.service")


def _listed(settings: Settings, name: str) -> list[Settings]:
    """Return the options of each item in the list `name`, which are written as `loadbalancer.servers[0].url`."""
    items: dict[str, Settings] = {}
    for key, value in settings.items():
        if key.startswith(name):
            number, _, option = key.removeprefix(name).partition("].")
            items.setdefault(number, {})[option] = value
    return list(items.values())


def join_services(services: dict[str, Entry], key: str = "url") -> None:
    """If a service combines other services, copy all their servers into the combined service.

    If one pool cannot replace these services, store the reason why the service must stay closed. `key` is the option
    with the address of a server.
    """
    used_by_services = {
        value.removesuffix("@file")
        for entry in services.values()
        for option, value in entry.settings.items()
        if _NAMES_SERVICE.fullmatch(option)
    }
    for own_name in _inner_first(services):
        entry = services[own_name]
        listed = _listed(entry.settings, "weighted.services[")
        listed += [{"name": entry.settings[each]} for each in _SINGLE if each in entry.settings]
        members = {each.get("name", "").removesuffix("@file"): _weight(each) for each in listed}
        inner = {name: services[name].settings if name in services else {} for name in members}
        without = [name for name, settings in inner.items() if not _listed(settings, _SERVER)]
        shared = [common_settings(settings) for settings in inner.values()]
        reasons = [services[name].reason for name in members if name in services and services[name].reason]
        if without:
            entry.reason = f"the service {without[0]} in it has no servers"
        elif reasons:
            entry.reason = reasons[0]
        elif key == "url" and own_name not in used_by_services and _can_split(entry, members, shared):
            for name in members:
                services[name].is_member = True
            entry.shares = members
            entry.settings = dict(inner[max(members, key=members.__getitem__)])
        elif any(each != shared[0] for each in shared):
            entry.reason = "its services have different settings, but all backends of a pool share them"
        elif members:
            for name in members:
                services[name].is_member = True
            sticky = {key: value for key, value in entry.settings.items() if key.startswith("weighted.sticky")}
            entry.fallback = entry.settings.get("failover.fallback", "").removesuffix("@file")
            entry.mirrors = _mirrors(entry.settings)
            entry.settings = shared[0] | {key.replace("weighted", "loadbalancer"): sticky[key] for key in sticky}
            weights = _weights([(members[name], _listed(settings, _SERVER)) for name, settings in inner.items()], key)
            for index, (url, weight) in enumerate(weights.items()):
                entry.settings[f"{_SERVER}{index}].{key}"] = url
                if len(set(weights.values())) > 1:
                    entry.settings[f"{_SERVER}{index}].weight"] = str(weight)


def _inner_first(services: dict[str, Entry]) -> list[str]:
    """Return the names, each after those of the services that it combines. In a cycle, no service has servers."""
    inner = {
        name: [value.removesuffix("@file") for key, value in entry.settings.items() if _NAMES_SERVICE.fullmatch(key)]
        for name, entry in services.items()
    }
    try:
        return [name for name in TopologicalSorter(inner).static_order() if name in services]
    except CycleError:
        return list(services)


def _can_split(entry: Entry, members: dict[str, int], shared: list[Settings]) -> bool:
    """A `split` sets no cookie, so servers with the same sessions must be in one pool.

    `shared` has the settings of each member. One pool is possible only if they are equal.
    """
    are_equal = all(each == shared[0] for each in shared)
    keys = [*entry.settings, *(key for each in shared if are_equal for key in each)]
    is_sticky = any(key.startswith(("weighted.sticky", "loadbalancer.sticky")) for key in keys)
    return 1 < len(members) <= SHARES_MAX and any(members.values()) and not is_sticky


def _mirrors(settings: Settings) -> list[dict[str, Any]]:
    """Return `mirror` for a `mirroring` service. In Traefik, a mirror without `percent` gets nothing."""
    shared: dict[str, Any] = {"unsafe_methods": True}
    if settings.get("mirroring.mirrorbody", "").lower() == "false":
        shared["body"] = False
    if (size := settings.get("mirroring.maxbodysize", "")).isdecimal():
        shared["max_body"] = byte_size(max(int(size), 1), _COPIED_MAX)
    mirrors = [each for each in _listed(settings, "mirroring.mirrors[") if each.get("percent", "0") != "0"]
    return [
        {"pool": each.get("name", "").removesuffix("@file"), "share": f"{each['percent']}%", **shared}
        for each in mirrors
    ]


def _weight(options: Settings) -> int:
    text = options.get("weight", "")
    return int(text) if text.isdecimal() else 1


def _weights(members: list[tuple[int, list[Settings]]], key: str) -> dict[str, int]:
    """Return the weight of each server by its URL. `members` has the weight and the servers of each service."""
    shares: dict[str, Fraction] = {}
    for weight, servers in members:
        whole = sum(map(_weight, servers)) or 1
        for server in servers:
            url = server.get(key, "")
            shares[url] = shares.get(url, Fraction(0)) + Fraction(weight * _weight(server), whole)
    scale = lcm(*(share.denominator for share in shares.values()))
    return {url: int(share * scale) for url, share in shares.items()}


def servers_of(service: Entry) -> dict[str, int]:
    """Return the weight of each server of a TCP or UDP service, by its address."""
    return {each["address"]: _weight(each) for each in _listed(service.settings, _SERVER) if each.get("address")}


def common_settings(settings: Settings) -> Settings:
    """Return the settings of a service without its servers, in the form of labels."""
    shared = {key: value for key, value in settings.items() if not key.startswith(_SERVER)}
    schemes = _schemes(settings)
    if "https" in schemes or schemes == {"h2c"}:
        shared["loadbalancer.server.scheme"] = "https" if "https" in schemes else "h2c"
    return shared


def _schemes(settings: Settings) -> set[str]:
    return {server.get("url", "").partition(":")[0].lower() for server in _listed(settings, _SERVER)}


def add_pool(name: str, settings: dict[str, Any], found: TraefikFiles, plan: Plan) -> None:
    """Add the pool for the service `name` to the plan. `settings` has the settings of the pool without backends."""
    entry = found["http.services"][name]
    backends: list[Any] = []
    for server in _listed(entry.settings, _SERVER):
        url = urlsplit(server.get("url", ""))
        address = with_port(url.netloc, 443 if url.scheme == "https" else 80)
        backend = {"address": address, "weight": _weight(server)} if "weight" in server else address
        backends += [backend] if backend not in backends else []
    schemes = _schemes(entry.settings)
    if "h2c" in schemes and len(schemes) > 1:
        advice = "all backends get HTTP/1.1; write the servers for h2c into a pool with `protocol: http2`"
        plan.omit(entry.place, advice, Loss.BROKEN)
    if "https" in schemes and len(schemes) > 1:
        plan.omit(entry.place, "all backends get TLS; write the servers for http into another pool", Loss.BROKEN)
    transport = _transport(entry, found, plan)
    settings = {**settings, **_parts(transport, OF_TRANSPORTS), **_parts(entry.settings, OF_POOLS)}
    strategy = {"strategy": "weighted"} if any(isinstance(each, dict) for each in backends) else {}
    tls = {"tls": _tls(transport)} if "tls" in settings else {}
    check = settings.get("health_check", {})
    if check.get("tls") == {}:  # the checks of Traefik use the transport of their service
        tls["health_check"] = {**check, "tls": _tls(transport)}
    negotiates = not switch(transport, "disablehttp2") and "tls" in settings and "protocol" not in settings
    plan.pools[name] = Pool({**settings, "backends": backends, **strategy, **tls}, entry.place, negotiates=negotiates)


def _transport(entry: Entry, found: TraefikFiles, plan: Plan) -> Settings:
    name = entry.settings.get("loadbalancer.serverstransport", "").removesuffix("@file")
    transports = {"": section(found.own.settings, "serverstransport") or {}}
    transports |= {name: each.settings for name, each in found["http.serverstransports"].items()}
    if name not in transports:
        plan.omit(entry.place, f"there is no transport {name}, so certificates are checked")
    return transports.get(name, {})


def _parts(options: Settings, keys: dict[str, tuple[str, str, str]]) -> dict[str, Any]:
    """Return the sections of a pool for the `options` that `keys` names."""
    made: dict[str, Any] = {}
    for option, (part, key, unit) in keys.items():
        if text := use(options.get(option, "")):
            value = text + unit if text.isdecimal() else text
            if text in ("0", "0s") and key != "first_byte":  # our other keys always have a limit
                continue
            made.setdefault(part, {})[key] = "off" if text in ("0", "0s", "-1") else value
    return made


def _tls(transport: Settings) -> dict[str, Any]:
    """Return `tls` for a service whose backends or health checks use https."""
    verify = {"verify": False} if switch(transport, "insecureskipverify") else {}
    single = {key: transport.get(option, "") for option, key in TLS_OF_POOLS.items()}
    return verify | {key: use(value) for key, value in single.items() if value and "," not in value}
