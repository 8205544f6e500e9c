"""Conditions for the parts of a request that have names: header fields, query parameters and cookies.

Such a part can have several values. A condition is true if one of these values is the expected value.
"""

import functools
from collections.abc import Callable, Mapping, Sequence
from urllib.parse import unquote_to_bytes

from balancer.config.schema.path_pattern import compile_path_pattern
from balancer.routing.condition import Condition, Request

PATTERN_BYTES = 8192
"""Values with more bytes than this match no pattern. RE2 needs about 50 us for this length, and clients may send many
such values. Most backends refuse longer fields.
"""

VALUES_MAX = 32
"""A part with more values than this matches no pattern. A query or a cookie field can contain thousands of values, and
each needs about 5 us.
"""

Matches = Callable[[bytes], bool]
Values = Callable[[Request], Callable[[bytes], Sequence[bytes]]]
"""Takes a request, and returns a function. That function takes the name of a part, and returns its values."""


@functools.lru_cache(maxsize=1)
def query_values(query: bytes) -> Mapping[bytes, Sequence[bytes]]:
    """Decode the names and values of a query; `+` means a space (WHATWG URL, urlencoded parsing).

    Only the last result is remembered, because all routes that are tried for one request test the same query.
    """
    values: dict[bytes, list[bytes]] = {}
    for pair in query.replace(b"+", b" ").split(b"&"):
        name, _, value = pair.partition(b"=")
        if pair:
            values.setdefault(unquote_to_bytes(name), []).append(unquote_to_bytes(value))
    return values


def raw_query_value(query: bytes, name: bytes) -> bytes:
    """Return the first parameter `name` with its escapes, or b"" if there is none. Names are not decoded either."""
    return (b"&" + query).partition(b"&%b=" % name)[2].partition(b"&")[0]


@functools.lru_cache(maxsize=1)
def cookie_values(fields: tuple[bytes, ...]) -> Mapping[bytes, Sequence[bytes]]:
    """Return the values of all cookies by name. Only the last result is remembered, as in `query_values`."""
    values: dict[bytes, list[bytes]] = {}
    for field in fields:
        for pair in field.split(b";"):
            name, equals, value = pair.strip(b" \t").partition(b"=")
            if equals:
                values.setdefault(name, []).append(value)
    return values


def query_has(wanted: Mapping[str, str]) -> Condition:
    pairs = _wanted_pairs(wanted)

    def holds(request: Request, client: str) -> bool:
        values = query_values(request.query)
        return all(_satisfies(values.get(name, ()), value) for name, value in pairs)

    return holds


def fields_have(wanted: Mapping[str, str]) -> Condition:
    pairs = [(name.lower(), value) for name, value in _wanted_pairs(wanted)]
    return lambda request, client: all(_satisfies(request.field(name), value) for name, value in pairs)


def cookies_have(wanted: Mapping[str, str]) -> Condition:
    pairs = _wanted_pairs(wanted)

    def holds(request: Request, client: str) -> bool:
        values = cookie_values(tuple(request.field(b"cookie")))
        return all(_satisfies(values.get(name, ()), value) for name, value in pairs)

    return holds


def query_matches(patterns: Mapping[str, str]) -> Condition:
    return _part_matches(patterns, lambda request: lambda name: query_values(request.query).get(name, ()))


def fields_match(patterns: Mapping[str, str]) -> Condition:
    return _part_matches({name.lower(): pattern for name, pattern in patterns.items()}, lambda request: request.field)


def cookies_match(patterns: Mapping[str, str]) -> Condition:
    return _part_matches(
        patterns, lambda request: lambda name: cookie_values(tuple(request.field(b"cookie"))).get(name, ())
    )


def compile_value_pattern(pattern: str) -> Matches:
    """Return a function that tests whether a pattern matches a whole value. Raises PatternError."""
    matches = compile_path_pattern(pattern)
    return lambda value: len(value) <= PATTERN_BYTES and matches(value)


def _part_matches(patterns: Mapping[str, str], values_of: Values) -> Condition:
    tests = [(name.encode("utf-8"), compile_value_pattern(pattern)) for name, pattern in patterns.items()]

    def holds(request: Request, client: str) -> bool:
        values = values_of(request)
        return all(_one_matches(values(name), matches) for name, matches in tests)

    return holds


def _one_matches(values: Sequence[bytes], matches: Matches) -> bool:
    return len(values) <= VALUES_MAX and any(map(matches, values))


def _wanted_pairs(wanted: Mapping[str, str]) -> list[tuple[bytes, bytes | None]]:
    """Return pairs of a name and a value. The value is None if the file has "*", which accepts any value."""
    return [(name.encode("utf-8"), None if value == "*" else value.encode("utf-8")) for name, value in wanted.items()]


def _satisfies(values: Sequence[bytes], wanted: bytes | None) -> bool:
    return bool(values) if wanted is None else wanted in values
