"""Two habits that the schema never sees: `x-` keys for anchors, as in Compose, and routes without a name."""

import re
from collections import Counter
from collections.abc import Iterable

from msgspec.structs import replace

from balancer.config.reading.yaml_nodes import Document, Mapping, Node, Omitted, Scalar, Sequence

_NAME_LENGTH = 50  # a name also needs room for a number


def drop_extensions(document: Document) -> None:
    """Remove the `x-` keys of the top level. Further down, such a key could be a misplaced header field."""
    root = document.root
    if isinstance(root, Mapping):
        root.entries = {key: entry for key, entry in root.entries.items() if not key.startswith("x-")}


class UniqueNames:
    """Gives out names that are not taken: `app`, then `app-2`."""

    def __init__(self, taken: Iterable[str]) -> None:
        self._unread = iter(taken)  # most files need no new name
        self._taken: set[str] = set()
        self._numbers: Counter[str] = Counter()

    def add(self, stem: str) -> str:
        self._taken.update(self._unread)
        name = stem
        while name in self._taken:
            self._numbers[stem] += 1
            name = f"{stem}-{self._numbers[stem] + 1}"
        self._taken.add(name)
        return name


class GeneratedName(Scalar):
    stem: str = ""  # the name without the number that makes it unique


def name_routes(routes: list[Node]) -> None:
    """Name each route that has no name. Metrics use names, so these depend on the content, and not on the position."""
    names = UniqueNames(text_at(route, "name") for route in routes)
    for index, route in enumerate(routes):
        if not isinstance(route, Mapping) or "name" in route.entries:
            continue
        stem = _stem(route)
        name = GeneratedName(route.line, route.column, names.add(stem), plain=False, stem=stem)
        entry = Scalar(route.line, route.column, "name"), name
        routes[index] = replace(route, entries={**route.entries, "name": entry})  # an alias may share the node


def _stem(route: Mapping) -> str:
    if isinstance(route, Omitted):
        return route.stem
    match = child(route, "match")
    conditions = " ".join(text_at(match, key) for key in ("hosts", "path", "path_prefix", "path_regex"))
    return as_name(conditions) or as_name(text_at(route, "pool")) or "route"


def as_name(text: str) -> str:
    words = re.findall(r"\w+(?:\.\w+)*", text, re.ASCII)
    return "-".join(words)[:_NAME_LENGTH]


def child(node: Node | None, key: str) -> Node | None:
    return node.entries[key][1] if isinstance(node, Mapping) and key in node.entries else None


def text_at(node: Node | None, key: str) -> str:
    """Return the value of `key`, or the first item if it is a list, or ""."""
    value = child(node, key)
    if isinstance(value, Sequence) and value.items:
        value = value.items[0]
    return value.text if isinstance(value, Scalar) else ""
