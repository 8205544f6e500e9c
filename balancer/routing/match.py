"""The conditions of one route, compiled to functions that test a request.

Hosts are not tested here: the module `table` looks them up, so that it need not try all routes. The cheapest conditions
are tested first: the path, then the client and the query, and last the header fields, which need a search of the head.
"""

import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Final

import msgspec

from balancer.config.model import Match
from balancer.config.schema.path_pattern import common_beginning, matcher_of
from balancer.protocols.http1.network_sets import Networks, networks_of
from balancer.protocols.http1.target import normalise_path
from balancer.routing.condition import Condition, Request
from balancer.routing.named_parts import (
    compile_value_pattern,
    cookies_have,
    cookies_match,
    fields_have,
    fields_match,
    query_has,
    query_matches,
)
from balancer.routing.values import RequestValues, Text, compared_text

# Many hosts have the same paths. Shared tests need less memory, and are more often in the processor's caches.
PATHS_REMEMBERED: Final = 64
_EVERYTHING: Final = Match()


def compile_methods(methods: Sequence[str]) -> frozenset[bytes] | None:
    """Return the accepted methods, or None for all. GET also accepts HEAD, which is GET without the content."""
    if not methods:
        return None
    wanted = {method.encode("ascii") for method in methods}
    if b"GET" in wanted:
        wanted.add(b"HEAD")
    return frozenset(wanted)


def compile_conditions(match: Match) -> tuple[Condition, ...]:
    """Compile all conditions of `match` except hosts and methods, the cheap ones first.

    If `needs_values(match)` is true, these conditions need a request of the type RequestValues.
    """
    paths = compile_paths(match.path, match.path_prefix, match.path_regex)
    return (*[test.holds for test in paths], *compile_beside_paths(match))


@lru_cache(maxsize=PATHS_REMEMBERED)
def compile_paths(path: str | None, prefix: str | None, pattern: str | None) -> tuple[PathTest, ...]:
    tests = [
        None if path is None else _Paths(frozenset([normal_pattern(path)]), ()),
        None if prefix is None else _path_begins([prefix]),
        None if pattern is None else _PathPattern(pattern),
    ]
    return tuple([test for test in tests if test is not None])


def compile_beside_paths(match: Match) -> tuple[Condition, ...]:
    """The part of `compile_conditions` that follows `compile_paths`."""
    found = [
        partial(_is_from, networks_of(match.client)) if match.client else None,
        *map(_one_of, match.any),  # most groups are lists of paths
        query_has(match.query) if match.query else None,
        query_matches(match.query_regex) if match.query_regex else None,
        fields_have(match.headers) if match.headers else None,
        fields_match(match.headers_regex) if match.headers_regex else None,
        cookies_have(match.cookies) if match.cookies else None,
        cookies_match(match.cookies_regex) if match.cookies_regex else None,
        texts_are(match.values) if match.values else None,
        texts_match(match.values_regex) if match.values_regex else None,
        *(partial(_fails, compile_match(part)) for part in match.none),
    ]
    return tuple(condition for condition in found if condition is not None)


def compile_match(match: Match) -> Condition:
    """Compile all conditions of `match`, also hosts and methods, into one."""
    methods = compile_methods(match.methods)
    conditions = (
        *((_host_in(match.hosts),) if match.hosts else ()),
        *((partial(_has_method, methods),) if methods is not None else ()),
        *compile_conditions(match),
    )
    return conditions[0] if len(conditions) == 1 else partial(_all_hold, conditions)


def _all_hold(conditions: tuple[Condition, ...], request: Request, client: str) -> bool:
    return all(condition(request, client) for condition in conditions)


def needs_values(match: Match) -> bool:
    """Whether a condition uses `values` or `values_regex`, which test a text that contains values of the request."""
    return bool(match.values or match.values_regex) or any(map(needs_values, parts_of(match)))


def parts_of(match: Match) -> Iterable[Match]:
    return (*(part for group in match.any for part in group), *match.none)


def _one_of(group: Sequence[Match]) -> Condition | None:
    """Return the condition that at least one member of a group matches.

    Many groups are lists of paths. They become one condition, which saves a call for each path.
    """
    if paths := _listed(group, "path"):
        return _Paths(frozenset(map(normal_pattern, paths)), ()).holds
    if prefixes := _listed(group, "path_prefix"):
        test = _path_begins(prefixes)
        return None if test is None else test.holds
    members = [compile_match(part) for part in group]
    return members[0] if len(members) == 1 else partial(_any_holds, members)


def _any_holds(members: list[Condition], request: Request, client: str) -> bool:
    return any(member(request, client) for member in members)


def _listed(group: Sequence[Match], key: str) -> list[str]:
    """If all members of a group test only `key`, return their paths. Otherwise return an empty list."""
    paths: list[str] = [getattr(part, key) or "" for part in group]
    if len(paths) < 2 or not all(path and ";" not in path for path in paths):
        return []
    pairs = zip(group, paths, strict=True)
    return paths if all(part == msgspec.structs.replace(_EVERYTHING, **{key: path}) for part, path in pairs) else []


