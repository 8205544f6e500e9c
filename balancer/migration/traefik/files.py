"""Reads the files of Traefik: its own settings, and files with routers, services and middlewares.

The settings of each object become options. They have the same names as in labels, such as `basicauth.users`.
"""

import glob
import os
import re
import textwrap
import tomllib
from collections.abc import Iterable, Iterator
from typing import Any, Final

from msgspec import Struct, field

from balancer.config.labels.definitions import Settings, option_name
from balancer.config.reading.yaml_nodes import Mapping, Node, Scalar, Sequence, compose
from balancer.errors import ConfigError
from balancer.migration.plan import MigrationError, Place, Task
from balancer.migration.source_files import SourceFiles
from balancer.migration.traefik.compose import Option, Service, traefik_service
from balancer.migration.traefik.templates import chosen_branches
from balancer.migration.variables import Environment, stand_in
from balancer.migration.words import Word, use

FILES: Final = "*.[yt]*ml"
"""YAML and TOML."""
KINDS: Final = (
    *("http.routers", "http.services", "http.middlewares", "http.serverstransports", "tls.options", "tls.stores"),
    *("tls.certificates", "tcp.routers", "tcp.services", "udp.routers", "udp.services"),
    *("entrypoints", "certificatesresolvers"),
)
"""The places at which the files have routers and other objects."""
_VARIABLE: Final = re.compile(
    r"""\{\{-?\s* (?:(?:default\s+["`](?P<before>[^"`]*)["`]|or)\s+\()? env\s+["'`](?P<name>\w+)["'`] \)?
    (?:\s*(?:\|\s*default)?\s+["`](?P<after>[^"`]*)["`])? (?P<quoted>\s*\|\s*quote)? \s*-?\}\}""",
    re.ASCII | re.VERBOSE,
)
"""A variable in a Go template, with the usual ways to give it a default."""
_TEMPLATE: Final = re.compile(r"\{\{.*")
_UNFILLED: Final = (
    "is a template, which only Traefik can fill; the import fills only `env`, with `default` and `if`. Traefik logs "
    "the filled file with `providers.file.debugLogGeneratedTemplate: true` and `log.level: DEBUG`; import that text"
)
_OWN: Final = re.compile(r"^(?:\s*\[+)?(?i:entrypoints|providers|services)\b", re.MULTILINE)
_OF_FLAGS: Final = ("accesslog", "api", "certificatesresolvers", "entrypoints", "log", "metrics", "providers")
_SECTIONS: Final = re.compile(r"""^(?:\s*\[+|\{\s*)?["']?(?i:http|tcp|udp|tls)\b""", re.MULTILINE)


class Entry(Struct):
    """A router, service or other object. `reason` is why its part of the site must stay closed, or "".

    `fallback` is the service that replaces a failed service. `mirrors` is the `mirror` of its routes.
    `shares` has the weight of each service in a `weighted` one that becomes a `split`.
    `is_member`: another service has taken its servers.
    """

    place: Place
    settings: Settings = field(default_factory=dict)
    lines: dict[str, int] = field(default_factory=dict)
    reason: str = ""
    fallback: str = ""
    is_member: bool = False
    shares: dict[str, int] = field(default_factory=dict)
    mirrors: list[dict[str, Any]] = field(default_factory=list)


class TraefikFiles(Struct):
    """The content of all files together.

    `objects` has the routers and other objects, by their kind in KINDS and by name. `own` has all other settings.
    `missing` has the paths in Traefik's settings at which the import found no files. `service` is the service
    in a Compose file that runs Traefik. `remarks` are about parts that only Traefik or only the import reads.
    """

    own: Entry
    service: Service
    missing: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    objects: dict[str, dict[str, Entry]] = field(default_factory=lambda: {kind: {} for kind in KINDS})

    def __getitem__(self, kind: str) -> dict[str, Entry]:
        return self.objects[kind]

    def add(self, options: Iterable[Option], file: str) -> None:
        """Add the options of a file. If several files define an object, only the first definition counts."""
        for steps, lines, text in options:
            words = [step.lower().partition("[")[0] for step in steps[:2]]
            kind = next((kind for kind in (words[0], ".".join(words)) if kind in KINDS), "")
            at = kind.count(".") + (kind != "tls.certificates")  # the position of the object's name in the steps
            entry, option = self.own, steps
            if kind and len(steps) > at:
                name = f"{file}:{steps[at]}" if kind == "tls.certificates" else steps[at]
                entry = self[kind].setdefault(name, Entry(Place(file, lines[at], steps[at])))
                option = steps[at + 1 :]
            if option and entry.place.file == file and entry.settings.get(option_name(option)) != text:
                entry.settings[option_name(option)] = Word(text)
                entry.lines[option_name(option)] = lines[-1]


