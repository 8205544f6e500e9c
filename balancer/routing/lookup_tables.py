"""Lookup tables of the configuration: `{map.NAME}` turns one value of a request into another, like nginx's `map`.

An exact text is found in O(1), a name below a domain in O(labels), and patterns are tested one after the other.
A long table tests only the patterns that begin like the text.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from balancer.config.model import LookupTable
from balancer.config.model.value_names import is_known
from balancer.config.schema.path_pattern import Groups, folded_beginning
from balancer.routing.named_parts import compile_value_pattern
from balancer.routing.path_beginnings import ByBeginning
from balancer.routing.redirect import Location
from balancer.routing.values import RequestValues, Text, compared_text, unescaped

_URLS: Final = ("http://", "https://", "//", "{scheme}://")
_FEW_PATTERNS: Final = 16  # these need no index

type Result = Callable[[RequestValues], bytes]


class LookupTables:
    """All tables of the configuration. Creating this object takes about 0.1 ms for each pattern."""

    __slots__ = ("_tables",)

    def __init__(self, tables: Mapping[str, LookupTable]) -> None:
        self._tables = {name: _Table(table) for name, table in tables.items()}

    def get(self, name: str, values: RequestValues) -> bytes:
        """Return the result of the table `name` for a request. The result is computed once for each request."""
        known = values.looked_up
        if known is None:
            known = values.looked_up = {}
        result = known.get(name)
        if result is None:
            # This also stops a table that refers to itself, although validation already refuses such tables.
            known[name] = b""
            table = self._tables.get(name)
            result = known[name] = b"" if table is None else table.result(values)
        return result


class _Table:
    """One table. Its results are compiled when they are used for the first time."""

    __slots__ = ("_below", "_compiled", "_default", "_exact", "_index", "_labels_max", "_of", "_patterns")

    def __init__(self, table: LookupTable) -> None:
        self._of = compared_text(table.of)
        self._exact = table.values
        self._below = table.below
        self._labels_max = max((name.count(".") + 1 for name in table.below), default=0)
        self._patterns = [
            (compile_value_pattern(pattern), Groups(pattern), result) for pattern, result in table.patterns
        ]
        self._index = _index_of(table) if len(table.patterns) > _FEW_PATTERNS else None
        self._default = table.default
        self._compiled: dict[tuple[str, tuple[str, ...]], Result] = {}

    def result(self, values: RequestValues) -> bytes:
        text = self._of.fill(values)
        key = text.decode("utf-8", "replace").lower()
        found = self._exact.get(key)
        if found is None and self._labels_max:
            found = self._of_parent(key)
        if found is not None:
            return self._filled(found, values)
        patterns = self._patterns
        if self._index is not None:
            patterns = [patterns[place] for place in self._index.of(text.lower())]
        for matches, groups, result in patterns:
            if matches(text):
                if groups.names:
                    values = values.with_groups(groups.capture(text))
                return self._filled(result, values, groups.names)
        return self._filled(self._default, values)

    def _filled(self, result: str, values: RequestValues, groups: tuple[str, ...] = ()) -> bytes:
        compiled = self._compiled.get((result, groups))
        if compiled is None:
            compiled = self._compiled[result, groups] = _compiled(result, groups)
        return compiled(values)

    def _of_parent(self, name: str) -> str | None:
        """Return the result for the longest parent domain of `name`."""
        labels = name.rsplit(".", self._labels_max)
        if not labels[0]:
            return None  # the name begins with a dot, so the star would match nothing
        tails = (".".join(labels[start:]) for start in range(1, len(labels)))
        return next((self._below[tail] for tail in tails if tail in self._below), None)


def _index_of(table: LookupTable) -> ByBeginning:
    places: dict[bytes, list[int]] = {}
    for place, (pattern, _) in enumerate(table.patterns):
        places.setdefault(folded_beginning(pattern), []).append(place)
    return ByBeginning(places)


def _compiled(result: str, groups: tuple[str, ...]) -> Result:
    """Compile a result.

    The result may be the target of a redirect, so an inserted value must not be able to change the host of a URL. The
    literal text is not escaped, because it may be meant for a header field, as in
    `https://a.example https://b.example`.
    """
    known = partial(is_known, captures=groups)
    if result.lower().startswith(_URLS):
        return partial(_url, Location(result, known, escaped=False))
    return Text(result, unescaped, known=known).fill


def _url(location: Location, values: RequestValues) -> bytes:
    return location.fill(values.get)
