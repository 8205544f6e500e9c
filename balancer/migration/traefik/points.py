"""Converts the entry points of Traefik into listeners."""

import re
from typing import Final

from msgspec import Struct

from balancer.config.labels.definitions import Settings
from balancer.config.labels.options import LabelError, truth
from balancer.config.model.acme import public_names
from balancer.migration.authorities import Authority, order_from
from balancer.migration.defaults import LONGEST_PAUSE
from balancer.migration.dns_providers import of_lego
from balancer.migration.http2 import choose_http2
from balancer.migration.plan import Http3Offer, Listener, Loss, Match, Plan, Rule, accept_proxy_protocol, limit_trust
from balancer.migration.traefik.directives import ENCODED_CHARACTERS, LIMITS, OF_AUTHORITIES
from balancer.migration.traefik.files import Entry, TraefikFiles
from balancer.migration.units import seconds
from balancer.migration.words import flag, use

_PLAIN_NAMES: Final = ("web", "http", "insecure")
_SECURE: Final = re.compile(r"(?<!in)secure|https|tls|ssl", re.IGNORECASE)
# The sections of files with routers. Other sections belong to Traefik's own settings.
_SECTIONS: Final = ("http", "tcp", "udp", "tls")
_ADDRESS: Final = re.compile(r"(.*):([0-9]+)(?:/(tcp|udp))?")


class Point(Struct):
    """An entry point with its port. A router without `entrypoints` uses all entry points that have `is_default`."""

    listener: Listener
    port: str
    entry: Entry
    is_default: bool = True

    def tls_of(self, router: Entry) -> Settings | None:
        """Return the TLS settings of `router` at this entry point, or None if the router answers only http there."""
        return section(router.settings, "tls") or section(self.entry.settings, "http.tls")

    def serves(self, router: Entry) -> bool:
        """Whether a router answers requests at this entry point.

        In Traefik, a router with `tls` answers only https, and all others answer only http. But an entry point can give
        `tls` to all its routers. So if the settings of the entry point are unknown, the result is true for all routers.
        """
        named, has_tls = names(router.settings, "entrypoints"), self.tls_of(router) is not None
        may_have_tls = self.listener.secure and not self.entry.settings
        is_named = self.listener.name in named if named else self.is_default
        return is_named and (has_tls is self.listener.secure or may_have_tls)


def names(settings: Settings, key: str) -> list[str]:
    """Return the names in the list `key`, without the suffix @file that marks objects defined in files."""
    return [name.removesuffix("@file") for each in use(settings.get(key, "")).split(",") if (name := each.strip())]


def switch(settings: Settings, key: str) -> bool | None:
    """Return a boolean option, or None if it is not given. An invalid value also gives None, and stays unused."""
    try:
        value = truth(settings.get(key, ""))
    except LabelError:
        return None
    use(settings[key])
    return value


def section(settings: Settings, name: str) -> Settings | None:
    """Return the options below `name`, or None if `settings` has no such section."""
    if switch(settings, name) is False:
        return None
    found = {key[len(name) + 1 :]: value for key, value in settings.items() if f"{key}.".startswith(f"{name}.")}
    return found or None


def udp_address(point: Entry) -> str:
    """Return the address of an entry point as `bind` has it, or "" if it is not for UDP."""
    address = _ADDRESS.fullmatch(point.settings.get("address", ""))
    return f"{address[1] or '0.0.0.0'}:{address[2]}" if address is not None and address[3] == "udp" else ""


def tcp_address(point: Entry) -> str:
    address = _ADDRESS.fullmatch(point.settings.get("address", ""))
    return f"{address[1] or '0.0.0.0'}:{address[2]}" if address is not None and address[3] != "udp" else ""