def read(files: SourceFiles, environment: Environment) -> TraefikFiles:
    """Read the main file, and the files that Traefik's own settings name. Raises MigrationError."""
    path, is_folder = files.main, os.path.isdir(files.main)
    tree = Mapping(line=1, column=1) if is_folder else _tree(files, path, environment)
    service = traefik_service(tree, files, environment)
    options = service.settings if service.name else _options(tree)
    mounted = [each for place in service.files for each in files.included(service.outside(place))]
    if mounted:  # Traefik ignores all other settings if this file exists
        path = mounted[0]
        options = _options(_tree(files, path, environment))
    found = TraefikFiles(Entry(Place(files.name(path), 1)), service)
    found.add(options, files.name(path))
    own = found.own.settings
    found.remarks += [Task(f"The import does not read {each}. Compare its settings.") for each in service.unread]
    if mounted and any(steps[0].lower() in _OF_FLAGS for steps, _, _ in service.settings):
        found.remarks.append(f"As in Traefik, {files.name(path)} replaces the options in the Compose file.")
    if found["entrypoints"] and found["http.routers"] and not any(key.startswith("providers.file") for key in own):
        found.remarks.append("Without `providers.file`, Traefik ignores the routers of this file. Here they answer.")
    given = [service.outside(place) for place in service.files if service.outside(place) != place]
    # The file would replace the options of the service, so it is missing even if there are options.
    is_expected = any(map(files.exists_outside, given)) or any(place in service.volumes for place in service.files)
    if not mounted and service.name and (is_expected or not (own or found["entrypoints"])):
        found.missing.append([*given, *service.files][0])
    places = [path] if is_folder else [use(own.get(f"providers.file.{key}", "")) for key in ("directory", "filename")]
    for place in map(service.outside, filter(None, places)):
        more = [each for each in _files_at(files, place) if _SECTIONS.search(textwrap.dedent(files.read(each)))]
        found.missing += [] if more else [place]
        for each in more:
            found.add(_options(_tree(files, each, environment)), files.name(each))
    found.add(service.streams, files.name(files.main))
    _add_labelled_middlewares(found, files.name(files.main))
    return found


def _add_labelled_middlewares(found: TraefikFiles, file: str) -> None:
    """Add the middlewares that files and entry points take from labels, such as auth@docker, as auth-docker."""
    known = found["http.middlewares"]
    waiting = [*found["entrypoints"].values(), *found["http.routers"].values()]
    for entry in waiting:
        for key in [key for key in entry.settings if key.endswith("middlewares")]:
            members = [_copied(name.strip(), found, file) for name in entry.settings[key].split(",")]
            entry.settings[key] = Word(",".join(members))
            used = [known.get(name.removesuffix("@file")) for name in members]
            waiting.extend(each for each in used if each is not None and each not in waiting)


def _copied(name: str, found: TraefikFiles, file: str) -> str:
    """Return the name of the copy of a middleware, or `name` if no labels of the Compose file define it."""
    bare, copy = name.removesuffix("@docker"), name.replace("@", "-")
    options = [((*steps[:2], copy, *steps[3:]), lines, text) for steps, lines, text in found.service.middleware(bare)]
    if bare == name or not options:
        return name
    if copy in found["http.middlewares"]:
        return copy if found["http.middlewares"][copy].place.file == file else name
    found.add(options, file)
    settings = found["http.middlewares"][copy].settings
    if chain := settings.get("chain.middlewares"):
        settings["chain.middlewares"] = ",".join(
            each.strip() + "@docker" * ("@" not in each) for each in chain.split(",")
        )
    found.remarks.append(f"{name} is copied from its labels, and does not follow their changes.")
    return copy


