"""Two habits that the schema never sees: `x-` keys for anchors, as in Compose, and routes without a name."""

import re
from collections import Counter

from msgspec.structs import replace

from balancer.config.reading.yaml_nodes import Document, Mapping, Node, Scalar, Sequence

_NAME_LENGTH = 50  # a name also needs room for a number


def drop_extensions(document: Document) -> None:
    """Remove the `x-` keys of the top level. Further down, such a key could be a misplaced header field."""
    root = document.root
    if isinstance(root, Mapping):
        root.entries = {key: entry for key, entry in root.entries.items() if not key.startswith("x-")}


def name_routes(document: Document) -> None:
    """Name each route that has no name. Metrics use names, so these depend on the content, and not on the position."""
    routes = _child(document.root, "routes")
    if not isinstance(routes, Sequence):
        return
    taken = {_text(route, "name") for route in routes.items}
    numbers: Counter[str] = Counter()
    for index, route in enumerate(routes.items):
        if not isinstance(route, Mapping) or "name" in route.entries:
            continue
        name = stem = _stem(route)
        while name in taken:
            numbers[stem] += 1
            name = f"{stem}-{numbers[stem] + 1}"
        taken.add(name)
        entry = Scalar(route.line, route.column, "name"), Scalar(route.line, route.column, name, plain=False)
        routes.items[index] = replace(route, entries={**route.entries, "name": entry})  # an alias may share the node


def _stem(route: Mapping) -> str:
    match = _child(route, "match")
    conditions = " ".join(_text(match, key) for key in ("hosts", "path", "path_prefix", "path_regex"))
    for text in (conditions, _text(route, "pool")):
        if words := re.findall(r"\w+(?:\.\w+)*", text, re.ASCII):
            return "-".join(words)[:_NAME_LENGTH]
    return "route"


def _child(node: Node | None, key: str) -> Node | None:
    return node.entries[key][1] if isinstance(node, Mapping) and key in node.entries else None


def _text(node: Node | None, key: str) -> str:
    """Return the value of `key`, or the first item if it is a list, or ""."""
    value = _child(node, key)
    if isinstance(value, Sequence) and value.items:
        value = value.items[0]
    return value.text if isinstance(value, Scalar) else ""
