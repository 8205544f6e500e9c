"""Converts routers of Traefik into rules. It uses the code for labels, because labels have the same options."""

import re
from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from fractions import Fraction
from typing import Any, Final

from msgspec import convert
from msgspec.structs import replace

from balancer.config.labels.access_middlewares import USERS_FILE, in_both
from balancer.config.labels.checked import Checker
from balancer.config.labels.container import Container
from balancer.config.labels.definitions import Definition, Definitions, LabelProblem, Settings
from balancer.config.labels.draft import CLIENT
from balancer.config.labels.file_names import with_file_names
from balancer.config.labels.options import LabelError
from balancer.config.labels.rules import conditions_of
from balancer.config.labels.services import pool_of
from balancer.config.labels.translation import EntryPoint, Surroundings, translate, written_routers
from balancer.config.model.containers import Containers
from balancer.migration.http2 import accept_grpc
from balancer.migration.logins import COUNTS_ALL, close, refusal
from balancer.migration.matching import apart
from balancer.migration.plan import ACCESS, Edits, Loss, Match, Place, Plan, Pool, Rule
from balancer.migration.shares import SPLIT, Shares, pools_of
from balancer.migration.traefik.compose import STREAM, example
from balancer.migration.traefik.directives import MIDDLEWARES, ROUTERS, SERVICES, Table
from balancer.migration.traefik.files import Entry, TraefikFiles
from balancer.migration.traefik.points import Point, names
from balancer.migration.traefik.services import add_pool, common_settings
from balancer.migration.words import use

_OF_LISTENERS: Final = (*ACCESS, "compress", "cors", "rate_limits", "max_body")
_ACTIONS: Final = ("pool", "redirect", "respond")
_TO_HTTPS: Final = re.compile(r"https://\{host\}(?::(\d+))?\{target\}")
_BUFFER: Final = "1GiB"  # a body with a larger Content-Length is streamed
_ABOUT_COPIES: Final = (
    "As in Traefik, a `mirror` also gets POST and all other methods (`unsafe_methods`). No copy is sent for a body "
    "over its `max_body`, which is 1 MiB by default and at most 16 MiB."
)
_OWN_PAGES: Final = {
    **dict.fromkeys(("api@internal", "dashboard@internal"), "the balancer's dashboard is at its admin address"),
    "prometheus@internal": "give Prometheus a port with `metrics` of the file",
}
_NOOP: Final = 418  # the status of the service noop@internal


