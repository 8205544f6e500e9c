"""The schema of routes from the labels of containers."""

import re
from typing import Annotated, Final

from balancer.config.schema import addresses
from balancer.config.schema.base import Base, key
from balancer.config.schema.fields import Boolean, Name, Reference, Text, choice, of
from balancer.config.schema.scalars import shown

_URL: Final = re.compile(r"https?://(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+)(:[0-9]{1,5})?/?", re.ASCII)
_MIDDLEWARE: Final = re.compile(r"traefik\.http\.middlewares\.[^./:@\s]+\.\S+", re.ASCII | re.IGNORECASE)


def api_address(text: str) -> str:
    """Return the address of the API as a URL or `unix:/path`. Docker's forms unix:// and tcp:// are accepted."""
    if text.startswith("unix:"):
        return "unix:" + addresses.unix_path("/" + text.removeprefix("unix:").lstrip("/"))
    url = re.sub(r"^tcp://", "http://", text)
    if text.startswith("ssh://"):
        raise ValueError(f"{shown(text)}: ssh is not possible; forward the socket by `ssh -L`, and write unix:/PATH")
    if not _URL.fullmatch(url):
        raise ValueError(f"{shown(text)} is not an address; write unix:/var/run/docker.sock or tcp://HOST:2375")
    return url.rstrip("/")


def _api(text: str) -> str:
    api_address(text)
    return text


def _default_host(text: str) -> str:
    if "{{" in text:
        raise ValueError(f"{shown(text)} is a template of Traefik; write {{name}}, such as {{name}}.example.com")
    addresses.host_pattern(text.replace("{name}", "name"))
    return text


def _middleware_label(text: str) -> str:
    if not _MIDDLEWARE.fullmatch(text):
        raise ValueError(f"{shown(text)} defines no middleware; write traefik.http.middlewares.NAME.OPTION")
    return text


class Containers(Base):
    """Routes and pools from the labels of containers. The labels are those of Traefik."""

    api: Annotated[str, of("unix:/path or tcp://host:port", _api)] = key(
        "unix:/var/run/docker.sock",
        description="Address of the Docker API, or of Podman's. The balancer only reads from it. "
        "unix:/var/run/docker.sock: Docker's usual socket.",
    )
    expose_all: Boolean = key(
        False,
        description="Whether containers without the label traefik.enable=true get routes, too. false: a new container "
        "should not be public by accident.",
    )
    before: Reference | None = key(
        None,
        description="Name of the route before which the routes of containers come. Unset: after all others, so that "
        "labels cannot replace routes of this file.",
    )
    entry_points: dict[Name, Reference] = key(
        dict,
        description="The names of entry points in labels, with the listeners that they mean. Empty: each "
        "listener without `routes` is an entry point with its own name.",
    )
    default_host: Annotated[str, of("host with {name}", _default_host)] = key(
        "{name}",
        description="Host for containers whose labels have no rule, such as {name}.example.com. {name} is SERVICE-"
        "PROJECT for containers of Compose, and otherwise the name of the container. {name}: as in Traefik.",
    )
    defaults: Annotated[str, choice("balancer", "traefik")] = key(
        "balancer",
        description="Whose defaults the pools of containers have. With traefik, responses and tunnels have no time "
        "limits, and only requests that were not sent are repeated. balancer: a hung container is noticed.",
    )
    file_labels: dict[Annotated[str, of("label", _middleware_label)], Text] = key(
        dict,
        description="Middlewares that labels name with @file, such as auth@file. They are written as labels: "
        "traefik.http.middlewares.auth.basicauth.users. Empty: none.",
    )
    network: Text | None = key(
        None,
        description="Network through which containers are reached, if they have several. The label "
        "traefik.docker.network replaces this setting. Unset: the first one by name.",
    )
    published_ports: Boolean = key(
        False,
        description="Reach containers by their published ports on the machine, for a balancer that is not in their "
        "network. false: most balancers reach that network.",
    )
    host: Annotated[str, of("host or IP address", addresses.server_name)] | None = key(
        None,
        description="Address of the machine, for published ports and for containers that use its network. Unset: the "
        "host in `api`, or 127.0.0.1 for a Unix socket.",
    )