def points_of(found: TraefikFiles, plan: Plan) -> dict[str, Point]:
    """Return the entry points by name. If Traefik's own settings are missing, the names come from the routers."""
    routers = [entry.settings for entry in found["http.routers"].values()]
    with_tls = [settings for settings in routers if section(settings, "tls") is not None]
    secure = {name for settings in with_tls for name in names(settings, "entrypoints") or [""]}
    points: dict[str, Point] = {}
    streams = [each.settings for each in found["tcp.routers"].values() if "`*`" in each.settings.get("rule", "")]
    # A TCP router without `tls` gets all connections of its entry point, so HTTP gets none.
    without_tls = [settings for settings in streams if section(settings, "tls") is None]
    taken = {name for settings in without_tls for name in names(settings, "entrypoints")}
    for name, entry in found["entrypoints"].items():
        use(entry.settings.get("udp.timeout", ""))  # it has no effect on TCP
        if name in taken or udp_address(entry):
            continue
        address = _ADDRESS.fullmatch(use(entry.settings.get("address", "")))
        if address is None:
            plan.omit(entry.place, "its address has no port for TCP", Loss.BROKEN)
            continue
        bind, port = f"{address[1] or '0.0.0.0'}:{address[2]}", address[2]
        is_secure = section(entry.settings, "http.tls") is not None or (name in secure and port != "80")
        # If one of these conditions is true, Traefik accepts http and https at all entry points.
        if "" in secure or "containers" in plan.settings:
            is_secure = is_secure or port.endswith("443") or _SECURE.search(name) is not None
        points[name] = Point(_listener(Listener(name, [bind], is_secure, place=entry.place), entry), port, entry)
        if (http3 := section(entry.settings, "http3")) is not None:
            public = use(http3.get("advertisedport", ""), http3.get("", ""))
            plan.http3[bind] = Http3Offer(entry.place, (int(public) or None) if public.isdecimal() else None)
    usual = [name for name in points if switch(found["entrypoints"][name].settings, "asdefault")]
    for name, point in points.items():
        point.is_default = name in usual if usual else name != "traefik"
        _redirect(name, points, found)
    if not routers and "containers" not in plan.settings and taken & found["entrypoints"].keys():
        return points
    if not points and any(key.partition(".")[0] not in _SECTIONS for key in found.own.settings):
        # Without configured entry points, Traefik also listens on port 80.
        points["http"] = Point(Listener("http", ["0.0.0.0:80"]), "80", Entry(found.own.place))
    elif not points and (routers or not found["udp.routers"]):
        _guess(found, points, secure)
        plan.advise(
            "The addresses of the entry points, and middlewares that apply to all of their routers, are in Traefik's "
            "own settings. Import traefik.yml if there is one. Otherwise compare the listeners with these settings."
        )
    return points


def _redirect(name: str, points: dict[str, Point], found: TraefikFiles) -> None:
    """If an entry point redirects to another entry point or port, add the redirect as the last middleware."""
    entry = found["entrypoints"][name]
    settings = section(entry.settings, "http.redirections.entrypoint") or {}
    if to := settings.get("to", ""):
        use(*settings.values())  # the package `labels` reads them
        target = next((each for other, each in points.items() if to in (other, f":{each.port}")), None)
        # If the redirect names no port, the default port is used.
        port = target.port if target is not None else to.partition(":")[2]
        options = {"scheme": "https", "permanent": "true", **settings, "port": port}
        options = {f"redirectscheme.{key}": options[key] for key in ("scheme", "permanent", "port")}
        found["http.middlewares"][f"{name}-redirect"] = Entry(entry.place, options)
        entry.settings["http.middlewares"] = f"{entry.settings.get('http.middlewares', '')},{name}-redirect"
        if target is not None and options["redirectscheme.scheme"] == "https":
            target.listener.secure = True


def _listener(listener: Listener, entry: Entry) -> Listener:
    settings = entry.settings
    if proxies := names(settings, "forwardedheaders.trustedips"):
        listener.settings["trusted_proxies"] = proxies
        limit_trust(listener, scheme=True, host=True)
    from_all, proxies = switch(settings, "proxyprotocol.insecure"), names(settings, "proxyprotocol.trustedips")
    if from_all or proxies:
        accept_proxy_protocol(listener, proxies)
    if switch(settings, "observability.accesslogs") is False:
        listener.settings["access_log"] = "off"
    for option, (part, key, unit) in LIMITS.items():
        if (text := use(settings.get(option, "0"))) not in ("0", "0s"):
            listener.settings.setdefault(part, {})[key] = text + unit if text.isdecimal() else text
        elif option in settings and part == "timeouts":  # 0 means no limit
            listener.settings.setdefault(part, {})[key] = LONGEST_PAUSE
    if refused := [code for option, code in ENCODED_CHARACTERS.items() if switch(settings, option) is False]:
        match = Match(values_regex={"{target}": f"(?i)[^?]*%({'|'.join(refused)}).*"})
        listener.rules.append(Rule(match, {"respond": {"status": 400}}, place=entry.place))
    return listener


