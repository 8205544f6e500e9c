"""Spellings and shapes that have one clear meaning. They become ours before the schema sees the file.

The walk follows the schema, so it never touches a name that the user chose. A misspelled key or a wrong shape is
reported, and then read as it was probably meant, so that it hides no problem inside it.

Nodes keep their positions. They are copied and not changed, because an alias may share a node with another section.
"""

import re
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from balancer.config.hints.nginx_haproxy_hints import key_in_section
from balancer.config.reading.habits import HABITS, spelled_twice
from balancer.config.reading.key_aliases import NESTED, WRAPPERS, folded, our_key
from balancer.config.reading.listener_routes import inline_routes
from balancer.config.reading.misplaced_keys import section_of
from balancer.config.reading.shorthands import UniqueNames, child, text_at
from balancer.config.reading.source import Path
from balancer.config.reading.yaml_nodes import (
    PROBLEMS_MAX,
    Document,
    Entries,
    Mapping,
    Node,
    Omitted,
    Scalar,
    Sequence,
    path_text,
)
from balancer.config.schema.base import Base, OneOrMany, element
from balancer.config.schema.file import File
from balancer.config.schema.listeners import Listener
from balancer.config.schema.pools import Pool
from balancer.config.schema.resilience import HealthCheck
from balancer.config.schema.routes import Route
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import NAME_LENGTH_MAX, TYPO_LIKENESS, similar_names
from balancer.errors import Problem

_NOT_IN_NAMES: Final = re.compile(r"[^\w.:/\[\]]+", re.ASCII)
_NAME_LENGTH: Final = 120  # a name also needs room for a number


class _Inner(NamedTuple):
    """What a key contains: one section ("model"), or a "list" or "dict" of them."""

    kind: str
    section: type[Base]
    may_be_single: bool


def respell(document: Document, name: str) -> None:
    """`name` is the name of the file. O(nodes)."""
    if isinstance(document.root, Mapping):
        document.root = _Walk(document, name).section(document.root, File, ())


@cache
def _inner_sections(section: type[Base]) -> dict[str, _Inner]:
    sections = {}
    for name, field in section.model_fields.items():
        kind, item = element(field.annotation)
        item_kind, inner = element(item)
        if item_kind == "model":
            sections[name] = _Inner(kind, inner, any(isinstance(each, OneOrMany) for each in field.metadata))
    return sections


