"""Detection of sections that are indented too far or not far enough, such as `routes` inside `listeners`."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import takewhile

from balancer.config.reading.key_aliases import our_key
from balancer.config.reading.source import Path
from balancer.config.reading.yaml_nodes import Document, Mapping, Node, Scalar, Sequence, path_text
from balancer.config.schema.base import element, model_at
from balancer.config.schema.file import File
from balancer.config.schema.scalars import NULLS
from balancer.errors import Problem

_SECTIONS = ("listeners", "routes", "pools")
# A section is recognised by a typical key of its entries, such as `bind`. The name of the section is not enough,
# because a listener may have the name `pools`.
_MARKS = {"listeners": "bind", "pools": "backends"}
_DEPTH_MAX = 2  # sections are searched inside other sections, and inside the objects of these sections


def correct_indentation(document: Document, name: str) -> None:
    """Move sections with a wrong indentation to the right place in the tree, and report each as a problem. The rest of
    the file can then be checked as the user meant it.

    `name` is the name of the file. O(number of listeners and pools).
    """
    if isinstance(document.root, Mapping):
        _lift_sections(document, document.root, name)
        _lower_entries(document, document.root, name)


def _lower_entries(document: Document, root: Mapping, name: str) -> None:
    """Correct sections that are empty because their entries are not indented."""
    for section, field in File.model_fields.items():
        inner = model_at(File, (section, "NAME")) if element(field.annotation)[0] == "dict" else None
        if section not in root.entries or inner is None:
            continue
        _lower(document, root, (section,), name, lambda key: not our_key(File, key))
        parent = root.entries[section][1]
        if not isinstance(parent, Mapping):
            continue
        for entry in list(parent.entries):
            if entry in parent.entries:
                _lower(document, parent, (section, entry), name, partial(our_key, inner))


def _lower(document: Document, parent: Mapping, path: Path, name: str, belongs: Callable[[str], object]) -> None:
    """If the section at `path` is empty, move the following keys into it, as long as `belongs` accepts them."""
    section = str(path[-1])
    head, value = parent.entries[section]
    if not isinstance(value, Scalar) or not value.plain or value.text not in NULLS:
        return
    names = list(parent.entries)
    moved = list(takewhile(belongs, names[names.index(section) + 1 :]))
    if not moved:
        return
    first = parent.entries[moved[0]][0]
    inside = {key: parent.entries.pop(key) for key in moved}
    parent.entries[section] = (head, Mapping(line=first.line, column=first.column, entries=inside))
    message = f"is not indented far enough; it belongs to `{section}`, so write two more spaces before it"
    document.problems.append(Problem(name, first.line, first.column, path_text((*path[:-1], moved[0])), message))


def _lift_sections(document: Document, root: Mapping, name: str) -> None:
    for section in _SECTIONS:
        if any(our_key(File, key) == section for key in root.entries):
            continue
        for parent, path in _mappings(root, ()):
            key, value = parent.entries.get(section, (None, None))
            if key is None or value is None or not _is_section(section, value):
                continue
            if section == "routes" and len(path) == 2 and our_key(File, str(path[0])) == "listeners":
                continue  # a listener may have its own routes
            root.entries[section] = parent.entries.pop(section)
            message = f"is indented too far; `{section}` belongs to the left margin, as `{path[0]}` does"
            document.problems.append(Problem(name, key.line, key.column, path_text((*path, section)), message))
            break


def _mappings(node: Mapping, path: Path) -> Iterator[tuple[Mapping, Path]]:
    for key, (_, value) in node.entries.items():
        if isinstance(value, Mapping):
            yield value, (*path, key)
            if len(path) + 1 < _DEPTH_MAX:
                yield from _mappings(value, (*path, key))


def _is_section(section: str, node: Node) -> bool:
    """Whether `node` has the form of `section`. The name alone could also belong to a listener or pool."""
    if section == "routes":
        return isinstance(node, Sequence) and any(isinstance(item, Mapping) for item in node.items)
    values = [value for _, value in node.entries.values()] if isinstance(node, Mapping) else []
    return any(isinstance(value, Mapping) and _MARKS[section] in value.entries for value in values)