def _guess(found: TraefikFiles, points: dict[str, Point], secure: set[str]) -> None:
    """Add the entry points to which routers refer. Their addresses are unknown, so they get the default ports."""
    named = [name for router in found["http.routers"].values() for name in names(router.settings, "entrypoints")]
    for name in dict.fromkeys(named or ["web", *(["websecure"] if "" in secure or not found["http.routers"] else [])]):
        is_secure = name in secure or name not in _PLAIN_NAMES
        choices = (443, *range(8443, 9443)) if is_secure else (80, *range(8080, 8443))
        port = next(str(port) for port in choices if str(port) not in [point.port for point in points.values()])
        points[name] = Point(Listener(name, [f"0.0.0.0:{port}"], is_secure), port, Entry(found.own.place))


def add_tls(point: Point, found: TraefikFiles, plan: Plan) -> None:
    settings = point.entry.settings
    usual = {(names(settings, "http.tls.options") or ["default"])[0]}
    routers = [point.tls_of(router) or {} for router in found["http.routers"].values() if point.serves(router)]
    of_routers = {(names(each, "options") or [*usual])[0] for each in routers}
    # Containers may use other options than the routers of the files.
    (name,) = of_routers if len(of_routers) == 1 and "containers" not in plan.settings else usual
    options = found["tls.options"][name].settings if name in found["tls.options"] else {}
    protocols = names(options, "alpnprotocols")
    wanted = "h2" in protocols if protocols else None
    streams, age = (settings.get(key, "") for key in ("http2.maxconcurrentstreams", "transport.keepalivemaxtime"))
    choose_http2(point.listener, wanted=wanted, streams=streams, age=age)
    use(*[streams] * streams.isdecimal(), *[age] * (seconds(age) is not None))
    if flag([options.get("minversion", "")], "VersionTLS13"):
        point.listener.tls["min_version"] = "1.3"
    else:
        flag([entry.settings.get("minversion", "") for entry in found["tls.options"].values()], "VersionTLS12")
    _add_certificates(point, found, plan)


def _label_values(found: TraefikFiles, option: str) -> list[str]:
    """Return the values that routers in labels have for `option`, which is a pattern."""
    pattern = re.compile(rf"(?i)traefik\.http\.routers\.[^.]+\.{option}")
    labels = [each for labels in found.service.labels.values() for each in labels.items()]
    return [found.service.fill(value.text) for label, value in labels if pattern.fullmatch(label)]


def _names_in_labels(found: TraefikFiles) -> tuple[list[str], list[str]]:
    """Return the names that labels order with `tls.domains`, and the hosts in the rules of labels."""
    lists = _label_values(found, r"tls\.domains\[\d+\]\.(?:main|sans)(?:\[\d+\])?")
    calls = [call for rule in _label_values(found, "rule") for call in re.findall(r"\bHost\(([^)]*)\)", rule)]
    ordered = [name.lower() for text in lists for name in re.findall(r"[\w*.-]+", text)]
    return ordered, [name.lower() for call in calls for name in re.findall(r"[\w.-]+", call)]


def _note_further_orders(point: Point, found: TraefikFiles, hosts: list[str], plan: Plan) -> None:
    """Name those of `hosts` for which only the result orders certificates."""
    routers = [each for each in found["http.routers"].values() if point.serves(each)]
    rules = [each.settings.get("rule", "") for each in routers if "certresolver" in (point.tls_of(each) or {})]
    ordered = re.findall(r"[\w.-]+", " ".join(rules).lower())
    further = [host for host in hosts if host in point.listener.hosts and host not in ordered]
    if "containers" in plan.settings and (
        "hosts" not in point.listener.tls["acme"] or set(hosts) - set(point.listener.hosts)
    ):
        further.append("any such router in labels")
    if further:
        plan.advise(
            "Routers without `certResolver` also get certificates, so public logs list their hosts: "
            f"{', '.join(further)}. To prevent this, write only the other names into `tls.acme.hosts`."
        )


