"""Included files. Each file may have hosts, listeners, routes and pools for some sites. This module merges these
sections into the tree of the main file.

This module reads no files; the caller does. Each node keeps its position, and `Document.origins` has the file of each
part of the tree. So problems show the right file, line and path.
"""

from collections.abc import Iterator
from collections.abc import Mapping as Environ

from balancer.config.hints.nginx_haproxy_hints import key_here
from balancer.config.model.config import NAME, NAME_RULE, SCHEME
from balancer.config.reading.files import BYTES_MAX, FILES_MAX, Found, Reader, UnreadableError
from balancer.config.reading.misindented_sections import correct_indentation
from balancer.config.reading.name_forms import unify_names
from balancer.config.reading.shared_parts import shared_name
from balancer.config.reading.shorthands import child, drop_extensions
from balancer.config.reading.source import Path
from balancer.config.reading.spellings import respell
from balancer.config.reading.yaml_nodes import (
    NODES_MAX,
    WHOLE_FILE,
    Compose,
    Document,
    EmptyFileError,
    Mapping,
    Node,
    Origin,
    Scalar,
    Sequence,
    compose,
    path_text,
)
from balancer.config.schema.file import File
from balancer.config.schema.scalars import shown, substitute
from balancer.config.schema.suggestions import did_you_mean, is_typo
from balancer.errors import ConfigError, Problem

SECTIONS = ("hosts", "conditions", "maps", "rate_limits", "listeners", "routes", "pools")
_TRAFFIC = (*SECTIONS, "containers")
_KINDS = {
    "hosts": "host",
    "conditions": "condition",
    "maps": "lookup table",
    "rate_limits": "rate limit",
    "listeners": "listener",
    "pools": "pool",
}
_NO_VERSION = (
    "no version of {} is saved on this machine, so no listener, route or pool is used or checked until the cluster "
    "has one; store it with `balancer config push FILE`, or check it with `balancer check --shared FILE`"
)


def include(document: Document, name: str, environ: Environ[str, str], read: Reader, compose: Compose) -> None:
    """Read the files that match the patterns in `include`, and merge them into `document`, which is the main file.
    `name` is the name of the main file.

    `read` returns the files that match a pattern, sorted. Raises ConfigError if one of these files is not valid YAML.
    """
    root = document.root
    if not isinstance(root, Mapping) or "include" not in root.entries:
        return
    place = root.entries["include"][1]
    files: list[Found] = []
    has_version: dict[str, bool] = {}  # by the pattern of each shared configuration
    for path, node in _patterns(place):
        try:
            pattern = substitute(node.text, environ)
            found = [] if pattern in has_version else read(pattern)
        except ValueError:
            continue  # another check reports the missing variable
        except UnreadableError as error:
            document.problems.append(_problem(name, node, path, str(error)))
            continue
        if (shared := shared_name(pattern)) is not None:
            has_version.setdefault(pattern, bool(found))
            if message := _unusable(shared, root):
                document.problems.append(_problem(name, node, path, message))
            elif not has_version[pattern]:
                document.problems.append(_problem(name, node, path, _NO_VERSION.format(pattern), warning=True))
        elif not found:
            message = f"{shown(node.text)} matches no file"
            document.problems.append(_problem(name, node, path, message, warning=True))
        files += found
    if not all(has_version.values()):
        # The missing part may have the access rules for the rest. So nothing is served without it.
        drop_traffic(document)
        return
    _bounded(files, name, place)
    parts = _composed(files, root.size, name, place, compose)
    _Merger(document, name).merge(parts)
    with_settings = set(document.files)
    document.blank = tuple(path for path, data in files if path not in with_settings and b"#" not in data)


def normalise(document: Document, name: str) -> None:
    """Bring the tree of one file into the form of the schema."""
    drop_extensions(document)
    correct_indentation(document, name)
    respell(document, name)
    unify_names(document, name)


def drop_traffic(document: Document) -> None:
    if isinstance(document.root, Mapping):
        for section in _TRAFFIC:
            document.root.entries.pop(section, None)
    document.awaits_shared = True


