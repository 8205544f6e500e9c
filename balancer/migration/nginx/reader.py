"""Converts the servers of nginx into listeners, and their locations into rules.

nginx chooses a location in this order: an exact match, the longest prefix if it has `^~`, the first matching regular
expression, and finally the longest prefix without `^~`. In our configuration, the first rule that matches is used, so
the rules are written in this order.
"""

import os
import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from copy import deepcopy

from msgspec import Struct
from msgspec.structs import replace

from balancer.migration.accounts import has_group
from balancer.migration.client_certificates import Demand, protect
from balancer.migration.comments import record_blocks
from balancer.migration.http2 import choose_http2
from balancer.migration.layout import join_listeners
from balancer.migration.logins import refusal
from balancer.migration.matching import beginning, both, without_repetitions
from balancer.migration.nginx import hosts as server_names
from balancer.migration.nginx.access import certificates, client_certificates
from balancer.migration.nginx.blocks import Directive, Scope, host_and_port, read, whole_number
from balancer.migration.nginx.cache import divided
from balancer.migration.nginx.clients import limit_clients, min_version, note_versions, trust_proxies
from balancer.migration.nginx.directives import dismiss, inside, note_omissions, protects
from balancer.migration.nginx.headers import headers, hide_server, settle
from balancer.migration.nginx.jumps import follow
from balancer.migration.nginx.leftovers import account
from balancer.migration.nginx.locations import PROXIES, Locations
from balancer.migration.nginx.logs import access_log
from balancer.migration.nginx.pools import Upstreams
from balancer.migration.nginx.rate_limits import bursts, concurrency, drop_unused_limits, limits_concurrency
from balancer.migration.nginx.streams import read_streams
from balancer.migration.nginx.text import Context, filled
from balancer.migration.patterns import UnsupportedPatternError, escaped, leftmost, path_match
from balancer.migration.plan import Http3Offer, Listener, Loss, Match, MigrationError, Place, Plan, Rule
from balancer.migration.source_files import SourceFiles
from balancer.migration.units import duration, seconds
from balancer.migration.variables import Environment, readable
from balancer.migration.words import flag, use


class _Site(Struct):
    """One server. `listens` maps each of its addresses, as a host and a port, to the `listen` directive."""

    block: Directive
    scope: Scope
    names: list[str]
    listens: dict[tuple[str, str], Directive]


def read_nginx(files: SourceFiles, environment: Environment) -> Plan:
    """Return the plan for a configuration of nginx. Raises MigrationError."""
    plan = Plan("nginx")
    directives = read(files, plan, environment)
    record_blocks(directives, plan)
    # The file is only a part of a configuration, such as a file in `sites-enabled`.
    if not Scope(directives).own("http", "stream"):
        inner = {each.name for server in Scope(directives).own("server") for each in server.block or ()}
        # Only `stream` servers have these directives directly in the `server` block.
        block = "stream" if inner & {"proxy_pass", "ssl_preread"} else "http"
        directives = [Directive(block, [], Place(files.name(files.main), 1), directives)]
    made = _translated(directives, deepcopy(plan), files)
    if account(directives, made):  # some blocks are closed now
        made = _translated(directives, plan, files)
        account(directives, made)
    note_omissions(directives, made)
    return made


