"""Checks of the section `coordination`."""

import ipaddress
from collections.abc import Iterator, Sized

from balancer.config.reading.source import Path, Source
from balancer.config.schema import addresses
from balancer.config.schema.coordination import Coordination, Embedded, Etcd, name_at
from balancer.config.schema.file import File
from balancer.config.schema.scalars import shown
from balancer.config.schema.suggestions import did_you_mean
from balancer.errors import Problem

_PLACE: Path = ("coordination",)
HEARTBEATS = 3
"""The election timeout must be at least as long as this number of heartbeats.

So one or two late heartbeats do not cause an election.
"""


def check_coordination(section: Coordination | None, source: Source) -> Iterator[Problem]:
    if section is None:
        return
    if section.embedded is None and section.etcd is None and not source.damaged(_PLACE):
        yield source.problem(_PLACE, "is empty; write embedded: {...} or etcd: {...}, or remove it")
    if section.etcd is not None:
        if section.embedded is not None:
            yield source.problem((*_PLACE, "etcd"), "there is an embedded cluster, too; keep one of the two")
        yield from _etcd(section.etcd, (*_PLACE, "etcd"), source)
    if section.embedded is not None:
        yield from _embedded(section.embedded, (*_PLACE, "embedded"), source)


def member_binds(section: Coordination | None) -> Iterator[tuple[str, str, Path]]:
    """Yield the IP addresses on which the member listens, each with its purpose and its place in the file."""
    embedded = None if section is None else section.embedded
    if embedded is None:
        return
    place: Path = (*_PLACE, "embedded")
    yield embedded.client, "the API of coordination", (*place, "client")
    if embedded.zookeeper is not None:
        yield embedded.zookeeper.bind, "the port for ZooKeeper's clients", (*place, "zookeeper")
    if embedded.bind is not None:
        yield embedded.bind, "the cluster member", (*place, "bind")
    elif (own := embedded.by_name.get(embedded.name or "")) is not None and _is_address(own):
        entry = () if embedded.seeds else (embedded.name or "",)
        yield own, "the cluster member", (*place, "members", *entry)


def check_registered(file: File, source: Source) -> Iterator[Problem]:
    first: dict[str, str] = {}
    for name, pool in file.pools.items():
        if pool.backends_from is None or pool.backends_from.prefix is None:
            continue
        place: Path = ("pools", name, "backends_from")
        if source.damaged(place):
            continue
        if file.coordination is None and not source.damaged(_PLACE):
            yield source.problem(
                place, "there is no cluster in which backends could register; add coordination, or remove it"
            )
        for prefix, other in first.items():
            if prefix.startswith(pool.backends_from.prefix) or pool.backends_from.prefix.startswith(prefix):
                yield source.problem(
                    (*place, "prefix"),
                    f"pool {other} has {prefix}, and one of the two contains the other; use separate prefixes",
                )
        first.setdefault(pool.backends_from.prefix, name)


def _etcd(etcd: Etcd, place: Path, source: Source) -> Iterator[Problem]:
    if not etcd.endpoints and not source.damaged((*place, "endpoints")):
        yield source.problem((*place, "endpoints"), "is empty; write at least one address")
    for at, pair in ((place, ("user", "password_file")), ((*place, "tls"), ("cert", "key"))):
        for one, other in (pair, pair[::-1]):
            if source.given((*at, one)) and not source.given((*at, other)):
                yield source.problem((*at, one), f"{one} has no effect without {other}; add {other}, or remove {one}")
    plain = [address for address in etcd.endpoints if address.startswith("http:")]
    if etcd.tls is not None and plain and len(plain) == len(etcd.endpoints):
        yield source.problem(
            (*place, "tls"),
            f"no endpoint is reached by TLS; write {plain[0].replace('http:', 'https:')}, or remove tls",
        )
    far = [address for address in plain if not _is_loopback(address.removeprefix("http://"))]
    if etcd.user is not None and far and not etcd.insecure:
        yield source.problem(
            (*place, "endpoints"),
            f"the password of {shown(etcd.user)} goes to {far[0]} unencrypted; write https:// if the etcd speaks TLS, "
            "or accept this with `insecure: true` in `etcd`",
        )


def _embedded(embedded: Embedded, place: Path, source: Source) -> Iterator[Problem]:
    members = embedded.by_name
    if isinstance(embedded.members, list):
        yield from _listed(embedded, place, source)
    else:
        yield from _named(embedded, place, source)
    if not source.damaged((*place, "members")):
        yield from _number(embedded.members, (*place, "members"), source)
    far = sorted(name for name, address in members.items() if not _is_loopback(address))
    if far and not any(source.given((*place, key)) for key in ("token_file", "tls", "peer_secret_file")):
        yield source.problem(
            (*place, "members"),
            f"{', '.join(far)} can be reached from other machines, so token_file, tls or peer_secret_file is required; "
            "`balancer cluster token FILE` makes the file for token_file",
        )
    if embedded.heartbeat * HEARTBEATS > embedded.election:
        yield source.problem(
            (*place, "election"),
            f"an election timeout must have room for {HEARTBEATS} heartbeats; raise it, or lower heartbeat",
        )
    yield from _protection(embedded, far, place, source)
    yield from _zookeeper(embedded, place, source)


