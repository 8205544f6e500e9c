"""Turns the API responses of Docker and Podman into `Container` objects. No I/O."""

import re
import signal
from typing import Final

import msgspec

from balancer.config.labels.container import Container, State

_STATES: Final[dict[str, State]] = {"running": "running", "paused": "paused", "stopping": "stopping"}
_HEALTH: Final[dict[str, State]] = {"starting": "starting", "unhealthy": "unhealthy"}
_SHARES_NETWORK: Final = "container:"
_HEALTH_IN_STATUS: Final = re.compile(r"\((healthy|unhealthy|health: starting)\)")


class Version(msgspec.Struct, frozen=True):
    """The answer to /version."""

    api: str = msgspec.field(name="ApiVersion", default="")


class Listed(msgspec.Struct, frozen=True):
    id: str = msgspec.field(name="Id")
    names: list[str] | None = msgspec.field(name="Names", default=None)
    labels: dict[str, str] | None = msgspec.field(name="Labels", default=None)
    state: str = msgspec.field(name="State", default="")
    status: str = msgspec.field(name="Status", default="")

    @property
    def summary(self) -> tuple[object, ...]:
        """A summary of the container.

        If the summary differs from the last list, the container must be inspected again.
        """
        health = _HEALTH_IN_STATUS.search(self.status)
        return self.state, health[1] if health else "", tuple(self.names or ())

    @property
    def is_alive(self) -> bool:
        return self.state in _STATES


class _Health(msgspec.Struct, frozen=True):
    status: str = msgspec.field(name="Status", default="")


class _State(msgspec.Struct, frozen=True):
    status: str = msgspec.field(name="Status", default="")
    started: str = msgspec.field(name="StartedAt", default="")
    health: _Health | None = msgspec.field(name="Health", default=None)


class _Config(msgspec.Struct, frozen=True):
    labels: dict[str, str] | None = msgspec.field(name="Labels", default=None)
    exposed: dict[str, object] | None = msgspec.field(name="ExposedPorts", default=None)
    stop_signal: str = msgspec.field(name="StopSignal", default="")


class _HostConfig(msgspec.Struct, frozen=True):
    network_mode: str = msgspec.field(name="NetworkMode", default="")


class _Binding(msgspec.Struct, frozen=True):
    host: str = msgspec.field(name="HostIp", default="")
    port: str = msgspec.field(name="HostPort", default="")


class _Network(msgspec.Struct, frozen=True):
    address: str = msgspec.field(name="IPAddress", default="")
    address_v6: str = msgspec.field(name="GlobalIPv6Address", default="")


class _NetworkSettings(msgspec.Struct, frozen=True):
    networks: dict[str, _Network | None] | None = msgspec.field(name="Networks", default=None)
    ports: dict[str, list[_Binding] | None] | None = msgspec.field(name="Ports", default=None)


class Inspected(msgspec.Struct, frozen=True):
    id: str = msgspec.field(name="Id")
    name: str = msgspec.field(name="Name")
    created: str = msgspec.field(name="Created", default="")
    state: _State = msgspec.field(name="State", default=_State())
    config: _Config = msgspec.field(name="Config", default=_Config())
    host_config: _HostConfig = msgspec.field(name="HostConfig", default=_HostConfig())
    network_settings: _NetworkSettings = msgspec.field(name="NetworkSettings", default=_NetworkSettings())

    @property
    def network_owner(self) -> str:
        """The id of another container whose network this container shares, or "" if it has its own network."""
        mode = self.host_config.network_mode
        return mode.removeprefix(_SHARES_NETWORK) if mode.startswith(_SHARES_NETWORK) else ""

    def container(self, network_owner: Inspected | None = None) -> Container:
        """Return the container. `network_owner` is the container whose network this container uses, if any."""
        settings = (network_owner or self).network_settings
        published = {}
        for port, bindings in (settings.ports or {}).items():
            if (inner := _tcp_port(port)) and bindings and bindings[0].port.isdecimal():
                published[inner] = (bindings[0].host, int(bindings[0].port))
        ports = {_tcp_port(port) for port in (*(self.config.exposed or ()), *(settings.ports or ()))} - {0}
        networks = settings.networks or {}
        return Container(
            id=self.id,
            name=self.name.removeprefix("/"),
            labels=self.config.labels or {},
            state=self._state(),
            created=self.created,
            started=self.state.started,
            networks={name: one.address or one.address_v6 for name, one in networks.items() if one is not None},
            ports=tuple(sorted(ports)),
            published=published,
            on_host=(network_owner or self).host_config.network_mode == "host",
            stop_signal=signal_name(self.config.stop_signal) or "SIGTERM",
        )

    def _state(self) -> State:
        state = _STATES.get(self.state.status, "ended")
        health = "" if self.state.health is None else self.state.health.status
        return _HEALTH.get(health, "running") if state == "running" else state


class Actor(msgspec.Struct, frozen=True):
    """The container or the network to which an event belongs."""

    id: str = msgspec.field(name="ID", default="")
    labels: dict[str, str] | None = msgspec.field(name="Attributes", default=None)

    @property
    def attributes(self) -> dict[str, str]:
        """The name and the labels of the container, and details of the event."""
        return self.labels or {}


class Event(msgspec.Struct, frozen=True):
    """An event. `action` is a word such as start, or `health_status: healthy`."""

    kind: str = msgspec.field(name="Type", default="")
    action: str = msgspec.field(name="Action", default="")
    actor: Actor = msgspec.field(name="Actor", default=Actor())

    @property
    def container(self) -> str:
        """The id of the container. For a network event, this is the container that joined or left the network."""
        return self.actor.attributes.get("container", "") if self.kind == "network" else self.actor.id


def signal_name(text: str) -> str:
    """Return the name of a signal that is given as a name or a number, or "" if it is unknown."""
    if text.isdecimal():
        return next((one.name for one in signal.Signals if one.value == int(text)), "")
    name = text.upper()
    return name if not name or name.startswith("SIG") else f"SIG{name}"


def _tcp_port(text: str) -> int:
    """Return the port number from a text such as `80/tcp`, or 0 if the protocol is not TCP."""
    port, _, protocol = text.partition("/")
    return int(port) if port.isdecimal() and protocol in ("", "tcp") else 0
