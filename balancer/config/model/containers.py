"""Routes from the labels of containers, as plain structures."""

from typing import Final, Literal

from balancer.config.model.base import Struct

SUFFIX: Final = "@docker"
"""The names of all routes and pools from containers end with this suffix, as in Traefik. Names in the file cannot end
with it.
"""


class Containers(Struct, frozen=True, kw_only=True):
    """Where to find the containers, and at which position to insert their routes.

    `api` is an address for the small HTTP client: `unix:/path` or a URL. `entry_points` maps the names in labels to
    listeners. `file_labels` define the middlewares that labels name with @file. `host` is the address of the machine.
    The balancer connects to `host` to reach published ports, and containers that use the host network.
    """

    api: str = "unix:/var/run/docker.sock"
    expose_all: bool = False
    before: str | None = None
    entry_points: dict[str, str] = {}
    default_host: str = "{name}"
    defaults: Literal["balancer", "traefik"] = "balancer"
    file_labels: dict[str, str] = {}
    network: str | None = None
    published_ports: bool = False
    host: str = "127.0.0.1"
