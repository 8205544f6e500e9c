"""Combines conditions of an original. The condition True matches all requests, and False matches none."""

import re
from collections.abc import Iterable
from typing import Final

from balancer.migration.matching import beginning, both, either, given, having, negated
from balancer.migration.patterns import escaped, path_match, whole, with_escapes
from balancer.migration.plan import Match

type Condition = Match | bool

_REFUSED: Final = ("TRACE", "TRACK", "DEBUG", "CONNECT")


class UnsupportedConditionError(ValueError):
    """Our configuration has no such condition. The message names the missing feature."""


def methods(names: Iterable[str]) -> Condition:
    """Return the condition that a request has one of the methods `names`.

    In our configuration, GET includes HEAD, so HEAD is excluded if it is not in `names`. Methods that the balancer
    always refuses are left out.
    """
    found = [name for name in names if name not in _REFUSED]
    if not found:
        return False
    return Match(methods=found, excluded=[Match(methods=["HEAD"])] if "GET" in found and "HEAD" not in found else [])


def all_of(one: Condition, other: Condition) -> Condition:
    if isinstance(one, bool):
        return other if one else False
    if isinstance(other, bool):
        return one if other else False
    return both(one, other)


def any_of(conditions: Iterable[Condition]) -> Condition:
    known = list(conditions)
    matches = [each for each in known if isinstance(each, Match)]
    return any(each is True for each in known) or (either(matches) if matches else False)


def opposite(condition: Condition) -> Condition:
    if isinstance(condition, bool):
        return not condition
    return negated(condition) if given(condition) else False


def compared(subject: tuple[str, str], method: str, patterns: list[str], *, ignore_case: bool = False) -> Match:
    """Return the condition that a part of a request matches one of `patterns`. Raises UnsupportedPatternError.

    `subject` is the kind and the name of this part. The kind is `path`, `host` or a key of `Match` such as `headers`.
    `method` selects where a pattern must match: the whole text (`str`), its beginning (`beg`), its end (`end`),
    anywhere (`sub`), between slashes (`dir`) or between dots (`dom`). With `reg`, the patterns are regular expressions.
    With `found`, any text matches.
    """
    kind, name = subject
    if kind == "path":
        return _path(method, patterns, ignore_case=ignore_case)
    if kind == "host":
        plain = _hosts(method, patterns)
        if plain is not None:
            return plain
        kind, name = "values", "{host}"
    if method == "found" or not patterns:
        return having(kind, name, "*")
    if method == "str" and len(patterns) == 1 and not ignore_case:
        return having(kind, name, patterns[0])
    regex = _pattern(method, patterns)
    return having(f"{kind}_regex", name, f"(?i){regex.removeprefix('(?i)')}" if ignore_case else regex)


def with_escapes_kept(subject: tuple[str, str], patterns: list[str]) -> tuple[str, str]:
    """Return the subject for an original that does not decode parameters. A decoded one would never contain `%3C`."""
    kind, name = subject
    return ("values", f"{{raw_query.{name}}}") if kind == "query" and "%" in "".join(patterns) else subject


def _hosts(method: str, patterns: list[str]) -> Match | None:
    names = [re.sub(r":\d+$", "", each).lower() for each in patterns]
    if method == "str":
        return Match(hosts=list(dict.fromkeys(names)))
    if method == "end" and all(each.startswith(".") for each in names):
        return Match(hosts=[f"*{each}" for each in names])
    if method in ("end", "dom") and all("." in each and each[0].isalnum() for each in names):
        return Match(hosts=[form for each in names for form in (each, f"*.{each}")])
    return None


def _path(method: str, patterns: list[str], *, ignore_case: bool) -> Match:
    if method == "found" or (patterns == ["/"] and method == "beg"):
        return Match()
    ignore_case = ignore_case and re.search(r"[A-Za-z]", "".join(patterns)) is not None
    if method == "str" and not ignore_case:
        return Match(path=patterns)
    if method == "beg" and not ignore_case and all(re.fullmatch(r"/([^?]*[\w/])?", each) for each in patterns):
        return either(map(beginning, patterns))
    if method == "reg":
        return either(path_match(each, ignore_case=ignore_case) for each in patterns)
    regex = with_escapes(_pattern(method, patterns))
    return Match(path_regex=f"(?i){regex}" if ignore_case else regex)


def _pattern(method: str, patterns: list[str]) -> str:
    """Combine `patterns` into one regular expression for the whole text. `method` is the same as in `compared`."""
    if method == "reg":
        made = [whole(each) for each in patterns]
        return made[0] if len(made) == 1 else "|".join(f"(?:{each})" for each in made)
    delimiters = {"dir": "/?", "dom": "/?.:"}.get(method, "")  # HAProxy ignores them at the ends of a pattern
    texts = [escaped(each.strip(delimiters)) for each in patterns]
    joined = texts[0] if len(texts) == 1 else f"(?:{'|'.join(texts)})"
    if delimiters:
        return f"(?:.*[{delimiters}])?{joined}(?:[{delimiters}].*)?"
    return {"beg": f"{joined}.*", "end": f".*{joined}", "sub": f".*{joined}.*"}.get(method, joined)
