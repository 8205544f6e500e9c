"""Finds `{claim.NAME}` in places where it is always empty, also behind lookup tables."""

from collections.abc import Iterator
from typing import Final

from balancer.config import model
from balancer.config.checks.tables import texts_with
from balancer.config.checks.tokens import logins_of
from balancer.config.model.value_names import named
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.match import plain_match
from balancer.errors import Problem

_EMPTY: Final = "uses a claim, which is always empty without `jwt` or `oidc`; add such a login"


def uses_of(family: str, source: Source) -> tuple[set[str], list[Path]]:
    """Return the values of a family together with the tables that depend on them, and the places that use these."""
    texts = [(path, set(named(text))) for path, text in texts_with("{", source.data(), ())]
    values = {name for _, names in texts for name in names if name.startswith(f"{family}.")}
    tables = [(f"map.{path[1]}", names) for path, names in texts if len(path) > 1 and path[0] == "maps"]
    while more := {table for table, names in tables if names & values} - values:
        values |= more
    return values, [path for path, names in texts if names & values]


def check_claims(file: File, source: Source) -> Iterator[Problem]:
    claims, places = uses_of("claim", source)
    if not claims or source.damaged(("listeners",)) or source.damaged(("routes",)):
        return
    limits = {path[1] for path in places if path[0] == "rate_limits"}
    with_login: set[Path] = set()
    for index, route in enumerate(file.routes):
        listeners = {name: one for name, one in file.listeners.items() if one.serves(route.name)}
        for name, listener in listeners.items():
            if logins_of(route, listener):
                with_login |= {("routes", index), ("listeners", name)}
        if ("routes", index) not in with_login and not limits.isdisjoint(route.rate_limits):
            places.append(("routes", index, "rate_limits"))
        is_tested = not claims.isdisjoint(_tested(plain_match(route.match, file.plain_conditions), set()))
        if is_tested and listeners and not any(logins_of(one, one) for one in listeners.values()):
            yield source.problem(
                ("routes", index, "match"),
                "conditions see only the claims of the listener's `jwt` or `oidc`; move the login there, or test the "
                "claim with `require`",
            )
    with_login |= {("listeners", name) for name, one in file.listeners.items() if logins_of(one, one)}
    for path in places:
        is_open = path[:2] not in with_login if path[0] in ("listeners", "routes") else not with_login
        if is_open and path[0] not in ("maps", "conditions") and path[2:3] != ("match",):
            yield source.problem(path, _EMPTY, warning=True)


def _tested(match: model.Match, seen: set[int]) -> Iterator[str]:
    """Yield the names of the values in `match`. `seen` avoids exponential time for nested named conditions."""
    seen.add(id(match))
    for text in (*match.values, *match.values_regex):
        yield from named(text)
    for inner in (*match.none, *(each for group in match.any for each in group)):
        if id(inner) not in seen:
            yield from _tested(inner, seen)
