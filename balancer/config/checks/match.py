"""Checks of the conditions for requests, in routes and in the `conditions` of the file."""

import re
from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches

from balancer.config.checks.circles import check_references, wrong_references
from balancer.config.checks.foreign_variables import hint
from balancer.config.checks.headers import nearest, same_name
from balancer.config.hints.file_names import is_file_name
from balancer.config.hints.path_patterns import literal_advice, pattern_advice
from balancer.config.model.methods import METHODS, needs_no_entry
from balancer.config.model.value_names import is_known, named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.match import Match, used_conditions
from balancer.config.schema.path_pattern import (
    Groups,
    PatternError,
    compile_path_pattern,
    matches_no_path,
    with_any_beginning,
)
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean
from balancer.errors import Problem

PARTS_MAX = 1_000_000
"""The maximum number of hosts, networks and other parts in the conditions of all routes. If several routes use a named
condition, each route has its own copy of the parts of this condition. A million parts need about 100 MB in each worker.
Each mapping counts as MAPPING_PARTS parts, because it needs that much memory.
"""
MAPPING_PARTS = 10
_PATTERNS = ("headers_regex", "query_regex", "cookies_regex", "values_regex")
_ANCHORED_START = re.compile(r"(?:\((?:\?[a-z]*[:)])?)*\^(?!\|/\))")
_SEGMENT_START = re.compile(r"^\((?:\?:)?\^\|/\)")  # (^|/), which searches for a slash
_EXPLICIT_END = re.compile(r"(?<![\\|])(?:\$|\\z)\)*$|(?<!\\)\.[*+][)?]*(?:\|\$\))?$")
_WILDCARD_AND_SUFFIX = re.compile(r"[*+]\)?(?:(?:\\\.|\[\.\])[\w()|?:]+|/[)?]*)$")  # such as .*\.php and .*/
_HIDDEN_NAME = re.compile(r"/(?:\\\.|\[\.\])(?!well-known)")  # such files can be in each folder
_LONG_TEXTS = ("user-agent", "referer")
"""Fields whose values usually have more than one word."""


def check_match(match: Match, place: Path, source: Source, file: File) -> Iterator[Problem]:
    """Check the conditions at `place`, but not the named conditions that they use."""
    yield from own_conditions(match, place, source, file)
    yield from _inner(match, place, source, file)


def own_conditions(match: Match, place: Path, source: Source, file: File) -> Iterator[Problem]:
    """Like `check_match`, without the conditions inside `any` and `not`."""
    yield from _paths(match, place, source)
    for index, host in enumerate(match.hosts):
        if is_file_name(host):
            message = f"{shown(host)} looks like a file; write the hosts themselves, because nothing reads the file"
            yield source.problem((*place, "hosts", index), message, warning=True)
    for index, name in enumerate(match.methods):
        yield from _method(name, (*place, "methods", index), source, file)
    for key in ("headers", "headers_regex"):
        names = list(getattr(match, key))
        for name in names:
            if name.lower() == "host":
                yield source.problem((*place, key, name, KEY), "match the host with hosts, which ignores port and case")
        yield from same_name(names, (*place, key), source)
    for key in _PATTERNS:
        for name, pattern in getattr(match, key).items():
            yield from value_pattern(pattern, (*place, key, name), source, name if key == "headers_regex" else "")
    for key in ("values", "values_regex"):
        for text in getattr(match, key):
            yield from compared_text(text, (*place, key, text, KEY), source)
    for index, name in enumerate(match.conditions):
        if name not in source.names(("conditions",)):
            known = source.names(("conditions",))
            advice = did_you_mean(name, known) if known else "add it to `conditions` of the file"
            yield source.problem((*place, "conditions", index), f"there is no condition {shown(name)}; {advice}")
    if len(match.any) == 1 and len(match.any[0].model_fields_set) > 1 and not source.damaged((*place, "any")):
        yield source.problem(
            (*place, "any"),
            "has one mapping, and all keys in it must match; write a list item for each key",
            warning=True,
        )


def _inner(match: Match, place: Path, source: Source, file: File) -> Iterator[Problem]:
    for key, parts in (("any", match.any), ("not", match.excluded)):
        for index, part in enumerate(parts):
            spot = (*place, key, index)
            if part == _NOTHING and not source.damaged(spot):
                yield source.problem(spot, "is empty, so it matches every request; add a condition, or remove it")
            yield from check_match(part, spot, source, file)


_NOTHING = Match()


