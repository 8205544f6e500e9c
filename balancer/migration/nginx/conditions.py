"""Converts the conditions of `if` in nginx into conditions of our configuration."""

import re
from collections.abc import Callable, Iterator
from ipaddress import ip_network
from typing import Final

from balancer.migration.conditions import (
    Condition,
    UnsupportedConditionError,
    all_of,
    any_of,
    compared,
    methods,
    opposite,
)
from balancer.migration.matching import either, having
from balancer.migration.nginx.blocks import Directive, Scope
from balancer.migration.nginx.text import Context, filled, same_for_all, text_of
from balancer.migration.patterns import UnsupportedPatternError, escaped, glob
from balancer.migration.plan import Match
from balancer.migration.variables import has_reference
from balancer.migration.words import use

_OF_PAGES: Final = (
    *("http_user_agent", "http_accept_language", "host", "http_host", "uri", "document_uri", "request_uri"),
    *("args", "query_string"),
)
_METHODS: Final = {"": "found", "=": "str", "~": "reg"}
"""Maps each operator of nginx to the `method` of `compared`. `!` and `*` are removed from the operators first."""
_SUBJECTS: Final = {"host": "host", "http_host": "host", "uri": "path", "document_uri": "path"}
_PARTS: Final = {"http": "headers", "cookie": "cookies"}
"""Maps prefixes of variables, such as `http` in `$http_x_id`, to the key of `Match` for this part of the request."""
# The maximum number of `if` blocks that may change one variable. Each block can double the number of conditions.
_CHANGES_MAX: Final = 12
# A pattern that gives the same result for a path with and without its query.
_PREFIX: Final = re.compile(r"\^[\w/|()-]+")
# A colon that belongs neither to `(?:`, nor to a class or an IPv6 address in brackets.
_PORT: Final = re.compile(r"(?<!\(\?):(?![^\[]*\])")
_FILE_TESTS: Final = ("-f", "!-f", "-d", "!-d", "-e", "!-e", "-x", "!-x")


class FileConditionError(UnsupportedConditionError):
    """The condition depends on whether a file exists. An example is a page for maintenance."""


def is_file_test(condition: Directive) -> bool:
    return any(arg in _FILE_TESTS or re.match(r"!?-[fdex]", arg) for arg in condition.args[:1])


def asks_for_request(condition: Directive) -> bool:
    """Whether an `if` tests the requested file, rather than a fixed file such as a maintenance page."""
    return re.search(r"\$(request_filename|uri|request_uri|1)\b", condition.args[-1]) is not None


def parse(condition: Directive, scope: Scope, context: Context) -> Condition:
    if not condition.args or is_file_test(condition):
        raise FileConditionError("it tests the existence of files")
    found = _parsed(condition, _before(condition, scope), context)
    use(*condition.args)
    return found


def _before(condition: Directive, scope: Scope) -> Scope:
    """Return `scope` without the assignments that nginx runs after it has tested `condition`."""
    lines = scope.directives
    position = next((at for at, each in enumerate(lines) if each is condition), len(lines))
    settings = [each for each in lines[position:] if each.name not in ("set", "if")]
    return Scope(lines[:position] + settings, scope.outer, scope.path)


def _parsed(condition: Directive, scope: Scope, context: Context) -> Condition:
    variable, operator, value = [*condition.args, "", ""][:3]
    if len(condition.args) not in (1, 3) or operator.strip("!*") not in _METHODS:
        raise UnsupportedConditionError(f"`{' '.join(condition.args[1:])}` is no known comparison")
    if variable == "$invalid_referer":
        invalid = _invalid_referer(scope, context)
        if operator and (operator not in ("=", "!=") or value not in ("", "1")):
            raise UnsupportedConditionError("$invalid_referer is either empty or 1")
        return invalid if not operator or (operator == "=") == (value == "1") else opposite(invalid)
    if captures(condition) and operator in ("~", "~*"):
        # The pattern never matches a part of the query, so it is enough to test the path.
        if variable == "$request_uri" and not re.search(r"\\\?|\[\?\]|\.[*+]\)\$?$", value):
            variable = "$uri"
        if variable not in ("$uri", "$document_uri"):
            raise UnsupportedConditionError("only texts of the path can be captured, with `path_regex`")
    method = _METHODS[operator.strip("!*")]
    found = _compared(variable, method, value, scope, context, ignore_case=operator.endswith("*"))
    return opposite(found) if operator.startswith("!") else found


def captures(condition: Directive) -> bool:
    """Whether the body of an `if` uses groups that the pattern of the `if` has captured."""
    return any(re.search(r"\$\d", arg) for each in condition.block or () for arg in each.args)


def status(condition: Directive) -> str:
    """Return the status of the `return` in the block of an `if`, or ""."""
    return next((each.args[0] for each in condition.block or () if each.name == "return" and each.args), "")


