"""Arranges the listeners and rules of a plan in the way that our configuration needs.

- All listeners share one list of routes.
- A redirect to https with status 308 becomes a setting of its listener.
- A setting that all routes of a listener share becomes a setting of the listener.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import combinations
from typing import Final

from msgspec.structs import replace

from balancer.config.schema.path_pattern import PatternError, matches_no_path
from balancer.migration.defaults import write_defaults
from balancer.migration.http2 import carry_grpc, choose_protocols
from balancer.migration.http3 import choose_http3, has_offer
from balancer.migration.logins import refusal
from balancer.migration.matching import (
    NO_PATH,
    apart,
    at_path,
    both,
    covers,
    disable_hidden,
    given,
    without_repetitions,
)
from balancer.migration.path_changes import pattern_of
from balancer.migration.plan import Listener, Loss, Match, Place, Plan, Rule
from balancer.migration.shared_settings import share_settings
from balancer.migration.shares import Shares, pools_of
from balancer.migration.units import present
from balancer.migration.yaml_text import flow

_LOCAL: Final = ("127.", "[::1]")
_HOST_FIELD: Final = re.compile(r"(?i)^([^/]*//[\w.-]*)\{header\.host\}")
_ENDS_HOST: Final = re.compile(r"[^/]*//[^/]*[.:-]\{(?!host\}|port\})[^}]*\}(?:/|$|\{(?:path|target)\})")
_GROUP_WITH_SLASH: Final = re.compile(r"(?:\(\?i\))?(?:(?:\.\*\?)?\((?!\?[:i])|[^(]*\((?:\?P<\w+>)?/)")
"""Matches a pattern whose first group begins with the path itself, or with a slash."""
_NO_CERTIFICATE: Final = "no-certificate"


def arrange(plan: Plan) -> list[Rule]:
    """Return the routes of all listeners in one list. Also changes the listeners, and removes unused pools."""
    choose_protocols(plan)
    for listener in plan.listeners:
        possible = [rule for rule in listener.rules if not _never_matches(rule.match)]
        for rule in possible:
            _begin_with_slash(rule)
        possible = [each for rule in possible for each in _with_valid_host(rule, plan)]
        listener.rules = without_repetitions(_with_bare_prefixes(possible))
        disable_hidden(listener.rules)
    _share_ports(plan)
    _close_without_certificates(plan)
    choose_http3(plan)
    for listener in plan.listeners:
        _redirect_whole_listener(listener, plan)
    # A listener without routes may still get routes later, from the labels of containers.
    if "containers" not in plan.settings:
        plan.listeners = [each for each in plan.listeners if each.rules or each.settings.get("redirect_to_https")]
    carry_grpc(plan)
    routes = _merged(plan.listeners)
    _note_restored_prefixes(plan, routes)
    share_settings(plan, routes)
    write_defaults(plan, routes)
    settings = [listener.settings for listener in (*plan.listeners, *plan.streams)]
    used = _texts([*settings, *(each for rule in routes for each in (rule.action, rule.settings))])
    used.update(name for rule in routes for name in pools_of(rule))
    plan.pools = {name: pool for name, pool in plan.pools.items() if name in used}
    return routes


def _never_matches(match: Match) -> bool:
    """Whether it is certain that the conditions contradict each other, such as two different prefixes."""
    own = replace(match, any=[], methods=[])  # `apart` does not know that GET includes HEAD
    paths = [Match(path=match.path), Match(path_prefix=match.path_prefix), Match(path_regex=match.path_regex)]
    paths.append(Match(path_regex=match.values_regex.get("{path}", "")))
    return (
        [NO_PATH] in (match.path, match.path_prefix)
        or _matches_no_path(match.path_regex)
        or any(covers(each, replace(match, any=[])) for each in match.excluded)
        or any(apart(*pair) for pair in combinations([each for each in paths if given(each)], 2))
        or (bool(match.any) and all(_never_matches(each) or apart(own, each) for each in match.any))
    )


def _matches_no_path(pattern: str) -> bool:
    try:
        return bool(pattern) and matches_no_path(pattern)
    except PatternError:  # `repairs` deals with it
        return False


def _begin_with_slash(rule: Rule) -> None:
    """A target such as `{1}/` needs a written slash first. The daemon merges it with the slash in the group."""
    redirect = rule.action.get("redirect")
    to = redirect.get("to", "") if isinstance(redirect, dict) else ""
    if to.startswith("{1}") and _GROUP_WITH_SLASH.match(rule.match.path_regex):
        rule.action["redirect"]["to"] = f"/{to}"


def _with_valid_host(rule: Rule, plan: Plan) -> Iterator[Rule]:
    """Replace the Host field in the host of a redirect, where its colon would be escaped.

    Requests whose field has a port get a rule of their own. Other values cannot end a host, so they get a note.
    """
    redirect = rule.action.get("redirect")
    to = redirect.get("to", "") if isinstance(redirect, dict) else ""
    if not _HOST_FIELD.match(to):
        if _ENDS_HOST.match(to):
            advice = "a value cannot end the host of a redirect; write a redirect for each host"
            plan.omit(rule.place or Place(plan.product, 0), advice, Loss.BROKEN)
        yield rule
        return
    with_port = both(rule.match, Match(values_regex={"{header.Host}": ".*:[0-9]+"}))
    for match, host in ((with_port, "{host}:{port}"), (rule.match, "{host}")):
        made = rule.copy(match)
        made.action["redirect"]["to"] = _HOST_FIELD.sub(rf"\1{host}", to)
        yield made


def _texts(value: object) -> set[object]:
    if isinstance(value, Shares):
        return set()
    if isinstance(value, dict):
        value = list(value.values())
    return set().union(*map(_texts, value)) if isinstance(value, list) else {value}


def _with_bare_prefixes(rules: list[Rule]) -> list[Rule]:
    """Remove the trailing slash from `strip_prefix`, such as `/api/`, because our prefixes have none.

    The readers translate a pattern such as `^/api/(.*)` into `/api/`. This pattern does not match the path `/api`, but
    our prefix `/api` would. So the path `/api` gets its own rule, which removes no prefix.
    """
    made: list[Rule] = []
    for rule in rules:
        rewrite = rule.settings.get("rewrite", {})
        prefix = rewrite.get("strip_prefix", "")
        if len(prefix) > 1 and prefix.endswith("/"):
            path = prefix.rstrip("/")
            rule.settings["rewrite"] = {**rewrite, "strip_prefix": path}
            if at_path(rule.match, path) is not None:
                made.append(rule.copy(both(rule.match, Match(path=[path]))))
                del made[-1].settings["rewrite"]
                made[-1].settings |= present(rewrite=pattern_of(rewrite))
        made.append(rule)
    return made


def note_ipv6(plan: Plan) -> None:
    """Add a remark if the original also listens on IPv6.

    Our listener uses only IPv4, because a listener with an IPv6 address fails on machines without IPv6.
    """
    if any(each.bind[0].startswith("0.0.0.0:") for each in (*plan.listeners, *_of_udp(plan))):
        plan.advise(f'{plan.product} also listens on IPv6. Add such as "[::]:80" to `bind` for that.')


def _of_udp(plan: Plan) -> list[Listener]:
    return [each for each in plan.streams if "udp" in each.settings]


def join_listeners(plan: Plan) -> None:
    """Join listeners that differ only in their addresses, and listeners for the same port."""
    _share_ports(plan)
    for listeners in (plan.listeners, plan.streams):
        for listener in list(listeners):
            alike = (each for each in listeners if has_offer(each, plan) is has_offer(listener, plan))
            first = next(each for each in alike if _without_addresses(each) == _without_addresses(listener))
            if first is not listener:
                first.bind += [each for each in listener.bind if each not in first.bind]
                listeners.remove(listener)


def _share_ports(plan: Plan) -> None:
    """Join a listener for 10.0.0.1:80 with the one for 0.0.0.0:80, because only one of them can use the port.

    The joined listener cannot distinguish the addresses to which requests were sent. So rules for 127.0.0.1 come first,
    and apply only to clients on this machine. Rules for any other address may be private, so they stay closed.
    """
    for one in list(plan.listeners):
        for address in list(one.bind):
            host, _, port = address.rpartition(":")
            every = "[::]" if host.startswith("[") else "0.0.0.0"
            other = next((each for each in plan.listeners if f"{every}:{port}" in each.bind), None)
            if other is None or host in ("unix", every) or other is one:
                continue
            one.bind.remove(address)
            if _without_addresses(one) != _without_addresses(other):
                _move_rules(other, one, host, plan)
        if not one.bind:
            plan.listeners.remove(one)


def _move_rules(listener: Listener, one: Listener, host: str, plan: Plan) -> None:
    """Move the rules of `one` to `listener`.

    `one` binds only the address `host`, and `listener` binds all addresses.
    """
    place = one.place or Place(plan.product, 0)
    if listener.secure != one.secure:
        plan.omit(place, f"another listener has the port of {host}, with TLS or without it", Loss.BROKEN)
        return
    _join_certificates(listener, one)
    demands = {name: value for name, value in one.tls.items() if name != "acme"}
    if host.startswith(_LOCAL) and demands.items() <= listener.tls.items():
        clients = Match(client=["127.0.0.0/8", "::1"])
        listener.rules[:0] = [rule.copy(both(rule.match, clients)) for rule in one.rules]
        return
    rules = [rule.copy(rule.match) for rule in one.rules]
    if any(not rule.to_https and rule.action.get("respond", {}).get("status", 200) < 400 for rule in rules):
        reason = f"another listener needs the port of {host}, and `allow` must name the clients of this site"
        for hosts, site in dict.fromkeys((tuple(rule.match.hosts), rule.site) for rule in rules):
            rules.insert(0, refusal(Match(hosts=list(hosts)), place, reason, plan))
            rules[0].site = site
    behind_sites = max((index for index, rule in enumerate(listener.rules, 1) if rule.match.hosts), default=0)
    listener.rules[behind_sites:behind_sites] = [rule for rule in rules if rule.match.hosts]
    listener.rules += [rule for rule in rules if not rule.match.hosts]


def _join_certificates(listener: Listener, one: Listener) -> None:
    """Add the certificates of `one` to `listener`. These are files, or certificates that the balancer orders."""
    getting = [each for each in (listener, one) if "acme" in each.tls]
    ordered = [host for each in getting for host in each.tls["acme"].get("hosts", each.hosts)]
    listener.hosts += one.hosts
    listener.certificates += [each for each in one.certificates if each not in listener.certificates]
    if ordered:
        listener.tls["acme"] = {**one.tls.get("acme", {}), **listener.tls.get("acme", {}), "hosts": ordered}
        if not listener.certificates:
            # Without the key `hosts`, the balancer orders certificates for the hosts of all routes.
            del listener.tls["acme"]["hosts"]


def _without_addresses(listener: Listener) -> tuple[object, ...]:
    rules = [(rule.match, rule.action, rule.settings, rule.headers, rule.to_https) for rule in listener.rules]
    closed = [rule.needs_login for rule in listener.rules]
    return (listener.secure, listener.certificates, listener.tls, listener.settings, rules, closed)


def _close_without_certificates(plan: Plan) -> None:
    """Let an https listener without certificates refuse all requests.

    Our configuration accepts no `tls` without certificates, and the sites must not be served in plain text.
    """
    for listener in plan.listeners:
        if not listener.secure or listener.certificates or "acme" in listener.tls:
            continue
        place = listener.place or Place(plan.product, 0)
        reason = f"the listener {listener.name} has no certificate for https yet (make one with mkcert or certbot)"
        listener.rules.insert(0, refusal(Match(values={"{scheme}": "http"}), place, reason, plan))
        listener.rules[0].name = _NO_CERTIFICATE
        tls = {"certificates": [{"cert": "site.pem", "key": "site.key"}], **listener.tls}
        http2 = listener.settings.pop("http2", None)
        listener.notes += [
            f"Make a certificate, and add the following. The route {_NO_CERTIFICATE} then gets no more requests.",
            f"  tls: {flow(tls)}",
            *([] if http2 is None else [f"  http2: {flow(http2)}"]),
        ]
        listener.secure = False


def _note_restored_prefixes(plan: Plan, routes: list[Rule]) -> None:
    """nginx translates some redirects itself, so its reader has a note of its own."""
    forwarding = [
        rule.settings for rule in routes if "pool" in rule.action and "rewrite_responses" not in rule.settings
    ]
    if plan.product != "nginx" and any("strip_prefix" in each.get("rewrite", {}) for each in forwarding):
        plan.warn(
            f"If a backend redirects to a path, the path gets the removed prefix back, unlike in {plan.product}. "
            "`rewrite_responses: off` of a route prevents this."
        )


def _redirect_whole_listener(listener: Listener, plan: Plan) -> None:
    """Replace redirects to https by the setting `redirect_to_https` of the listener.

    This is only possible if they have its status and one port, and no later rule could match the same requests.
    Otherwise, the redirects become routes.
    """
    redirects = [rule for rule in listener.rules if rule.to_https]
    rest = [rule for rule in listener.rules if not rule.to_https]
    port = next((rule.settings["port"] for rule in redirects if "port" in rule.settings), 443)
    is_last = all(
        apart(redirect.match, other.match) or listener.rules.index(other) < listener.rules.index(redirect)
        for redirect in redirects
        for other in rest
    )
    kinds = {(rule.action.get("redirect", {}).get("status", 308), rule.settings.get("port", 443)) for rule in redirects}
    speaks_https = any(each.secure for each in plan.listeners)
    # With `redirect_to_https`, what a proxy has received over https could use the routes of all listeners.
    trusted_for = listener.settings.get("trusted_for", ["scheme"])
    trusts_scheme = "trusted_proxies" in listener.settings and "scheme" in trusted_for
    would_open = trusts_scheme and any(each.is_restricted for each in plan.listeners if each is not listener)
    if kinds == {(308, port)} and is_last and speaks_https and not listener.secure and not would_open:
        changes = [fields for rule in redirects for fields in (rule.headers.response, rule.headers.response_add)]
        if lost := dict.fromkeys(name for fields in changes for name, value in fields.items() if value):
            plan.warn(f"The redirects of `redirect_to_https` do not have these fields: {', '.join(lost)}.")
        listener.settings["redirect_to_https"] = True if port == 443 else port
        listener.settings |= {key: value for key, value in redirects[0].settings.items() if key == "access_log"}
        listener.rules = rest
        return
    for rule in redirects:
        port = rule.settings.pop("port", 443)
        authority = "{host}" if port == 443 else f"{{host}}:{port}"
        rule.action = {"redirect": {"to": f"https://{authority}{{target}}", **rule.action.get("redirect", {})}}


def _are_twins(one: Rule, other: Rule) -> bool:
    return one.match == other.match and one.same_effect(other) and one.needs_login == other.needs_login


def _merged(listeners: Iterable[Listener]) -> list[Rule]:
    """Return the rules of all listeners in one list, in their order. A rule that listeners share appears only once."""
    merged: list[Rule] = []
    for listener in listeners:
        position = 0
        for index, rule in enumerate(listener.rules):
            places = range(position, len(merged))
            same = next((at for at in places if _are_twins(merged[at], rule)), None)
            if same is None:
                merged.insert(position, rule)
                position += 1
            else:
                listener.rules[index] = merged[same]
                position = same + 1
    return merged