def _translated(directives: list[Directive], plan: Plan, files: SourceFiles) -> Plan:
    top = Scope(directives)
    http = Scope([inner for each in top.own("http") for inner in each.block or ()], top)
    for each in (*top.own("user"), *http.own("user")):
        plan.ran_as(flag(each.args[:2], *each.args[:1]), flag(each.args[1:2], *filter(has_group, each.args[1:2])))
    if (workers := top.parsed("worker_processes", _workers)) not in (None, 1):
        plan.settings["workers"] = workers
    if grace := top.parsed("worker_shutdown_timeout", seconds):
        plan.settings |= {"shutdown_grace": duration(grace), "tunnel_grace": duration(grace)}
    folder = files.folder if os.path.exists(os.path.join(files.folder, "mime.types")) else "/etc/nginx"
    maps = {each.args[-1].lstrip("$"): each for each in http.own("map", "geo") if each.args}
    context = Context(plan, maps, folder, bursts(http), concurrency(http))
    sites = [_site(each, http, context) for each in http.own("server")]
    _add_ipv4(sites)
    _http3(sites, plan)
    upstreams = Upstreams(http)
    for address in dict.fromkeys(address for site in sites for address in site.listens):
        plan.listeners.append(_listener(address, sites, context, upstreams))
    upstreams.write_defaults(plan)
    for stream in top.own("stream"):
        read_streams(Scope(stream.block or []), context)
    if not plan.listeners and not plan.streams:
        advice = "there is no `server` in this file, so nothing to import; import the whole configuration"
        raise MigrationError(f"{files.name(files.main)}: {advice}")
    settle(plan)
    drop_unused_limits(plan)
    join_listeners(plan)
    return plan


def _workers(word: str) -> int | str | None:
    return "auto" if word == "auto" else whole_number(word)


def _site(block: Directive, http: Scope, context: Context) -> _Site:
    scope = Scope(block.block or [], http)
    names = [filled(use(name), scope, context).strip("\"'") for each in scope.own("server_name") for name in each.args]
    for each in scope.own("return") if any(name.startswith("~") for name in names) else ():
        # The target of a redirect can refer to groups of a pattern in `server_name`.
        each.args[:] = [re.sub(r"\$(\d)", r"$host_\1", arg) for arg in each.args]
    found = [each for each in scope.own("listen") if each.args and "quic" not in each.args]
    for each in found:  # `_listener` and `_http2` read these words
        flag(each.args, each.args[0], "ssl", "http2", "default_server", "default", "proxy_protocol", "ipv6only=on")
    usual = [] if _quic_listens(scope) else [Directive("listen", ["80"], block.place)]
    listens = {host_and_port(each.args[0]): each for each in found or usual}
    if scope.is_on("ssl"):  # in old versions, this directive switches TLS on
        for (_, port), each in listens.items():
            each.args += ["ssl"] * (port != "80")
    return _Site(block, scope, names, listens)


def _add_ipv4(sites: list[_Site]) -> None:
    """With `ipv6only=off` in one server, all servers at this port of [::] also have clients with IPv4."""
    listens = [(site, port, line) for site in sites for (host, port), line in site.listens.items() if host == "[::]"]
    dual_ports = {port for _, port, line in listens if flag(line.args, "ipv6only=off")}
    for site, port, line in listens:
        if port in dual_ports:
            site.listens.setdefault(("0.0.0.0", port), line)


def _listener(address: tuple[str, str], sites: list[_Site], context: Context, upstreams: Upstreams) -> Listener:
    host, port = address
    here = [site for site in sites if address in site.listens]
    words = {word for site in here for word in site.listens[address].args}
    secure = "ssl" in words  # if any server at an address has `ssl`, nginx uses TLS for all
    first = next((site for site in here if {"default_server", "default"} & {*site.listens[address].args}), here[0])
    usual = f"port-{port}" if port.isdigit() else "web"
    name = {"80": "http", "443": "https", "": "socket"}.get(port, usual)
    bind = [f"{host}:{port}" if port else host]
    listener = Listener(name=name, bind=bind, secure=secure, place=first.listens[address].place)
    for site in sorted(here, key=lambda site: site is not first) if secure else ():
        _certificates(listener, site, context)
    for site, names, others in _in_order(here, first):
        if not names and site is not first:
            context.plan.omit(site.block.place, "no request reaches this server, because another one is the default")
            continue
        heading = _heading(site)
        context.plan.sites[heading] = site.block.place
        try:
            hosts = Match() if site is first else server_names.condition(names, others)
        except UnsupportedPatternError as error:
            context.plan.omit(site.block.place, f"the pattern of server_name has no counterpart: {error}", Loss.BROKEN)
            continue
        site.block.is_read = True
        usual_port = any(not each.isdigit() or each in ("80", "443") for _, each in site.listens)
        inner = replace(context, names=names, secure=secure, usual_port=usual_port)
        inner.port = int(port) if port.isdigit() else 80
        rules = _site_rules(site, hosts, inner, upstreams)
        demand = client_certificates(site.scope, context) if secure else {}
        listener.tls = {**demand, **listener.tls}
        if demand and "client_auth" not in demand:
            wanted = Demand(demand["client_ca"], site.scope.all("ssl_verify_client")[0].place)
            rules = without_repetitions(protect(listener, rules, hosts, wanted, context.plan))
        log = access_log(site.scope, context)
        for rule in rules:
            rule.site = heading
            rule.settings |= {"access_log": log, **rule.settings} if log else {}
        listener.rules += rules
    _http2(listener, here, first, context.plan)
    servers = [site.scope for site in sorted(here, key=lambda site: site is not first)]
    limit_clients(listener, servers, context.plan)
    hide_server(listener, servers)
    note_versions(servers if secure else [], context.plan)
    trust_proxies(listener, servers, context, proxy_protocol="proxy_protocol" in words)
    return listener