def may_refuse(condition: Directive, context: Context) -> bool:
    """Whether an `if` may refuse clients: it returns an error, or tests something besides URL, browser and language."""
    name = condition.args[0].lstrip("$")
    table = context.maps.get(name)
    source = name if table is None or table.name == "geo" else table.args[0].lstrip("$")
    return status(condition).startswith(("4", "5")) or source not in _OF_PAGES


def _by_conditions(variable: str, scope: Scope, context: Context) -> dict[str, Condition] | None:
    """Map each possible value of a variable to the condition under which the variable has this value.

    Returns None if no `if` block changes the variable.

    Many sites need this function. They collect the results of several `if` blocks in one variable, and then refuse a
    request if the variable has a certain value.
    """
    name = variable.strip("${}")
    found: dict[str, Condition] = {"": True}
    changes = 0
    for level, each in _in_order(scope):
        if _sets(each, name):
            found = _changed(found, name, each.args[1], when=True)
        texts = [inner.args[1] for inner in each.block or () if each.name == "if" and _sets(inner, name)]
        if texts:
            changes += 1
            if changes > _CHANGES_MAX:
                raise UnsupportedConditionError(f"the import follows at most {_CHANGES_MAX} `if` that set {variable}")
            found = _changed(found, name, texts[-1], parse(each, level, context))
    return found if changes else None


def _in_order(scope: Scope) -> Iterator[tuple[Scope, Directive]]:
    """Yield the directives of the outer blocks and then those of `scope`, each with the block that contains it."""
    if scope.outer is not None:
        yield from _in_order(scope.outer)
    yield from ((scope, each) for each in scope.directives)


def _sets(each: Directive, name: str) -> bool:
    return each.name == "set" and len(each.args) == 2 and each.args[0].lstrip("$") == name


def _changed(found: dict[str, Condition], name: str, text: str, when: Condition) -> dict[str, Condition]:
    """Return the values of the variable `name`, with their conditions, after `if (when) { set $name text; }`."""
    made: dict[str, list[Condition]] = {}
    for old, condition in found.items():
        new = text.replace(f"${{{name}}}", old).replace(f"${name}", old)
        made.setdefault(old, []).append(condition if new == old else all_of(condition, opposite(when)))
        made.setdefault(new, []).append(when if text == new else all_of(condition, when))
    return {value: joined for value, each in made.items() if (joined := any_of(each)) is not False}


def _decided(variable: str, wanted: Callable[[str], bool], scope: Scope, context: Context) -> Condition | None:
    """Return the condition under which `variable` passes the test `wanted`, or None if its value is unknown."""
    scheme, https = ("https", "on") if context.secure else ("http", "")
    constants = {"$scheme": scheme, "$https": https, "$server_port": str(context.port)}
    value = constants.get(variable, filled(variable, scope, context))
    if "$" not in value:  # without variables, the value is the same for all requests here
        return wanted(value)
    table = context.maps.get(value.strip("${}"))  # `set` may have copied the variable of a table
    if table is not None:
        text = same_for_all(table)
        if text is not None:
            return wanted(text)
        return _by_network(table, wanted, scope) if table.name == "geo" else None
    found = _by_conditions(variable, scope, context)
    if found is None:
        return None
    if any("$" in text for text in found):
        raise UnsupportedConditionError(f"the value of {variable} depends on the request")
    return any_of([condition for text, condition in found.items() if wanted(text)])


def _by_network(table: Directive, wanted: Callable[[str], bool], scope: Scope) -> Condition:
    """Return the condition under which the client's value from a `geo` block passes the test `wanted`.

    If several networks contain a client, the smallest network decides.
    """
    results = {each.name: " ".join(each.args) for each in table.block or ()}
    peer_is_client = table.args[0] == "$realip_remote_addr" and not scope.all("set_real_ip_from")
    if table.args[:-1] not in ([], ["$remote_addr"]) and not peer_is_client:
        raise UnsupportedConditionError(f"${table.args[-1].lstrip('$')} depends on {table.args[0]}")
    default = wanted(results.pop("default", ""))
    try:
        networks = {ip_network(each, strict=False): wanted(result) for each, result in results.items()}
    except ValueError as error:
        raise UnsupportedConditionError(f"{error} has no counterpart") from None
    found: Condition = False
    for network, hit in sorted(networks.items(), key=lambda entry: entry[0].prefixlen):
        client = Match(client=[str(network)])
        found = any_of([client, found]) if hit is not default else all_of(found, opposite(client))
    return opposite(found) if default else found


