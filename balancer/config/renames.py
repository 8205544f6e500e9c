"""The identity of backends and pools across an edit, for health, drains, live weights, sessions and deployments.

A backend stays the same while its address or its name stays. In a conflict, the address decides. Its settings and the
name of its pool never count. A host name stands for its addresses. Health belongs to an address, so a backend with a
new address is checked anew.

A pool that shares an address with the old pool of its name is this pool. Any other pool continues an old pool that has
no successor, shares addresses with it, and has the same purpose. Inside a pool, a name that keeps its address is the
same backend. The remaining names are paired by address, in the order of the file.

Invariant: each old pool or backend has at most one successor, and each new one has at most one predecessor. A backend
never continues a backend of an unrelated pool, whose health checks may ask another question.
"""

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping
from itertools import islice
from types import MappingProxyType

import msgspec

from balancer.config import model

Place = tuple[str, str]  # the names of a pool and of a backend
Address = tuple[str, int, str]  # host, port and path, either resolved or as in the file
Server = tuple[str, str, Address]  # the names of a pool and of a backend, and one address of this backend
Hosts = Mapping[str, Collection[str]]  # the IP addresses of some host names
NO_HOSTS: Hosts = MappingProxyType({})
_Pools = dict[str, list[Server]]
_Purposes = Mapping[str, Hashable]  # by pool

# Thousands of pools may share an address. Only this many of them are compared with a new pool, so the cost is linear.
_CANDIDATES = 8
# Parts of a `Server`.
_NAME = slice(1, 2)
_ADDRESS = slice(2, 3)
_NAME_AND_ADDRESS = slice(1, 3)


class Renames(msgspec.Struct, frozen=True):
    """The mappings lead from old names to new names. The backends of a renamed pool count as renamed, too.

    `servers` has an item for each address. `added` has the backends that continue no old backend.
    """

    pools: Mapping[str, str] = {}
    backends: Mapping[Place, Place] = {}
    servers: Mapping[Server, Server] = {}
    added: frozenset[Place] = frozenset()


NO_RENAMES = Renames()


def address_of(entry: model.Backend) -> Address:
    return entry.looked_up, entry.port, entry.path


def resolved(address: Address, hosts: Hosts) -> list[Address]:
    host, port, path = address
    return [(ip, port, path) for ip in hosts.get(host) or (host,)]


def is_other_instance(old: model.Backend, new: model.Backend) -> bool:
    """Whether a new pod or container has taken the name or the address of an old one."""
    return bool(old.uid and new.uid) and old.uid != new.uid


class Successors:
    """Finds the `entries` of an edited pool that continue an old backend. `before` has the pool's old addresses."""

    def __init__(self, entries: Iterable[model.Backend], hosts: Hosts, before: Iterable[Address] = ()) -> None:
        self._hosts = hosts
        self._before = {each for address in before for each in resolved(address, hosts)}
        self.by_name = {entry.name: entry for entry in entries}
        self._by_address: dict[Address, list[model.Backend]] = {}
        for entry in self.by_name.values():
            for address in resolved(address_of(entry), hosts):
                self._by_address.setdefault(address, []).append(entry)

    def of(self, old: model.Backend) -> list[model.Backend]:
        """There are several if the addresses of a host name get entries of their own."""
        namesake = self.by_name.get(old.name)
        if namesake is not None and address_of(namesake) == address_of(old):
            return [namesake]
        if at_address := self.at(address_of(old)):
            return at_address
        if namesake is not None and self._before.isdisjoint(resolved(address_of(namesake), self._hosts)):
            return [namesake]
        return []

    def at(self, address: Address) -> list[model.Backend]:
        entries = (entry for each in resolved(address, self._hosts) for entry in self._by_address.get(each, ()))
        return list(dict.fromkeys(entries))


def hosts_to_compare(old: Iterable[Server], new: Iterable[Server]) -> set[str]:
    """Return the hosts of which only DNS can tell whether an edit has just spelled them differently."""
    before = {(pool, address) for pool, _, address in old}
    after = {(pool, address) for pool, _, address in new}
    ports = {port for _, (_, port, _) in before - after} & {port for _, (_, port, _) in after - before}
    return {host for _, (host, port, _) in before ^ after if port and port in ports}


def servers_of(config: model.Config, hosts: Hosts = NO_HOSTS) -> list[Server]:
    entries = ((pool.name, entry) for pool in config.pools for entry in pool.backends)
    return [(pool, entry.name, address) for pool, entry in entries for address in resolved(address_of(entry), hosts)]


