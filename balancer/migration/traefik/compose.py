"""Reads Traefik's own settings from a Compose file: flags in `command`, variables in `environment`, or a mounted file.

The result has the same form as the content of traefik.yml. The balancer itself reads the labels of containers, so the
import does not convert them.
"""

import os
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct, field

from balancer.config.reading.yaml_nodes import Mapping, Node, Scalar, Sequence
from balancer.migration.source_files import SourceFiles
from balancer.migration.variables import Environment, stand_in

STREAM: Final = re.compile(r"(?i)traefik\.(?:tcp|udp)\.")
"""The beginning of labels for TCP and UDP."""
_IMAGE: Final = re.compile(r"(?:.*[/{:-])?traefik(?:[}:@].*)?")  # also `${IMAGE:-traefik}:${VERSION}`
_FLAG: Final = re.compile(r"^(--?|TRAEFIK_)([A-Za-z][^=\s]*)(?:(?:=|\n(?!-))(.*))?$", re.MULTILINE)
"""An option in a command or in an environment variable. In a command, its value may also be the next word."""
_VARIABLE: Final = re.compile(r"\$(?:(\$)|(\w+)|\{(\w+)(?::?([-?+])([^}]*))?\})", re.ASCII)
_SET: Final = re.compile(r"^(?:export )?(\w+)[ \t]*=[ \t]*['\"]?(.*?)['\"]?[ \t]*$", re.MULTILINE)
_USUAL: Final = tuple(
    f"{folder}/traefik.{ending}" for folder in ("/etc/traefik", "") for ending in ("yml", "yaml", "toml")
)
_CONFIG_FILE: Final = "configfile"
_LISTS: Final = ("middlewares", "trustedips", "sans", "resolvers", "rootcas")  # a repeated flag adds to these
_SAMPLES: Final = {
    "sourcerange|excludedips": "192.0.2.1",
    "port|average|burst|amount|priority|attempts|seconds|bytes|maxage": "1",
    "period|interval|timeout": "1s",
    r"\.enable|\.tls|permanent|passhostheader": "true",
    "scheme": "https",
    r"prefix(?:es)?|\.path": "/example",
}
"""Maps the endings of labels to valid values."""

type Option = tuple[tuple[str, ...], tuple[int, ...], str]
"""An option of a file: the steps of its name, the line of each step, and the value as text."""


class Service(Struct):
    """The service in a Compose file that runs Traefik. If there is none, all parts are empty.

    `settings` has the options in the form of traefik.yml. `files` has the paths at which Traefik searches for
    traefik.yml. `volumes` maps paths inside the container to paths on the machine. `labels` has the labels of all
    services. `fill` replaces the variables in a text. `variables` is the environment of the service; a value is "" if
    it depends on a variable of the machine. `ports` has the published ports in Compose's short form, and is None if
    Traefik uses the network of the machine. `unread` names what else could change the settings.
    """

    name: str = ""
    settings: list[Option] = field(default_factory=list)
    files: list[str] = field(default_factory=list)
    volumes: dict[str, str] = field(default_factory=dict)
    labels: dict[str, dict[str, Scalar]] = field(default_factory=dict)
    fill: Callable[[str], str] = str
    variables: dict[str, str] = field(default_factory=dict)
    ports: list[str] | None = None
    unread: list[str] = field(default_factory=list)

    @property
    def streams(self) -> Iterator[Option]:
        for label, value in (each for labels in self.labels.values() for each in labels.items()):
            if STREAM.match(label):
                steps = tuple(label.split(".")[1:])
                yield steps, (value.line,) * len(steps), value.text

    def middleware(self, name: str) -> Iterator[Option]:
        """Yield the options that labels give to the middleware `name`."""
        for label, value in (each for labels in self.labels.values() for each in labels.items()):
            if label.startswith(f"traefik.http.middlewares.{name}."):
                steps = tuple(label.split(".")[1:])
                yield steps, (value.line,) * len(steps), self.fill(value.text)

    def outside(self, path: str) -> str:
        """Return the path on the machine for a path inside the container."""
        if self.name and (rooted := os.path.normpath(f"/{path}")).startswith(tuple(self.volumes)):
            path = path if os.path.isabs(path) else rooted  # the working directory of Traefik's image is /
        mounted = max((each for each in self.volumes if f"{path}/".startswith(f"{each}/")), key=len, default="")
        return self.volumes[mounted] + path[len(mounted) :] if mounted else path


