"""The conditions of one route, compiled to functions that test a request.

Hosts are not tested here: the module `table` looks them up, so that it need not try all routes. The cheapest conditions
are tested first: the path, then the client and the query, and last the header fields, which need a search of the head.
"""

import functools
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from balancer.config.model import Match
from balancer.config.schema.path_pattern import compile_path_pattern
from balancer.protocols.http1.ip_numbers import Networks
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
from balancer.routing.values import RequestValues, compared_text

# This many compiled lists of networks are kept, because many routes can use the same `conditions` of the file.
NETWORKS_REMEMBERED = 64
_EVERYTHING = Match()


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
    found = [
        _path_is(match.path) if match.path is not None else None,
        _path_begins(match.path_prefix) if match.path_prefix is not None else None,
        _path_matches(match.path_regex) if match.path_regex is not None else None,
        _client_in(match.client) if match.client else None,
        *map(_one_of, match.any),  # most groups are lists of paths
        query_has(match.query) if match.query else None,
        query_matches(match.query_regex) if match.query_regex else None,
        fields_have(match.headers) if match.headers else None,
        fields_match(match.headers_regex) if match.headers_regex else None,
        cookies_have(match.cookies) if match.cookies else None,
        cookies_match(match.cookies_regex) if match.cookies_regex else None,
        texts_are(match.values) if match.values else None,
        texts_match(match.values_regex) if match.values_regex else None,
        *(_not(part) for part in match.none),
    ]
    return tuple(condition for condition in found if condition is not None)


def compile_match(match: Match) -> Condition:
    """Compile all conditions of `match`, also hosts and methods, into one."""
    methods = compile_methods(match.methods)
    conditions = (
        *((_host_in(match.hosts),) if match.hosts else ()),
        *((_method_in(methods),) if methods is not None else ()),
        *compile_conditions(match),
    )
    if len(conditions) == 1:
        return conditions[0]

    def holds(request: Request, client: str) -> bool:
        return all(condition(request, client) for condition in conditions)

    return holds


def needs_values(match: Match) -> bool:
    """Whether a condition uses `values` or `values_regex`, which test a text that contains values of the request."""
    return bool(match.values or match.values_regex) or any(map(needs_values, parts_of(match)))


def parts_of(match: Match) -> Iterable[Match]:
    return (*(part for group in match.any for part in group), *match.none)


def _one_of(group: Sequence[Match]) -> Condition | None:
    """Return the condition that at least one member of a group matches.

    Many groups are lists of paths. They are tested without a loop, which is 20 times as fast for ten paths.
    """
    if paths := _listed(group, "path"):
        return _path_in(paths)
    if prefixes := _listed(group, "path_prefix"):
        return _path_begins_with_one(prefixes)
    members = [compile_match(part) for part in group]
    if len(members) == 1:
        return members[0]

    def holds(request: Request, client: str) -> bool:
        return any(member(request, client) for member in members)

    return holds


def _listed(group: Sequence[Match], key: str) -> list[str]:
    """If all members of a group test only `key`, return their paths. Otherwise return an empty list."""
    paths: list[str] = [getattr(part, key) or "" for part in group]
    if len(paths) < 2 or not all(path and ";" not in path for path in paths):
        return []
    pairs = zip(group, paths, strict=True)
    return paths if all(part == msgspec.structs.replace(_EVERYTHING, **{key: path}) for part, path in pairs) else []


def _path_in(paths: Sequence[str]) -> Condition:
    wanted = frozenset(map(normal_pattern, paths))
    return lambda request, client: request.path in wanted


def _path_begins_with_one(prefixes: Sequence[str]) -> Condition | None:
    """Match the same paths as `_path_begins`, for several prefixes."""
    wanted = frozenset(map(normal_pattern, prefixes))
    below = tuple(map(_beginning, wanted))
    if b"/" in below:
        return None

    def holds(request: Request, client: str) -> bool:
        path = request.path
        return path.startswith(below) or path in wanted

    return holds


def _not(part: Match) -> Condition:
    holds = compile_match(part)
    return lambda request, client: not holds(request, client)