def _add_certificates(point: Point, found: TraefikFiles, plan: Plan) -> None:
    """Add Traefik's certificate files to a listener. If Traefik orders certificates, the listener does so too."""
    listener = point.listener
    stored = [entry.settings for entry in found["tls.certificates"].values()]
    if usual := found["tls.stores"].get("default"):
        stored.insert(0, section(usual.settings, "defaultcertificate") or {})
    files = [{"cert": each.get("certfile", ""), "key": each.get("keyfile", "")} for each in stored]
    listener.certificates = [each for each in files if all(each.values())]
    use(*(path for each in listener.certificates for path in each.values()))
    listener.hosts = sorted({host for rule in listener.rules for host in rule.match.hosts})
    used = [point.tls_of(router) or {} for router in (*found["http.routers"].values(), point.entry)]
    domains = [name for each in used for key in each if key.startswith("domains") for name in names(each, key)]
    ordered, labelled = _names_in_labels(found) if "containers" in plan.settings else ([], [])
    domains += [name for name in ordered if name not in labelled]
    generated = section(usual.settings, "defaultgeneratedcert") or {} if usual else {}
    domains += [name for key in ("domain.main", "domain.sans") for name in names(generated, key)]
    wildcards = [name[1:] for name in domains if name.startswith("*.")]
    # A list of hosts ends the automatic choice, so it must have those of the containers, too.
    resolves = _label_values(found, r"tls\.certresolver") or "http.tls.certresolver" in point.entry.settings
    wanted = [*listener.hosts, *(labelled if domains or (resolves and listener.certificates) else ())]
    hosts = [host for host in public_names(wanted) if f".{host.partition('.')[2]}" not in wildcards]
    chosen = [name for each in used for name in names(each, "certresolver")]
    chosen += [
        *names(generated, "resolver"),
        *_label_values(found, r"tls\.certresolver"),
        *found["certificatesresolvers"],
    ]
    chosen = [name for name in chosen if name in found["certificatesresolvers"]] or chosen
    has_labels = "containers" in plan.settings and not listener.certificates
    if not has_labels and not (chosen and (hosts or domains)):
        for each in found["certificatesresolvers"].values() if "containers" in plan.settings else ():
            plan.omit(each.place, "if containers use it, add `tls.acme` with their `hosts`", Loss.BROKEN)
        return
    if not chosen:
        plan.advise("Traefik has no certificate here but its self-signed one. The result orders from Let's Encrypt.")
    resolvers = found["certificatesresolvers"]
    for name, other in resolvers.items():
        if name != chosen[0]:
            use(*other.settings.values())
            plan.omit(other.place, f"a listener has one authority, which is that of {chosen[0]} here")
    resolver = resolvers.get(chosen[0] if chosen else "", Entry(found.own.place))
    acme = section(resolver.settings, "acme") or {}
    known = {field: use(acme[option]) for option, field in OF_AUTHORITIES.items() if option in acme}
    dns = of_lego(known.get("dns_provider", ""), found.service.variables, found.service.outside)
    delays = [acme.get(f"dnschallenge.{key}", "") for key in ("propagation.delaybeforechecks", "delaybeforecheck")]
    dns.wait(names(acme, "dnschallenge.resolvers"), use(*filter(None, delays)))
    order_from(Authority(resolver.place, dns=dns, **known), listener, hosts, domains, plan)
    if chosen:
        _note_further_orders(point, found, [host for host in hosts if host not in domains], plan)
    if "containers" in plan.settings and "hosts" in listener.tls["acme"]:
        plan.advise("Only the names in `tls.acme.hosts` get certificates. Add the names of further containers there.")
    use(acme.get("httpchallenge.entrypoint", ""))  # each listener for http answers the challenge
    # With this challenge, port 80 may be closed. The authority cannot pass a check of client certificates.
    if section(acme, "tlschallenge") and not section(acme, "httpchallenge") and "client_ca" not in listener.tls:
        listener.tls["acme"].setdefault("challenge", "tls")