def traefik_service(root: Node | None, source: SourceFiles, environment: Environment) -> Service:
    """Return the service that runs Traefik. Empty if there is none, or if the file is no Compose file."""
    services = _child(root, "services")
    nodes = {name: node for name, (_, node) in services.entries.items()} if isinstance(services, Mapping) else {}
    found = [name for name, node in nodes.items() if _IMAGE.fullmatch(_text(node, "image"))]
    found = found or [name for name, node in nodes.items() if _is_own_build(name, node)]
    if not found:
        return Service()
    service, known = nodes[found[0]], _known_values(source, environment)
    labels = {name: dict(_labels(each, known)) for name, each in nodes.items()}
    fill = _filler(known, environment)
    made = _service(found[0], service, labels, fill)
    made.volumes |= _configs(_child(service, "configs"), _child(root, "configs"), fill)
    for path in made.volumes.values():
        source.mount(path)
    # The import only names these files, so it needs no permission to read them.
    secrets = _configs(_child(service, "secrets"), _child(root, "secrets"), fill)
    made.volumes |= {_secret_path(target): path for target, path in secrets.items()}
    variables = _pairs(_child(service, "environment"))
    made.variables = {variable: "" if "$" in value.text else value.text for variable, value in variables}
    mode = fill(_text(service, "network_mode"))
    owner = nodes.get(mode.removeprefix("service:"), service)
    made.ports = None if mode == "host" else [_filled(text, known) for text in _ports(owner)]
    keys = ["extends", *["env_file"] * any(name.startswith("TRAEFIK_ENTRYPOINTS") for name in made.variables)]
    made.unread = [f"`{key}`" for key in keys if _child(service, key) is not None]
    made.unread += [name for name in made.variables if name.startswith("LEGO_")]
    made.unread += [f"the service {name}" for name in found[1:]]
    made.unread += map(source.name, source.included("*compose.override.y*ml"))
    return made


def _is_own_build(name: str, service: Node) -> bool:
    return name == "traefik" or any(
        word.text.lower().startswith("--entrypoints.") for word in _words(_child(service, "command"))
    )


def _ports(service: Node) -> Iterator[str]:
    ports = _child(service, "ports")
    for item in ports.items if isinstance(ports, Sequence) else ():
        host, outer, inner, protocol = (_text(item, key) for key in ("host_ip", "published", "target", "protocol"))
        yield item.text if isinstance(item, Scalar) else f"{host}:{outer}:{inner}/{protocol or 'tcp'}"


def _secret_path(target: str) -> str:
    return target if target.count("/") > 1 else f"/run/secrets/{target.lstrip('/')}"


def _known_values(source: SourceFiles, environment: Environment) -> Callable[[str], str]:
    """Return a function that gives the value of a variable, or "". As in Compose, the environment wins over `.env`."""
    path = os.path.join(source.folder, ".env")
    written = dict(_SET.findall(source.read(path))) if os.path.isfile(path) else {}
    return lambda name: environment.value(name) or written.get(name, "")


def _filler(known: Callable[[str], str], environment: Environment) -> Callable[[str], str]:
    """Return a function that replaces variables as Compose does."""

    def value(found: re.Match[str]) -> str:
        dollar, bare, name, sign, default = found.groups()
        name, usual = bare or name, default if sign == "-" else ""
        if sign == "+":
            return default * bool(known(name))
        if dollar:
            return "$"
        if known(name):
            environment.copied.add(name)
        return known(name) or usual or environment.guess(name, stand_in(name))

    return partial(_VARIABLE.sub, value)


def _filled(text: str, known: Callable[[str], str]) -> str:
    """Return `text` with the values of its variables. Variables that are not set remain."""

    def value(found: re.Match[str]) -> str:
        dollar, bare, name, sign, default = found.groups()
        text = "" if dollar else known(bare or name)
        if sign == "+":
            return default if text else ""
        return text.replace("$", "$$") or (default if sign == "-" else found[0])

    return _VARIABLE.sub(value, text)


def _labels(service: Node, known: Callable[[str], str]) -> Iterator[tuple[str, Scalar]]:
    for label, each in _pairs(_child(service, "labels")):
        yield _filled(label, known), Scalar(line=each.line, column=1, text=_filled(each.text, known))


