"""Containers with labels, and what is made of them."""

from typing import Any

import yaml

from balancer.config.labels.checked import Checker
from balancer.config.labels.container import Container
from balancer.config.labels.extension import extended, without_leaks
from balancer.config.labels.translation import Surroundings, Translation, translate
from balancer.config.load import load
from balancer.config.model import Config, RespondAction

FILE = """
containers: {}
listeners:
  web: {bind: "127.0.0.1:80"}
routes: [{name: own, match: {path: /own}, respond: {}}]
"""


def container(name: str, *labels: str, **fields: Any) -> Container:
    """A container that is exposed, with a port and a network, and with labels as in a Compose file."""
    pairs = dict(label.split("=", 1) for label in ("traefik.enable=true", *labels))
    usual: dict[str, Any] = {"id": f"id-{name}", "ports": (80,), "networks": {"bridge": "10.0.0.1"}}
    return Container(name=name, labels=pairs, **{**usual, **fields})


class Made:
    """The result for some containers: the whole configuration, and the translation."""

    def __init__(self, *containers: Container, file: str = FILE) -> None:
        config = load(file.encode(), "f.yaml", {}).config
        self.translation: Translation = translate(containers, Surroundings.of(config), Checker())
        closed, self.leaks = without_leaks(extended(config, self.translation), self.translation)
        self.config: Config = closed
        self.routes = {route.name.removesuffix("@docker"): route for route in self.config.routes}
        self.pools = {pool.name.removesuffix("@docker"): pool for pool in self.config.pools}
        self.problems = [str(problem) for problem in self.translation.problems]

    @property
    def closed(self) -> list[str]:
        """The routes that refuse all requests."""
        return [name for name, one in self.routes.items() if one.action == RespondAction(status=403)]

    def listeners(self, route: str) -> list[str]:
        """The listeners that serve a route."""
        return [one.name for one in self.config.listeners if f"{route}@docker" in one.routes]


def with_file(**sections: Any) -> str:
    """The text of a file with other sections."""
    return yaml.safe_dump({**yaml.safe_load(FILE), **sections}, sort_keys=False)
