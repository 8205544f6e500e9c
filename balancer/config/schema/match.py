"""The schema of the conditions for requests."""

import re
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Annotated

import msgspec
from pydantic import create_model

from balancer.config import model
from balancer.config.hints.path_patterns import pattern_advice
from balancer.config.schema import addresses
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import HeaderName, HeaderValue, Host, Network, Reference, Text, of
from balancer.config.schema.scalars import shown

_COOKIE_NAME = re.compile(r"[!-+\--:<>-~]+", re.ASCII)


def _cookie_name(text: str) -> str:
    if not _COOKIE_NAME.fullmatch(text):
        raise ValueError(f"{shown(text)} is not the name of a cookie; write the part before the = alone")
    return text


def _matched_path(text: str) -> str:
    try:
        return addresses.url_path(text)
    except ValueError as error:
        advice = pattern_advice(text)
        if not advice:
            raise
        raise ValueError(f"{shown(text)} is a pattern and no path; {advice}") from error


_MatchedPath = Annotated[str, of("URL path", _matched_path)]
AnyMethod = Annotated[str, of("method", partial(addresses.method, others=True))]
"""A method: either a word in capitals, or another one that a listener can allow with `limits.extra_methods`."""
_CookieName = Annotated[str, of("cookie name", _cookie_name)]


class _Conditions(Base):
    hosts: Annotated[list[Host], OneOrMany()] = key(
        list,
        description="Host names: exact, or *.example.com for all names below example.com. Upper and lower case, the "
        "port and a trailing dot do not matter. Empty: any host.",
    )
    path: Annotated[list[_MatchedPath], OneOrMany()] = key(
        list, description="The whole path, or a list of paths. Empty: any path."
    )
    path_prefix: Annotated[list[_MatchedPath], OneOrMany()] = key(
        list,
        description="The first segments of the path, or a list of such prefixes: /v1 matches /v1 and /v1/x, but not "
        "/v10. /v1* matches all three. /v1/ matches only paths below it. Empty: any path.",
    )
    path_regex: Text | None = key(
        None,
        description="Regular expression (RE2 syntax) that must match the whole path. Unset: any path.",
    )
    methods: Annotated[list[AnyMethod], OneOrMany()] = key(
        list, description="Methods in capitals. GET also allows HEAD. Empty: any method."
    )
    headers: dict[HeaderName, HeaderValue] = key(
        dict,
        description='Headers with their exact values. "*" means that the header is present. Empty: none.',
    )
    headers_regex: dict[HeaderName, Text] = key(
        dict,
        description="Headers with regular expressions (RE2 syntax) that must match their whole values. A value of "
        "more than 8 KiB matches none. Empty: none.",
    )
    query: dict[Text, Text] = key(
        dict,
        description='Query parameters with their exact values. "*" means that the parameter is present. Empty: none.',
    )
    query_regex: dict[Text, Text] = key(
        dict, description="Query parameters with regular expressions, as in `headers_regex`. Empty: none."
    )
    cookies: dict[_CookieName, Text] = key(
        dict,
        description='Cookies with their exact values. "*" means that the cookie is present. Empty: none.',
    )
    cookies_regex: dict[_CookieName, Text] = key(
        dict, description="Cookies with regular expressions, as in `headers_regex`. Empty: none."
    )
    client: Annotated[list[Network], OneOrMany()] = key(
        list, description="Networks of client addresses. Empty: any client."
    )
    values: dict[Text, Text] = key(
        dict,
        description='Texts with values of the request, and what they must be, such as {"{map.tenant}": acme}. "*" '
        "means that the text is not empty. Empty: none.",
    )
    values_regex: dict[Text, Text] = key(
        dict,
        description="Texts with values of the request, and regular expressions, as in `headers_regex`. Empty: none.",
    )
    conditions: Annotated[list[Reference], OneOrMany()] = key(
        list, description="Names of `conditions` of the file that must be true as well. Empty: none."
    )
    any: list[Match] = key(
        list, description="List of mappings with the keys of this section. One of them must match. Empty: none."
    )

    @property
    def excluded(self) -> list[Match]:
        """The mappings under the key `not`. In Python, `not` cannot be the name of an attribute."""
        found: list[Match] = getattr(self, "not")
        return found


