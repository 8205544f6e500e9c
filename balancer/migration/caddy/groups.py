"""Translates the placeholders for groups of `path_regexp`, such as `{re.name.1}`, for redirects and rewrites."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from balancer.config.schema.path_pattern import has_alternatives
from balancer.migration.caddy.blocks import Directive, inside
from balancer.migration.patterns import UnsupportedPatternError, path_match
from balancer.migration.plan import Match
from balancer.migration.words import Word

_GROUP: Final = re.compile(r"\{(?:re|http\.regexp)\.(?:([\w-]+)\.)?(\w+)\}")


def anchor_patterns(site: Directive) -> None:
    """Let patterns whose groups are used take their first match, as in Caddy. Our conditions would take the last."""
    lines = list(inside(site.block))
    used = {found[1] for line in lines for arg in line.args for found in _GROUP.finditer(arg)}
    for name, line in _patterns(lines):
        pattern = line.args[-1]
        if used & {name, None} and not pattern.removeprefix("(?i)").startswith(("^", ".*")):
            # Not `leftmost`: `PathChange` would cut its bare `.*?` apart inside `handle_path`.
            line.args[-1] = Word("^(?:.*?)" + (f"(?:{pattern})" if has_alternatives(pattern) else pattern))


def with_groups(text: str, where: Match, matchers: Iterable[Directive]) -> str:
    """Return `text` with `{1}` and so on for the groups of the pattern in `where`. All other groups stay unknown."""
    own: set[str | None] = set()
    for name, line in _patterns(matchers):
        with suppress(UnsupportedPatternError):
            own |= {name} if path_match(line.args[-1]).path_regex == where.path_regex else set()
    if own and not (where.values_regex or where.headers_regex):  # without a name, it may be any pattern
        own.add(None)
    names = re.findall(r"(?<!\\)\((?:\?P?<(\w+)>|(?!\?))", where.path_regex)
    numbers = {key: str(at) for at, name in enumerate(names, 1) for key in (name, str(at))}

    def ours(found: re.Match[str]) -> str:
        return f"{{{numbers[found[2]]}}}" if found[1] in own and found[2] in numbers else found[0]

    return _GROUP.sub(ours, text)


def _patterns(lines: Iterable[Directive]) -> Iterator[tuple[str, Directive]]:
    """Yield the name of each `path_regexp` in named matchers, and the line that ends with its pattern."""
    for matcher in (each for each in lines if each.name.startswith("@")):
        for line in matcher.inner:
            if line.name == "path_regexp" and line.args:
                yield line.args[0] if line.args[1:] else matcher.name[1:], matcher if matcher.args else line