def form_problems(data: bytes, name: str) -> list[Problem]:
    """Return the errors that `data` has as an included file, whichever file includes it."""
    main = compose(b"include: []", "the file of each machine")
    try:
        parts = _composed([(name, data)], 0, name, main.root, compose)
    except ConfigError as error:
        return error.problems
    if not parts:
        return [Problem(name, 1, 1, WHOLE_FILE, f"has no settings; write {', '.join(SECTIONS)} here")]
    _Merger(main, "the file of each machine").merge(parts)
    return [problem for problem in main.problems if not problem.warning]


def _unusable(shared: str, root: Mapping) -> str:
    """Return why the main file `root` cannot include the shared configuration of this name, or ""."""
    if not NAME.fullmatch(shared):
        return f"{shown(shared)} is no name of a shared configuration; {NAME_RULE}"
    if "coordination" not in root.entries:
        return "a shared configuration is stored in the cluster; add `coordination` to this file"
    if not _has_cluster_token(root) and child(child(root, "admin"), "token_file") is None:
        return (
            "a shared configuration is signed; add `admin.token_file`, with the same token at all balancers, or give "
            "the cluster a `token_file`"
        )
    return ""


def _has_cluster_token(root: Node) -> bool:
    coordination = child(root, "coordination")
    return any(child(child(coordination, kind), "token_file") is not None for kind in ("embedded", "etcd"))


def _patterns(node: Node) -> Iterator[tuple[Path, Scalar]]:
    """Yield the patterns with their places. The schema reports invalid patterns, so they are left out."""
    places: list[tuple[Path, Node]] = [(("include",), node)]
    if isinstance(node, Sequence):
        places = [(("include", index), item) for index, item in enumerate(node.items)]
    return ((path, item) for path, item in places if isinstance(item, Scalar) and item.text)


def _problem(name: str, node: Node, path: Path, message: str, *, warning: bool = False) -> Problem:
    return Problem(name, node.line, node.column, path_text(path), message, warning)


def _bounded(files: list[Found], name: str, node: Node) -> None:
    size = sum(len(data) for _, data in files)
    if len(files) > FILES_MAX:
        raise ConfigError(
            [_problem(name, node, ("include",), f"matches more than {FILES_MAX:,} files; join some of them")]
        )
    if size > BYTES_MAX:
        message = f"the files have {size:,} bytes together; a configuration has at most {BYTES_MAX:,}"
        raise ConfigError([_problem(name, node, ("include",), message)])


def _composed(files: list[Found], nodes: int, main: str, place: Node, compose: Compose) -> list[tuple[str, Document]]:
    """Parse the files. Raises ConfigError with the problems of all files if at least one file cannot be parsed."""
    parts: list[tuple[str, Document]] = []
    problems: list[Problem] = []
    for name, data in files:
        try:
            part = compose(data, name)
        except EmptyFileError:
            continue  # the file is empty, or all its lines are commented out
        except ConfigError as error:
            problems += error.problems
            continue
        nodes += part.root.size
        if nodes > NODES_MAX:
            raise ConfigError(
                [_problem(main, place, ("include",), f"leads to more than {NODES_MAX:,} values in all files")]
            )
        if not part.is_omitted:
            normalise(part, name)
        parts.append((name, part))
    if problems:
        raise ConfigError(problems)
    return parts


