"""Checks of `floating_address`."""

from collections.abc import Iterator

from balancer.config.reading.source import Path, Source
from balancer.config.schema.addresses import backend_address, bind_address
from balancer.config.schema.file import File
from balancer.errors import Problem

_PLACE: Path = ("floating_address",)


def check_floating(file: File, source: Source) -> Iterator[Problem]:
    section = file.floating_address
    if section is None or source.damaged(_PLACE) or source.damaged(("coordination",)):
        return
    if not section.addresses:
        yield source.problem(_PLACE, "has no address; write one, such as 10.0.0.100")
    if section.command and section.interface is not None:
        yield source.problem((*_PLACE, "interface"), "has no effect, because `command` moves the address; remove it")
    embedded = None if file.coordination is None else file.coordination.embedded
    if embedded is None or embedded.token_file is None:
        yield source.problem(
            _PLACE,
            "needs the other balancers and the cluster token; add "
            "coordination: {embedded: {members: [10.0.0.1, 10.0.0.2], token_file: cluster.token}}",
        )
        return
    members = {backend_address(address)[0] for address in embedded.by_name.values()}
    for address in sorted(members.intersection(section.addresses)):
        yield source.problem(_PLACE, f"{address} is the address of a member; write one that no machine has")
    if not section.command and file.listeners and not source.damaged(("listeners",)):
        yield from _unserved(section.addresses, file, source)


def _unserved(addresses: list[str], file: File, source: Source) -> Iterator[Problem]:
    """Only a warning, because a firewall may redirect the visitors."""
    hosts = {bind_address(form.address)[0] for each in file.listeners.values() for form in each.bind if form.address}
    for address in addresses:
        wildcard, written = ("::", "[::]") if ":" in address else ("0.0.0.0", "0.0.0.0")
        if hosts.isdisjoint((address, wildcard)):
            yield source.problem(
                _PLACE, f"no listener accepts visitors at {address}; bind one to {written}", warning=True
            )
