"""Conditions for the parts of a request that have names: header fields, query parameters and cookies.

Such a part can have several values. A condition is true if one of these values is the expected value.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Final
from urllib.parse import unquote_to_bytes

from balancer.config.schema.path_pattern import compile_path_pattern
from balancer.routing.condition import Condition, Request

PATTERN_BYTES: Final = 8192
"""Values with more bytes than this match no pattern. RE2 needs about 50 us for this length, and clients may send many
such values. Most backends refuse longer fields.
"""

VALUES_MAX: Final = 32
"""A part with more values than this matches no pattern. A query or a cookie field can contain thousands of values, and
each needs about 5 us.
"""

type Matches = Callable[[bytes], bool]
type Values = Callable[[Request, bytes], Sequence[bytes]]
"""Returns the values that a part with this name has in a request."""


@lru_cache(maxsize=1)
def query_values(query: bytes) -> Mapping[bytes, Sequence[bytes]]:
    """Decode the names and values of a query; `+` means a space (WHATWG URL, urlencoded parsing).

    Only the last result is remembered, because all routes that are tried for one request test the same query.
    """
    values: dict[bytes, list[bytes]] = {}
    for pair in query.replace(b"+", b" ").split(b"&"):
        name, _, value = pair.partition(b"=")
        if pair:
            values.setdefault(_unquote(name), []).append(_unquote(value))
    return values


def _unquote(text: bytes) -> bytes:
    return unquote_to_bytes(text) if b"%" in text else text


def raw_query_value(query: bytes, name: bytes) -> bytes:
    """Return the first parameter `name` with its escapes, or b"" if there is none. Names are not decoded either."""
    return (b"&" + query).partition(b"&%b=" % name)[2].partition(b"&")[0]


@lru_cache(maxsize=1)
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
    return partial(_parts_have, _of_query, _wanted_pairs(wanted))


def fields_have(wanted: Mapping[str, str]) -> Condition:
    return partial(_parts_have, _of_fields, [(name.lower(), value) for name, value in _wanted_pairs(wanted)])


def cookies_have(wanted: Mapping[str, str]) -> Condition:
    return partial(_parts_have, _of_cookies, _wanted_pairs(wanted))


def query_matches(patterns: Mapping[str, str]) -> Condition:
    return partial(_parts_match, _of_query, _compile_patterns(patterns))


def fields_match(patterns: Mapping[str, str]) -> Condition:
    lowered = {name.lower(): pattern for name, pattern in patterns.items()}
    return partial(_parts_match, _of_fields, _compile_patterns(lowered))


def cookies_match(patterns: Mapping[str, str]) -> Condition:
    return partial(_parts_match, _of_cookies, _compile_patterns(patterns))


def _of_query(request: Request, name: bytes) -> Sequence[bytes]:
    return query_values(request.query).get(name, ())


def _of_fields(request: Request, name: bytes) -> Sequence[bytes]:
    return request.field(name)


def _of_cookies(request: Request, name: bytes) -> Sequence[bytes]:
    return cookie_values(tuple(request.field(b"cookie"))).get(name, ())


def _parts_have(values: Values, pairs: list[tuple[bytes, bytes | None]], request: Request, client: str) -> bool:
    return all(_satisfies(values(request, name), wanted) for name, wanted in pairs)


def _parts_match(values: Values, tests: list[tuple[bytes, Matches]], request: Request, client: str) -> bool:
    return all(_one_matches(values(request, name), matches) for name, matches in tests)


def compile_value_pattern(pattern: str) -> Matches:
    """Return a function that tests whether a pattern matches a whole value. Raises PatternError."""
    return partial(_matches_if_short, compile_path_pattern(pattern))


def _matches_if_short(matches: Matches, value: bytes) -> bool:
    return len(value) <= PATTERN_BYTES and matches(value)


def _compile_patterns(patterns: Mapping[str, str]) -> list[tuple[bytes, Matches]]:
    return [(name.encode("utf-8"), compile_value_pattern(pattern)) for name, pattern in patterns.items()]


def _one_matches(values: Sequence[bytes], matches: Matches) -> bool:
    return len(values) <= VALUES_MAX and any(map(matches, values))


def _wanted_pairs(wanted: Mapping[str, str]) -> list[tuple[bytes, bytes | None]]:
    """Return pairs of a name and a value. The value is None if the file has "*", which accepts any value."""
    return [(name.encode("utf-8"), None if value == "*" else value.encode("utf-8")) for name, value in wanted.items()]


def _satisfies(values: Sequence[bytes], wanted: bytes | None) -> bool:
    return bool(values) if wanted is None else wanted in values