def purposes_of(config: model.Config) -> dict[str, str]:
    """Return for each pool its role, or else the question of its health checks.

    The role alone is enough, so that connections still end with the role if the question changes with the name.
    """
    checks = {pool.name: pool.health_check for pool in config.pools}
    return {name: "" if check is None else check.role or repr(check.question) for name, check in checks.items()}


def renames_in_file(old: model.Config, new: model.Config, hosts: Hosts = NO_HOSTS) -> Renames:
    """O(backends)."""
    return find_renames(servers_of(old, hosts), servers_of(new, hosts), purposes_of(old), purposes_of(new))


def find_renames(
    old: Iterable[Server], new: Iterable[Server], old_purposes: _Purposes, new_purposes: _Purposes
) -> Renames:
    """Find the renames from `old` to `new`. O(backends)."""
    before, after = dict.fromkeys(old), dict.fromkeys(new)
    if after.keys() <= before.keys():
        return NO_RENAMES
    old_pools, new_pools = _by_pool(before), _by_pool(after)
    pools = _pair_pools(old_pools, new_pools, old_purposes, new_purposes)
    servers: dict[Server, Server] = {}
    for was, now in pools.items():
        if old_pools[was] != new_pools[now]:
            pairs = _pair_servers(old_pools[was], new_pools[now], (_NAME_AND_ADDRESS, _ADDRESS))
            servers |= {server: heir for server, heir in pairs.items() if server != heir}
    stayed = {server[:2] for server in after if server in before}
    # A host name may have several addresses, which need not all go to the same backend.
    former = {now[:2]: was[:2] for was, now in servers.items() if was[:2] not in stayed and now[:2] not in stayed}
    return Renames(
        pools={was: now for was, now in pools.items() if was != now},
        backends={was: now for now, was in former.items()},
        servers=servers,
        added=frozenset(server[:2] for server in after) - stayed - former.keys(),
    )


def continuations(old: Iterable[Server], new: Iterable[Server], *, is_edit: bool = True) -> dict[Server, Server]:
    """Return the successor of each old server that stays by its address or its name. O(backends).

    Without `is_edit`, only names count: a source gives a free address to another server.
    """
    old_pools, new_pools = _by_pool(old), _by_pool(new)
    pools = {}
    if is_edit:
        pools = _pair_pools(old_pools, new_pools, dict.fromkeys(old_pools), dict.fromkeys(new_pools))
    namesakes = (old_pools.keys() - pools.keys()) & (new_pools.keys() - pools.values())
    pools |= {name: name for name in namesakes}
    keys = (_NAME_AND_ADDRESS, _ADDRESS, _NAME) if is_edit else (_NAME_AND_ADDRESS, _NAME)
    servers: dict[Server, Server] = {}
    for was, now in pools.items():
        servers |= _pair_servers(old_pools[was], new_pools[now], keys)
    return servers


def _by_pool(servers: Iterable[Server]) -> _Pools:
    pools: _Pools = {}
    for server in servers:
        pools.setdefault(server[0], []).append(server)
    return pools


def _addresses(servers: Iterable[Server]) -> dict[Address, None]:
    return {address: None for _, _, address in servers}


def _pair_pools(old: _Pools, new: _Pools, old_purposes: _Purposes, new_purposes: _Purposes) -> dict[str, str]:
    """Return the new name of each old pool that continues. Of the parts of a split pool, the largest continues it."""
    pairs = {name: name for name in new if _addresses(new[name]).keys() & _addresses(old.get(name, ()))}
    unpaired: dict[Hashable, dict[str, None]] = {}  # old pools, by purpose and address
    for name, servers in old.items():
        if name not in pairs:
            for address in _addresses(servers):
                unpaired.setdefault((old_purposes[name], address), {})[name] = None
    for name in sorted((name for name in new if name not in pairs), key=lambda name: -len(new[name])):
        purpose = new_purposes[name]
        shared = Counter(
            was
            for address in _addresses(new[name])
            for was in islice(unpaired.get((purpose, address), ()), _CANDIDATES)
        )
        for was, _ in shared.most_common(1):
            pairs[was] = name
            for address in _addresses(old[was]):
                del unpaired[purpose, address][was]
    return pairs


def _pair_servers(old: list[Server], new: list[Server], keys: Iterable[slice]) -> dict[Server, Server]:
    """Return the successors of the servers of one pool. Each key pairs those that the earlier keys have left."""
    pairs: dict[Server, Server] = {}
    for key in keys:
        taken = set(pairs.values())
        free: dict[Hashable, list[Server]] = {}
        for server in reversed(new):
            if server not in taken:
                free.setdefault(server[key], []).append(server)
        for server in old:
            if server not in pairs and free.get(server[key]):
                pairs[server] = free[server[key]].pop()
    return pairs