class Routers:
    """Adds the rules of routers to the listeners, and their pools to the plan."""

    def __init__(self, found: TraefikFiles, points: dict[str, Point], plan: Plan) -> None:
        self._found = found
        self._points = points
        self._plan = plan
        self._checker = Checker()
        self._buffered: set[str] = set()  # the pools behind a middleware `buffering`
        self._known = Definitions((), Containers())
        for name, entry in found["http.middlewares"].items():
            self._known.middlewares[name] = _definition(name, entry.settings)
        for name, entry in found["http.services"].items():
            self._known.services[name] = _definition(name, common_settings(entry.settings))
            self._known.members[name] = []

    def add(self) -> None:
        """Add the rules of all routers to their listeners.

        A router and its entry point may have different passwords. The router then answers 403, but only at
        this entry point.
        """
        routers = self._found["http.routers"]
        for point in self._points.values():
            self._share_middlewares(point)
            shared = point.listener.settings.get("headers", {})
            for rule in self._rules({name: each for name, each in routers.items() if point.serves(each)}, point):
                for field in shared.get("response", {}):
                    # In Traefik, the entry point changes responses after the router, so its value wins.
                    rule.headers.response.pop(field, None)
                if CLIENT[0] in shared.get("request", {}):
                    _without_client(rule)
                if "allow" in rule.settings and "allow" in point.listener.settings:
                    with suppress(LabelError):  # `check` refuses networks that the listener lacks, and the route closes
                        rule.settings["allow"] = in_both(rule.settings["allow"], point.listener.settings["allow"])
                point.listener.rules.append(rule)
        for entry in routers.values():
            if not any(point.serves(entry) for point in self._points.values()):
                advice = "no listener serves it: its entry point is missing, or only one of the two has `tls`"
                self._plan.omit(entry.place, advice, Loss.BROKEN)
        for name in self._buffered:
            self._plan.pools[name].settings["buffer_requests"] = _BUFFER
            self._plan.remark("`buffering` becomes `buffer_requests`, which applies to all routes of a pool.")

    def _buffers(self, router: Entry) -> bool:
        """Whether Traefik collects the request bodies of a router, so that backends get them with Content-Length."""
        used = [self._known.middlewares.get(name) for name in self._unchained(names(router.settings, "middlewares"))]
        return any(key.startswith("buffering") for each in used if each is not None for key in each.settings)

    def _share_middlewares(self, point: Point) -> None:
        """Move the middlewares of an entry point to its listener. They then also apply to the routes of containers."""
        middlewares = use(point.entry.settings.get("http.middlewares", ""))
        usual = {"rule": "PathPrefix(`/`)", "service": "noop@internal", "middlewares": middlewares}
        listener, router = point.listener, Entry(point.entry.place, usual)
        for rule in self._rules({listener.name: router} if names(usual, "middlewares") else {}, point):
            settings = {key: value for key, value in rule.settings.items() if value}
            _without_client(rule)  # each router adds this header field itself
            headers = {part: fields for part in ("request", "response") if (fields := getattr(rule.headers, part))}
            if rule.action.get("respond", {}).get("status") != _NOOP:
                listener.rules.append(rule)
                continue
            shared = {key: value for key, value in settings.items() if key in _OF_LISTENERS}
            listener.settings |= shared | ({"headers": headers} if headers else {})
            if shared != settings:
                close(listener, router.place, "only routes can have all of its middlewares", self._plan)

    def _rules(self, routers: dict[str, Entry], point: Point) -> Iterator[Rule]:
        """Yield the rules of `routers` at an entry point, in order of priority. The plan gets their pools."""
        place = point.listener.name
        self._known.routers.clear()
        for name, entry in routers.items():
            options = {key: value for key, value in entry.settings.items() if key.partition(".")[0] != "tls"}
            options |= {"entrypoints": place, "tls": str(point.tls_of(entry) is not None).lower()}
            self._known.routers[name] = _definition(name, options)
            yield from self._unreadable(entry)
        problems: list[LabelProblem] = []
        around = self._around(Containers(entry_points={place: place}))
        for router in list(written_routers(self._known, around, self._checker, problems)):
            entry = routers[router.container]
            used = [entry]
            for option, kind in (("middlewares", "http.middlewares"), ("service", "http.services")):
                used += [self._found[kind].get(name, entry) for name in names(entry.settings, option)]
            reasons = [each.reason for each in used if each.reason]
            reasons += [each.text for each in problems if each.container == router.container and router.is_closed]
            rules = [_rule(route, entry.place) for route in self._routes(router.parts, entry.place)]
            # The last rule has the condition of the whole router. Earlier rules cover only some of its paths.
            whole = rules[-1].match
            if reasons:
                yield replace(refusal(whole, entry.place, reasons[0], self._plan), name=f"{rules[-1].name}-closed")
                rules = self._opened(router.container, entry.place, around) if router.is_closed else rules
            for rule in rules:
                prefix = rule.settings.get("rewrite", {}).get("strip_prefix", "/")
                if not prefix.endswith("/") and not apart(whole, Match(path=[f"{prefix}x"])):
                    longer = f"{prefix} stays in longer names such as {prefix}x"
                    self._plan.remark(f"The prefix {longer}, unlike in Traefik.")
                new = rule.settings.get("rewrite", {}).get("replace_prefix")
                if new and rule.headers.request.get("X-Forwarded-Prefix") == prefix and prefix.endswith("/"):
                    self._plan.omit(entry.place, f"for {prefix} itself, backends get {new}/ instead of {new}")
                if "rate_limits" in rule.settings and {"basic_auth", "forward_auth"} & set(rule.settings):
                    self._plan.omit(entry.place, COUNTS_ALL)
                if rule.action.get("pool") in self._found["http.services"]:
                    self._add_fallback(rule)
                    self._add_mirrors(rule)
                    self._add_shares(rule)
                    self._buffered.update(pools_of(rule) if self._buffers(entry) else ())
                yield rule
        for problem in problems:
            at = routers[problem.container].place
            if not any(each.place == at and each.loss is Loss.CLOSED for each in self._plan.omissions):
                self._plan.omit(at, problem.text, Loss.BROKEN)

    def _unreadable(self, router: Entry) -> Iterator[Rule]:
        """Close the host of a router whose rule cannot be read. Otherwise, other routers would get its requests."""
        rule = router.settings.get("rule", "")
        try:
            if rule:
                conditions_of(rule)
        except LabelError as error:
            hosts = [] if "||" in rule or "!" in rule else re.findall(r"\bHost\(`([\w.-]+)`\)", rule)
            yield refusal(Match(hosts=hosts), router.place, error, self._plan)

    def _opened(self, name: str, place: Place, around: Surroundings) -> list[Rule]:
        """Return the rules of a closed router without the options and middlewares that close it, if possible."""
        known = copy(self._known)
        known.middlewares = {key: _supported(each, MIDDLEWARES) for key, each in known.middlewares.items()}
        known.services = {key: _supported(each, SERVICES) for key, each in known.services.items()}
        settings = _supported(known.routers[name], ROUTERS).settings

        def parts(middlewares: list[str]) -> list[dict[str, Any]]:
            known.routers = {name: _definition(name, {**settings, "middlewares": ",".join(middlewares)})}
            return [each.parts for each in written_routers(known, around, self._checker, []) if not each.is_closed]

        kept: list[str] = []
        for middleware in self._unchained(names(settings, "middlewares")):
            kept += [middleware] if parts([*kept, middleware]) else []
        return [_rule(route, place) for each in parts(kept) for route in self._routes(each, place)]

    def _unchained(self, middlewares: list[str], outer: tuple[str, ...] = ()) -> Iterator[str]:
        """Yield `middlewares`, with the members of each chain in its place. `outer` are the chains around them."""
        for name in middlewares:
            found = self._known.middlewares.get(name)
            members = names(found.settings, "chain.middlewares") if found is not None and name not in outer else []
            yield from self._unchained(members, (*outer, name)) if members else [name]

    def _add_fallback(self, rule: Rule) -> None:
        """If the rule's service is a `failover`, let its second service get the requests when the first one fails."""
        services = self._found["http.services"]
        service = services[rule.action["pool"]]
        if not (name := service.fallback):
            return
        reason = services[name].reason if name in services else "there is no such service"
        try:
            if not reason:
                add_pool(name, pool_of(self._known.services[name].settings), self._found, self._plan)
                rule.settings["fallback"] = name
        except LabelError as error:
            reason = str(error)
        if reason:
            self._plan.omit(service.place, f"{name} does not replace it when it fails: {reason}", Loss.BROKEN)

    def _add_shares(self, rule: Rule) -> None:
        """If the rule's service is `weighted`, give each of its services a pool, and its part of the requests."""
        service = self._found["http.services"][rule.action["pool"]]
        weights = service.shares
        try:
            for name in weights:
                add_pool(name, pool_of(self._known.services[name].settings), self._found, self._plan)
        except LabelError as error:
            self._plan.omit(service.place, f"its heaviest service gets all requests: {error}", Loss.BROKEN)
            return
        if weights:
            parts = {name: Fraction(weight, sum(weights.values())) for name, weight in weights.items()}
            rule.settings[SPLIT] = Shares(parts, {})
            rule.action["pool"] = max(weights, key=weights.__getitem__)

    def _add_mirrors(self, rule: Rule) -> None:
        """If the rule's service is a `mirroring`, let its other services get copies of the requests."""
        services = self._found["http.services"]
        service = services[rule.action["pool"]]
        for mirror in service.mirrors:
            name = mirror["pool"]
            reason = services[name].reason if name in services else "there is no such service"
            try:
                if not reason:
                    add_pool(name, pool_of(self._known.services[name].settings), self._found, self._plan)
                    rule.settings["mirror"] = [*rule.settings.get("mirror", ()), dict(mirror)]
                    self._plan.remark(_ABOUT_COPIES)
            except LabelError as error:
                reason = str(error)
            if reason:
                self._plan.omit(service.place, f"{name} gets no copies: {reason}")

    def _routes(self, parts: dict[str, Any], place: Place) -> list[dict[str, Any]]:
        """Return the routes in `parts`, which belong to one router. The plan gets the pools and other parts."""
        parts = with_file_names(parts)
        for name, settings in parts["pools"].items():
            if name in self._found["http.services"]:
                add_pool(name, settings, self._found, self._plan)
            else:
                self._plan.pools[name] = Pool(settings, place)
        self._plan.maps |= parts.get("maps", {})
        if limits := parts.get("rate_limits"):
            self._plan.settings.setdefault("rate_limits", {}).update(limits)
        routes: list[dict[str, Any]] = parts["routes"]
        return routes

    def _around(self, settings: Containers) -> Surroundings:
        """Describe the listeners in the form that the package `labels` needs."""
        points = []
        for each in (point.listener for point in self._points.values()):
            guards: dict[str, str] = {"basic_auth": "basic_auth"} if "basic_auth" in each.settings else {}
            proxied = "trusted_proxies" in each.settings
            written = {key: each.settings[key] for key in guards}
            points.append(EntryPoint(each.name, tls=each.secure, proxied=proxied, guarded=guards, written=written))
        return Surroundings(settings, tuple(points))

    def check_labels(self, file: str) -> None:
        """Add notes about those labels of a Compose file that the balancer cannot translate."""
        service = self._found.service
        containers = []
        for name, labels in service.labels.items():
            texts = {label: example(label, each.text) for label, each in labels.items() if not STREAM.match(label)}
            containers += [Container(id=name, name=name, labels=texts, state="starting")] if texts else []
        settings = Containers(**self._plan.settings["containers"])
        made = translate(containers, self._around(settings), self._checker)
        multiplexed = {pool.name for pool in made.pools if pool.protocol == "http2"}
        for name in {name for router in made.routers if router.pool in multiplexed for name in router.listeners}:
            accept_grpc(next(point.listener for point in self._points.values() if point.listener.name == name))
        working = {router.name for router in made.routers}
        for each in made.problems:
            line = min(value.line for value in service.labels[each.container].values())
            place, advice = Place(file, line, each.container), str(each).partition(": ")[2]
            name = each.subject.removeprefix("router ")
            target = service.labels[each.container].get(f"traefik.http.routers.{name}.service")
            if name not in working and target is not None and target.text in _OWN_PAGES:
                self._plan.omit(place, f"router {name}: {target.text} answers with 403; {_OWN_PAGES[target.text]}")
                continue
            if name in working or not each.subject.startswith("router ") or "answers only http" in advice:
                self._plan.omit(place, advice, Loss.BROKEN)
            else:
                self._plan.omit(place, f"{advice}, so it answers with 403", Loss.CLOSED)