def _in_order(sites: list[_Site], first: _Site) -> Iterator[tuple[_Site, list[str], list[str]]]:
    """Yield the servers at one address in the order of our rules, with the default server at the end.

    Each item has the server, its names, and the names of all later servers. If such a name is a regular expression, it
    is included only if its server comes earlier in the nginx file. The reason is that nginx tests regular expressions
    in the order of the file.
    """
    known: set[str] = set()
    names = {id(site): server_names.without_known(site.names, known) for site in sites}
    ranks = {key: max(map(server_names.rank, each), default=(0, 0)) for key, each in names.items()}
    ordered = sorted(sites, key=lambda site: (site is first, ranks[id(site)]))
    for index, site in enumerate(ordered):
        earlier = sites[: sites.index(site)]
        others = [(name, other) for other in ordered[index + 1 :] for name in names[id(other)]]
        yield site, names[id(site)], [name for name, other in others if name[0] != "~" or other in earlier]


def _heading(site: _Site) -> str:
    names = [each for each in site.names if each not in ("_", "")]
    shown = " ".join(names[:4]) + (" ..." if len(names) > 4 else "")
    return f"Site {readable(shown) or 'for all hosts'} ({site.block.place.file}:{site.block.place.line} server)"


def _site_rules(site: _Site, hosts: Match, context: Context, upstreams: Upstreams) -> list[Rule]:
    if context.secure and site.scope.is_on("ssl_reject_handshake"):
        dismiss(site.scope.directives)
        context.plan.remark("`ssl_reject_handshake` ends connections. Here clients get 403.")
        return [Rule(hosts, {"respond": {"status": 403}}, place=site.block.place)]
    locations = Locations(context, upstreams, site.scope)
    rules = locations.rules(site.scope, hosts, site.block.place, content=False)
    for rule in rules:
        # nginx tests these rules only for the original path, and not again after a change of the path.
        rule.settings["of_server"] = True
    rules += [rule for group in _grouped(locations, site.scope, hosts) for rule in group]
    has_rest = any(each.args in (["/"], ["^~", "/"]) for each in site.scope.own("location"))
    if not has_rest and not site.scope.own("return"):
        rest = [each for each in site.scope.directives if each.name not in ("rewrite", "location")]
        rules += locations.rules(Scope(rest, site.scope.outer), hosts, site.block.place)
    follow(rules, locations.named, locations.internal_files.release, context.plan)
    if any("pool" in rule.action and _restores_prefix(rule) for rule in rules):
        context.plan.warn(
            "If a backend redirects to a path, the path gets the removed prefix back. nginx changed only URLs with the "
            "backend's address. `rewrite_responses: off` of a route prevents this."
        )
    return without_repetitions(divided(rules))


def _restores_prefix(rule: Rule) -> bool:
    removes = rule.settings.get("rewrite", {}).get("strip_prefix", "/") != "/"
    return removes and rule.settings.get("rewrite_responses") != "off" and not rule.match.path


