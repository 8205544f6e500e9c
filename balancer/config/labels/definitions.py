"""Reads which routers, services and middlewares the labels of containers define.

If several containers have different definitions for the same name, the oldest container wins until it stops. So a new
container cannot take over the router of another application. It also means that changed labels take effect only when
the old containers have stopped.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from balancer.config.labels.container import ENDING, Container
from balancer.config.labels.options import LabelError, truth
from balancer.config.labels.services import BUFFER_REQUESTS, of_all_servers
from balancer.config.model.containers import Containers
from balancer.config.schema.scalars import shown

KINDS: Final = ("routers", "services", "middlewares")
_FREE_NAMES: Final = ("customrequestheaders", "customresponseheaders", "headers")
"""In an option, these words are followed by the name of a header field. That name keeps its case.

`headers` is an exception if it is the first word of an option: there, it is the type of a middleware.
"""
_NOT_NAMED: Final = re.compile(r"[^\w]|_", re.ASCII)
_OWN_NAME: Final = re.compile(r"[/:@]")
"""These characters are reserved for names that the balancer creates, such as the pool of a login service.

So no container can replace the login service of another container.
"""
_PROJECT, _SERVICE = "com.docker.compose.project", "com.docker.compose.service"
_OLD: Final = ("frontend", "backend", "port", "protocol", "weight")
"""The first words of labels for Traefik 1."""

type Settings = dict[str, str]


class LabelProblem(msgspec.Struct, frozen=True, order=True):
    """A problem with labels. `subject` is for example `router web`, or "" for the whole container."""

    container: str
    subject: str
    text: str

    def __str__(self) -> str:
        return f"{self.container}: {self.subject}{': ' * bool(self.subject)}{self.text}"


class Definition(msgspec.Struct, frozen=True):
    """The settings of a router, service or middleware, and the container that defines it."""

    settings: Settings
    container: Container


class Labels(msgspec.Struct):
    """What one container defines, by name. `has_others` means that the container also has routers for TCP or UDP."""

    routers: dict[str, Settings] = {}
    services: dict[str, Settings] = {}
    middlewares: dict[str, Settings] = {}
    problems: list[str] = []
    has_others: bool = False


class Definitions:
    """The definitions of all containers. `members` has each service's containers and their service settings."""

    def __init__(self, containers: Iterable[Container], settings: Containers) -> None:
        self.routers: dict[str, Definition] = {}
        self.services: dict[str, Definition] = {}
        self.middlewares: dict[str, Definition] = {}
        self.members: dict[str, list[Definition]] = {}
        self.problems: list[LabelProblem] = []
        self.has_traefik_defaults = settings.defaults == "traefik"
        self._of_file = defined_by(settings.file_labels).middlewares
        # Conflicts as (container id, middleware): an older container has a different definition of this middleware.
        self._others: set[tuple[str, str]] = set()
        for container in sorted(containers, key=lambda one: (one.state in ENDING, one.created, one.name)):
            try:
                if is_exposed(container, expose_all=settings.expose_all):
                    self._add(container, settings.default_host)
            except LabelError as error:
                self.problems.append(LabelProblem(container.name, "", str(error)))

    def _add(self, container: Container, default_host: str) -> None:
        labels = labels_of(container, default_host)
        self.problems += [LabelProblem(container.name, "", text) for text in labels.problems]
        for name, settings in labels.middlewares.items():
            if not self._define("middlewares", name, settings, container):
                self._others.add((container.id, name))
        for name, settings in labels.services.items():
            if self._define("services", name, of_all_servers(settings), container):
                self.members.setdefault(name, []).append(Definition(settings, container))
        for name, settings in labels.routers.items():
            self._define("routers", name, settings, container)

    def _define(self, kind: str, name: str, settings: Settings, container: Container) -> bool:
        """Add a definition. Returns False if an older container defines the same name with other settings."""
        known: dict[str, Definition] = getattr(self, kind)
        first = known.setdefault(name, Definition(settings, container))
        if first.settings == settings:
            return True
        if container.state not in ENDING:
            text = f"the container {first.container.name} defines it differently, and has priority until it stops"
            self.problems.append(LabelProblem(container.name, f"{kind[:-1]} {name}", text))
        return False

    def middleware(self, name: str, router: Definition) -> Settings:
        """Return the settings of the middleware `name`, which `router` uses.

        Raises LabelError if there is no such middleware, or if the container of `router` defines it differently.
        """
        bare, at, source = name.partition("@")
        if source == "file":
            if bare not in self._of_file:
                raise LabelError(f"there is no middleware {shown(name)}; define it in `containers.file_labels`")
            return self._of_file[bare]
        if at and source != "docker":
            raise LabelError(f"there is no middleware {shown(name)}; define it by labels")
        found = self.middlewares.get(bare)
        if found is None:
            raise LabelError(f"there is no middleware {shown(bare)}")
        if (router.container.id, bare) in self._others:
            raise LabelError(f"the container {found.container.name} defines the middleware {shown(bare)} differently")
        return found.settings


