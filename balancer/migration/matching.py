"""Combines and compares conditions of our configuration."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from msgspec.structs import asdict, replace

from balancer.config.schema.path_pattern import compile_path_pattern, has_alternatives
from balancer.migration.overlaps import Overlaps
from balancer.migration.patterns import extensions
from balancer.migration.plan import Match, Rule

RULES_MAX = 2000  # `change_when` can double the number of rules, so it stops at this number
TOO_MANY_RULES = f"would need too many routes (over {RULES_MAX:,})"
_LISTS = ("hosts", "path", "path_prefix", "methods", "client")
_TABLES = ("headers", "headers_regex", "query", "query_regex", "cookies", "cookies_regex", "values", "values_regex")
NO_PATH: Final = "/-"
"""A path that no client requests. A condition with this path is never true."""


def given(match: Match) -> dict[str, object]:
    """Return the conditions that `match` sets, by name."""
    return {name: value for name, value in asdict(match).items() if value}


def both(one: Match, other: Match) -> Match:
    """Return the condition that both `one` and `other` are true.

    Two conditions of the same kind are merged. If this is impossible, one of them becomes an inner condition.
    """
    if one == other or not given(other):
        return one
    if not given(one):
        return other
    one, other = _with_paths_compared(one, other), _with_paths_compared(other, one)
    combined, rest = replace(one), Match()
    for name, value in given(other).items():
        present = getattr(one, name)
        if not present or present == value:
            setattr(combined, name, value)
        elif name == "excluded":
            combined.excluded = [*present, *(each for each in other.excluded if each not in present)]
        elif name in _TABLES and isinstance(value, dict) and not set(value) & set(present):
            setattr(combined, name, {**present, **value})
        elif name == "hosts" and (common := _common_hosts(present, other.hosts)):
            combined.hosts = common
        elif name == "methods" and isinstance(value, list) and set(value) & set(present):
            setattr(combined, name, [each for each in present if each in value])
        elif name == "path_prefix":
            combined.path_prefix = _common_prefixes(one.path_prefix, other.path_prefix)
        elif name == "path_regex" and "{path}" not in combined.values_regex:
            combined.values_regex = {**combined.values_regex, "{path}": other.path_regex}
        else:
            setattr(rest, name, value)
    if given(rest):
        combined.any = [both(each, rest) for each in combined.any] or [rest]
    return combined


def _with_paths_compared(exact: Match, other: Match) -> Match:
    """Reduce the paths of `exact` to those that `other` also matches. The result replaces the path tests of `other`."""
    if not exact.path or not (other.path_prefix or other.path_regex):
        return exact if exact.path or not other.path else replace(exact, path_prefix=[], path_regex="")
    kept = [
        path
        for path in exact.path
        if (not other.path_prefix or any(below(prefix, path) for prefix in other.path_prefix))
        and (not other.path_regex or compile_path_pattern(other.path_regex)(path.encode()))
    ]
    return replace(exact, path=kept or [NO_PATH])


def _common_hosts(one: list[str], other: list[str]) -> list[str]:
    """Return the intersection of two lists of hosts. If two names overlap, the more specific name is kept."""
    inner = [each for each in one if _is_in(each, other)] + [each for each in other if _is_in(each, one)]
    return list(dict.fromkeys(inner))


def _common_prefixes(one: list[str], other: list[str]) -> list[str]:
    """Return the intersection of two lists of path prefixes. If two prefixes overlap, the longer prefix is kept."""
    inner = [a if below(b, a) else b for a in one for b in other if below(a, b) or below(b, a)]
    return list(dict.fromkeys(inner)) or [NO_PATH]


def either(matches: Iterable[Match]) -> Match:
    alternatives: list[Match] = []
    for match in matches:
        if not given(match):
            return Match()
        if match not in alternatives:
            alternatives.append(match)
    _join_segments(alternatives)
    if len(alternatives) == 1:
        return alternatives[0]
    kinds = {tuple(given(match)) for match in alternatives}
    if len(kinds) == 1 and len(kind := next(iter(kinds))) == 1 and kind[0] in _LISTS:
        name = kind[0]
        joined = [value for match in alternatives for value in getattr(match, name)]
        return replace(Match(), **{name: list(dict.fromkeys(joined))})
    return Match(any=alternatives)


def _join_segments(alternatives: list[Match]) -> None:
    """Replace the path `/api` and the prefix `/api/` by the prefix `/api`, which has the same meaning."""
    for match in [each for each in alternatives if list(given(each)) == ["path"]]:
        below_it = Match(path_prefix=[f"{path}/" for path in match.path])
        if below_it in alternatives:
            alternatives[alternatives.index(match)] = Match(path_prefix=list(match.path))
            alternatives.remove(below_it)


def having(kind: str, name: str, value: str) -> Match:
    """Return the condition that a part of the request has this value. `kind` is a key of `Match` such as `cookies`."""
    match = Match()
    setattr(match, kind, {name: value})
    return match


def negated(match: Match) -> Match:
    if len(match.excluded) == 1 and len(given(match)) == 1:
        return match.excluded[0]
    if len(match.any) > 1 and len(given(match)) == 1:
        return Match(excluded=list(match.any))
    return Match(excluded=[match])


def beginning(path: str) -> Match:
    """Return the condition for paths that begin with `path`, even if `path` ends in the middle of a segment."""
    if path == "/":
        return Match()
    return Match(path_prefix=[path if path.endswith("/") else f"{path}*"])


def below(prefix: str, path: str) -> bool:
    """Whether the condition `path_prefix: PREFIX` matches `path`."""
    if prefix.endswith("*"):
        return path.startswith(prefix[:-1])
    return prefix == "/" or path == prefix or path.startswith(prefix if prefix.endswith("/") else prefix + "/")


def covers(above: Match, inner: Match) -> bool:
    """Whether it is certain that `above` matches all requests that `inner` matches."""
    if above.any and above.any == inner.any:
        return covers(replace(above, any=[]), inner)
    if above.any or above.excluded:
        rest = replace(above, excluded=[])
        is_apart = all(each in inner.excluded or apart(each, inner) for each in above.excluded)
        return above == inner or (not above.any and covers(rest, inner) and is_apart)
    for name in ("hosts", "path", "methods", "client"):
        wide, narrow = getattr(above, name), getattr(inner, name)
        if wide and not (narrow and all(_is_in(each, wide) for each in narrow)):
            return False
    if above.path_prefix:
        paths = inner.path or inner.path_prefix
        if not paths or not all(any(below(prefix, path) for prefix in above.path_prefix) for path in paths):
            return False
    if above.path_regex and above.path_regex != inner.path_regex:
        return False
    return all(getattr(above, name).items() <= getattr(inner, name).items() for name in _TABLES)


def at_path(match: Match, path: str) -> Match | None:
    """Evaluate the path tests of `match` for `path`. Return the remaining conditions, or None if `path` fails."""
    patterns = [match.path_regex, match.values_regex.get("{path}", "")]
    if (
        (match.path and path not in match.path)
        or (match.path_prefix and not any(below(prefix, path) for prefix in match.path_prefix))
        or not all(compile_path_pattern(pattern)(path.encode()) for pattern in patterns if pattern)
    ):
        return None
    alternatives = [rest for each in match.any if (rest := at_path(each, path)) is not None]
    excluded = [rest for each in match.excluded if (rest := at_path(each, path)) is not None]
    if (match.any and not alternatives) or Match() in excluded:
        return None
    values = {name: pattern for name, pattern in match.values_regex.items() if name != "{path}"}
    any_left = [] if Match() in alternatives else alternatives
    return replace(match, path=[], path_prefix=[], path_regex="", values_regex=values, any=any_left, excluded=excluded)


def apart(one: Match, other: Match) -> bool:
    """Whether it is certain that no request matches both `one` and `other`."""
    for mine, theirs in ((one, other), (other, one)):
        if any(covers(each, theirs) for each in mine.excluded) or _pattern_excludes(mine, theirs.hosts):
            return True
        if mine.path and all(at_path(theirs, path) is None for path in mine.path):
            return True
    if one.hosts and other.hosts and not _common_hosts(one.hosts, other.hosts):
        return True
    if one.methods and other.methods and not set(one.methods) & set(other.methods):
        return True
    endings = extensions(one.path_regex), extensions(other.path_regex)
    if all(endings) and not endings[0] & endings[1]:
        return True
    prefixes = [(mine, theirs) for mine in one.path_prefix for theirs in other.path_prefix]
    if prefixes and not any(below(mine, theirs) or below(theirs, mine) for mine, theirs in prefixes):
        return True
    starts = [(mine, theirs) for mine in _starts(one) for theirs in _starts(other)]
    return bool(starts) and not any(mine.startswith(theirs) or theirs.startswith(mine) for mine, theirs in starts)


def _starts(match: Match) -> list[str]:
    """Return the possible beginnings of paths that `match` matches, in lower case. Empty if they are unknown."""
    found = re.match(r"(?:\(\?i\))?((?:[\w/-](?![?*{]))+)", match.path_regex)
    if found is not None and not has_alternatives(match.path_regex):
        return [found[1].lower()]
    return [prefix.removesuffix("*").lower() for prefix in match.path_prefix]


def _pattern_excludes(match: Match, hosts: list[str]) -> bool:
    """Whether `match` has a host pattern, and none of `hosts` matches this pattern."""
    pattern = match.values_regex.get("{host}", "")
    if not pattern or not hosts or any("*" in host for host in hosts):
        return False
    with suppress(re.error):
        return not any(re.fullmatch(pattern, host) for host in hosts)
    return False


def _is_in(value: str, values: Iterable[str]) -> bool:
    """Whether `value` is in `values`, or below a wildcard in `values` such as *.example.com."""
    return any(each == value or (each.startswith("*.") and value.endswith(each[1:])) for each in values)


def change_when(rules: list[Rule], when: Match, change: Callable[[Rule], None]) -> bool:
    """Apply `change` to `rules`, but only for requests that meet the condition `when`.

    A rule that also matches other requests is divided into two. If there would be more than RULES_MAX rules, return
    False and change nothing.
    """
    changed: list[Rule] = []
    for rule in rules:
        gets_only_these = covers(when, rule.match)
        if not apart(when, rule.match):
            changed.append(rule.copy(rule.match if gets_only_these else both(rule.match, when)))
            change(changed[-1])
        if not gets_only_these:
            changed.append(rule)
    if len(changed) > RULES_MAX:
        return False
    rules[:] = changed
    return True


def replaces(other: Rule, rule: Rule) -> bool:
    """Whether `other` matches all requests of `rule`, and stays in the file at least as long.

    The user removes a closed rule (a temporary 403). So it replaces only closed rules that the user removes with it:
    those for the same line of the original, or for the same requests.
    """
    goes_along = rule.needs_login and (other.place == rule.place or other.match == rule.match)
    return (not other.needs_login or goes_along) and covers(other.match, rule.match)


def _without_taken_exceptions(match: Match, earlier: list[Rule]) -> Match:
    """Remove the exceptions of `match` whose requests a permanent rule in `earlier` already takes."""
    for exception in match.excluded:
        rest = replace(match, excluded=[each for each in match.excluded if each != exception])
        excepted = both(rest, exception)
        if any(covers(rule.match, excepted) for rule in earlier if not rule.needs_login):
            match = rest
    return match


def without_repetitions(rules: list[Rule]) -> list[Rule]:
    """Remove rules that get no requests, and rules for which a later rule gives the same result.

    Invariant: the result stays right when the user removes closed rules. So the rules that they hide are kept.
    """
    overlaps = Overlaps(rules)
    kept: dict[int, Rule] = {}
    for index, rule in enumerate(rules):
        near = overlaps.of(rule.match)
        before = [kept[place] for place in near if place in kept]
        rule.match = _without_taken_exceptions(rule.match, before)
        if any(replaces(each, rule) for each in before):
            continue
        for later in (rules[place] for place in near if place > index):
            if later.same_effect(rule) and replaces(later, rule):
                break
            if not apart(rule.match, later.match):
                kept[index] = rule
                break
        else:
            kept[index] = rule
    return list(kept.values())


def disable_hidden(rules: list[Rule]) -> None:
    """Disable the rules whose requests all go to a closed rule. The user enables them after writing the protection."""
    closed: list[Match] = []
    for rule in rules:
        if rule.needs_login:
            closed.append(rule.match)
        elif any(covers(each, rule.match) for each in closed):
            rule.settings = {**rule.settings, "enabled": False}
