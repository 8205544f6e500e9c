"""EndpointSlices, and the backends that they give a pool. No I/O.

Invariant: a backend's host is the unicast IP address of a network. So no object of the API can name a file, a Unix
socket, a host name, a loopback address or a link-local one.
"""

import re
from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

import msgspec

from balancer.config.model import Backend, KubernetesService

SERVICE_LABEL: Final = "kubernetes.io/service-name"
_POD_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,99}")
_REFUSED: Final = tuple(
    ip_network(network)
    for network in (
        *("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "255.255.255.255/32"),
        *("::/96", "::ffff:0:0/96", "fe80::/10", "ff00::/8"),  # the first two have ::1, and IPv4 in the form of IPv6
    )
)


class Metadata(msgspec.Struct, frozen=True, rename="camel"):
    name: str = ""
    resource_version: str = ""
    labels: dict[str, str] | None = None


class _Conditions(msgspec.Struct, frozen=True):
    """As in kube-proxy, None means ready, serving, and not terminating."""

    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class _Pod(msgspec.Struct, frozen=True, rename="camel"):
    addresses: list[str] | None = None  # only the first one has a meaning
    conditions: _Conditions | None = None
    target_ref: Metadata | None = None


class _Port(msgspec.Struct, frozen=True):
    name: str | None = None  # that of the Service's port
    port: int | None = None  # that of the pods


class Slice(msgspec.Struct, frozen=True):
    metadata: Metadata
    pods: list[_Pod] | None = msgspec.field(name="endpoints", default=None)
    ports: list[_Port] | None = None

    @property
    def service(self) -> str:
        return (self.metadata.labels or {}).get(SERVICE_LABEL, "")


class Selection(NamedTuple):
    backends: tuple[Backend, ...]
    refused: int = 0  # the number of addresses that are not allowed
    problem: str = ""  # why pods are missing; the text follows the name of the Service


def select(slices: Collection[Slice], source: KubernetesService, last: Collection[Backend] = ()) -> Selection:
    """Return the backends from all slices of one Service. Ready ones come first, in case the pool has too many.

    If the Service's only port has become one of several, the pool stays at the port of its `last` backends.
    """
    if not slices:
        return Selection((), problem="does not exist, or has no EndpointSlices")
    filled = [one for one in slices if one.pods]
    # During a rolling update, only some pods may have the port, or its number may differ between slices.
    with_port = [(one, port) for one in filled if (port := _port_of(one, source.port))]
    problem = _port_problem(filled[0], source.port) if filled and not with_port else ""
    if source.port is None:
        used = {backend.port for backend in last}
        for one in filled:
            numbers = {port.port for port in one.ports or () if port.port}
            if len(numbers) > 1 and len(kept := numbers & used) == 1:
                with_port.append((one, kept.pop()))
    serving = [backend for one, port in with_port for backend in _serving(one, port, source.max_connections)]
    refused = {backend.host for backend in serving if not _is_allowed(backend.host)}
    backends = tuple(_distinct([backend for backend in serving if backend.host not in refused]))
    if not refused:
        return Selection(backends, problem=problem)
    return Selection(backends, len(refused), f"has {min(refused)[:64]!r}, which is not the IP address of a pod")


def _port_of(one: Slice, wanted: str | int | None) -> int | None:
    ports = [port for port in one.ports or () if port.port is not None and 0 < port.port < 65536]
    if not ports and isinstance(wanted, int):
        return wanted  # a headless Service needs no ports
    numbers = {port.port for port in ports if wanted in (None, port.name, port.port)}
    return numbers.pop() if len(numbers) == 1 else None


def _port_problem(one: Slice, wanted: str | int | None) -> str:
    ports = [f"{port.name} ({port.port})" if port.name else str(port.port) for port in one.ports or () if port.port]
    if not ports:
        return "has no ports; set `port` to the number at which its pods listen"
    fault = "has several ports" if wanted is None else f"has no pods with the port {wanted}"
    return f"{fault}; set `port` to one of: {', '.join(ports):.200}"


def _serving(one: Slice, port: int, max_connections: int | None) -> Iterator[Backend]:
    for pod in one.pods or ():
        state = pod.conditions or _Conditions()
        if not pod.addresses or (state.serving if state.terminating else state.ready) is False:
            continue
        host = pod.addresses[0]
        name = "" if pod.target_ref is None else pod.target_ref.name
        if not _POD_NAME.fullmatch(name):
            name = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        yield Backend(
            name=name, host=host, port=port, max_connections=max_connections, terminating=bool(state.terminating)
        )


def _is_allowed(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return "%" not in host and not any(address in network for network in _REFUSED)


def _distinct(backends: list[Backend]) -> Iterator[Backend]:
    """Yield each pod and each address once: ready before terminating, and IPv4 before IPv6.

    A pod can be in several slices, and a new pod can already have the address of one that has ended.
    """
    names, addresses = set[str](), set[tuple[str, int]]()
    for backend in sorted(backends, key=lambda one: (one.terminating, ":" in one.host, one.name, one.host, one.port)):
        if backend.name not in names and (backend.host, backend.port) not in addresses:
            names.add(backend.name)
            addresses.add((backend.host, backend.port))
            yield backend