def _compared(
    variable: str, method: str, value: str, scope: Scope, context: Context, *, ignore_case: bool = False
) -> Condition:
    """Compare a variable with `value`. `method` is a name in `_METHODS`. Raises UnsupportedConditionError."""
    value = filled(value, scope, context) if method == "str" else value

    def wanted(text: str) -> bool:
        if method == "reg":
            return re.search(value, text, re.IGNORECASE if ignore_case else 0) is not None
        return text == value if method == "str" else text not in ("", "0")

    try:
        decided = _decided(variable, wanted, scope, context)
        if decided is not None:
            return decided
        if method == "str" and not value:
            return opposite(_of_request(variable.strip("${}"), "found", "*", scope, context, ignore_case=False))
        return _of_request(variable.strip("${}"), method, value, scope, context, ignore_case=ignore_case)
    except (UnsupportedPatternError, re.error) as error:
        raise UnsupportedConditionError(f"its pattern has no counterpart: {error}") from None


def _of_request(name: str, method: str, value: str, scope: Scope, context: Context, *, ignore_case: bool) -> Condition:
    """Return the condition for a variable whose value is a part of the request."""
    names = re.fullmatch(r"\^?\(?([A-Z|]+)\)?\$?", value)
    if name == "request_method" and names is not None:
        return methods(names[1].split("|"))
    if name == "remote_addr" and method == "str":
        return Match(client=[value])
    if name == "request_uri" and method == "reg" and _PREFIX.fullmatch(value):
        name = "uri"
    kind, _, part = ("http_content_type" if name == "content_type" else name).partition("_")
    if kind == "arg":
        return _of_parameter(part, method, value, context, ignore_case=ignore_case)
    if name == "host" and method == "str" and _PORT.search(value):
        return False  # $host never has a port
    if name == "http_host" and _PORT.search(value):
        subject = "values", "{header.Host}"
    elif name in _SUBJECTS:
        if name == "http_host":
            context.plan.remark("A test of $http_host that names no port ignores the port and case of the host.")
        subject = _SUBJECTS[name], ""
    elif kind in _PARTS and part:
        subject = _PARTS[kind], part.replace("_", "-") if kind == "http" else part
    else:
        made, unknown = text_of(f"${name}", scope, context)
        if unknown or "{" not in made:
            raise UnsupportedConditionError(f"${name} has no counterpart")
        subject = "values", made
        if method == "found" and value != "*":
            method, value = "reg", "[^0]"  # in nginx, the text `0` counts as false, although it is not empty
    return compared(subject, method, [value], ignore_case=ignore_case)


def _of_parameter(name: str, method: str, value: str, context: Context, *, ignore_case: bool) -> Condition:
    """nginx takes the first parameter with this name in any case, and does not decode it. `match.query` differs."""
    first = rf"\?(?:[^&]*&)*?(?i:{name})=(?P<value>[^&]*).*"
    context.plan.maps[f"arg_{name}"] = {"of": "{query}", "values_regex": {first: "{value}"}}
    if method == "found" and value != "*":
        method, value = "reg", "[^0]|.."  # the text `0` counts as false
    return compared(("values", f"{{map.arg_{name}}}"), method, [value], ignore_case=ignore_case)


def _invalid_referer(scope: Scope, context: Context) -> Condition:
    """Return the condition for requests whose Referer is not allowed by `valid_referers`."""
    words = [word for each in scope.all("valid_referers") for word in each.args]
    use(*words)
    words += context.names if "server_names" in words else []
    listed = [having("headers_regex", "referer", "[^:/]*")] if "blocked" in words else []
    listed += [Match(excluded=[having("headers", "referer", "*")])] if "none" in words else []
    for word in words:
        if word in ("none", "blocked", "server_names"):
            continue
        host, slash, path = word.partition("/")
        page = f"{glob(host, '[^/]*')}(?::[0-9]+)?" + (f"/{escaped(path)}" if slash else "(?:/|$)")
        pattern = f"^https?://.*{word[1:]}" if word.startswith("~") else f"^https?://{page}"
        listed.append(compared(("headers", "referer"), "reg", [pattern], ignore_case=True))
    return opposite(any_of(listed))


def hosts(names: list[str]) -> Match:
    """Return the condition for the names in a `server_name` directive. Raises UnsupportedPatternError."""
    plain_names: list[str] = []
    patterns: list[str] = []
    for name in names:
        if name.startswith("~"):
            patterns.append(name.removeprefix("~"))
        elif name.startswith("."):
            plain_names += [name[1:], f"*{name}"]
        elif name.endswith(".*"):
            patterns.append(f"^{escaped(name[:-1])}")
        else:
            plain_names.append(name if has_reference(name) else name.lower())
    found = [Match(hosts=list(dict.fromkeys(plain_names)))] if plain_names else []
    found += [compared(("host", ""), "reg", patterns, ignore_case=True)] if patterns else []
    return either(found)