def _supported(definition: Definition, table: Table) -> Definition:
    """Remove the options that close a router. The rest of a login or an address list then stays behind the 403."""

    def closes(option: str) -> bool:
        is_ours = option.endswith((USERS_FILE, "server.scheme"))
        return option.endswith(("ipstrategy.depth", "isdevelopment")) or (
            bool(table.guard(table.entry(option))) and not is_ours
        )

    return replace(definition, settings={key: value for key, value in definition.settings.items() if not closes(key)})


def _rule(route: dict[str, Any], place: Place) -> Rule:
    """Convert a route of our configuration into a rule. `place` is the place of its router in the original."""
    action = {key: value for key, value in route.items() if key in _ACTIONS}
    settings = {key: value for key, value in route.items() if key not in (*_ACTIONS, "name", "match", "headers")}
    settings["max_body"] = int(settings.get("max_body", "0").removesuffix("B"))  # 0 means no limit
    changes = {
        part: changes.get("set", {})
        | {name: "" for name in changes.get("remove", ()) if name not in changes.get("set", ())}
        for part, changes in route.get("headers", {}).items()
    }
    rule = Rule(convert(route["match"], Match), action, settings, Edits(**changes), route["name"], place)
    if to_https := _TO_HTTPS.fullmatch(action.get("redirect", {}).get("to", "")):
        rule.to_https = True
        rule.action = {"redirect": {"status": action["redirect"]["status"]}}
        rule.settings |= {"port": int(to_https[1])} if to_https[1] else {}
    return rule


def _without_client(rule: Rule) -> None:
    """Remove the header field with the address of the client. All routers send this field to backends."""
    rule.headers.request = dict(each for each in rule.headers.request.items() if each != CLIENT)


def _definition(name: str, settings: Settings) -> Definition:
    """Return the definition of an object in the form of labels. Names lose their suffix @file."""
    keys = ("service", "middlewares", "chain.middlewares")
    settings = {key: re.sub(r"@file\b", "", value) if key in keys else value for key, value in settings.items()}
    settings.pop("loadbalancer.serverstransport", None)
    if path := settings.pop("basicauth.usersfile", ""):
        settings[f"basicauth.{USERS_FILE}"] = path
    return Definition(settings, Container(id="", name=name))