def _listed(embedded: Embedded, place: Path, source: Source) -> Iterator[Problem]:
    first: dict[str, int] = {}
    for index, address in enumerate(embedded.seeds):
        if first.setdefault(address, index) != index:
            yield source.problem((*place, "members", index), f"{address} is listed twice; remove one")
        if address != embedded.address and name_at(address) == embedded.name:
            yield source.problem((*place, "name"), f"is the name of the member at {address}; write another one")


def _named(embedded: Embedded, place: Path, source: Source) -> Iterator[Problem]:
    members = embedded.by_name
    for name, (value, meaning, example) in {
        "name": (embedded.name, "name of this member", "n1"),
        "data_dir": (embedded.data_dir, "directory for the log and the snapshots", "/var/lib/balancer"),
    }.items():
        if value is None and not source.given((*place, name)):
            yield source.problem(place, f"is missing: {meaning}; write, for example, {name}: {example}", missing=name)
    if embedded.address is not None:
        yield source.problem((*place, "address"), "has no effect, because `members` has the address; remove it")
    if embedded.name is not None and embedded.name not in members and not source.damaged((*place, "members")):
        hint = did_you_mean(embedded.name, list(members))
        yield source.problem((*place, "name"), f"there is no member {embedded.name} in members; {hint}")
    first: dict[str, str] = {}
    for name, address in members.items():
        other = first.setdefault(address, name)
        if other != name:
            yield source.problem(
                (*place, "members", name), f"{other} has the address {address}, too; give each its own"
            )


def _zookeeper(embedded: Embedded, place: Path, source: Source) -> Iterator[Problem]:
    section = embedded.zookeeper
    if section is None:
        return
    if section.min_session_timeout > section.max_session_timeout:
        yield source.problem((*place, "zookeeper"), "min_session_timeout is above max_session_timeout; lower it")


def _protection(embedded: Embedded, far: list[str], place: Path, source: Source) -> Iterator[Problem]:
    """Refuse ports that are open to other machines. `far` has the members on other machines."""
    tls = embedded.tls
    has_secret = source.given((*place, "peer_secret_file"))
    if far and tls is not None and not tls.required and not has_secret:
        yield source.problem(
            (*place, "tls", "required"),
            "members accept each other without TLS, so peer_secret_file is required; add it, or remove `required`",
        )
    if any(source.damaged((*place, name)) for name in ("tls", "insecure", "client")):
        return  # the effect of the security settings is unknown
    if tls is None and source.given((*place, "token_file")):
        return  # other machines need TLS and a certificate, unless the member is `insecure`
    binds = {"client": embedded.client, "zookeeper": embedded.zookeeper and embedded.zookeeper.bind}
    public = {name: bind for name, bind in binds.items() if bind and not _is_loopback(bind)}
    open_ports: dict[str, str] = {}
    for name, bind in public.items():
        if tls is None:
            open_ports[name] = (
                f"other machines reach {bind} without encryption, so strangers may read and change the keys and locks "
                "of all programs; add `tls` (`balancer cluster certificates` creates the files)"
            )
        elif not tls.required:
            open_ports[name] = f"other machines reach {bind} without TLS too; remove `required: false` from `tls`"
    if embedded.bind is not None and not _is_loopback(embedded.bind) and tls is None and not has_secret and not far:
        open_ports["bind"] = (
            f"other machines reach {embedded.bind}, so strangers may join the cluster and change everything in it; "
            "write a loopback address, add `tls` or `peer_secret_file`"
        )
    if not embedded.insecure:
        for name, danger in open_ports.items():
            yield source.problem((*place, name), f"{danger}, or accept this with `insecure: true` in `embedded`")


def _number(members: Sized, place: Path, source: Source) -> Iterator[Problem]:
    if not members:
        example = "10.0.0.1" if isinstance(members, list) else 'n1: "10.0.0.1:7001"'
        yield source.problem(place, f"is empty; write at least one, such as {example}")
    elif len(members) == 2:
        which = "the voter among" if isinstance(members, list) else "one of"
        text = f"the cluster stops as soon as {which} two members fails; use three members, or one"
        yield source.problem(place, text, warning=True)
    elif len(members) % 2 == 0 and not isinstance(members, list):  # with a list, the cluster keeps its voters odd
        fewer = len(members) - 1
        yield source.problem(
            place, f"{len(members)} members survive no more failures than {fewer} do; use {fewer}", warning=True
        )


def _is_address(text: str) -> bool:
    try:
        addresses.bind_address(text)
    except ValueError:
        return False
    return True


def _is_loopback(address: str) -> bool:
    parse = addresses.bind_address if _is_address(address) else addresses.backend_address  # only the first takes port 0
    host, _ = parse(address)
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
