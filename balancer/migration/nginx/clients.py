"""Translates the settings of nginx for connections of clients: timeouts, limits, TLS versions and proxies in front.

In nginx, each server can have its own values. Here they belong to the listener, so all its sites share them.
"""

import re
from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from balancer.migration.nginx.blocks import Scope, whole_number
from balancer.migration.nginx.directives import inside
from balancer.migration.nginx.leftovers import ONE_LISTENER
from balancer.migration.nginx.text import Context
from balancer.migration.plan import (
    Listener,
    Loss,
    Plan,
    accept_proxy_protocol,
    limit_trust,
    note_proxy,
)
from balancer.migration.units import at_most, byte_size, duration, present, seconds, size
from balancer.migration.words import flag, use

_TIMEOUTS: Final = {  # our key, its default and its maximum, in seconds
    "client_header_timeout": ("head", 10, 3600),
    "client_body_timeout": ("body_idle", 30, 86400),
    "keepalive_timeout": ("keepalive_idle", 75, 86400),
    "send_timeout": ("send", 60, 86400),
}
_URI_BYTES, _HEAD_BYTES, _BYTES_MAX = 8 << 10, 64 << 10, 1 << 20
_OF_PROXIES: Final = re.compile(  # header fields that only proxies send
    r"\$\{?http_(x_forwarded_(for|port|proto|scheme|ssl)|x_real_ip|x_client_ip|true_client_ip|cf_\w+|cloudfront_\w+)\b"
)
_READS_SCHEME: Final = re.compile(r"http_x_forwarded_(proto|scheme|ssl)")
_CLIENT: Final = "Here it is the last one in X-Forwarded-For that is no trusted proxy."
_CHAIN: Final = "If a CDN or proxy stands in front, add it to `trusted_proxies`, or its X-Forwarded-For is dropped."


def limit_clients(listener: Listener, servers: list[Scope], plan: Plan) -> None:
    """Set `timeouts` and `limits` of a listener."""
    timeouts = {"body_idle": "60s"}  # the default of nginx
    limits: dict[str, Any] = {}
    for scope in _shared("keepalive_requests", servers, plan):
        if (count := scope.parsed("keepalive_requests", whole_number)) is not None:
            limits["max_requests_per_connection"] = max(count, 1)
    for scope in _shared("max_headers", servers, plan):
        if count := scope.parsed("max_headers", whole_number):
            limits["header_count"] = at_most(count, 10_000)
    for name, (key, default, most) in _TIMEOUTS.items():
        for scope in _shared(name, servers, plan):
            time = scope.parsed(name, seconds)
            if name == "keepalive_timeout":
                use(*filter(seconds, scope.directives[0].args[1:2]))  # it only announces the time to clients
                limits |= present(max_requests_per_connection=int(time == 0))
            if time == default:
                timeouts.pop(key, None)
            elif time:
                timeouts[key] = duration(time, most=most)
    for scope in _shared("large_client_header_buffers", servers, plan):
        words = scope.directives[0].args[:2]
        if len(words) == 2 and (count := whole_number(words[0])) and (line := size(words[1])):
            use(*words)
            limits |= present(
                uri_bytes=line > _URI_BYTES and byte_size(line, _BYTES_MAX),
                head_bytes=count * line > _HEAD_BYTES and byte_size(count * line, _BYTES_MAX),
            )
    listener.settings |= present(timeouts=timeouts, limits=limits)


def _shared(name: str, servers: list[Scope], plan: Plan) -> Iterator[Scope]:
    """Yield a block for each directive `name` that has the value for the whole listener. Note the other ones.

    The value is the one on which all servers with content agree, or else the value of `http`.
    """
    found = [server.one(name) for server in [each for each in servers if not each.own("return")] or servers]
    inherited = servers[0].outer.one(name) if servers[0].outer is not None else None
    first = found[0]
    wanted = first if first and all(each and each.args == first.args for each in found) else inherited
    if inherited is not None:
        inherited.is_dismissed = True
    own = [each for server in servers for each in inside(server.directives) if each.name == name]
    for each in [*own, *([wanted] if wanted else [])]:
        if wanted is not None and each.args == wanted.args:
            yield Scope([each])
        else:
            plan.omit(each.place, ONE_LISTENER)


def min_version(scope: Scope) -> dict[str, str]:
    """Return `min_version` for `tls` if the block accepts only TLS 1.3."""
    protocols = [word for each in scope.all("ssl_protocols") for word in each.args]
    flag(protocols, "TLSv1.2", "TLSv1.3")
    return {"min_version": "1.3"} if set(protocols) == {"TLSv1.3"} else {}