class _Walk:
    """One walk through one file."""

    def __init__(self, document: Document, file: str) -> None:
        self._file = file
        self._document = document
        self._problems = document.problems
        self._searches_left = PROBLEMS_MAX  # a search for a similar key is slow

    def section(self, node: Node, section: type[Base], path: Path) -> Node:
        if isinstance(node, Omitted):
            return node
        if isinstance(node, Sequence) and (joined := _without_dashes(node, section)):
            if section is not HealthCheck or len(node.items) > 1:  # Envoy has a list of checks
                self._report(node, path, "a list is here instead of a mapping of keys; write the keys without - or [ ]")
            node = joined
        if not isinstance(node, Mapping):
            return node
        entries = self._with_our_keys(node, section, path)
        self._nest(entries, section, path)
        self._correct_typos(entries, section, path)
        for habit in HABITS.get(section, ()):
            habit(entries, lambda key, message: self._report(key, (*path, key.text), message))
        sections = _inner_sections(section)
        for name, (key, value) in entries.items():
            if name in sections:
                entries[name] = key, self._value(value, sections[name], (*path, name))
            elif section is Listener and name == "routes" and inline_routes(value):
                entries[name] = key, self._list(value, Route, (*path, name))
        return replace(node, entries=entries)

    def _with_our_keys(self, node: Mapping, section: type[Base], path: Path) -> Entries:
        entries: Entries = {}
        for word, (key, value) in _unwrapped(node, section):
            name = our_key(section, word) or word
            if name in entries:
                self._report(key, (*path, word), spelled_twice(key, entries[name][0]))
            else:
                entries[name] = key, value
        return entries

    def _nest(self, entries: Entries, section: type[Base], path: Path) -> None:
        words = {folded(word): word for word in entries} if section in NESTED else {}
        for alias, (outer, inner) in NESTED.get(section, {}).items():
            word = words.get(folded(alias))
            if word is None:
                continue
            key, _ = entries[word]
            outer_key, parent = entries.get(outer, (key, Mapping(key.line, key.column)))
            if not isinstance(parent, Mapping):
                continue
            entry = entries.pop(word)
            if inner in parent.entries:
                self._report(key, (*path, word), spelled_twice(key, parent.entries[inner][0]))
            else:
                entries[outer] = outer_key, replace(parent, entries={**parent.entries, inner: entry})

    def _correct_typos(self, entries: Entries, section: type[Base], path: Path) -> None:
        known = section.model_fields
        for word in [word for word in entries if word not in known and len(word) <= NAME_LENGTH_MAX]:
            if not self._searches_left:
                return
            if not word.isascii() or not word.isidentifier() or key_in_section(word, section_of((*path, word))):
                continue  # the loader has a better message
            self._searches_left -= 1
            similar = similar_names(word, known, TYPO_LIKENESS)
            similar += [name for name in known if sorted(name) == sorted(word)]  # swapped letters
            if not similar or similar[0] in entries:
                continue
            meant = similar[0]
            key, value = entries[word]
            # A single value has nothing inside, so it matters only if its absence would be a second error.
            if not isinstance(value, Scalar) or known[meant].is_required() or meant == "pool":
                self._report(key, (*path, word), f"unknown key {shown(word)}; did you mean {meant}?")
                entries[meant] = entries.pop(word)

    def _value(self, node: Node, inner: _Inner, path: Path) -> Node:
        if inner.kind == "dict":
            return self._by_name(node, inner.section, path)
        if inner.kind == "model" or (inner.may_be_single and not isinstance(node, Sequence)):
            return self.section(node, inner.section, path)
        return self._list(node, inner.section, path)

    def _list(self, node: Node, section: type[Base], path: Path) -> Node:
        if isinstance(node, Mapping) and (items := _as_items(node, section)):
            self._report(node, path, "a mapping is here instead of a list; begin each entry with - and its first key")
            node = Sequence(node.line, node.column, items)
        if not isinstance(node, Sequence):
            return node
        items = [self.section(item, section, (*path, index)) for index, item in enumerate(node.items)]
        return replace(node, items=items)

    def _by_name(self, node: Node, section: type[Base], path: Path) -> Node:
        if section is Listener and _is_one_listener(node):
            node = Sequence(node.line, node.column, [node])
        if isinstance(node, Sequence) and section in (Listener, Pool):
            return self._named_items(node, section, path)
        if isinstance(node, Sequence) and node.items and all(text_at(item, "name") for item in node.items):
            return self._named_items(node, section, path)
        if not isinstance(node, Mapping):
            return node
        entries = {
            name: (key, self._named(value, section, (*path, name))) for name, (key, value) in node.entries.items()
        }
        if section is Pool:
            self._check_indentation(node, entries, path)
        return replace(node, entries=entries)

    def _named(self, node: Node, section: type[Base], path: Path) -> Node:
        if section is Pool and isinstance(node, Sequence) and not any(map(_has_backends, node.items)):
            node = Mapping(node.line, node.column, {"backends": (Scalar(node.line, node.column, "backends"), node)})
        return self.section(node, section, path)

    def _check_indentation(self, written: Mapping, pools: Entries, path: Path) -> None:
        """A `backends` that has lost its indentation looks like a pool that is only a list."""
        for above, name in pairwise(pools):
            key, value = written.entries[name]
            if isinstance(value, Sequence) and our_key(Pool, name) == "backends" and not _has_backends(pools[above][1]):
                self._report(key, (*path, name), f"is not indented far enough, if it belongs to {shown(above)}")

    def _named_items(self, node: Sequence, section: type[Base], path: Path) -> Node:
        items = [_split_name(item, section) for item in node.items]
        if section is not Listener and not any(isinstance(item, Mapping) for item in node.items):
            return node
        names = UniqueNames(key.text for key, _ in items if key is not None)
        entries: Entries = {}
        for index, (key, item) in enumerate(items):
            value = self._named(item, section, (*path, index if key is None else key.text))
            if key is None:
                if section is not Listener and isinstance(item, Mapping):
                    self._report(item, (*path, index), "has no name; add one, such as name: app")
                    self._document.incomplete.add(path)
                key = Scalar(item.line, item.column, names.add(_address_as_name(value)))
            elif key.text in entries:
                message = f"{shown(key.text)} is also the name in line {entries[key.text][0].line}"
                self._report(key, (*path, index, "name"), f"{message}; rename one of the two")
                key = replace(key, text=names.add(key.text))
            entries[key.text] = key, value
        return Mapping(node.line, node.column, entries)

    def _report(self, node: Node, path: Path, message: str) -> None:
        if len(self._problems) < PROBLEMS_MAX:
            self._problems.append(Problem(self._file, node.line, node.column, path_text(path), message))


