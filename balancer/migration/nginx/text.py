"""Converts texts of nginx that contain variables. Variables become values of the request."""

import re
from typing import Any, Final

from msgspec import Struct

from balancer.config.checks.foreign_variables import translated
from balancer.config.checks.tables import PATTERNS_MAX
from balancer.migration.names import unique
from balancer.migration.nginx.blocks import Directive, Scope
from balancer.migration.patterns import UnsupportedPatternError, escaped, whole
from balancer.migration.plan import Loss, Plan
from balancer.migration.units import present
from balancer.migration.variables import has_reference

_VARIABLE: Final = re.compile(r"\$(?:\{(\w+)\}|(\w+))")
_ANSWERED: Final = re.compile(r"\$\{?upstream_http_(\w+)\}?")
# This variable is "" for requests without early data. The balancer accepts no early data, so it is always "" here.
_NO_EARLY_DATA: Final = re.compile(r"\$\{?ssl_early_data\b\}?")
_CAPITALS: Final = re.compile(r"\$\{?arg_(\w*[A-Z]\w*)\}?")
_IS_ARGS: Final = re.compile(r"\$(?:is_args\b|\{is_args\})")
# The maximum number of replacements, because the value of a variable may contain other variables.
_ROUNDS_MAX: Final = 5


class Context(Struct):
    """The server whose directives are read, and the configuration around it. `secure` means that clients use https.
    `usual_port` means that URLs need no port. `bursts` has the bursts of each zone (see `rate_limits`), and
    `concurrency` the largest `limit_conn` of each zone.
    """

    plan: Plan
    maps: dict[str, Directive]
    folder: str
    bursts: dict[str, set[tuple[int, int]]] = {}
    concurrency: dict[str, int] = {}
    names: list[str] = []
    secure: bool = False
    port: int = 80
    usual_port: bool = True


def constants(scope: Scope | None) -> dict[str, str]:
    """Return the names and values of the variables to which `set` assigns a constant."""
    if scope is None:
        return {}
    found = constants(scope.outer)
    found |= {each.args[0].lstrip("$"): each.args[1] for each in scope.own("set") if len(each.args) == 2}
    inner = [each for condition in scope.own("if") for each in condition.block or ()]
    varying = {each.args[0].lstrip("$") for each in inner if each.name == "set" and each.args}
    return {name: text for name, text in found.items() if name not in varying}


def filled(text: str, scope: Scope, context: Context) -> str:
    """Return `text` with variables replaced by their values, if these are fixed."""
    known = {"server_name": context.names[0] if context.names else "", **constants(scope)}
    if context.secure or "$scheme://" not in text:
        known["https"] = "on" if context.secure else ""

    def value(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        return known[name] if known.get(name) else found[0]

    for _ in range(_ROUNDS_MAX):
        text = _VARIABLE.sub(value, text)
    return text


def from_login(text: str, scope: Scope) -> str | None:
    """If the variable `text` holds a header field of the login service (`auth_request_set`), return the field's name.

    Returns "" if `text` also contains other text. Returns None if `text` contains no field of a login service.
    """
    answered = {each.args[0].lstrip("$"): each.args[1] for each in scope.all("auth_request_set") if len(each.args) > 1}
    names = [found[1] or found[2] for found in _VARIABLE.finditer(text)]
    if not set(names) & set(answered):
        return None
    field = _ANSWERED.fullmatch(answered[names[0]]) if _VARIABLE.fullmatch(text) else None
    return "" if field is None else field[1].replace("_", "-").title()


def text_of(text: str, scope: Scope, context: Context) -> tuple[str, list[str]]:
    """Return `text` with our values of the request, and a list of the variables without a counterpart."""
    text = _NO_EARLY_DATA.sub("", filled(text, scope, context))
    text = _CAPITALS.sub(lambda found: f"{{raw_query.{found[1]}}}", text)
    text = _VARIABLE.sub(lambda found: _from_map(found, context), text)
    made, _ = translated(text)
    if _IS_ARGS.search(made):
        context.plan.maps["is_args"] = {"of": "{query}", "values_regex": {".+": "?"}}
        made = _IS_ARGS.sub("{map.is_args}", made)
    return made, [found[0] for found in _VARIABLE.finditer(made) if not (found[1] or found[2]).isdigit()]


def same_for_all(table: Directive) -> str | None:
    """Return the `default` of a `map` or `geo` block if the block has no other entries. Otherwise return None."""
    results = {each.name: " ".join(each.args) for each in table.block or ()}
    text = results.pop("default", "")
    return None if "$" in text or set(results) - {"hostnames", "volatile"} else text


def _from_map(found: re.Match[str], context: Context) -> str:
    name = found[1] or found[2]
    table = context.maps.get(name)
    text = None if table is None else same_for_all(table)
    if text is not None:
        return text
    if table is None or table.name == "geo":
        return found[0]
    results = {each.name: " ".join(each.args) for each in table.block or ()}
    if table.args[0].lower() == "$http_x_forwarded_proto" and "$scheme" in results.values():
        return "$scheme"
    if (count := sum(key.startswith("~") for key in results)) > PATTERNS_MAX:
        advice = f"it has {count:,} patterns, and a table takes at most {PATTERNS_MAX:,}; write exact texts instead"
        context.plan.omit(table.place, advice, Loss.TASK)
        return found[0]
    made = _lookup_table(_VARIABLE.sub(lambda inner: _from_map(inner, context), table.args[0]), results)
    if made is None:
        return found[0]
    name = unique(name, {other for other, known in context.plan.maps.items() if known != made})
    context.plan.maps[name] = made
    return f"{{map.{name}}}"


def _with_host_patterns(results: dict[str, str]) -> dict[str, str]:
    """Return the entries of a `map` with `hostnames`. Its wildcards become patterns, in the order of their priority."""
    wildcards = [key for key in results if key.startswith(("*.", ".")) or (key.endswith(".*") and key[0] != "~")]
    made = {}
    for key in sorted(wildcards, key=lambda key: (key.endswith(".*"), -len(key.lstrip("*")))):
        pattern = escaped(key.strip("*."))
        start = r".+\." if key[0] == "*" else r"(?:.+\.)?"
        made[rf"~*^{pattern}\..+$" if key.endswith(".*") else f"~*^{start}{pattern}$"] = results[key]
    return made | {key: text for key, text in results.items() if key not in (*wildcards, "hostnames")}


def _lookup_table(source: str, results: dict[str, str]) -> dict[str, Any] | None:
    """Convert a `map` block into a lookup table. Returns None if a part of the block has no counterpart."""
    of, _ = translated(source)
    results = _with_host_patterns(results) if "hostnames" in results else results
    if {"include", "volatile"} & set(results) or _VARIABLE.search(of) or has_reference(of):
        return None
    made: dict[str, Any] = {"of": of, "values": {}, "values_regex": {}, "default": ""}
    for key, result in results.items():
        sign = re.match(r"~\*?", key)
        for name in re.findall(r"\(\?P?<(\w+)>", key) if sign is not None else ():
            result = re.sub(rf"\$(?:\{{{name}\}}|{name}\b)", f"{{{name}}}", result)
        text, _ = translated(result)
        if _VARIABLE.search(text):
            return None
        if sign is not None:
            try:
                pattern = key.removeprefix(sign[0])
                pattern = whole(pattern, ignore_case=sign[0] == "~*")
            except UnsupportedPatternError:
                return None
            made["values_regex"].setdefault(pattern, text)
        elif key == "default":
            made["default"] = text
        else:
            made["values"][key.removeprefix("\\")] = text
    return present(**made)