class _Merger:
    """Merges the sections of all files. Listeners and pools become one mapping each, and routes become one list."""

    def __init__(self, document: Document, name: str) -> None:
        assert isinstance(document.root, Mapping)
        self._document = document
        self._main = name
        self._entries = document.root.entries
        self._copied: set[str] = set()

    def merge(self, parts: list[tuple[str, Document]]) -> None:
        """Add the files in the order of `parts`. The order of the keys in the main file matters: if `include` is above
        `routes`, the routes of the included files come before those of the main file. Otherwise they come after them.
        """
        self._document.files = (self._main, *(name for name, _ in parts))
        order = list(self._entries)
        first = "routes" in order and order.index("include") < order.index("routes")
        routes: list[tuple[Node, Origin]] = []
        for name, part in parts:
            self._document.problems += part.problems
            self._document.incomplete |= part.incomplete
            for section, key, node in self._sections(name, part.root):
                if isinstance(node, Sequence):
                    routes += [(item, Origin(name, ("routes", index))) for index, item in enumerate(node.items)]
                    self._begin(section, key, Sequence(node.line, node.column), name)
                elif isinstance(node, Mapping):
                    self._begin(section, key, Mapping(node.line, node.column), name)
                    self._join(section, node, name)
        self._add_routes(routes, first=first)

    def _sections(self, name: str, root: Node) -> Iterator[tuple[str, Scalar, Node]]:
        problems = self._document.problems
        if not isinstance(root, Mapping):
            if not isinstance(root, Scalar) or root.text or not root.plain:
                problems.append(_problem(name, root, (), f"is no mapping; write {', '.join(SECTIONS)} here"))
            return
        for section, (key, node) in root.entries.items():
            right = Sequence if section == "routes" else Mapping
            if section == "notify":
                self._add_notify(key, node, name)
            elif section not in SECTIONS:
                problems.append(_problem(name, key, (section,), self._misplaced(section)))
            elif not isinstance(node, right):
                form = "a list of routes" if section == "routes" else "a mapping of names"
                problems.append(_problem(name, key, (section,), f"must be {form}; remove the key if it has none"))
            else:
                yield section, key, node

    def _add_notify(self, key: Scalar, node: Node, name: str) -> None:
        """The main file wins, so that one machine can differ, and machines can move to a shared one without a gap."""
        problems = self._document.problems
        url = child(node, "url") or node
        is_readable = name.startswith(SCHEME) and not _has_cluster_token(self._document.root)
        if is_readable and isinstance(url, Scalar) and "://" in url.text and "$" not in url.text:
            advice = "write a variable such as ${WEBHOOK}, or give the cluster a `token_file`, which encrypts it"
            message = f"every client of the cluster can read this URL; {advice}"
            problems.append(_problem(name, url, ("notify",), message, warning=True))
        if "notify" not in self._entries:
            self._begin("notify", key, node, name)
        elif other := self._document.origins.get(("notify",)):
            problems.append(_problem(name, key, ("notify",), f"{other.file} has notify too; remove one of the two"))
        else:
            message = f"has no effect on this machine, because {self._main} has its own notify"
            problems.append(_problem(name, key, ("notify",), message, warning=True))

    def _misplaced(self, key: str) -> str:
        if key == "include":
            return f"only the main file, {self._main}, can include others; name them there"
        if key in File.model_fields:
            return f"{key} belongs to the main file, {self._main}; an included file has {', '.join(SECTIONS)}, notify"
        elsewhere = "" if is_typo(key, SECTIONS) else key_here(key)
        return f"unknown key {shown(key)}; {elsewhere or did_you_mean(key, SECTIONS)}"

    def _begin(self, section: str, key: Scalar, empty: Node, name: str) -> None:
        """Create a missing `section`. Its position is taken from the included file, because messages need one."""
        if section not in self._entries:
            self._entries[section] = (key, empty)
            self._document.origins[(section,)] = Origin(name)

    def _join(self, section: str, node: Mapping, name: str) -> None:
        key, own = self._entries[section]
        if not isinstance(own, Mapping):
            return  # the schema reports this
        if section not in self._copied:  # an alias may use this node at another place
            self._copied.add(section)
            own = Mapping(own.line, own.column, dict(own.entries))
            self._entries[section] = (key, own)
        entries, origin = own.entries, Origin(name)
        for word, entry in node.entries.items():
            if word in entries:
                other = self._document.origins.get((section, word), Origin(self._main)).file
                there = f"line {entries[word][0].line} of {other}"
                message = f"there is a {_KINDS[section]} {shown(word)} in {there}; rename one of the two"
                self._document.problems.append(_problem(name, entry[0], (section, word), message))
            else:
                entries[word] = entry
                self._document.origins[(section, word)] = origin

    def _add_routes(self, routes: list[tuple[Node, Origin]], *, first: bool) -> None:
        if not routes:
            return
        key, own = self._entries["routes"]
        if not isinstance(own, Sequence):
            return  # the schema reports this
        kept = [(item, Origin(self._main, ("routes", index))) for index, item in enumerate(own.items)]
        joined = routes + kept if first else kept + routes
        self._entries["routes"] = (key, Sequence(own.line, own.column, [item for item, _ in joined]))
        self._document.origins.update((("routes", index), origin) for index, (_, origin) in enumerate(joined))