def _host_in(hosts: Sequence[str]) -> Condition:
    names = [host.encode("utf-8") for host in hosts]
    exact = frozenset(name for name in names if not name.startswith(b"*."))
    below = tuple(name[1:] for name in names if name.startswith(b"*."))

    def holds(request: Request, client: str) -> bool:
        host = request.host
        return host in exact or (host.endswith(below) and not host.startswith(b"."))

    return holds


def _method_in(methods: frozenset[bytes]) -> Condition:
    return lambda request, client: request.method in methods


def normal_pattern(path: str) -> bytes:
    """Convert a path of the configuration to the form of normalised request paths, so that they can be compared.

    Special characters are percent-encoded as UTF-8, as in requests: `/café` becomes `/caf%C3%A9`. Raises ProtocolError
    for a path that no request can have: with a backslash, `%00`, or a `%` without two hexadecimal digits.
    """
    raw = path.encode("utf-8")
    return normalise_path(b"".join(b"%c" % octet if 0x20 < octet < 0x7F else b"%%%02X" % octet for octet in raw))


def _path_is(path: str) -> Condition:
    wanted = normal_pattern(path)
    if b";" in wanted:
        return _with_parameters(lambda path: path == wanted)
    return lambda request, client: request.path == wanted


def _path_begins(prefix: str) -> Condition | None:
    """Match whole segments: /v1 matches /v1 and /v1/x, but not /v10. /v1* matches all three. /v1/ matches only paths
    that begin with /v1/, and / matches all paths.
    """
    wanted = normal_pattern(prefix)
    below = _beginning(wanted)
    if below == b"/":
        return None
    if b";" in wanted:
        return _with_parameters(lambda path: path.startswith(below) or path == wanted)
    if len(below) <= len(wanted):
        return lambda request, client: request.path.startswith(below)

    def holds(request: Request, client: str) -> bool:
        path = request.path
        return path.startswith(below) or path == wanted

    return holds


def beginning_of(prefix: str) -> bytes:
    """Return the common beginning of all paths that `path_prefix` accepts."""
    return normal_pattern(prefix).removesuffix(b"*")


def _beginning(prefix: bytes) -> bytes:
    """Return the common beginning of all paths below a prefix, as bytes."""
    if prefix.endswith(b"*"):
        return prefix[:-1]
    return prefix if prefix.endswith(b"/") else prefix + b"/"


def _path_matches(pattern: str) -> Condition:
    matches = compile_path_pattern(pattern)
    if ";" in pattern:
        return _with_parameters(matches)
    return lambda request, client: matches(request.path)


def _with_parameters(matches: Callable[[bytes], bool]) -> Condition:
    """Test the path with its parameters, because the pattern contains parameters."""
    return lambda request, client: matches(request.path_with_parameters)


@functools.lru_cache(maxsize=NETWORKS_REMEMBERED)
def _client_in(cidrs: tuple[str, ...]) -> Condition:
    networks = Networks(cidrs)
    return lambda request, client: networks.contains(client)


def texts_are(wanted: Mapping[str, str]) -> Condition:
    """Return the condition that each text in `wanted` gives the expected result. "*" accepts any non-empty result."""
    return _texts_satisfy({text: bool if result == "*" else _equals(result) for text, result in wanted.items()})


def texts_match(patterns: Mapping[str, str]) -> Condition:
    """Return the condition that the result of each text matches its pattern. A pattern must match the whole result."""
    return _texts_satisfy({text: compile_value_pattern(pattern) for text, pattern in patterns.items()})


def _equals(result: str) -> Callable[[bytes], bool]:
    wanted = result.encode("utf-8")
    return lambda found: found == wanted


def _texts_satisfy(tests: Mapping[str, Callable[[bytes], bool]]) -> Condition:
    compiled = [(compared_text(text), test) for text, test in tests.items()]

    def holds(request: Request, client: str) -> bool:
        assert isinstance(request, RequestValues)  # see RoutingTable.needs_values
        return all(test(text.fill(request)) for text, test in compiled)

    return holds