def _paths(match: Match, place: Path, source: Source) -> Iterator[Problem]:
    for key in ("path_prefix", "path_regex"):
        if match.path and source.given((*place, key)):
            yield source.problem(
                (*place, key, KEY),
                f"{key} beside path adds nothing, because both must match; keep one of the two, or write them into any",
            )
    for key, paths in (("path", match.path), ("path_prefix", match.path_prefix)):
        for index, path in enumerate(paths):
            if advice := pattern_advice(path):
                message = f"{shown(path)} looks like a pattern, but is compared character by character; {advice}"
                yield source.problem((*place, key, index), message, warning=True)
            elif advice := literal_advice(path):
                message = f"{shown(path)} is compared character by character; {advice}"
                yield source.problem((*place, key, index), message, warning=True)
    for index, path in enumerate(match.path):
        if path.endswith("*") and not pattern_advice(path):
            prefix = path.removesuffix("/*") or "/"  # with its slash, a guard for /admin/* would leave /admin open
            yield source.problem(
                (*place, "path", index),
                f"the * of {shown(path)} is an ordinary character; for a prefix, write path_prefix: {prefix}",
                warning=True,
            )
    if match.path_regex is not None:
        yield from check_path_regex(match.path_regex, bool(match.path), (*place, "path_regex"), source)


def check_path_regex(pattern: str, refused: bool, place: Path, source: Source) -> Iterator[Problem]:
    """Check a pattern for paths. `refused` means that a problem with this pattern was already reported."""
    try:
        idle = matches_no_path(pattern)
    except PatternError as error:
        yield source.problem(
            place,
            f"is not a regular expression of RE2 (no look-around, no back references): {error}; correct it, or use "
            "path_prefix",
        )
        return
    if idle and not refused:
        yield source.problem(
            place,
            f"no path matches {shown(pattern)}: it has to cover the whole path, which begins with /; write, "
            f"for example, {shown(_widened(pattern))}",
            warning=True,
        )
    elif _ANCHORED_START.match(pattern) and not _EXPLICIT_END.search(pattern) and not refused:
        longer = f"(?:{pattern}).*" if "|" in pattern else f"{pattern}.*"
        yield source.problem(
            place,
            f"{shown(pattern)} has to cover the whole path, so longer paths do not match; write {shown(longer)} for "
            "all paths that begin so, or end it with $",
            warning=True,
        )


def parts_in(
    match: Match, place: Path, file: File, seen: set[tuple[str, bool]], *, negated: bool
) -> Iterator[tuple[Match, Path]]:
    """Yield the mappings of `match` that a request must meet, or those that it must not meet if `negated`.

    `seen` has the named conditions that earlier calls have visited.
    """
    pending = [(match, place, not negated)]
    while pending:
        part, spot, is_wanted = pending.pop()
        pending += [(each, (*spot, "any", index), is_wanted) for index, each in enumerate(part.any)]
        pending += [(each, (*spot, "not", index), not is_wanted) for index, each in enumerate(part.excluded)]
        names = [name for name in part.conditions if name in file.conditions and (name, is_wanted) not in seen]
        seen.update((name, is_wanted) for name in names)
        pending += [(file.conditions[name], ("conditions", name), is_wanted) for name in names]
        if is_wanted:
            yield part, spot


def searching_pattern(match: Match, place: Path, source: Source) -> Iterator[Problem]:
    """Report the pattern of a guard if it was written to search, as in nginx and HAProxy."""
    pattern = match.path_regex
    if pattern is None or match.path or any(check_path_regex(pattern, False, place, source)):
        return
    if wider := as_search(pattern):
        message = (
            f"{shown(pattern)} has to cover the whole path, so it guards no path that only contains it; write "
            f"{shown(wider)} to search, or put it between ^ and $"
        )
        yield source.problem((*place, "path_regex"), message, warning=True)


def as_search(pattern: str) -> str:
    """Return a pattern that searches for `pattern`, or "" if that already looks like one for whole paths."""
    core = pattern.removeprefix("(?i)")
    has_end = _EXPLICIT_END.search(core) or _WILDCARD_AND_SUFFIX.search(core)
    if _ANCHORED_START.match(core) or (has_end and not _HIDDEN_NAME.match(core)):
        return ""
    return _widened(pattern)


def _widened(pattern: str) -> str:
    """Return the pattern for whole paths that `pattern` stands for, in a form that a guard accepts."""
    flags = "(?i)" if pattern.startswith("(?i)") else ""
    core = _SEGMENT_START.sub("/", pattern.removeprefix(flags))
    wider = with_any_beginning(core.removeprefix(".*"))
    if _EXPLICIT_END.search(wider) or _WILDCARD_AND_SUFFIX.search(wider):
        return flags + wider
    return flags + wider + ("$" if _EXPLICIT_END.search(core) else ".*")


def value_pattern(pattern: str, place: Path, source: Source, field: str = "") -> Iterator[Problem]:
    """Check a pattern that must match a whole value. `field` is the name of the header field with this value."""
    try:
        compile_path_pattern(pattern)
    except PatternError as error:
        yield source.problem(
            place, f"is not a regular expression of RE2 (no look-around, no back references): {error}; correct it"
        )
        return
    if is_too_short(field, pattern):
        yield source.problem(
            place,
            f"has to cover the whole value of {field}, which is longer; "
            f"write, for example, {shown(f'.*({pattern}).*')}, or put it between ^ and $",
            warning=True,
        )


