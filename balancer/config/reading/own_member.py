"""Fills in what a member finds out about itself if `members` is a list: its address, name and data directory.

Invariant: a key that the file has is never replaced, and a failed lookup does not give a member another identity.
"""

import ipaddress
from typing import NamedTuple, Protocol

from balancer.config.reading.source import Path, Source
from balancer.config.schema.addresses import backend_address, bind_address
from balancer.config.schema.coordination import Embedded, host_and_port, name_at
from balancer.config.schema.fields import located
from balancer.config.schema.file import File
from balancer.errors import Problem

_PLACE: Path = ("coordination", "embedded")


class Route(NamedTuple):
    """The way to a host. `source` is this machine's address on it, of IPv4 if there are both families."""

    source: str
    is_local: bool
    is_dual_stack: bool = False


class Machine(Protocol):
    def data_dir(self, *, changes_user: bool) -> str: ...

    def is_called(self, host: str) -> bool:
        """Whether `host` is this machine's own host name."""

    def route_to(self, host: str) -> Route | None:
        """Return None if the host has no address, or the network is down."""

    def saved_address(self, data_dir: str) -> str | None:
        """Return the address with which the member in `data_dir` has last served."""


class _AnyMachine:
    """For a file that is only translated or compared: a machine that is not listed."""

    def data_dir(self, *, changes_user: bool) -> str:
        return "/var/lib/balancer-state/member"

    def is_called(self, host: str) -> bool:
        return False

    def route_to(self, host: str) -> Route | None:
        return Route("192.0.2.1", is_local=False)

    def saved_address(self, data_dir: str) -> str | None:
        return None


ANY_MACHINE: Machine = _AnyMachine()


def complete_member(file: File, source: Source, base: str, machine: Machine) -> tuple[File, list[Problem]]:
    section = file.coordination
    if section is None or section.embedded is None or not section.embedded.seeds:
        return file, []
    embedded = section.embedded
    data_dir = embedded.data_dir or machine.data_dir(changes_user=file.user is not None)
    problems = []
    try:
        address = embedded.address or _find_address(embedded, located(data_dir, base), machine)
    except LookupError as error:
        address = embedded.seeds[0]  # so that the other checks can run
        if not source.damaged((*_PLACE, "address")) and not source.damaged((*_PLACE, "members")):
            problems.append(source.problem((*_PLACE, "members"), str(error)))
    found = {
        "address": address,
        "name": embedded.name or name_at(address),
        "data_dir": data_dir,
        "bind": embedded.bind or _wildcard_for(address, embedded, machine),
        "join": embedded.join or address not in embedded.seeds,
    }
    section = section.model_copy(update={"embedded": embedded.model_copy(update=found)})
    return file.model_copy(update={"coordination": section}), problems


def _find_address(embedded: Embedded, data_dir: str, machine: Machine) -> str:
    """Raises LookupError with a message for the user."""
    saved = machine.saved_address(data_dir)
    if saved and embedded.name is None and _is_own_ip(saved, machine):
        return saved  # a listed name may lead here by now, but the member is named after this address
    hosts = {address: backend_address(address)[0] for address in embedded.seeds}
    called = [address for address, host in hosts.items() if machine.is_called(host)]
    if len(called) == 1:  # needs no DNS, which may not know a new machine yet
        return called[0]
    routes = {address: route for address, host in hosts.items() if (route := machine.route_to(host))}
    local = [address for address, route in routes.items() if route.is_local]
    if len(local) > 1:
        raise LookupError(
            f"{' and '.join(local[:2])} both lead to this machine; say which is this member, as in `address: "
            f'"{local[0]}"`'
        )
    if local:
        return local[0]
    if saved and len(routes) < len(hosts) and _may_be_here(saved, machine):
        return saved
    if not routes:
        raise LookupError(
            "this machine has no route to any of them, or their names have no address; correct them or the network, "
            "or write this machine's `address`"
        )
    seed, route = next(iter(routes.items()))
    if embedded.bind is None:
        return host_and_port(route.source, backend_address(seed)[1])
    host, port = bind_address(embedded.bind)
    return host_and_port(route.source if host in ("0.0.0.0", "::") else host, port)


def _is_own_ip(address: str, machine: Machine) -> bool:
    """Loopback does not count, because each machine has it."""
    host, _ = backend_address(address)
    if not _is_ip(host) or ipaddress.ip_address(host).is_loopback:
        return False
    route = machine.route_to(host)
    return route is not None and route.is_local


def _may_be_here(address: str, machine: Machine) -> bool:
    """If a saved address leads to another machine, the disk is a copy, or this machine has moved."""
    route = machine.route_to(backend_address(address)[0])
    return route is None or route.is_local


def _wildcard_for(address: str, embedded: Embedded, machine: Machine) -> str | None:
    """On its own machine, a host name may lead to loopback (as on Debian), or to no address yet. Behind NAT, the
    machine does not have its IP address.
    """
    host, port = backend_address(address)
    if host == "localhost":
        return None
    if _is_ip(host):
        ip = ipaddress.ip_address(host)
        if embedded.address is None or ip.is_loopback or _is_own_ip(address, machine):
            return None
        return host_and_port("::" if ip.version == 6 else "0.0.0.0", port)
    routes = (machine.route_to(backend_address(each)[0]) for each in embedded.seeds if each != address)
    route = next(filter(None, routes), None) or machine.route_to(host)
    is_ipv6 = route is not None and (":" in route.source or route.is_dual_stack)
    return host_and_port("::" if is_ipv6 else "0.0.0.0", port)


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
