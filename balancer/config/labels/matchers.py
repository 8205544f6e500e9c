"""Converts the matchers of rules, such as Host and PathPrefix, into conditions of the configuration file.

In Traefik, a pattern may match any part of a value, and PathPrefix can end in the middle of a segment. The converted
conditions behave in the same way. So a request that needs a login in Traefik cannot end up at another router that has
no login.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final

from balancer.config.labels.conditions import Conditions, one_of
from balancer.config.labels.options import LabelError
from balancer.config.schema import addresses

_HOST_TEXT = "{host}"
# A part of a path or host in Traefik 2, such as {id} and {id:[0-9]+}. The pattern may contain braces, but not nested
# ones.
_VARIABLE = re.compile(r"\{([A-Za-z_][A-Za-z0-9_-]*)(?::((?:[^{}]|\{[^{}]*\})*))?\}", re.ASCII)
_ANY_HOST = re.compile(r"\^?(?:\{\w+:\.[+*]\}|\.[+*])\$?")
_DIRECT_SUBDOMAIN = "[^.]+"


def _host(values: Sequence[str]) -> Conditions:
    parts: list[Conditions] = []
    for value in values:
        host = value.lower()
        if host == "*":
            return {}
        part: Conditions = {"hosts": [_checked(addresses.host_pattern, host)]}
        if host.startswith("*."):  # Traefik's star matches exactly one label
            part["values_regex"] = {_HOST_TEXT: _DIRECT_SUBDOMAIN + re.escape(host[1:].rstrip("."))}
        parts.append(part)
    return one_of(parts)


def _host_regexp(values: Sequence[str]) -> Conditions:
    if any(_ANY_HOST.fullmatch(value) for value in values):
        return {}
    patterns = [_with_variables(value, "[^.]+") or _anywhere(value) for value in values]
    return {"values_regex": {_HOST_TEXT: "|".join(patterns)}}


def _path(values: Sequence[str]) -> Conditions:
    parts: list[Conditions] = []
    for value in values:
        pattern = _with_variables(value, "[^/]+")
        parts.append({"path_regex": pattern} if pattern else {"path": [_checked(addresses.url_path, value)]})
    return one_of(parts)


def _path_prefix(values: Sequence[str]) -> Conditions:
    parts: list[Conditions] = []
    for value in values:
        pattern = _with_variables(value, "[^/]+")
        if value == "/":
            return {}
        if pattern:
            parts.append({"path_regex": f"{pattern}(?s:.*)"})
        else:
            parts.append({"path_prefix": [_checked(addresses.url_path, value) + ("" if value[-1] == "/" else "*")]})
    return one_of(parts)


def _path_regexp(values: Sequence[str]) -> Conditions:
    return {"path_regex": "|".join(map(_anywhere, values))}


def _method(values: Sequence[str]) -> Conditions:
    methods = [value.upper() for value in values]
    without_head = "GET" in methods and "HEAD" not in methods  # a condition for GET also accepts HEAD
    return {"methods": methods, **({"not": [{"methods": ["HEAD"]}]} if without_head else {})}


def _header(values: Sequence[str]) -> Conditions:
    name, value = _pair("Header", values)
    return {"headers": {name: value}} if value != "*" else {"headers_regex": {name: r"\*"}}


def _header_regexp(values: Sequence[str]) -> Conditions:
    name, pattern = _pair("HeaderRegexp", values)
    return {"headers_regex": {name: _anywhere(pattern)}}


def _query(values: Sequence[str]) -> Conditions:
    if len(values) == 1 and "=" not in values[0]:
        return {"query": {values[0]: ""}}
    if len(values) == 2 and "=" not in values[0]:
        return {"query": {values[0]: values[1]}}
    pairs = [value.partition("=") for value in values]  # Traefik 2
    if not all(equals for _, equals, _ in pairs):
        raise LabelError("Query has a name and a value; write Query(`name`, `value`)")
    return {"query": {name: value for name, _, value in pairs}}


def _query_regexp(values: Sequence[str]) -> Conditions:
    if len(values) == 1:
        return _query(values)
    name, pattern = _pair("QueryRegexp", values)
    return {"query_regex": {name: _anywhere(pattern)}}


def _client_ip(values: Sequence[str]) -> Conditions:
    return {"client": [network(value) for value in values]}


MATCHERS: Final[dict[str, Callable[[Sequence[str]], Conditions]]] = {
    "Host": _host,
    "HostRegexp": _host_regexp,
    "Path": _path,
    "PathPrefix": _path_prefix,
    "PathRegexp": _path_regexp,
    "Method": _method,
    "Header": _header,
    "HeaderRegexp": _header_regexp,
    "Query": _query,
    "QueryRegexp": _query_regexp,
    "ClientIP": _client_ip,
    "HostHeader": _host,  # this name and the next two belong to Traefik 2
    "Headers": _header,
    "HeadersRegexp": _header_regexp,
}


def network(text: str) -> str:
    """Return an address or a network in its normal form. Bits after the prefix are ignored, as in Traefik."""
    _, slash, bits = text.partition("/")
    try:
        return addresses.network(text)
    except ValueError as error:
        near = re.search(r"did you mean (\S+)", str(error))
        if slash and bits and near is not None:
            return near[1]
        raise LabelError(str(error)) from None


def _pair(matcher: str, values: Sequence[str]) -> tuple[str, str]:
    if len(values) != 2:
        raise LabelError(f"{matcher} has {len(values)} values; write {matcher}(`name`, `value`)")
    return values[0], values[1]


def _anywhere(pattern: str) -> str:
    """Return a pattern that matches a whole value if `pattern` matches any part of it."""
    return f"(?s:.*)(?:{pattern})(?s:.*)"


def _with_variables(text: str, usual: str) -> str:
    """Convert a text with Traefik 2 variables, such as {id}, into a pattern. Return "" if it has no variables.

    `usual` is the default pattern for a variable that does not specify one.
    """
    if _VARIABLE.search(text) is None or text.startswith(("^", "(?")):
        return ""
    pieces, done = [], 0
    for found in _VARIABLE.finditer(text):
        pieces += [re.escape(text[done : found.start()]), f"(?:{found[2] or usual})"]
        done = found.end()
    return "".join([*pieces, re.escape(text[done:])])


def _checked(check: Callable[[str], str], text: str) -> str:
    try:
        return check(text)
    except ValueError as error:
        raise LabelError(str(error)) from None