def note_versions(servers: list[Scope], plan: Plan) -> None:
    """Note the `ssl_protocols` that one `min_version` for all `servers` cannot express."""
    lists = [{word for each in server.all("ssl_protocols") for word in each.args} for server in servers]
    if any(each and "TLSv1.3" not in each for each in lists):
        plan.remark("Clients can also use TLS 1.3, which `ssl_protocols` leaves out.")
    if 0 < lists.count({"TLSv1.3"}) < len(lists):
        plan.warn("All sites of a listener need TLS 1.3 (`min_version`), although only some ask for it.")


def trust_proxies(listener: Listener, servers: list[Scope], context: Context, *, proxy_protocol: bool) -> None:
    """Set `trusted_proxies` and `proxy_protocol` of a listener. The first one of `servers` is the default server."""
    plan, proxies = context.plan, _proxies(servers, context.plan)
    first = next((server for server in servers if server.one("set_real_ip_from")), servers[0])
    if not proxies:
        own = [each for server in servers for each in server.directives]
        used = inside([*context.maps.values(), *first.all("proxy_set_header"), *first.all("grpc_set_header"), *own])
        if place := next((each.place for each in used if any(map(_OF_PROXIES.search, each.args))), None):
            note_proxy(listener, place, plan)
        elif not proxy_protocol and any(rule.settings.get("passes_chain") for rule in listener.rules):
            plan.advise(_CHAIN)
    # If nginx gets the address of the client from the PROXY protocol, it ignores X-Forwarded-For.
    elif first.value("real_ip_header") != "proxy_protocol":
        listener.settings["trusted_proxies"] = proxies
        _limit_trust(listener, servers, context)
        field = first.value("real_ip_header") or "X-Real-IP"
        if field.lower() != "x-forwarded-for" or not first.is_on("real_ip_recursive"):
            plan.advise(f"nginx takes the last address in {field} as the client. {_CLIENT}")
    if proxy_protocol:
        accept_proxy_protocol(listener, proxies)
    for rule in listener.rules:
        rule.settings.pop("passes_chain", None)


def _limit_trust(listener: Listener, servers: list[Scope], context: Context) -> None:
    """`set_real_ip_from` concerns only the address. But backends get the proxy's scheme unless nginx replaces it."""
    inherited = [each for server in servers for each in server.all("proxy_set_header", "fastcgi_param")]
    own = [each for server in servers for each in server.directives]
    lines = [" ".join((each.name, *each.args)).lower() for each in inside([*context.maps.values(), *inherited, *own])]
    reads_scheme = any(map(_READS_SCHEME.search, lines))
    replaces_scheme = "proxy_set_header x-forwarded-proto $scheme" in lines
    reads_host = any("http_x_forwarded_host" in line for line in lines)
    limit_trust(listener, scheme=reads_scheme or not replaces_scheme, host=reads_host)


def _proxies(servers: list[Scope], plan: Plan) -> list[str]:
    """Return the proxies of all servers, except those that a server with rules for networks does not trust.

    If such a server loses a proxy, its rules would test the address of this proxy. So its word stays unused, which
    closes the server.
    """
    trusted = [[each.args[0] for each in server.all("set_real_ip_from") if each.args] for server in servers]
    strict = [own for server, own in zip(servers, trusted, strict=True) if _tests_networks(server)]
    proxies = [each for each in dict.fromkeys(chain(*trusted)) if all(each in own for own in strict)]
    for server, own in zip(servers, trusted, strict=True):
        if set(proxies) - set(own):
            plan.advise("All sites of a listener trust the proxies in `set_real_ip_from`, and not only some of them.")
        for each in [*server.all("set_real_ip_from"), *inside(server.directives)]:
            if each.name == "set_real_ip_from" and not flag(each.args[:1], *proxies):
                each.is_read = True
                if not _tests_networks(server):
                    plan.omit(
                        each.place, f"{ONE_LISTENER}; add `{use(*each.args[:1])}` to its `trusted_proxies`", Loss.TASK
                    )
    return proxies


def _tests_networks(server: Scope) -> bool:
    found = [*server.all("allow", "deny"), *inside(server.directives)]
    geo = {each.args[-1] for each in server.all("geo") if each.args}
    return any(
        (each.name in ("allow", "deny") and each.args != ["all"])
        or (each.name == "if" and not {"$remote_addr", *geo}.isdisjoint(each.args))
        for each in found
    )