def is_exposed(container: Container, *, expose_all: bool) -> bool:
    """Whether the container gets routes."""
    label = next((value for key, value in container.labels.items() if key.lower() == "traefik.enable"), "")
    return truth(label.strip()) if label.strip() else expose_all


def labels_of(container: Container, default_host: str) -> Labels:
    """Return what a container defines. As in Traefik, it gets a default service and router if it defines none."""
    found = defined_by(container.labels)
    if not found.has_others or found.routers or found.services or found.middlewares:
        _add_defaults(found, container, default_host)
    if BUFFER_REQUESTS in container.labels:
        for settings in found.services.values():
            settings[BUFFER_REQUESTS] = container.labels[BUFFER_REQUESTS]
    return found


def defined_by(labels: Mapping[str, str]) -> Labels:
    """Return what `labels` define, without the default router and service."""
    found = Labels()
    others: set[str] = set()
    for label, value in labels.items():
        first, *steps = label.split(".")
        if first.lower() != "traefik" or not steps:
            continue
        section = steps[0].lower()
        if section == "http" and len(steps) > 3 and steps[1].lower() in KINDS:
            if _OWN_NAME.search(steps[2]):
                raise LabelError(f"the name {shown(steps[2])} is not possible; write one without `/`, `:` and `@`")
            settings = getattr(found, steps[1].lower()).setdefault(steps[2], {})
            settings[option_name(steps[3:])] = value
        elif section == "http":
            found.problems.append(f"the label {shown(label)} is not supported")
        elif section in ("tcp", "udp", "tls", *_OLD):
            others.add(section)
    if others & {"tcp", "udp"}:
        found.problems.append(
            "routers for TCP and UDP are not read from labels; write a listener with `tcp` or `udp` in the file"
        )
    if "tls" in others:
        found.problems.append("certificates are not read from labels; write them in `tls` of a listener")
    if others & set(_OLD):
        found.problems.append("labels of Traefik 1 are not read; write traefik.http.routers.NAME.rule and so on")
    found.has_others = bool(others & {"tcp", "udp"})
    return found


def option_name(steps: Sequence[str]) -> str:
    """Return the name of an option in lower case, except for the name of a header field at its end."""
    for index, step in enumerate(steps[:-1]):
        if index and step.lower() in _FREE_NAMES:
            return ".".join([*(each.lower() for each in steps[: index + 1]), ".".join(steps[index + 1 :])])
    return ".".join(steps).lower()


def _add_defaults(labels: Labels, container: Container, default_host: str) -> None:
    name = usual_name(container)
    if not labels.services:
        labels.services[name] = {}
    if not labels.routers and len(labels.services) == 1:
        labels.routers[name] = {}
    for settings in labels.routers.values():
        if not settings.get("rule", "").strip():
            settings["rule"] = f"Host(`{default_host.replace('{name}', name)}`)"
        if not settings.get("service", "").strip() and len(labels.services) == 1:
            (settings["service"],) = labels.services


def usual_name(container: Container) -> str:
    """Return the default service name of `container`. It is used if the labels define no service."""
    project, service = container.labels.get(_PROJECT), container.labels.get(_SERVICE)
    name = f"{service}_{project}" if project and service else container.name
    return "-".join(part for part in _NOT_NAMED.split(name) if part)
