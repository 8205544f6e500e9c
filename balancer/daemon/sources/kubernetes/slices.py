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
_NAMES_MAX: Final = 5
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
    uid: str = ""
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

    @property
    def name(self) -> str:
        """Empty if it is missing or unfit for logs."""
        name = "" if self.target_ref is None else self.target_ref.name
        return name if _POD_NAME.fullmatch(name) else ""

    @property
    def uid(self) -> str:
        return "" if self.target_ref is None else self.target_ref.uid[:64]


class _Port(msgspec.Struct, frozen=True):
    name: str | None = None  # that of the Service's port
    port: int | None = None  # that of the pods
    protocol: str | None = None


class Slice(msgspec.Struct, frozen=True):
    metadata: Metadata
    pods: list[_Pod] | None = msgspec.field(name="endpoints", default=None)
    ports: list[_Port] | None = None
    address_type: str = msgspec.field(name="addressType", default="")

    @property
    def valid_ports(self) -> list[_Port]:
        return [port for port in self.ports or () if port.port is not None and 0 < port.port < 65536]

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
    with_port, problem = _with_ports(filled, source, last)
    serving = [backend for one, port in with_port for backend in _serving(one, port, source.max_connections)]
    by_ipv4 = _pods_with_ipv4(slices, last)
    serving = [one for one in serving if ":" not in one.host or (one.name, one.uid) not in by_ipv4]
    refused = {backend.host for backend in serving if not _is_allowed(backend.host)}
    backends = tuple(_distinct([backend for backend in serving if backend.host not in refused]))
    if not refused:
        return Selection(backends, problem=problem)
    return Selection(backends, len(refused), f"has {min(refused)[:64]!r}, which is not the IP address of a pod")


def why_empty(slices: Collection[Slice]) -> str:
    """Explain a Service without serving pods. The text follows its name."""
    pods = [pod for one in slices for pod in one.pods or () if pod.addresses]
    if not pods:
        return "has no running pods, or its selector matches none"
    names = sorted({pod.name for pod in pods if pod.name})
    more = f" and {len(names) - _NAMES_MAX:,} more" if len(names) > _NAMES_MAX else ""
    return f"has no ready pod (not ready: {', '.join(names[:_NAMES_MAX])}{more})" if names else "has no ready pod"


def _pods_with_ipv4(slices: Collection[Slice], last: Collection[Backend]) -> set[tuple[str, str]]:
    """Return their names and uids. The slices of the two families change one after the other, and a pod must not
    switch to IPv6 in between.
    """
    pods = [pod for one in slices for pod in one.pods or ()]
    known = {(pod.name, pod.uid) for pod in pods if pod.addresses and ":" not in pod.addresses[0]}
    if any(one.address_type == "IPv4" for one in slices):
        known.update((backend.name, backend.uid) for backend in last if ":" not in backend.host)
    return known


def _with_ports(
    slices: list[Slice], source: KubernetesService, last: Collection[Backend]
) -> tuple[list[tuple[Slice, int]], str]:
    """Return the slices that have the pool's port, each with its number, and any problem.

    During a rolling update, only some pods may have the port, or its number may differ between slices.
    """
    several = [one for one in slices if len({port.port for port in _ports(one, source)}) > 1]
    if source.port is None and several:
        # A slice with a single port may lack just the right one, so the name decides.
        used = {backend.port for backend in last}
        names = {port.name for one in slices for port in _ports(one, source) if port.port in used}
        numbers = [_only_number([port for port in _ports(one, source) if port.name in names]) for one in slices]
        problem = _port_problem(several[0], source)
    else:
        numbers = [_port_of(one, source) for one in slices]
        problem = _port_problem(slices[0], source) if slices and not any(numbers) else ""
    return [(one, number) for one, number in zip(slices, numbers, strict=True) if number], problem


def _ports(one: Slice, source: KubernetesService) -> list[_Port]:
    return [port for port in one.valid_ports if (port.protocol or "TCP") in source.protocols]


def _port_of(one: Slice, source: KubernetesService) -> int | None:
    if not one.valid_ports and isinstance(source.port, int):
        return source.port  # a headless Service needs no ports
    return _only_number([port for port in _ports(one, source) if source.port in (None, port.name, port.port)])


def _only_number(ports: list[_Port]) -> int | None:
    numbers = {port.port for port in ports}
    return numbers.pop() if len(numbers) == 1 else None


def _port_problem(one: Slice, source: KubernetesService) -> str:
    wanted = source.port
    ports = [f"{port.name} ({port.port})" if port.name else str(port.port) for port in _ports(one, source)]
    if not ports and one.valid_ports:
        return f"has no port with the protocol {' or '.join(source.protocols)}"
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
        name = pod.name or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
        yield Backend(
            name=name,
            host=host,
            port=port,
            max_connections=max_connections,
            terminating=bool(state.terminating),
            uid=pod.uid,
        )


def _is_allowed(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return "%" not in host and not any(address in network for network in _REFUSED)


def _distinct(backends: list[Backend]) -> Iterator[Backend]:
    """Yield each pod and each address once: ready before terminating.

    A pod can be in several slices, and a new pod can already have the address of one that has ended.
    """
    names, addresses = set[str](), set[tuple[str, int]]()
    for backend in sorted(backends, key=lambda one: (one.terminating, one.name, one.host, one.port)):
        if backend.name not in names and (backend.host, backend.port) not in addresses:
            names.add(backend.name)
            addresses.add((backend.host, backend.port))
            yield backend