if TYPE_CHECKING:
    _WithNot = _Conditions
else:
    _WithNot = create_model(
        "_WithNot",
        __base__=_Conditions,
        __module__=__name__,
        **{
            "not": (
                "Annotated[list[Match], OneOrMany()]",
                key(
                    list,
                    description="A mapping with the keys of this section, or a list of them. None of them may match. "
                    "Empty: no exception.",
                ),
            )
        },
    )


class Match(_WithNot):
    """Conditions for requests. All conditions that are present must be true."""


Match.model_rebuild()


_PAIRS = ("headers", "headers_regex", "query", "query_regex", "cookies", "cookies_regex", "values", "values_regex")


def plain_conditions(conditions: Mapping[str, Match]) -> dict[str, model.Match]:
    """Convert the section `conditions` of the file. Each named condition is converted only once, so nested conditions
    cannot need exponential time.

    Unknown names are ignored. References of a condition to itself are ignored, too. Another check reports both.
    O(size).
    """
    found: dict[str, model.Match] = {}
    left = [(name, False) for name in conditions]
    begun: set[str] = set()
    while left:
        name, inner_done = left.pop()
        if inner_done:
            found[name] = plain_match(conditions[name], found)
        elif name not in begun and name in conditions:
            begun.add(name)
            left += [(name, True), *((inner, False) for inner in used_conditions(conditions[name]))]
    return found


def used_conditions(match: Match) -> set[str]:
    return set(match.conditions).union(*map(used_conditions, (*match.any, *match.excluded)))


def plain_match(match: Match, named: Mapping[str, model.Match]) -> model.Match:
    """Convert the conditions of a route. `named` is the result of `plain_conditions`."""
    groups = [tuple(plain_match(part, named) for part in match.any)] if match.any else []
    if len(match.path) > 1:
        groups.append(tuple(model.Match(path=path) for path in match.path))
    if len(match.path_prefix) > 1:
        groups.append(tuple(model.Match(path_prefix=prefix) for prefix in match.path_prefix))
    found = model.Match(
        hosts=tuple(match.hosts),
        path=match.path[0] if len(match.path) == 1 else None,
        path_prefix=match.path_prefix[0] if len(match.path_prefix) == 1 else None,
        path_regex=match.path_regex,
        methods=tuple(match.methods),
        headers={name.lower(): value for name, value in match.headers.items()},
        headers_regex={name.lower(): pattern for name, pattern in match.headers_regex.items()},
        query=match.query,
        query_regex=match.query_regex,
        cookies=match.cookies,
        cookies_regex=match.cookies_regex,
        client=tuple(match.client),
        values=match.values,
        values_regex=match.values_regex,
        any=tuple(groups),
        none=tuple(plain_match(part, named) for part in match.excluded),
    )
    for name in match.conditions:
        if name in named:
            found = _both(found, named[name])
    return found


def _both(one: model.Match, other: model.Match) -> model.Match:
    """Return the conditions that are true if both `one` and `other` are true.

    The result is `one`, with the conditions of `other` added. If `one` already has a different condition of the same
    kind, the added condition becomes a group in `any` with a single member.
    """
    taken: dict[str, object] = {"any": one.any + other.any, "none": one.none + other.none}
    rest: dict[str, object] = {}
    for field in other.__struct_fields__:
        mine, new = getattr(one, field), getattr(other, field)
        if field in taken or not new or mine == new:
            continue
        if field in _PAIRS:
            clash = {name: value for name, value in new.items() if mine.get(name, value) != value}
            taken[field] = {**new, **mine}
            if clash:
                rest[field] = clash
        elif mine:
            rest[field] = new
        else:
            taken[field] = new
    if rest:
        taken["any"] = (*one.any, *other.any, (model.Match(**rest),))  # type: ignore[arg-type]
    return msgspec.structs.replace(one, **taken)
