"""The configuration file as data for the schema. Each path in the data leads back to a line of the file."""

from collections.abc import Iterable
from collections.abc import Mapping as Environ
from functools import cached_property

from balancer.config.hints.look_alikes import around_value, in_value
from balancer.config.model.config import SCHEME
from balancer.config.reading.yaml_nodes import Document, Mapping, Node, Omitted, Scalar, Sequence, path_text
from balancer.config.schema.addresses import normal_name
from balancer.config.schema.scalars import NULLS, substitute, with_space
from balancer.errors import Problem

Path = tuple[str | int, ...]
KEY = "[key]"  # pydantic ends the path of an invalid key with this step

_WHOLE = ("body",)  # a block text (> or |) keeps its final line break only under these keys
_EMPTY = "has no value; give it one, or remove the key for the default"


class Source:
    """A parsed file. `data` returns its content, `problem` and `given` find positions in it, and `drop` removes invalid
    parts.

    The path of a list item contains an index. Callers pass the index in the last result of `data`, where dropped items
    are missing. Reported problems have the index in the original file.

    `data` has no `Omitted` parts. In a list, their indexes follow those of all other items.
    """

    def __init__(self, document: Document, name: str, environ: Environ[str, str]) -> None:
        self._name = name
        self._origins = document.origins
        self.files = document.files or (name,)
        self.blank = document.blank
        self.awaits_shared = document.awaits_shared
        self.incomplete = document.incomplete
        self.problems = list(document.problems)
        self._root = document.root
        self._environ = environ
        self._doubts: dict[Path, Problem] = {}
        self._dropped: set[Path] = set()
        self._damaged: set[Path] = set()  # the paths of dropped parts, and the paths of all parts around them
        # For each list with dropped items: the remaining items, as indexes in the file.
        self._kept: dict[Path, list[int]] = {}
        self._content: object = None  # the result of `data`, until a part is dropped
        # For the next excerpt, as the first two steps of paths in the file:
        self.mentioned: set[Path] = set()  # the parts about which there is a message
        self.shadowed: set[Path] = set()  # the routes whose requests an earlier route may take

    def data(self) -> object:
        """Return the file as mappings, lists and text, without dropped parts. Callers must not change it."""
        if self._content is None:
            self._kept.clear()
            self._content = self._data(self._root, ())
        return self._content

    def _data(self, node: Node, path: Path) -> object:
        if isinstance(node, Mapping):
            return {
                key: value
                for key, (_, child) in node.entries.items()
                if not isinstance(child, Omitted) and (value := self._child(child, (*path, key))) is not None
            }
        if isinstance(node, Sequence):
            items = []
            kept = []
            omitted = []
            for index, child in enumerate(node.items):
                if isinstance(child, Omitted):
                    omitted.append(index)
                elif (value := self._child(child, (*path, index))) is not None:
                    items.append(value)
                    kept.append(index)
            if len(kept) < len(node.items):
                self._kept[path] = kept + omitted
            return items
        return self._scalar(node, path)

    def _child(self, node: Node, path: Path) -> object:
        return None if path in self._dropped else self._data(node, path)

    def _scalar(self, node: Node, path: Path) -> str | None:
        assert isinstance(node, Scalar)  # there are only these three kinds of nodes
        text, plain = node.text, node.plain
        if "$" in text:
            try:
                text = substitute(text, self._environ)
            except ValueError as error:
                self._refuse(node, path, str(error))
                return None
            plain = plain or text != node.text
        if node.block and path[-1:] != _WHOLE:
            return text.rstrip("\n")
        if plain and text in NULLS:
            self._refuse(node, path, with_space(str(path[-1]) if path else "") or self._without_value(node, path))
            return None
        if plain and path[-1:] != _WHOLE and (sign := around_value(text)):
            file, own = self.in_file(path)
            message = f"{sign}, unless it belongs to the value"
            self.mentioned.add(path[:2])
            self._doubts[path] = Problem(file, node.line, node.column, path_text(own), message, warning=True)
        return text

    def _without_value(self, node: Node, path: Path) -> str:
        """Return the message for an empty value. If its key has no colon, the user may have meant a text."""
        key = self._key(path) if path else None
        if key is None or (node.line, node.column) != (key.line, key.column + len(str(path[-1]))):
            return _EMPTY
        return f'has no value; give it one, or write "{{{path[-1]}}}" in quotes if you mean a value of the request'

    def doubts(self, problems: Iterable[Problem]) -> list[Problem]:
        """Return warnings for values with invisible characters. Skip values that are already in `problems`."""
        known = {(problem.file, problem.line, problem.column) for problem in problems}
        return [doubt for doubt in self._doubts.values() if (doubt.file, doubt.line, doubt.column) not in known]

    def _refuse(self, node: Node, path: Path, message: str) -> None:
        self._drop(path)
        file, own = self.in_file(path)
        self.problems.append(Problem(file, node.line, node.column, path_text(own), message))

    def drop(self, path: Path) -> None:
        """Remove the part at `path` from all later results of `data`."""
        self._drop(self._locate(path)[0])

    def _drop(self, found: Path) -> None:
        self._content = None
        self._dropped.add(found)
        self._damaged.update(found[:length] for length in range(len(found) + 1))

    def damaged(self, path: Path) -> bool:
        """Whether the part at `path`, or something inside it, was dropped. Its data is then incomplete."""
        return bool(self._damaged) and self._locate(path)[0] in self._damaged

    def given(self, path: Path) -> bool:
        """Whether the file has a value at `path`, even an invalid one."""
        found, _ = self._locate(path)
        return len(found) == len(path)

    def names(self, path: Path) -> list[str]:
        """Return the keys of the mapping at `path`. Returns an empty list if there is no mapping."""
        _, node = self._locate(path)
        return list(node.entries) if isinstance(node, Mapping) and self.given(path) else []

    def names_under(self, path: Path, key: str) -> list[str]:
        """Return the value that `key` has in each mapping of the list at `path`. Invalid mappings are included."""
        _, node = self._locate(path)
        items = node.items if isinstance(node, Sequence) else []
        found = (item.entries.get(key) for item in items if isinstance(item, Mapping))
        return [normal_name(entry[1].text) for entry in found if entry is not None and isinstance(entry[1], Scalar)]

    def written(self, path: Path) -> str:
        """Return the text at `path` as it is in the file, before variables are replaced, or ""."""
        _, node = self._locate(path)
        return node.text if isinstance(node, Scalar) else ""

    def problem(
        self, path: Path, message: str, *, missing: str = "", warning: bool = False, may_be_stored: bool = False
    ) -> Problem:
        """Describe a problem at `path`. `missing` is a key that is missing there.

        An error that `may_be_stored` is `Problem.tolerated` in a shared configuration.
        """
        wants_key = bool(missing) or path[-1:] == (KEY,)
        if path[-1:] == (KEY,):
            path = path[:-1]
        found, node = self._locate(path)
        self.mentioned.add(found[:2])
        spot = (self._key(found) if wants_key else None) or node
        shown_path = (*found, missing) if missing else found
        if not warning and not missing and isinstance(spot, Scalar) and (sign := in_value(spot.text)):
            message = f"{message}; {sign}"
        file, own = self.in_file(shown_path)
        tolerated = may_be_stored and file.startswith(SCHEME)
        return Problem(file, spot.line, spot.column, path_text(own), message, warning or tolerated, tolerated)

    def line(self, path: Path, *, seen_from: Path) -> str:
        """Return the position of `path`, such as `line 7`, for a message about `seen_from`.

        If the two paths are in different files, the position also names the file.
        """
        found, node = self._locate(path)
        self.mentioned.add(found[:2])
        file = self.file(path)
        return f"line {node.line}" if file == self.file(seen_from) else f"line {node.line} of {file}"

    def note_mentioned(self, path: Path) -> None:
        self.mentioned.add(self._locate(path)[0][:2])

    def note_shadowed(self, route: Path) -> None:
        self.shadowed.add(self._locate(route)[0])

    @cached_property
    def omitted_routes(self) -> list[str]:
        _, node = self._locate(("routes",))
        return [item.name for item in node.items if isinstance(item, Omitted)] if isinstance(node, Sequence) else []

    def file(self, path: Path) -> str:
        return self.in_file(self._locate(path)[0])[0]

    def is_listener_pool(self, route: Path) -> bool:
        """Whether the route at this path stands for `pool` of a listener."""
        _, written = self.in_file(self._locate(route)[0])
        return written[:-1] == ("listeners",)

    def in_file(self, found: Path) -> tuple[str, Path]:
        """Return the file that contains the part at `found`, and the path of the part inside that file.

        `found` is a path in the merged tree of all files.
        """
        origin = self._origins.get(found[:2]) or self._origins.get(found[:1])
        if origin is None:
            return self._name, found
        return origin.file, found if origin.place is None else (*origin.place, *found[2:])

    def _locate(self, path: Path) -> tuple[Path, Node]:
        """Return the longest beginning of `path` that exists in the file, and its node. The indexes in the returned
        path are those of the file.

        Users may write a single value as the short form of a list or a mapping. If `path` points inside such a list or
        mapping, the single value is returned.
        """
        node = self._root
        found: Path = ()
        for step in path:
            if isinstance(node, Sequence) and isinstance(step, int):
                kept = self._kept.get(found, range(len(node.items)))
                if step >= len(kept):
                    break
                index = kept[step]
                node = node.items[index]
                found = (*found, index)
            elif isinstance(node, Mapping) and isinstance(step, str):
                if step not in node.entries:
                    break
                node = node.entries[step][1]
                found = (*found, step)
        return found, node

    def _key(self, found: Path) -> Scalar | None:
        """Return the key of the node at `found`, or None for list items and the root."""
        if not found or isinstance(found[-1], int):
            return None
        node = self._root
        for step in found[:-1]:
            if isinstance(step, int):
                assert isinstance(node, Sequence)  # `_locate` has already followed `found`
                node = node.items[step]
            else:
                assert isinstance(node, Mapping)
                node = node.entries[step][1]
        assert isinstance(node, Mapping)
        return node.entries[found[-1]][0]