def _files_at(files: SourceFiles, place: str) -> list[str]:
    """Return the file at `place`, or the files in this folder and below it."""
    if (single := files.included(place)) or (os.path.splitext(place)[1].startswith((".y", ".toml"))):
        return single
    found = files.included(os.path.join(place, FILES))
    start = os.path.dirname(found[0]) if found else os.path.join(files.folder, place)

    def report_closed(error: OSError) -> None:
        if isinstance(error, PermissionError):
            files.included(os.path.join(glob.escape(error.filename), FILES))

    for folder, folders, names in os.walk(start, onerror=report_closed):
        folders[:] = sorted(name for name in folders if not name.startswith("."))  # Kubernetes keeps copies in these
        for name in sorted(names):
            if name.lower().endswith((".yml", ".yaml", ".toml")):
                found += files.included(glob.escape(os.path.join(folder, name)))
    return list(dict.fromkeys(map(os.path.normpath, found)))


def _options(node: Node, steps: tuple[str, ...] = (), lines: tuple[int, ...] = ()) -> Iterator[Option]:
    """Yield the options below a node. The items of a list become one text with commas."""
    if isinstance(node, Mapping) and node.entries:
        for name, (key, child) in node.entries.items():
            yield from _options(child, (*steps, name), (*lines, key.line))
    elif isinstance(node, Sequence) and any(not isinstance(item, Scalar) for item in node.items) and steps:
        for index, item in enumerate(node.items):
            yield from _options(item, (*steps[:-1], f"{steps[-1]}[{index}]"), lines)
    elif isinstance(node, Sequence) and steps:
        yield steps, lines, ",".join(item.text for item in node.items if isinstance(item, Scalar))
    elif steps:
        text = node.text if isinstance(node, Scalar) else ""
        yield steps, lines, "" if text in ("null", "~") else text


def _tree(files: SourceFiles, path: str, environment: Environment) -> Node:
    """Parse the file at `path`. If it is a Go template, its variables are replaced. Raises MigrationError."""
    name, text = files.name(path), files.read(path)

    def value(found: re.Match[str]) -> str:
        default, quote = found["before"] or found["after"] or "", '"' * bool(found["quoted"])
        if environment.value(found["name"]):
            return quote + environment.copy(found["name"], default) + quote
        return quote + (default or environment.guess(found["name"], stand_in(found["name"]))) + quote

    text = _VARIABLE.sub(value, chosen_branches(text, name, environment))
    template = _TEMPLATE.search(re.sub(r"(?m)^[ \t]*#.*", "", text))
    if template and not _OWN.search(text):  # Traefik does not fill templates in its own settings
        line = template.string.count("\n", 0, template.start()) + 1
        raise MigrationError(f"{name}:{line}: {template[0][:60]} {_UNFILLED}")
    try:
        if name.endswith(".toml"):
            return _node(tomllib.loads(text), text, [0])
        document = compose(text.encode(), name, compose_tags=True)
    except ConfigError as error:
        raise MigrationError(str(error.problems[0])) from None
    except tomllib.TOMLDecodeError as error:
        raise MigrationError(f"{name}: {error}") from None
    if document.problems:
        raise MigrationError(str(document.problems[0]))
    return document.root


def _node(value: object, text: str, position: list[int]) -> Node:
    """Convert a value of TOML into a node.

    The parser returns no line numbers, so this function searches for each key in `text`. `position` has the place of
    the previous key, at which the search continues.
    """
    if isinstance(value, dict):
        entries = {}
        for key, inner in value.items():
            found = re.compile(rf"(?<!\w){re.escape(key)}(?!\w)").search(text, position[0])
            position[0] = position[0] if found is None else found.start()
            line = text.count("\n", 0, position[0]) + 1
            entries[key] = (Scalar(line=line, column=1, text=key), _node(inner, text, position))
        return Mapping(line=1, column=1, entries=entries)
    if isinstance(value, list):
        return Sequence(line=1, column=1, items=[_node(each, text, position) for each in value])
    return Scalar(line=1, column=1, text=str(value).lower() if isinstance(value, bool) else str(value))
