"""Parses files without the text of known routes and pools.

A *chunk* is the text of one entry of `routes` or `pools`, in whole lines. Patterns only guess where chunks begin, and
the parser confirms each guess. Known chunks are replaced by a placeholder with as many lines, so all positions stay.

Invariant: apart from its `Omitted` nodes, a tree is the one that `compose` gives for the whole text.
"""

import re
from collections.abc import Iterator, Mapping, Set
from functools import cache
from hashlib import blake2b
from itertools import accumulate, groupby
from typing import Final, NamedTuple

import msgspec

from balancer.config.reading import yaml12
from balancer.config.reading import yaml_nodes as nodes
from balancer.config.reading.key_aliases import our_key
from balancer.config.reading.source import Path
from balancer.config.reading.yaml_nodes import ALIASED_MAX, NODES_MAX, Document, Node, Omitted, Reference, Scalar
from balancer.config.schema.file import File
from balancer.config.schema.pools import Pool

_COMMENT: Final = r"(?:#[ -~]*)?\r?\n"
_HEADER: Final = re.compile(
    rf"^(routes|pools):(?: +(?=#)| *(?!#)){_COMMENT}(?: *{_COMMENT})*(?=( *)[^\s#])", re.MULTILINE
)
_TOP_KEY: Final = re.compile(r"\n(?!-\s)(?=[^\s#])")
_ONLY_COMMENTS: Final = re.compile(rf"(?: *{_COMMENT})*")
_UNUSUAL: Final = re.compile(r"\r(?!\n)|\n%")  # a line break that we do not count, or a directive


class WholeLoadNeededError(Exception):
    """An excerpt cannot show what this edit means."""


class Chunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The text of a route or pool, and what the parser has found in it."""

    text: str
    size: int  # as in `Node`
    aliases: tuple[tuple[str, bytes], ...]  # for each alias, its anchor and a hash of its value


class Written(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """How a route or pool is written. Without a `chunk`, it cannot be omitted."""

    chunk: Chunk | None
    name: str
    label: str  # the key of a pool or the `name` of a route in the tree, before variables are replaced
    stem: str  # as in `Omitted`; "" if the file gives the name


class OmittedChunk(Omitted):
    text: str = ""


class _Section(NamedTuple):
    """The guessed chunks of `routes` or `pools`. `lines` has the first line of each, and the line after the last."""

    name: str
    header_line: int
    indent: str
    header: int  # this and the next two are offsets in the file
    start: int
    end: int
    texts: list[str]
    lines: list[int]
    is_last: bool  # the file ends with it


class Cutter:
    """A `Compose` that leaves out the `known` chunks, which are given by their texts.

    `chunks` has the chunk of each part that was parsed, by its file and its path there.
    """

    def __init__(self, known: Mapping[str, Written]) -> None:
        self._known = known
        self._sections: dict[str, tuple[str, list[_Section]]] = {}  # by file, with its text
        self._omitted_files: dict[str, Document] = {}  # nothing changes these, so all rounds share them
        self._wanted: Set[str] = frozenset()
        self.chunks: dict[tuple[str, Path], Chunk] = {}

    def keep(self, texts: Set[str]) -> None:
        """From now on, parse the chunks with these texts too."""
        self._wanted = texts

    def compose(self, data: bytes, name: str) -> Document:
        """Raises ConfigError and WholeLoadNeededError."""
        if name not in self._sections:
            text = nodes.text_of(data, name)
            self._sections[name] = text, list(_sections_of(text))
        text, sections = self._sections[name]
        omitted = [[each in self._known and each not in self._wanted for each in section.texts] for section in sections]
        omits_all = all(map(all, omitted))
        if omits_all and name in self._omitted_files:
            return self._omitted_files[name]
        if omits_all and _has_only(sections, text):
            document = self._omitted_files[name] = _skeleton(sections)
        else:
            document = nodes.compose_text(_shortened(text, sections, omitted), name)
        references = _References(document)
        for section, flags in zip(sections, omitted, strict=True):
            self._complete(document, name, section, flags, references)
        if document.root.size > NODES_MAX or references.aliased > ALIASED_MAX:
            raise WholeLoadNeededError
        return document

    def _complete(
        self, document: Document, file: str, section: _Section, omitted: list[bool], references: _References
    ) -> None:
        """Record the parsed chunks of `section`, and put an `Omitted` node in the place of each other chunk."""
        runs = list(_runs(omitted))
        node = _confirmed(document.root, section, [run.start for run in runs])
        if node is None:
            if any(omitted):
                raise WholeLoadNeededError
            return
        entries: list[tuple[Scalar | None, Node]] = []
        for run, (key, value) in zip(runs, _entries(node), strict=True):
            if omitted[run.start]:
                document.root.size -= _size(key, value)
                entries += [self._omitted(document, section, index, references) for index in run]
                continue
            if chunk := _chunk(document, section, run.start, (key, value), references):
                self.chunks[file, (section.name, run.start if key is None else key.text)] = chunk
            entries.append((key, value))
        if not any(omitted):
            return
        if isinstance(node, nodes.Sequence):
            node.items = [value for _, value in entries]
            return
        node.entries = {key.text: (key, value) for key, value in entries if key is not None}
        if len(node.entries) < len(entries):  # a name occurs twice
            raise WholeLoadNeededError

    def _omitted(
        self, document: Document, section: _Section, index: int, references: _References
    ) -> tuple[Scalar | None, Node]:
        written = self._known[section.texts[index]]
        chunk = written.chunk
        assert chunk is not None
        line = section.lines[index]
        if chunk.aliases:
            references.repeat(chunk, line)
        if document.has_marked_indicators and _has_indicators(chunk.text):
            raise WholeLoadNeededError
        document.root.size += chunk.size
        label = Scalar(line, 1, written.label)
        node = OmittedChunk(line, 1, {}, written.name, written.stem, chunk.text)
        if section.name == "pools":
            return label, node
        if not written.stem:
            node.entries["name"] = label, label
        return None, node


class _References:
    """The anchors and aliases of a file. `aliased` counts the nodes that come from aliases."""

    def __init__(self, document: Document) -> None:
        self._anchors: dict[str, list[Reference]] = {}
        for each in document.anchors:
            self._anchors.setdefault(each.anchor, []).append(each)
        self._anchor_lines = {each.line for each in document.anchors}
        self._aliases: dict[int, list[Reference]] = {}
        for each in document.aliases:
            self._aliases.setdefault(each.line, []).append(each)
        self._hashes: dict[int, bytes] = {}  # by the `id` of a node
        self.aliased = sum(each.node.size for each in document.aliases)

    def has_anchor(self, lines: range) -> bool:
        return bool(self._anchors) and not self._anchor_lines.isdisjoint(lines)

    def aliases(self, lines: range) -> tuple[tuple[str, bytes], ...]:
        if not self._aliases:
            return ()
        return tuple((each.anchor, self._hash(each.node)) for line in lines for each in self._aliases.get(line, ()))

    def repeat(self, chunk: Chunk, line: int) -> None:
        """Count the aliases of a chunk that is omitted at `line`. They must mean the same as before."""
        for anchor, value in chunk.aliases:
            above = [each for each in self._anchors.get(anchor, ()) if each.line < line]
            if len(above) != 1 or self._hash(above[0].node) != value:
                raise WholeLoadNeededError
            self.aliased += above[0].node.size

    def _hash(self, node: Node) -> bytes:
        if id(node) not in self._hashes:
            self._hashes[id(node)] = blake2b(ascii((node.size, _content(node))).encode(), digest_size=16).digest()
        return self._hashes[id(node)]


def _content(node: Node) -> object:
    """Return `node` without positions."""
    if isinstance(node, nodes.Mapping):
        return [(_content(key), _content(value)) for key, value in node.entries.values()], "mapping"
    if isinstance(node, nodes.Sequence):
        return list(map(_content, node.items))
    assert isinstance(node, Scalar)
    return node.text, node.plain, node.block


def _sections_of(text: str) -> Iterator[_Section]:
    if text.startswith("%") or _UNUSUAL.search(text):
        return
    for header in _HEADER.finditer(text):
        name, indent, start = header[1], header[2], header.end()
        is_list = text.startswith(("- ", "-\n", "-\r"), start + len(indent))
        if is_list != (name == "routes") or not (is_list or indent):
            continue
        following = _TOP_KEY.search(text, start)
        end = len(text) if following is None else following.end()
        *bare, last = _before_entry(indent, is_list=is_list).split(text[start:end])
        texts = [*(each + "\n" for each in bare), last]
        header_line = text.count("\n", 0, header.start()) + 1
        first_line = header_line + header[0].count("\n")
        lines = list(accumulate((each.count("\n") for each in texts), initial=first_line))
        lines[-1] += not last.endswith("\n")
        yield _Section(name, header_line, indent, header.start(), start, end, texts, lines, following is None)


@cache
def _before_entry(indent: str, *, is_list: bool) -> re.Pattern[str]:
    return re.compile(rf"\n(?={indent}-\s)" if is_list else rf"\n(?={indent}(?!-\s)[^\s#])")


def _runs(omitted: list[bool]) -> Iterator[range]:
    """Yield the indexes of the chunks for which each parsed entry stands. Neighbours share a placeholder."""
    start = 0
    for is_omitted, group in groupby(omitted):
        end = start + len(list(group))
        if is_omitted:
            yield range(start, end)
        else:
            yield from (range(index, index + 1) for index in range(start, end))
        start = end


def _shortened(text: str, sections: list[_Section], omitted: list[list[bool]]) -> str:
    pieces, offset = [], 0
    for section, flags in zip(sections, omitted, strict=True):
        pieces.append(text[offset : section.start])
        for run in _runs(flags):
            if not flags[run.start]:
                pieces.append(section.texts[run.start])
                continue
            line = section.lines[run.start]
            entry = "- omitted" if section.name == "routes" else f"omitted in line {line}: omitted"
            pieces.append(section.indent + entry + "\n" * (section.lines[run.stop] - line))
        offset = section.end
    return "".join(pieces) + text[offset:]


def _has_only(sections: list[_Section], text: str) -> bool:
    """Whether a file has nothing but its sections. It then needs no parser, which counts with a file for each site."""
    if not sections or len({section.name for section in sections}) < len(sections):
        return False
    ends = [*(section.header for section in sections[1:]), len(text)]
    has_gaps = any(section.end != end for section, end in zip(sections, ends, strict=True))
    return not has_gaps and _ONLY_COMMENTS.fullmatch(text, 0, sections[0].header) is not None


def _skeleton(sections: list[_Section]) -> Document:
    """Return what the parser makes of sections that have one placeholder each."""
    root = nodes.Mapping(sections[0].header_line, 1)
    for section in sections:
        spot = section.lines[0], len(section.indent) + 1
        placeholder = Scalar(*spot, "omitted")
        node: Node = nodes.Sequence(*spot, [placeholder], size=2)
        if section.name == "pools":
            node = nodes.Mapping(*spot, {placeholder.text: (placeholder, placeholder)}, size=3)
        root.entries[section.name] = Scalar(section.header_line, 1, section.name), node
        root.size += 1 + node.size
    return Document(root, [], is_omitted=True)


def _entries(node: nodes.Sequence | nodes.Mapping) -> list[tuple[Scalar | None, Node]]:
    return [(None, item) for item in node.items] if isinstance(node, nodes.Sequence) else list(node.entries.values())


def _size(key: Scalar | None, value: Node) -> int:
    return value.size if key is None else key.size + value.size


def _confirmed(root: Node, section: _Section, indexes: list[int]) -> nodes.Sequence | nodes.Mapping | None:
    """Return the node of `section`, if it is in block style, and has one entry in each of these chunks."""
    if not isinstance(root, nodes.Mapping) or section.name not in root.entries:
        return None
    header, node = root.entries[section.name]
    column = len(section.indent) + 1
    if (header.line, header.column, node.line, node.column) != (section.header_line, 1, section.lines[0], column):
        return None
    if not isinstance(node, nodes.Sequence | nodes.Mapping) or len(entries := _entries(node)) != len(indexes):
        return None
    for index, (key, value) in zip(indexes, entries, strict=True):
        if key is not None and (key.line, key.column) != (section.lines[index], column):
            return None
        if key is None and not section.lines[index] <= value.line < section.lines[index + 1]:
            return None
    return node


def _chunk(
    document: Document, section: _Section, index: int, entry: tuple[Scalar | None, Node], references: _References
) -> Chunk | None:
    """Return None if the text may mean something else later, or matters to other entries."""
    key, value = entry
    text = section.texts[index]
    lines = range(section.lines[index], section.lines[index + 1])
    if references.has_anchor(lines) or (document.has_marked_indicators and _has_indicators(text)):
        return None
    if index == len(section.texts) - 1 and not _ends_there(document.root, section):
        return None
    # The search for wrong indentation looks into pools with such names, and `unify_names` changes the others.
    if key is not None and (our_key(Pool, key.text) or our_key(File, key.text) or not key.text.isascii()):
        return None
    return Chunk(text, _size(key, value), references.aliases(lines))


def _has_indicators(text: str) -> bool:
    return yaml12.with_marked_indicators(text) != text


def _ends_there(root: Node, section: _Section) -> bool:
    """A text in quotes may continue at the left margin, and then only looks like the next section."""
    assert isinstance(root, nodes.Mapping)
    return section.is_last or any((key.line, key.column) == (section.lines[-1], 1) for key, _ in root.entries.values())
