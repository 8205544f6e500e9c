"""Checks of lookup tables, and of the texts that use them."""

import re
from collections import Counter
from collections.abc import Iterator

from balancer.config.checks.circles import check_references
from balancer.config.checks.headers import values
from balancer.config.checks.match import compared_text, value_pattern
from balancer.config.model.value_names import named
from balancer.config.reading.source import KEY, Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.path_pattern import Groups, PatternError, folded_beginning
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean
from balancer.config.schema.tables import LookupTable, normal_key
from balancer.errors import Problem

PATTERNS_MAX = 10_000  # in one table; each worker compiles and keeps them all
ALIKE_MAX = 100  # patterns with the same beginning are tested one after the other, and this many take about 0.5 ms
_MAP = "map."
_FOREIGN_PATTERN = re.compile(r"~(\*?)(.+)", re.DOTALL)  # the form of a pattern in a `map` of nginx
_TARGET = re.compile(r"$|/|https?://[^/]|\{(?:scheme|path|target|map\.[^}]+)\}", re.IGNORECASE)


def check_tables(file: File, source: Source) -> Iterator[Problem]:
    used: set[str] = set()
    for path, text in texts_with("{map.", source.data(), ()):
        for name in _tables_in(text):
            used.add(name)
            if not source.given(("maps", name)):
                known = source.names(("maps",))
                advice = did_you_mean(name, known) if known else "add it to `maps` of the file"
                yield source.problem(path, f"there is no lookup table {shown(name)}; {advice}")
    # If the file has invalid parts or misspelled names, a table may only seem to be unused.
    unclear = any(source.damaged((part,)) for part in ("listeners", "routes")) or not used <= set(file.maps)
    for name, table in file.maps.items():
        yield from _table(table, ("maps", name), source)
        if name not in used and not unclear:
            text = shown(f"{{map.{name}}}")
            yield source.problem(
                ("maps", name, KEY), f"no text uses this table; write {text} into one, or remove it", warning=True
            )
    references = {
        name: {inner for text in (table.of, table.default, *_results(table)) for inner in _tables_in(text)}
        for name, table in file.maps.items()
    }
    yield from check_references(references, ("maps",), source)
    yield from _redirects(file, source)


def _tables_in(text: str) -> list[str]:
    return [name.removeprefix(_MAP) for name in named(text) if name.startswith(_MAP)]


def _results(table: LookupTable) -> list[str]:
    return [*table.values.values(), *table.values_regex.values()]


