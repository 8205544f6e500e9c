"""Checks the routes and pools that labels define, in the same way as the configuration file.

So labels can never contain a value that the workers refuse, and a new setting needs no additional check here.
"""

import json
from collections import OrderedDict
from collections.abc import Mapping as Entries
from collections.abc import Sequence as Items
from typing import Any, Final

import msgspec
from pydantic import ValidationError

from balancer.config import model
from balancer.config.checks.validate import check
from balancer.config.convert import convert
from balancer.config.labels.options import LabelError
from balancer.config.reading.source import Path, Source
from balancer.config.reading.yaml_nodes import Document, Mapping, Node, Scalar, Sequence
from balancer.config.schema.file import File

REMEMBERED: Final = 8192
"""The maximum number of stored results. Most events change one container, so most results can be used again."""
TOGETHER: Final = 50
"""The number of parts that are checked in one batch. Each batch has a fixed cost of 3 ms."""
_LISTENER: Final = "containers"
_LISTENERS: Final = {_LISTENER: {"bind": "127.0.0.1:1"}}

type Parts = dict[str, Any]


class Plain(msgspec.Struct, frozen=True):
    routes: tuple[model.Route, ...] = ()
    pools: tuple[model.Pool, ...] = ()
    maps: dict[str, model.LookupTable] = {}


class _Labels(Source):
    """The parts of a configuration that labels define. `${NAME}` is not replaced in their texts."""

    def _scalar(self, node: Node, path: Path) -> str | None:
        assert isinstance(node, Scalar)
        return node.text


class Checker:
    """Checks parts, and stores the results for later calls."""

    def __init__(self) -> None:
        self._known: OrderedDict[str, Plain | str] = OrderedDict()

    def prepare(self, several: Items[Parts]) -> None:
        """Check several new parts at once, which is faster. `plain` reports their problems later."""
        new = {key: parts for parts in several if (key := json.dumps(parts)) not in self._known}
        keys = list(new)
        for start in range(0, len(keys), TOGETHER):
            some = keys[start : start + TOGETHER]
            joined: Parts = {"routes": []}
            for key in some:
                joined["routes"] += new[key]["routes"]
                for section, entries in new[key].items():
                    if section != "routes":
                        joined.setdefault(section, {}).update(entries)
            result = _checked(joined)
            if isinstance(result, Plain):
                for key in some:
                    self._remember(key, _part_of(result, new[key]))

    def plain(self, parts: Parts) -> Plain:
        """Return `parts`, which have the sections of a configuration file, as plain structures.

        Raises LabelError with the first problem. A call takes 4 ms for new parts, and microseconds for stored ones.
        """
        key = json.dumps(parts)
        found = self._known.get(key)
        if found is None:
            found = _checked(parts)
        self._remember(key, found)
        if isinstance(found, str):
            raise LabelError(found)
        return found

    def _remember(self, key: str, found: Plain | str) -> None:
        self._known[key] = found
        self._known.move_to_end(key)
        if len(self._known) > REMEMBERED:
            self._known.popitem(last=False)


def _part_of(whole: Plain, parts: Parts) -> Plain:
    routes = {route["name"] for route in parts["routes"]}
    pools, maps = parts.get("pools", {}), parts.get("maps", {})
    return Plain(
        tuple(route for route in whole.routes if route.name in routes),
        tuple(pool for pool in whole.pools if pool.name in pools),
        {name: table for name, table in whole.maps.items() if name in maps},
    )


def _checked(parts: Parts) -> Plain | str:
    """Return the structures for `parts`, or the message of the first problem."""
    data = {"listeners": _LISTENERS, **parts}
    try:
        file = File.model_validate(data)
    except ValidationError as error:
        first = error.errors(include_url=False, include_context=True)[0]
        place = ".".join(str(step) for step in first["loc"][2:])
        context = first.get("ctx", {}).get("error")
        return f"{place}: {first['msg'] if context is None else context}"
    source = _Labels(Document(_node(data), []), "labels", {})
    problem = next((each for each in check(file, source, "") if not each.warning), None)
    if problem is not None:
        return f"{problem.path.partition('.')[2] or problem.path}: {problem.message}"
    config = convert(file, 1, "")
    return Plain(config.routes, config.pools, config.listeners[0].maps)


def _node(value: object) -> Node:
    if isinstance(value, Entries):
        entries = {key: (_text(key), _node(each)) for key, each in value.items()}
        return Mapping(line=1, column=1, entries=entries)
    if isinstance(value, list):
        return Sequence(line=1, column=1, items=[_node(each) for each in value])
    return _text(str(value).lower() if isinstance(value, bool) else str(value))


def _text(text: str) -> Scalar:
    return Scalar(line=1, column=1, text=text, plain=False)