def _grouped(locations: Locations, scope: Scope, outer: Match) -> tuple[list[Rule], list[Rule], list[Rule], list[Rule]]:
    """Return the rules of all locations in a block, as four lists in the order that our rules need.

    The lists are for exact paths, prefixes with `^~`, regular expressions, and other prefixes. `outer` is the condition
    of the blocks around the locations.
    """
    places = [(each, *_split(each.args)) for each in scope.own("location") if not each.args[0].startswith("@")]
    exact = [place for place in places if place[1] == "="]
    prefixes = sorted((place for place in places if place[1] in ("", "^~")), key=lambda place: -len(place[2]))

    def made(each: Directive, path: str, match: Match) -> list[Rule]:
        use(*each.args[:2])
        return locations.rules(Scope(each.block or [], scope), match, each.place, path)

    whole = [rule for each, _, path in exact for rule in made(each, path, both(Match(path=[path]), outer))]
    whole += _slashes([*exact, *prefixes], scope, outer, locations.context)
    patterns = [place for place in places if place[1] in ("~", "~*")]
    by_pattern = [rule for place in patterns for rule in _pattern(locations, scope, place, outer)]
    early: list[Rule] = []
    late: list[Rule] = []
    finals = tuple(path for _, sign, path in prefixes if sign == "^~")
    in_order = {path: place for place, (_, _, path) in enumerate(prefixes)}
    paths = sorted(in_order)
    for each, sign, path in prefixes:
        match = both(beginning(path), outer)
        inner = Scope(each.block or [], scope, path)
        nested = _grouped(locations, inner, match) if inner.own("location") else ([], [], [], [])
        # Below a prefix location, nginx tests in this order: the nested regular expressions, the outer regular
        # expressions, and the nested prefixes.
        inner_paths = paths[bisect_right(paths, path) : bisect_left(paths, f"{path}\U0010ffff")]
        others = sorted(inner_paths, key=in_order.__getitem__)
        others += [child.args[-1] for child in inner.own("location") if child.args[0] == "^~"]
        without = Match(excluded=[Match(path_regex=f"{escaped(other)}.*") for other in others])
        first = nested[0] + [rule.copy(both(rule.match, without)) for rule in nested[2]]
        rest = [*nested[1], *nested[3], *made(each, path, match)]
        if path.startswith(finals):
            # Outer regular expressions also apply below this prefix. But they do not apply below a shorter prefix with
            # ^~.
            allowed = [] if sign else [rule.copy(both(rule.match, beginning(path))) for rule in by_pattern]
            early += [*first, *allowed, *rest]
        else:
            early += first if by_pattern else []
            late += rest if by_pattern else [*first, *rest]
    return whole, early, by_pattern, late


def _slashes(places: list[tuple[Directive, str, str]], scope: Scope, outer: Match, context: Context) -> list[Rule]:
    """If a location such as `/app/` sends requests to backends, return a rule that redirects `/app` to `/app/`.

    nginx makes this redirect unless `/app` has a location of its own. The redirect has the location's header fields.
    """
    known = {"", *(path for _, _, path in places)}
    slashed = [(each, path[:-1]) for each, _, path in places if path.endswith("/") and path[:-1] not in known]
    slashed = [(each, path) for each, path in slashed if Scope(each.block or []).own(*PROXIES)]
    edits = {path: headers(Scope(each.block or [], scope), context) for each, path in reversed(slashed)}
    made: list[Rule] = []
    for _, path in slashed:
        if all(rule.headers != edits[path] for rule in made):
            paths = list(dict.fromkeys(other for _, other in slashed if edits[other] == edits[path]))
            action, settings = {"redirect": {"to": "{path}/{query}", "status": 301}}, {"of_server": True}
            notes = ["nginx adds the slash for locations with a backend."]
            match = both(Match(path=paths), outer)
            made.append(Rule(match, action, settings, edits[path], name="add-slash", notes=notes))
    return made