def _fails(condition: Condition, request: Request, client: str) -> bool:
    return not condition(request, client)


def _host_in(hosts: Sequence[str]) -> Condition:
    names = [host.encode("utf-8") for host in hosts]
    exact = frozenset(name for name in names if not name.startswith(b"*."))
    below = tuple(name[1:] for name in names if name.startswith(b"*."))
    return partial(_has_host, exact, below)


def _has_host(exact: frozenset[bytes], below: tuple[bytes, ...], request: Request, client: str) -> bool:
    host = request.host
    return host in exact or (host.endswith(below) and not host.startswith(b"."))


def _has_method(methods: frozenset[bytes], request: Request, client: str) -> bool:
    return request.method in methods


def normal_pattern(path: str) -> bytes:
    """Convert a path of the configuration to the form of normalised request paths, so that they can be compared.

    Special characters are percent-encoded as UTF-8, as in requests: `/café` becomes `/caf%C3%A9`. Raises ProtocolError
    for a path that no request can have: with a backslash, `%00`, or a `%` without two hexadecimal digits.
    """
    raw = path.encode("utf-8")
    return normalise_path(b"".join(b"%c" % octet if 0x20 < octet < 0x7F else b"%%%02X" % octet for octet in raw))


class PathTest:
    """Accepts the paths that begin with `beginning`. Subclasses test more."""

    __slots__ = ("beginning", "sees_parameters")

    def __init__(self, beginning: bytes, *, sees_parameters: bool) -> None:
        self.beginning = beginning
        self.sees_parameters = sees_parameters

    def accepts(self, path: bytes) -> bool:
        return path.startswith(self.beginning)

    def holds(self, request: Request, client: str) -> bool:
        return self.accepts(request.path_with_parameters if self.sees_parameters else request.path)


class _Paths(PathTest):
    """Whole paths and prefixes. Parameters such as `;a=1` count only if one of the paths has any."""

    __slots__ = ("_exact", "_prefixes")

    def __init__(self, exact: frozenset[bytes], prefixes: tuple[bytes, ...]) -> None:
        beginning = min(exact).removesuffix(b"*") if len(exact) == 1 else b""
        super().__init__(beginning, sees_parameters=any(b";" in path for path in exact))
        self._exact = exact
        self._prefixes = prefixes

    def accepts(self, path: bytes) -> bool:
        if not super().accepts(path):
            return False
        return any(path.startswith(prefix) for prefix in self._prefixes) or path in self._exact


def _path_begins(prefixes: Sequence[str]) -> PathTest | None:
    """Match whole segments: /v1 matches /v1 and /v1/x, but not /v10. /v1* matches all three. /v1/ matches only paths
    that begin with /v1/, and / matches all paths.
    """
    wanted = frozenset(map(normal_pattern, prefixes))
    below = tuple(map(_beginning, wanted))
    return None if b"/" in below else _Paths(wanted, below)


def beginning_of(prefix: str) -> bytes:
    """Return the common beginning of all paths that `path_prefix` accepts."""
    return normal_pattern(prefix).removesuffix(b"*")


def _beginning(prefix: bytes) -> bytes:
    """Return the common beginning of all paths below a prefix, as bytes."""
    if prefix.endswith(b"*"):
        return prefix[:-1]
    return prefix if prefix.endswith(b"/") else prefix + b"/"


class _PathPattern(PathTest):
    __slots__ = ("_matcher",)

    def __init__(self, pattern: str) -> None:
        super().__init__(common_beginning(pattern), sees_parameters=";" in pattern)
        self._matcher = matcher_of(pattern)

    def accepts(self, path: bytes) -> bool:
        return super().accepts(path) and self._matcher.matches(path)


def _is_from(networks: Networks, request: Request, client: str) -> bool:
    return networks.contains(client)


def texts_are(wanted: Mapping[str, str]) -> Condition:
    """Return the condition that each text in `wanted` gives the expected result. "*" accepts any non-empty result."""
    return partial(_texts_satisfy, [(compared_text(text), _equals(result)) for text, result in wanted.items()])


def texts_match(patterns: Mapping[str, str]) -> Condition:
    """Return the condition that the result of each text matches its pattern. A pattern must match the whole result."""
    tests = [(compared_text(text), compile_value_pattern(pattern)) for text, pattern in patterns.items()]
    return partial(_texts_satisfy, tests)


def _equals(result: str) -> Callable[[bytes], bool]:
    return bool if result == "*" else partial(operator.eq, result.encode("utf-8"))


def _texts_satisfy(tests: list[tuple[Text, Callable[[bytes], bool]]], request: Request, client: str) -> bool:
    assert isinstance(request, RequestValues)  # see RoutingTable.needs_values
    return all(test(text.fill(request)) for text, test in tests)