def example(label: str, text: str) -> str:
    """Return the label value `text`, with a value that suits the label for each variable that is not set."""
    if label.lower().endswith("basicauth.users") and any(not found[1] for found in _VARIABLE.finditer(text)):
        return "user:{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA="
    sample = next((sample for ending, sample in _SAMPLES.items() if re.search(f"(?i)(?:{ending})$", label)), "example")
    if label.lower().endswith((".address", ".url")) and "://" not in text:
        sample = "http://example"
    text = re.sub(r"(?<=\w:)\$\{?\w*PORT\b\}?", "8080", text)
    return _VARIABLE.sub(lambda found: "$" if found[1] else sample, text)


def _service(name: str, node: Node, labels: dict[str, dict[str, Scalar]], fill: Callable[[str], str]) -> Service:
    words = [*_words(_child(node, "entrypoint")), *_words(_child(node, "command"))]
    pairs = _pairs(_child(node, "environment"))
    variables = [Scalar(line=value.line, column=1, text=f"{variable}={value.text}") for variable, value in pairs]
    # Traefik uses either the command or the variables, but not both.
    options = _options(words, fill) or _options(variables, fill)
    places = [text for steps, _, text in options if steps[0].lower() == _CONFIG_FILE]
    settings = [option for option in options if option[0][0].lower() != _CONFIG_FILE]
    volumes: dict[str, str] = {}
    mounts = _child(node, "volumes")
    for item in mounts.items if isinstance(mounts, Sequence) else ():
        # In the long form, a volume has its two paths as `source` and `target`.
        ends = {key: value.text for key, value in _pairs(item)}
        text = item.text if isinstance(item, Scalar) else f"{ends.get('source')}:{ends.get('target')}"
        outside, _, inside = fill(text).partition(":")
        volumes |= {inside.partition(":")[0].rstrip("/"): outside} if inside else {}
    return Service(name, settings, places or list(_USUAL), volumes, labels, fill)


def _configs(used: Node | None, defined: Node | None, fill: Callable[[str], str]) -> dict[str, str]:
    """Return the files that a service gets as `configs`, in the form of `Service.volumes`."""
    made = {}
    for item in used.items if isinstance(used, Sequence) else ():
        ends = {key: value.text for key, value in _pairs(item)} if isinstance(item, Mapping) else {}
        name = item.text if isinstance(item, Scalar) else ends.get("source", "")
        if isinstance(file := _child(_child(defined, name), "file"), Scalar):
            made[ends.get("target", f"/{name}")] = fill(file.text)
    return made


def _options(words: list[Scalar], fill: Callable[[str], str]) -> list[Option]:
    """Return the options in `words`, which are a command or variables. An option without a value means true."""
    text = "\n".join(" ".join(fill(word.text).splitlines()) for word in words)
    made: list[Option] = []
    for found in _FLAG.finditer(text):
        line, name = words[text.count("\n", 0, found.start())].line, found[2]
        if not found[1].startswith("-"):
            name = re.sub(r"_(\d+)(?=_|$)", r"[\1]", name).replace("_", ".").lower()
        steps = tuple(name.split("."))
        value = "true" if found[3] is None else found[3]
        if steps[-1].lower() in _LISTS:
            value = ",".join([*[old for other, _, old in made if ".".join(other).lower() == name.lower()][-1:], value])
        made.append((steps, (line,) * len(steps), value))
    return made


def _child(node: Node | None, name: str) -> Node | None:
    return node.entries.get(name, (None, None))[1] if isinstance(node, Mapping) else None


def _text(node: Node, name: str) -> str:
    return child.text if isinstance(child := _child(node, name), Scalar) else ""


def _words(node: Node | None) -> list[Scalar]:
    """Return the words of a command, which is a list or a line for a shell."""
    if isinstance(node, Scalar):
        with suppress(ValueError):  # the line has a quote that is never closed
            return [Scalar(line=node.line, column=1, text=word) for word in shlex.split(node.text)]
    return [item for item in node.items if isinstance(item, Scalar)] if isinstance(node, Sequence) else []


def _pairs(node: Node | None) -> Iterator[tuple[str, Scalar]]:
    """Yield names with their values, from a mapping or from a list of NAME=VALUE."""
    if isinstance(node, Mapping):
        yield from ((name, value) for name, (_, value) in node.entries.items() if isinstance(value, Scalar))
    for word in _words(node):
        name, _, text = word.text.partition("=")
        yield name, Scalar(line=word.line, column=1, text=text)