def _unwrapped(node: Mapping, section: type[Base]) -> Iterator[tuple[str, tuple[Scalar, Node]]]:
    for word, (key, value) in node.entries.items():
        if isinstance(value, Mapping) and folded(word) in map(folded, WRAPPERS.get(section, ())):
            yield from value.entries.items()
        else:
            yield word, (key, value)


def _without_dashes(node: Sequence, section: type[Base]) -> Mapping | None:
    """Return the keys of all items as one mapping, if together they look like one `section`."""
    entries: Entries = {}
    for item in node.items:
        if not isinstance(item, Mapping) or any(name in entries for name in item.entries):
            return None
        entries.update(item.entries)
    return Mapping(node.line, node.column, entries) if any(our_key(section, name) for name in entries) else None


def _as_items(node: Mapping, section: type[Base]) -> list[Node]:
    """Return the items of a list that is written as its only item, or as a mapping by name."""
    if any(our_key(section, name) for name in node.entries):
        return [node]
    items: list[Node] = []
    for key, value in node.entries.values():
        if isinstance(value, Mapping):
            is_named = "name" in section.model_fields and key.text[:1].isalpha()
            name: Entries = {"name": (key, key)} if is_named else {}
            items.append(replace(value, entries=name | value.entries))
    return items


def _is_one_listener(node: Node) -> bool:
    entries = node.entries if isinstance(node, Mapping) else {}
    address_keys = (name for name in entries if name == "port" or our_key(Listener, name) == "bind")
    return any(isinstance(child(node, name), Scalar) for name in address_keys)


def _has_backends(node: Node) -> bool:
    names = node.entries if isinstance(node, Mapping) else ()
    return any(our_key(Pool, name) in ("backends", "backends_from") for name in names)


def _split_name(item: Node, section: type[Base]) -> tuple[Scalar | None, Node]:
    """Return the name and the rest of `- {name: web, ...}` or `- web: {...}`. `- 8080` is only an address."""
    if section is Listener and isinstance(item, Scalar):
        return None, Mapping(item.line, item.column, {"bind": (item, item)})
    if not isinstance(item, Mapping):
        return None, item
    for word, (key, value) in item.entries.items():
        if word.lower() == "name" and isinstance(value, Scalar):
            rest = {name: entry for name, entry in item.entries.items() if name != word}
            return value, replace(item, entries=rest)
        if len(item.entries) == 1 and not isinstance(value, Scalar) and not our_key(section, word):
            return key, value
    return None, item


def _address_as_name(listener: Node) -> str:
    name = _NOT_IN_NAMES.sub("-", text_at(listener, "bind"))
    return name.lstrip("-.:/]").rstrip("-")[:_NAME_LENGTH] or "unnamed"
