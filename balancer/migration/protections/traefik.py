"""The services of Traefik, and its protections: logins and address lists, also from a chain or an entry point."""

import re
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from balancer.migration.plan import Place
from balancer.migration.protections.probes import (
    AllOf,
    AnyOf,
    Condition,
    Destination,
    Not,
    Protection,
    backend_name,
    clients,
    one_of,
    overlaps,
    pattern,
    prefix,
)
from balancer.migration.source_files import SourceFiles
from balancer.migration.traefik.files import Entry, read
from balancer.migration.variables import Environment

_GUARDS: Final = ("basicauth", "digestauth", "forwardauth", "ipallowlist", "ipwhitelist")
_TOKEN: Final = re.compile(r"""\w+\s*\((?:`[^`]*`|"[^"]*"|[^()`"])*\)|&&|\|\||[!()]""")
_NESTING_MAX: Final = 100  # parentheses and negations in a rule; the limit protects the stack
_IN_LABELS: Final = "the balancer reads labels while it runs; ask it with `balancer explain`"
_MATCHERS: Final[dict[str, Callable[[str], Condition]]] = {
    "host": lambda value: one_of("host", [value]),
    "hostregexp": lambda value: pattern("host", value),
    "path": lambda value: pattern("path", f"^{re.escape(value)}$"),
    "pathprefix": prefix,
    "pathregexp": lambda value: pattern("path", value),
    "method": lambda value: one_of("method", [value.upper()]),
    "clientip": lambda value: clients([value]),
}


def expectations(files: SourceFiles, environment: Environment) -> Iterator[Protection | Destination]:
    found = read(files, environment)
    points = found["entrypoints"]
    routers = [(each, _requests(each, points)) for each in found["http.routers"].values()]
    conditions = [requests for _, requests in routers]
    priorities = [_priority(router) for router, _ in routers]
    for (router, requests), priority, others in zip(routers, priorities, overlaps(conditions), strict=True):
        rivals = AnyOf([conditions[other] for other in others if priorities[other] >= priority])
        site = AllOf([requests, _schemes(router, points)])
        for name, refuses in _guards(_names(router, "middlewares"), found["http.middlewares"]):
            yield Protection(replace(router.place, text=f"{name} (router {router.place.text})"), site, refuses, rivals)
        if service := found["http.services"].get("".join(_names(router, "service"))):
            urls = [url for key, text in service.settings.items() if key.endswith(".url") for url in text.split(",")]
            # A middleware or an entry point may redirect all requests.
            may_redirect = bool(_names(router, "middlewares")) or _redirecting(points)
            reaching = Protection(router.place, site, True, AnyOf([rivals, may_redirect]))
            yield Destination(service.place, [*map(backend_name, urls)], reaching, (router.place,))
    for listener, point in points.items():
        site = AllOf([one_of("listener", [listener]), AnyOf(conditions)])
        for name, refuses in _guards(_names(point, "http.middlewares"), found["http.middlewares"]):
            place = replace(point.place, text=f"{name} (entry point {listener})")
            yield Protection(place, site, refuses, untestable="" if routers else _IN_LABELS)
    for labels in found.service.labels.values():
        definitions = {tuple(label.split(".")[2:5]): value.line for label, value in labels.items()}
        for words, line in definitions.items():
            if len(words) == 3 and words[2].lower() in _GUARDS:
                yield Protection(Place(files.name(files.main), line, words[1]), None, None, untestable=_IN_LABELS)


def _redirecting(points: dict[str, Entry]) -> Condition:
    keys = ("http.redirections", "http.middlewares")
    names = [name for name, point in points.items() if any(key.startswith(keys) for key in point.settings)]
    return one_of("listener", names)


def _names(entry: Entry, key: str) -> list[str]:
    return [each.strip().removesuffix("@file") for each in entry.settings.get(key, "").split(",") if each.strip()]


def _guards(names: list[str], middlewares: dict[str, Entry]) -> Iterator[tuple[str, Condition]]:
    """Yield the middlewares that refuse clients, also those in chains."""
    waiting = list(names)
    for name in waiting:
        entry = middlewares.get(name)
        if entry is None:
            continue
        waiting.extend(each for each in _names(entry, "chain.middlewares") if each not in waiting)
        for kind in sorted({key.partition(".")[0] for key in entry.settings}.intersection(_GUARDS)):
            yield name, Not(clients(_names(entry, f"{kind}.sourcerange")))


def _priority(router: Entry) -> int:
    text = router.settings.get("priority", "").strip()
    return int(text) if re.fullmatch(r"-?[1-9]\d{0,18}", text) else len(router.settings.get("rule", ""))


def _schemes(router: Entry, points: dict[str, Entry]) -> Condition:
    if any(key.partition(".")[0] == "tls" for key in router.settings) and router.settings.get("tls") != "false":
        return one_of("scheme", ["https"])
    secure = [name for name, point in points.items() if any(key.startswith("http.tls") for key in point.settings)]
    return AnyOf([one_of("scheme", ["http"]), one_of("listener", secure)])


def _requests(router: Entry, points: dict[str, Entry]) -> Condition:
    defaults = [name for name, point in points.items() if point.settings.get("asdefault") == "true"]
    named = _names(router, "entrypoints") or defaults
    listeners = one_of("listener", named) if named else Not(one_of("listener", ["traefik"]))
    tokens = deque(_TOKEN.findall(router.settings.get("rule", "")))
    is_deep = tokens.count("(") + tokens.count("!") > _NESTING_MAX
    return AllOf([listeners, None if is_deep else _expression(tokens)])


def _expression(tokens: deque[str]) -> Condition:
    alternatives = [[_term(tokens)]]
    while tokens and (operator := tokens.popleft()) != ")":
        if operator == "||":
            alternatives.append([])
        alternatives[-1].append(_term(tokens))
    return AnyOf([AllOf(each) for each in alternatives])


def _term(tokens: deque[str]) -> Condition:
    token = tokens.popleft() if tokens else ""
    if token in ("!", "("):
        return Not(_term(tokens)) if token == "!" else _expression(tokens)
    name = token.partition("(")[0].strip().lower()
    values = [each[1:-1] for each in re.findall(r'`[^`]*`|"[^"]*"', token)]
    return AnyOf([_matcher(name, value) for value in values]) if values else None


def _matcher(name: str, value: str) -> Condition:
    if re.search(r"\{[A-Za-z]", value):  # a pattern of Traefik 2
        return None
    if name in ("header", "headers", "query"):
        return False
    return _MATCHERS[name](value) if name in _MATCHERS else None