def _pattern(locations: Locations, scope: Scope, place: tuple[Directive, str, str], outer: Match) -> list[Rule]:
    each, sign, pattern = place
    groups = "|".join([r"\d", *re.findall(r"\(\?P?<(\w+)>", pattern)])
    targets = [word for line in Scope(each.block or []).own("return", "proxy_pass", "set") for word in line.args]
    if re.search(rf"\$\{{?(?:{groups})", " ".join(targets)):
        pattern = leftmost(pattern)
    try:
        match = both(path_match(pattern, ignore_case=sign == "~*"), outer)
    except UnsupportedPatternError as error:
        plan = locations.context.plan
        has_backend = any(line.name in PROXIES for line in inside(each.block or []))
        if not has_backend and not protects(each.block or []):
            plan.omit(each.place, f"{error}, so everything in it is left out", Loss.BROKEN)
            return []
        # The pattern has no counterpart. It is unknown which paths it means, so all requests are refused.
        return [refusal(outer, each.place, error, plan)]
    use(*each.args[:2])
    inner = Scope(each.block or [], scope)
    nested = [rule for group in _grouped(locations, inner, match) for rule in group]
    return [*nested, *locations.rules(inner, match, each.place)]


def _split(args: list[str]) -> tuple[str, str]:
    """Return the modifier and the path of a location. The space between them is optional, as in `~/secret`."""
    found = re.match(r"(\^~|~\*|~|=)(?=[/^\\.(])(.*)", args[0])
    if len(args) > 1:
        return args[0], args[1]
    return (found[1], found[2]) if found is not None else ("", args[0])


def _certificates(listener: Listener, site: _Site, context: Context) -> None:
    found = certificates(site.scope, context, site.block.place)
    listener.certificates += [each for each in found if each not in listener.certificates]
    listener.hosts += [name for name in site.names if "." in name and not name.startswith("~")]
    listener.tls |= min_version(site.scope)


def _quic_listens(scope: Scope) -> list[Directive]:
    return [each for each in scope.own("listen") if "quic" in each.args]


def _http3(sites: list[_Site], plan: Plan) -> None:
    """Record the addresses with HTTP/3. A server that has no others gets them for TCP too, if they are free."""
    taken = {port for site in sites for _, port in site.listens}
    for site in sites:
        is_on, has_tcp = site.scope.choice("http3", "on", "off") != "off", bool(site.listens)
        streams = site.scope.value("http3_max_concurrent_streams")
        for each in _quic_listens(site.scope):
            host, port = host_and_port(use(*each.args))
            if is_on:
                plan.http3.setdefault(f"{host}:{port}", Http3Offer(each.place, streams=streams))
            if has_tcp:
                continue
            if is_on and port not in taken:
                site.listens[host, port] = Directive("listen", [*each.args, "ssl"], each.place)
                plan.omit(each.place, "a site cannot have only HTTP/3, so it also has HTTPS over TCP at this port")
            else:
                plan.omit(each.place, "a site cannot have only HTTP/3, so this server is left out", Loss.BROKEN)


def _http2(listener: Listener, sites: list[_Site], first: _Site, plan: Plan) -> None:
    """Let clients use HTTP/2 if one of the sites at this address offers it, as nginx does.

    At an address without TLS, ignore the sites that also have a TLS address. Their HTTP/2 settings are meant for the
    TLS address.

    If no site has a setting for HTTP/2, nginx offers only HTTP/1.1. Users rarely choose this default on purpose, so the
    listener gets our own default.
    """
    chosen = set()
    for site in sites:
        words = {word for each in site.listens.values() for word in each.args}
        if listener.secure or "ssl" not in words:
            chosen.add("on" if "http2" in words else site.scope.choice("http2", "on", "off"))
    wanted = None
    if "on" in chosen or chosen == {"off"}:
        wanted = "on" in chosen
    if listener.secure and wanted is None and limits_concurrency(listener, plan):
        wanted = False
        listener.notes.append("http2: off as in nginx. With HTTP/2, browsers would exceed `concurrent` of a limit.")
    if listener.secure and wanted is None:
        plan.remark(
            "Clients can now use HTTP/2 with TLS, although nginx only offered HTTP/1.1. `http2: off` of a listener "
            "prevents this."
        )
    streams, age = (first.scope.value(name) for name in ("http2_max_concurrent_streams", "keepalive_time"))
    choose_http2(listener, wanted=wanted, streams=streams, age=age)
