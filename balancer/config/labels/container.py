"""A container, with the properties that determine its routes and its backend."""

from typing import Final, Literal

import msgspec

type State = Literal["running", "starting", "unhealthy", "stopping", "paused", "ended"]
"""`running` includes `healthy`. `starting` means that the health check of the container has not succeeded yet."""

ENDING: Final = ("stopping", "ended")


class Container(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A container. `created` and `started` are times, as texts that sort in the order of time.

    `networks` maps each network to the address of the container there. `published` maps a port of the container to the
    address and port of the machine. `on_host` means that the container uses the network of the machine.
    """

    id: str
    name: str
    labels: dict[str, str] = {}
    state: State = "running"
    created: str = ""
    started: str = ""
    networks: dict[str, str] = {}
    ports: tuple[int, ...] = ()
    published: dict[int, tuple[str, int]] = {}
    on_host: bool = False
    stop_signal: str = ""
