"""Advice for patterns that other products accept as a path, such as `~ \\.php$` of nginx and `*.php` of Caddy."""

import re
from typing import Final

_MODIFIER: Final = re.compile(r"(~\*|\^~|=|~) ?(?=[^ ])")  # the sign before the path of a `location` in nginx
_OF_PATTERNS: Final = re.compile(r"^\^|\\[.dw/]|(?:^|/)\.[*+]|\][+*]|\(\?|\([^()]*\|[^()]*\)|\$$")
_GLOB: Final = re.compile(r"\*\.[A-Za-z0-9]+")
_SEPARATOR: Final = re.compile(r"[,;| ]+(?=/)")
_PARAMETER: Final = re.compile(r"(?<=/)(?::[A-Za-z_]\w*|\{\w+\})(?=/|$)")  # as in Express and OpenAPI


def literal_advice(path: str) -> str:
    """Return advice for a path with punctuation that is syntax in other products, or ""."""
    if _SEPARATOR.search(path):
        return f"for several paths, write [{_SEPARATOR.sub(', ', path)}]"
    if path.endswith((",", ";")):
        return f"remove the {path[-1]} at its end"
    if parameter := _PARAMETER.search(path):
        return f"for any segment, write path_regex with [^/]+ in place of {parameter[0]}"
    return ""


def pattern_advice(text: str) -> str:
    """Return the key and value to write for a pattern or the argument of a `location`, or ""."""
    found = _MODIFIER.match(text)
    modifier, rest = (found[1], text[found.end() :]) if found is not None else ("", text)
    if modifier == "^~" and rest.startswith("/"):
        return f"write path_prefix: {rest}"
    if modifier == "=" and rest.startswith("/"):
        return f"write path: {rest}"
    if _GLOB.fullmatch(text):
        return f"write path_regex: '.*{re.escape(text[1:])}'"
    if modifier not in ("~", "~*") and not _OF_PATTERNS.search(text):
        return ""
    pattern = rest if modifier in ("~", "~*") else text
    start = "" if pattern.startswith("^") or (not modifier and pattern.startswith(("/", ".*"))) else ".*"
    end = "" if re.search(r"(?<!\\)\$$|\.\*$", pattern) else ".*"
    whole = f"{start}{pattern.removeprefix('^').removesuffix('$')}{end}"
    whole = whole.replace("'", "''")
    return f"write path_regex: '{'(?i)' * (modifier == '~*')}{whole}'"
