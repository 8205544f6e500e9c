"""The parser for YAML files. It builds a tree of nodes with their positions.

The parser uses the events of libyaml, and not its finished objects. So all limits apply while the text is read: deep
nesting cannot exhaust the stack, and aliases cannot turn a small file into a large tree. Scalars stay text.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

import msgspec
import yaml

from balancer.config.hints.pasted_text import before_each_line, other_format
from balancer.config.hints.syntax_problems import DEPTH_MAX, TOO_DEEP, Spot, character_problem, spot_of, syntax_problem
from balancer.config.reading import yaml12
from balancer.config.reading.files import BYTES_MAX
from balancer.config.schema.scalars import shown
from balancer.disk.text_encoding import EncodingError, decoded
from balancer.errors import ConfigError, Problem

# The maximum number of nodes, including the content of aliases. Checking a file of this size takes less than two
# seconds.
NODES_MAX = 200_000
# The maximum number of nodes that come from aliases, so that a small file cannot grow without limit.
ALIASED_MAX = 50_000
PROBLEMS_MAX = 500  # a file with more problems than this is reported only in part
WHOLE_FILE = "(file)"

_WORD = re.compile(r"[A-Za-z0-9_<*-]{1,300}", re.ASCII)  # a longer key is shortened in messages
_TAG_PREFIX = "tag:yaml.org,2002:"
# Tags that have no effect.
_CORE_TAGS = frozenset(_TAG_PREFIX + name for name in ("str", "int", "float", "bool", "map", "seq"))
_RESET = "!reset"
_COMPOSE_TAGS = frozenset((_RESET, "!override"))
_MERGE = "<<"
_BLOCKS = frozenset("|>")
_NO_LIBYAML = (
    "cannot be read: the PyYAML installed here was built without libyaml; "
    "run pip install --force-reinstall --only-binary :all: PyYAML"
)
_EMPTY = "the file is empty; `balancer example minimal` prints the least that works"


class _Sized(msgspec.Struct, kw_only=True):
    size: int = 1


class Node(_Sized):
    """A value with its position, counted from 1. `size` is the number of nodes in it, including those from aliases."""

    line: int
    column: int


class Scalar(Node):
    """A text. `block` means that it follows > or |. `plain` means that it has no such sign, no quotes and no tag."""

    text: str
    plain: bool = True
    block: bool = False


class Sequence(Node):
    items: list[Node] = msgspec.field(default_factory=list)


type Entries = dict[str, tuple[Scalar, Node]]


class Mapping(Node):
    """Keys with their values, in the order of the file."""

    entries: Entries = msgspec.field(default_factory=dict)


class Omitted(Mapping):
    """Stands for a route or pool that an excerpt leaves out (`config.excerpt`). Only its name and position count.

    `name` is the name in the configuration. `stem` is the beginning of a name that `name_routes` has made up.
    """

    name: str = ""
    stem: str = ""


class Reference(NamedTuple):
    """An anchor or an alias, with the line in which it is written."""

    line: int
    anchor: str
    node: Node


class EmptyFileError(ConfigError):
    """The file is empty or has only comments."""


class Origin(NamedTuple):
    """The file from which a part of the tree comes. `place` is its path in that file, if that may differ."""

    file: str
    place: tuple[str | int, ...] | None = None


class Document(msgspec.Struct):
    """The tree of nodes. `problems` has the mistakes that did not stop the parser, such as duplicate keys.

    If there are several files, `files` has their names, with the main file first. `origins` has the file of each part
    that is included or was moved. A key of `origins` is the first one or two steps of the part's path. All other
    parts are in the main file, at the same path as in the tree. `blank` has the included files that contain neither
    settings nor comments.
    """

    root: Node
    problems: list[Problem]
    files: tuple[str, ...] = ()
    blank: tuple[str, ...] = ()
    awaits_shared: bool = False  # a shared configuration has no version, so the sections for traffic are left out
    # Sections in which an entry lacks its name. A reference to an unknown name may mean that entry.
    incomplete: set[tuple[str | int, ...]] = msgspec.field(default_factory=set)
    origins: dict[tuple[str | int, ...], Origin] = msgspec.field(default_factory=dict)
    anchors: list[Reference] = msgspec.field(default_factory=list)
    aliases: list[Reference] = msgspec.field(default_factory=list)
    has_marked_indicators: bool = False  # see `yaml12.with_marked_indicators`
    is_omitted: bool = False  # the file has only `Omitted` parts


type Compose = Callable[[bytes, str], Document]  # gets the content and the name of a file


def path_text(path: Iterable[str | int]) -> str:
    """Return a path as text, such as `pools.api.backends[1].weight`. Unusual keys are in brackets and quotes."""
    text = ""
    for step in path:
        if isinstance(step, int):
            text += f"[{step}]"
        elif _WORD.fullmatch(step):
            text += f".{step}" if text else step
        else:
            text += f'["{shown(step)[1:-1]}"]'
    return text or WHOLE_FILE


class _Composer:
    """Builds the tree from the events of libyaml. DEPTH_MAX limits the recursion."""

    def __init__(self, text: str, name: str, tags: frozenset[str]) -> None:
        self._name = name
        self._tags = tags
        self._anchors: dict[str, Node | None] = {}  # None while the anchored node is still being read
        self._nodes = 0
        self._aliased = 0  # the number of nodes that come from aliases
        self._path: list[str | int] = []
        self._problems: list[Problem] = []
        self._written_anchors: list[Reference] = []
        self._written_aliases: list[Reference] = []
        self._events: Iterator[yaml.Event] = iter(yaml.CSafeLoader(text).get_event, None)

    def document(self) -> Document:
        next(self._events)  # the start of the stream
        if isinstance(next(self._events), yaml.StreamEndEvent):
            raise EmptyFileError([Problem(self._name, 1, 1, WHOLE_FILE, _EMPTY)])
        root = self._node(next(self._events), 1)
        next(self._events)  # the end of the document
        event = next(self._events)
        if not isinstance(event, yaml.StreamEndEvent) and not self._is_empty(next(self._events)):
            spot = spot_of(event.start_mark)
            raise self._fatal(spot, "a second document starts here; one file contains one configuration")
        if isinstance(root, Scalar) and root.plain and root.text == "":
            raise EmptyFileError([Problem(self._name, 1, 1, WHOLE_FILE, _EMPTY)])
        return Document(root, self._problems, anchors=self._written_anchors, aliases=self._written_aliases)

    def _is_empty(self, event: yaml.Event) -> bool:
        """Whether the file ends with an empty document. Some programs write `---` at the end of files."""
        if not isinstance(event, yaml.ScalarEvent) or event.value or event.style:
            return False
        next(self._events)  # the end of the document
        return isinstance(next(self._events), yaml.StreamEndEvent)

    def _fatal(self, spot: Spot, message: str) -> ConfigError:
        return ConfigError([*self._problems, Problem(self._name, *spot, path_text(self._path), message)])

    def _node(self, event: yaml.Event, depth: int) -> Node:
        assert isinstance(event, yaml.NodeEvent)  # the parser returns only such events for values
        spot = spot_of(event.start_mark)
        if depth > DEPTH_MAX:
            raise self._fatal(spot, TOO_DEEP)
        if isinstance(event, yaml.AliasEvent):
            node = self._alias(event.anchor or "", spot)
            self._aliased += node.size
            if self._aliased > ALIASED_MAX:
                raise self._fatal(spot, f"aliases add more than {ALIASED_MAX:,} values; use fewer of them")
            self._count(node.size, spot)
            self._written_aliases.append(Reference(spot[0], event.anchor or "", node))
            return node
        tag = getattr(event, "tag", None)
        if tag not in (None, "!") and tag not in self._tags:
            raise self._fatal(spot, f"the tag {shown(tag.replace(_TAG_PREFIX, '!!'))} is not supported; remove it")
        self._count(1, spot)
        if event.anchor is not None:
            self._anchors[event.anchor] = None
        node = self._value(event, spot, depth)
        if event.anchor is not None:
            self._anchors[event.anchor] = node
            self._written_anchors.append(Reference(spot[0], event.anchor, node))
        return node

    def _value(self, event: yaml.Event, spot: Spot, depth: int) -> Node:
        if isinstance(event, yaml.ScalarEvent):
            text = yaml12.restored(event.value, escapes=event.style == '"')
            if event.style in _BLOCKS:
                return Scalar(*spot, text, plain=False, block=True)
            return Scalar(*spot, text, plain=not event.style and event.tag is None)
        if isinstance(event, yaml.SequenceStartEvent):
            return self._sequence(spot, depth)
        return self._mapping(spot, depth)

    def _count(self, nodes: int, spot: Spot) -> None:
        self._nodes += nodes
        if self._nodes > NODES_MAX:
            raise self._fatal(
                spot, f"more than {NODES_MAX:,} values, aliases expanded; split the configuration, or use fewer"
            )

    def _alias(self, anchor: str, spot: Spot) -> Node:
        if anchor not in self._anchors:
            raise self._fatal(
                spot,
                f"{shown('*' + anchor)} is a YAML alias and nothing is anchored as &{anchor}; "
                f'to mean the text, quote it: "*{anchor}"',
            )
        node = self._anchors[anchor]
        if node is None:
            raise self._fatal(spot, f"{shown('*' + anchor)} is inside the value that it names")
        return node

    def _sequence(self, spot: Spot, depth: int) -> Sequence:
        node = Sequence(*spot)
        while not isinstance(event := next(self._events), yaml.SequenceEndEvent):
            self._path.append(len(node.items))
            item = self._node(event, depth + 1)
            self._path.pop()
            node.items.append(item)
            node.size += item.size
        return node

    def _mapping(self, spot: Spot, depth: int) -> Mapping:
        node = Mapping(*spot)
        reset = []
        while not isinstance(event := next(self._events), yaml.MappingEndEvent):
            key = self._node(event, depth + 1)
            if not isinstance(key, Scalar):
                raise self._fatal(
                    (key.line, key.column),
                    "a key must be text; put a value that starts with { or [ in quotes, and fill in the {{ }} of a "
                    "template first",
                )
            self._path.append(key.text)
            start = next(self._events)
            value = self._node(start, depth + 1)
            if getattr(start, "tag", None) == _RESET:
                reset.append(key.text)
            if isinstance(value, Scalar) and value.plain and not value.text and value.line > key.line:
                # The value is missing. libyaml would place the empty value on a later line, so use the position of the
                # key.
                value.line, value.column = key.line, key.column
            node.size += key.size + value.size
            self._enter(node, key, value)
            self._path.pop()
        if _MERGE in node.entries and node.entries[_MERGE][0].plain:
            self._merge(node)
        for name in reset:
            node.entries.pop(name, None)
        return node

    def _merge(self, node: Mapping) -> None:
        """Replace the merge key by the entries of its mappings. Own keys win, and then those of earlier mappings."""
        key, value = node.entries.pop(_MERGE)
        merged: Entries = {}
        for source in value.items if isinstance(value, Sequence) else [value]:
            if not isinstance(source, Mapping):
                self._problem(key, "<< merges only mappings; write <<: *name, or <<: [*first, *second]")
                continue
            for name, entry in source.entries.items():
                if name not in node.entries:
                    merged.setdefault(name, entry)
        node.entries = merged | node.entries

    def _enter(self, node: Mapping, key: Scalar, value: Node) -> None:
        if key.text in node.entries:
            first = node.entries[key.text][0]
            remedy = "merge both in one list, as in <<: [*a, *b]" if key.text == "<<" else "remove one of the two"
            self._problem(key, f"the key {shown(key.text)} occurs twice, here and in line {first.line}; {remedy}")
        else:
            node.entries[key.text] = (key, value)

    def _problem(self, key: Scalar, message: str) -> None:
        if len(self._problems) < PROBLEMS_MAX:
            self._problems.append(Problem(self._name, key.line, key.column, path_text(self._path), message))


def compose(data: bytes, name: str, *, compose_tags: bool = False) -> Document:
    """Parse a file, whose name in messages is `name`. Raises ConfigError if there is no valid tree. O(bytes).

    `compose_tags` allows the tags of Docker Compose: `!reset` removes its key, and `!override` has no effect.
    """
    return compose_text(text_of(data, name), name, compose_tags=compose_tags)


def text_of(data: bytes, name: str) -> str:
    """The first step of `compose`. Raises ConfigError."""
    if len(data) > BYTES_MAX:
        raise _unreadable(name, (1, 1), f"has {len(data):,} bytes; a configuration has at most {BYTES_MAX:,}")
    if not yaml.__with_libyaml__:
        raise _unreadable(name, (1, 1), _NO_LIBYAML)
    other = other_format(data)
    if other:
        raise _unreadable(name, (1, 1), other)
    try:
        return decoded(data)
    except EncodingError as error:
        raise _unreadable(name, (error.line, error.column), str(error)) from error


def compose_text(text: str, name: str, *, compose_tags: bool = False) -> Document:
    """The second step of `compose`. Raises ConfigError."""
    try:
        return _composed(text, name, _CORE_TAGS | _COMPOSE_TAGS if compose_tags else _CORE_TAGS)
    except yaml.MarkedYAMLError as error:
        pasted = before_each_line(text)
        raise _unreadable(name, *(((1, 1), pasted) if pasted else syntax_problem(text, error))) from error
    except yaml.reader.ReaderError as error:
        raise _unreadable(name, *character_problem(text, error)) from error


def _composed(text: str, name: str, tags: frozenset[str]) -> Document:
    """Parse `text`. Raises yaml.YAMLError for invalid YAML, and ConfigError."""
    try:
        ready = yaml12.marked(text)
    except ValueError as error:
        raise _unreadable(name, (1, 1), str(error)) from error
    try:
        return _Composer(ready, name, tags).document()
    except yaml.MarkedYAMLError:
        again = yaml12.with_marked_indicators(ready)
        if again == ready:
            raise
        document = _Composer(again, name, tags).document()
        document.has_marked_indicators = True
        return document


def _unreadable(name: str, spot: Spot, message: str) -> ConfigError:
    return ConfigError([Problem(name, *spot, WHOLE_FILE, message)])