def is_too_short(field: str, pattern: str) -> bool:
    """Whether `pattern` seems to search in the value of a header."""
    is_whole = _ANCHORED_START.match(pattern) and _EXPLICIT_END.search(pattern)
    return field.lower() in _LONG_TEXTS and bool(pattern) and not is_whole and not set(pattern) & set("*+{")


def compared_text(text: str, place: Path, source: Source) -> Iterator[Problem]:
    """Check a text that is tested by `values` or `values_regex`. It must contain a placeholder."""
    names = list(named(text))
    wrong = [name for name in names if not is_known(name)]
    if wrong:
        reason = "; the groups of path_regex are known only after the route was found" if wrong[0].isdigit() else ""
        yield source.problem(place, f"{{{wrong[0]}}} is no value of the request here; {nearest(wrong[0])}{reason}")
    elif not names:
        advice = hint(text).partition("; ")[2] or "write, for example, {host} or {header.Accept-Language}"
        yield source.problem(place, f"{shown(text)} has no value of the request; {advice}")


def _method(name: str, place: Path, source: Source, file: File) -> Iterator[Problem]:
    if name in METHODS or any(name in listener.limits.extra_methods for listener in file.listeners.values()):
        return
    near = get_close_matches(name.upper(), METHODS, n=1, cutoff=0.65)
    advice = "add it to limits.extra_methods of a listener"
    if near:
        advice = f"did you mean {near[0]}? If not, {advice}"
    if not needs_no_entry(name):
        yield source.problem(place, f"no listener accepts the method {shown(name)}; {advice}")
    elif near:
        yield source.problem(place, f"the method {shown(name)} is unknown; {advice}", warning=True)


def check_conditions(file: File, source: Source) -> Iterator[Problem]:
    logs = [
        file.log.access,
        *(one.access_log for one in file.listeners.values()),
        *(one.access_log for one in file.routes),
    ]
    skipped = [one for log in logs if log is not None for one in log.skip]
    users: list[Match] = [*(route.match for route in file.routes), *skipped]
    used = {name for match in users for name in used_conditions(match)}
    for name, match in file.conditions.items():
        yield from check_match(match, ("conditions", name), source, file)
        used |= used_conditions(match)
    circles = list(check_references(_references(file), ("conditions",), source))
    yield from circles
    if not circles and not conditions_fit(file):
        yield source.problem(
            ("conditions",),
            f"the routes have more than {PARTS_MAX:,} conditions, because each one has a copy of the named conditions "
            "that it uses; shorten the lists in them, or use them in fewer routes",
        )
    if source.damaged(("routes",)) or source.damaged(("listeners",)) or not used <= set(file.conditions):
        return  # if the file has invalid parts or misspelled names, a condition may only seem to be unused
    for name in file.conditions:
        if name not in used:
            yield source.problem(
                ("conditions", name, KEY), "nothing uses this condition; add it to a match, or remove it", warning=True
            )


def conditions_fit(file: File) -> bool:
    """Whether all routes together have at most PARTS_MAX conditions, and no condition contains itself."""
    return not wrong_references(_references(file)) and sum(condition_sizes(file)) <= PARTS_MAX


def condition_sizes(file: File) -> list[int]:
    """Return what each route counts towards PARTS_MAX. No condition may contain itself."""
    if not file.conditions:
        return [0] * len(file.routes)
    sizes: dict[str, int] = {}

    def size(match: Match) -> int:
        """Return the number of parts of `match`. The size of each named condition is computed once, and then stored."""
        own = (value for key, value in match if key not in ("any", "not") and isinstance(value, list | dict))
        total = MAPPING_PARTS + sum(map(len, own)) + sum(map(size, (*match.any, *match.excluded)))
        for name in match.conditions:
            if name in file.conditions:
                if name not in sizes:
                    sizes[name] = size(file.conditions[name])
                total += sizes[name]
        return total

    return [size(route.match) for route in file.routes]


def _references(file: File) -> dict[str, set[str]]:
    return {name: used_conditions(match) for name, match in file.conditions.items()}


def captures(match: Match, conditions: Mapping[str, Match]) -> Collection[str]:
    """Return the group names of a route's `path_regex`. The pattern may also come from a named condition."""
    seen: set[str] = set()
    left = [match]
    while left:
        found = left.pop()
        if found.path_regex is not None:
            try:
                return Groups(found.path_regex).names
            except PatternError:  # another check reports it
                return ()
        new = [name for name in found.conditions if name in conditions and name not in seen]
        seen.update(new)
        left += [conditions[name] for name in reversed(new)]
    return ()
