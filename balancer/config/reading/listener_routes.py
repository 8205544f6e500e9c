"""The routes that a listener defines itself: its `pool`, and routes that are written inside it.

They become ordinary routes at the end of `routes`, so the checks and the daemon need no special case.

Invariant: no other listener serves them, unless its `routes` names them.
"""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from balancer.config.reading.shorthands import UniqueNames, as_name, child, name_routes, text_at
from balancer.config.reading.source import Path
from balancer.config.reading.yaml_nodes import Document, Entries, Mapping, Node, Origin, Scalar, Sequence, path_text
from balancer.config.schema.file import File
from balancer.errors import Problem


class OwnRoutes(NamedTuple):
    defaults: dict[str, str]  # for each listener with `pool`, the name of its route
    are_inline: bool  # all other routes are written inside listeners


def inline_routes(routes: Node | None) -> list[Node]:
    """Return the items of a listener's `routes`, if they are whole routes and not names."""
    items = routes.items if isinstance(routes, Sequence) else []
    return items if all(isinstance(item, Mapping) for item in items) else []


def collect_routes(document: Document, name: str) -> OwnRoutes:
    """Add the listeners' routes to `routes`, and name all routes. `respell` has copied the nodes that this changes."""
    root = document.root
    routes = child(root, "routes") or Sequence(root.line, root.column)
    if not isinstance(root, Mapping) or not isinstance(routes, Sequence):
        return OwnRoutes({}, are_inline=False)  # the schema reports this
    collector = _Collector(document, name, routes)
    are_inline = collector.add_inline_routes()
    defaults = collector.add_default_routes()
    if routes.items:
        root.entries.setdefault("routes", (Scalar(root.line, root.column, "routes"), routes))
    return OwnRoutes(defaults, are_inline)


class _Collector:
    """Appends routes to the list of the file, and records where each is written."""

    def __init__(self, document: Document, main_file: str, routes: Sequence) -> None:
        self._document = document
        self._main_file = main_file
        self._routes = routes.items
        section = child(document.root, "listeners")
        entries = section.entries if isinstance(section, Mapping) else {}
        self._listeners = {name: node for name, (_, node) in entries.items() if isinstance(node, Mapping)}

    def add_inline_routes(self) -> bool:
        """Leave only their names in the listeners. Returns whether the file has such routes, and no others."""
        has_shared = bool(self._routes)
        spans: dict[str, slice] = {}
        for name, listener in self._listeners.items():
            start = len(self._routes)
            for index, route in enumerate(inline_routes(child(listener, "routes"))):
                self._append(route, name, ("routes", index))
                spans[name] = slice(start, len(self._routes))
        name_routes(self._routes)
        for name, span in spans.items():
            entries = self._listeners[name].entries
            key, value = entries["routes"]
            names = dict.fromkeys(text_at(route, "name") for route in self._routes[span])
            items: list[Node] = [Scalar(value.line, value.column, each, plain=False) for each in names]
            entries["routes"] = key, Sequence(value.line, value.column, items)
            if has_shared:
                self._report_mixture(name, key)
        return bool(spans) and not has_shared

    def add_default_routes(self) -> dict[str, str]:
        names = UniqueNames(text_at(route, "name") for route in self._routes)
        defaults = {}
        for name, listener in self._listeners.items():
            if "pool" not in listener.entries or listener.entries.keys() & {"tcp", "udp"}:
                continue
            key, pool = listener.entries["pool"]
            defaults[name] = names.add(f"{as_name(name) or 'listener'}-default")
            entries: Entries = {"name": (key, replace(key, text=defaults[name])), "pool": (key, pool)}
            self._append(Mapping(key.line, key.column, entries), name, ())
        return defaults

    def _append(self, route: Node, listener: str, inside: Path) -> None:
        origin = Origin(self._file_of(listener), ("listeners", listener, *inside))
        self._document.origins["routes", len(self._routes)] = origin
        self._routes.append(route)

    def _report_mixture(self, listener: str, key: Scalar) -> None:
        message = (
            "the file has `routes` too, so their order is unclear; move these there, and list in each listener the "
            "names of its routes"
        )
        path = path_text(("listeners", listener, "routes"))
        self._document.problems.append(Problem(self._file_of(listener), key.line, key.column, path, message))

    def _file_of(self, listener: str) -> str:
        return self._document.origins.get(("listeners", listener), Origin(self._main_file)).file


def assign_routes(file: File, own: OwnRoutes, omitted: Iterable[str]) -> File:
    """Return `file` with listeners that serve the shared routes and their own. `omitted` are further shared routes."""
    if not own.defaults and not own.are_inline:
        return file
    defaults = set(own.defaults.values())
    shared = [] if own.are_inline else [route.name for route in file.routes if route.name not in defaults]
    shared += omitted
    listeners = {name: each.with_routes(shared, own.defaults.get(name)) for name, each in file.listeners.items()}
    containers = file.containers
    disabled = [route.name for route in file.routes if not route.enabled]
    if containers is not None and containers.before in (None, *disabled):
        # At the very end, the routes of containers would get no request.
        containers = containers.model_copy(update={"before": next(iter(own.defaults.values()), None)})
    return file.model_copy(update={"listeners": listeners, "containers": containers})