def texts_with(sign: str, part: object, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield each key and value below `part` that contains `sign`, with its position in the file."""
    if isinstance(part, str):
        if sign in part:
            yield path, part
    elif isinstance(part, dict):
        for name, value in part.items():
            if sign in name:
                yield (*path, name, KEY), name
            yield from texts_with(sign, value, (*path, name))
    elif isinstance(part, list):
        for index, value in enumerate(part):
            yield from texts_with(sign, value, (*path, index))


def _table(table: LookupTable, place: Path, source: Source) -> Iterator[Problem]:
    yield from compared_text(table.of, (*place, "of"), source)
    if not table.values and not table.values_regex and not source.damaged(place):
        yield source.problem(place, "has neither values nor values_regex, so its result is always the default")
    first: dict[str, str] = {}
    for text, result in table.values.items():
        spot = (*place, "values", text)
        other = first.setdefault(normal_key(text, table.of), text)
        if other != text:
            yield source.problem((*spot, KEY), f"is the same text as {shown(other)}, except for the case; remove one")
        yield from values(result, spot, source)
    yield from foreign_keys(table, place, source)
    yield from _many_patterns(list(table.values_regex), (*place, "values_regex"), source)
    for pattern, result in table.values_regex.items():
        spot = (*place, "values_regex", pattern)
        yield from value_pattern(pattern, (*spot, KEY), source, _field(table.of))
        yield from values(result, spot, source, _groups(pattern))
    yield from values(table.default, (*place, "default"), source)


def _many_patterns(patterns: list[str], place: Path, source: Source) -> Iterator[Problem]:
    advice = "write exact texts as `values`, or join patterns with the same result, as in .*(bot|spider).*"
    if len(patterns) > PATTERNS_MAX:
        message = f"has {len(patterns):,} patterns, and at most {PATTERNS_MAX:,} are possible; {advice}"
        yield source.problem(place, message)
    elif len(patterns) > ALIKE_MAX:
        try:
            alike = max(Counter(map(folded_beginning, patterns)).values())
        except PatternError:  # it is reported at its own place
            return
        if alike > ALIKE_MAX:
            message = f"has {alike:,} patterns that begin alike, so a request may have to try them all; {advice}"
            yield source.problem(place, message, warning=True)


def _field(text: str) -> str:
    return text[len("{header.") : -1] if text.startswith("{header.") and text.find("}") == len(text) - 1 else ""


def _groups(pattern: str) -> tuple[str, ...]:
    try:
        return Groups(pattern).names
    except PatternError:  # another check reports it
        return ()


def foreign_keys(table: LookupTable, place: Path, source: Source) -> Iterator[Problem]:
    for text in table.values:
        if advice := _nginx_form(text):
            yield source.problem((*place, "values", text, KEY), advice, warning=True)


def _nginx_form(text: str) -> str:
    """Return advice if nginx would give `text` a special meaning as a key of `map`. Otherwise return ""."""
    if text == "default":
        return "means the text `default`; for all other texts, write default beside values"
    found = _FOREIGN_PATTERN.fullmatch(text)
    if found is None:
        return ""
    core = found[2].removeprefix("^").removesuffix("$")
    core = f"(?:{core})" if "|" in core else core
    pattern = f"{'' if found[2][0] == '^' else '.*'}{core}{'' if found[2][-1] == '$' else '.*'}"
    return f"the ~ is an ordinary character; write {shown(('(?i)' if found[1] else '') + pattern)} into values_regex"


def _redirects(file: File, source: Source) -> Iterator[Problem]:
    """Check redirects whose target comes from a lookup table. Each result of the table must be a path or a complete
    URL. Otherwise, a client could choose the host to which it is redirected.
    """
    for index, route in enumerate(file.routes):
        to = "" if route.redirect is None else route.redirect.to
        name = next(iter(_tables_in(to)), "") if to.startswith("{map.") else ""
        table = file.maps.get(name)
        if table is None:
            continue
        for spot, result in _all_results(name, file):
            if not _TARGET.match(result):
                yield source.problem(
                    spot,
                    f"{shown(result)} is no target for the redirect of route {shown(route.name)}; write a path such as "
                    "/new, or a URL with http(s)://",
                )
        tested = {**route.match.values, **route.match.values_regex}
        if not table.default and not any(name in _tables_in(text) for text in tested):
            condition = f'match: {{values: {{"{{map.{name}}}": "*"}}}}'
            yield source.problem(
                ("routes", index, "redirect", "to"),
                f"is empty for texts that the table does not have, and clients would request the same URL again; add "
                f"{condition}, or a default",
                warning=True,
            )


def _all_results(name: str, file: File) -> Iterator[tuple[Path, str]]:
    """Yield all results of a table. If a result begins with `{map.NAME}`, also yield the results of the table NAME."""
    names = [name]
    for current in names:
        table = file.maps.get(current)
        if table is None:
            continue
        place: Path = ("maps", current)
        results: list[tuple[Path, str]] = [
            ((*place, key, text), result)
            for key in ("values", "values_regex")
            for text, result in getattr(table, key).items()
        ]
        for spot, result in [*results, ((*place, "default"), table.default)]:
            yield spot, result
            names += [inner for inner in _tables_in(result)[:1] if inner not in names and result.startswith("{map.")]
