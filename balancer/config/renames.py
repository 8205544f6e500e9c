"""The identity of backends and pools across an edit, for health and sessions. Operators' decisions follow only `was`.

A backend stays the same while its address or its name stays. In a conflict, the address decides. Its settings and the
name of its pool never count. A host name stands for its addresses. `find_renames` decides this, first for the pools and
then inside each pool.

Health is stricter: a backend is checked anew if it has a new address, or if its renamed pool has another purpose.

Invariant: each old pool or server has at most one heir, and each new one has at most one predecessor.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from itertools import islice
from zlib import crc32

import msgspec

from balancer.config import model

type Place = tuple[str, str]  # the names of a pool and of a backend
type Address = tuple[str, int, str]  # host, port and path, either resolved or as in the file
type Server = tuple[str, str, Address]  # the names of a pool and of a backend, and one address of this backend
type _Pools = dict[str, list[Server]]
type _Purposes = Mapping[str, int]

# Thousands of pools may share an address. Only this many of them are compared with a new pool, so the cost is linear.
_CANDIDATES = 8
# Parts of a `Server`.
_NAME = slice(1, 2)
_ADDRESS = slice(2, 3)
_NAME_AND_ADDRESS = slice(1, 3)


class Inventory(msgspec.Struct, frozen=True):
    """All that identity depends on, before or after an edit."""

    servers: list[Server]
    purposes: _Purposes = {}  # by pool
    former: Mapping[Place, str] = {}  # the values of `was`; that of a pool has "" as the name of the backend


class Renames(msgspec.Struct, frozen=True):
    """The mappings lead from old to new. `heirs` has each server that continues, also if nothing about it changes.

    The other mappings have only what keeps its health under a new name. That includes the backends of a renamed pool.
    """

    heirs: Mapping[Server, Server] = {}
    pools: Mapping[str, str] = {}
    backends: Mapping[Place, Place] = {}
    servers: Mapping[Server, Server] = {}
    added: frozenset[Place] = frozenset()  # the backends that begin without health


NO_RENAMES = Renames()


def address_of(entry: model.Backend) -> Address:
    return entry.looked_up, entry.port, entry.path


def is_other_instance(old: model.Backend, new: model.Backend) -> bool:
    """Whether a new pod or container has taken the name or the address of an old one."""
    return bool(old.uid and new.uid) and old.uid != new.uid


def servers_of(config: model.Config) -> list[Server]:
    return [(pool.name, entry.name, address_of(entry)) for pool in config.pools for entry in pool.backends]


def purposes_of(config: model.Config) -> dict[str, int]:
    """Return for each pool with health checks a checksum of its role, or else of the checks' question.

    The role alone is enough, so that connections still end with the role if the question changes with the name.
    """
    checks = {pool.name: pool.health_check for pool in config.pools if pool.health_check is not None}
    return {name: crc32(ascii(check.role or check.question).encode()) for name, check in checks.items()}


def former_names_of(config: model.Config) -> dict[Place, str]:
    of_pools = {(pool.name, ""): pool.was for pool in config.pools if pool.was}
    return of_pools | {(pool.name, each.name): each.was for pool in config.pools for each in pool.backends if each.was}


def inventory_of(config: model.Config) -> Inventory:
    return Inventory(servers_of(config), purposes_of(config), former_names_of(config))


def renames_in_file(old: model.Config, new: model.Config) -> Renames:
    return find_renames(inventory_of(old), inventory_of(new))


def find_renames(old: Inventory, new: Inventory, *, is_edit: bool = True) -> Renames:
    """O(backends). Without `is_edit`, only names count: a source gives a free address to another server."""
    if set(old.servers).issuperset(new.servers):
        return Renames(heirs={server: server for server in new.servers})
    before, after = _by_pool(old.servers), _by_pool(new.servers)
    pools = _pair_pools(before, after, old.purposes, new) if is_edit else {name: name for name in after}
    keys = (_NAME_AND_ADDRESS, _ADDRESS, _NAME) if is_edit else (_NAME_AND_ADDRESS, _NAME)
    heirs: dict[Server, Server] = {}
    for was, now in pools.items():
        heirs |= _pair_servers(before.get(was, []), after[now], keys, new.former)
    # The rest is for health.
    alike = {was: now for was, now in pools.items() if was == now or old.purposes.get(was) == new.purposes.get(now)}
    servers = {was: now for was, now in heirs.items() if was != now and was[0] in alike and was[2] == now[2]}
    stayed = {now[:2] for was, now in heirs.items() if was == now}
    # A host name may have several addresses, which need not all go to the same backend.
    former = {now[:2]: was[:2] for was, now in servers.items() if was[:2] not in stayed and now[:2] not in stayed}
    return Renames(
        heirs=heirs,
        pools={was: now for was, now in alike.items() if was != now},
        backends={was: now for now, was in former.items()},
        servers=servers,
        added=frozenset(server[:2] for server in new.servers) - stayed - former.keys(),
    )


def _by_pool(servers: Iterable[Server]) -> _Pools:
    pools: _Pools = {}
    for pool, name, address in servers:
        pools.setdefault(pool, []).append((pool, name, address))
    return pools


def _addresses(servers: Iterable[Server]) -> dict[Address, None]:
    return {address: None for _, _, address in servers}


def _pair_pools(old: _Pools, new: _Pools, old_purposes: _Purposes, edited: Inventory) -> dict[str, str]:
    """Return the new name of each old pool that continues. Each rule pairs those that the earlier rules have left."""
    pairs = {name: name for name in new if _addresses(new[name]).keys() & _addresses(old.get(name, ()))}
    pairs |= {was: name for name in new if name not in old and (was := edited.former.get((name, ""), "")) in old}
    _pair_by_address(pairs, old, new, old_purposes, edited.purposes)
    _pair_by_address(pairs, old, new, {}, {})
    namesakes = (old.keys() - pairs.keys()) & (new.keys() - pairs.values())
    return pairs | {name: name for name in sorted(namesakes)}


def _pair_by_address(pairs: dict[str, str], old: _Pools, new: _Pools, before: _Purposes, after: _Purposes) -> None:
    """Add the pools that share addresses and a purpose. Of the parts of a split pool, the largest continues it."""
    unpaired: dict[Hashable, dict[str, None]] = {}  # old pools, by purpose and address
    for name in (name for name in old if name not in pairs):
        for address in _addresses(old[name]):
            unpaired.setdefault((before.get(name), address), {})[name] = None
    taken = set(pairs.values())
    for name in sorted((name for name in new if name not in taken), key=lambda name: -len(new[name])):
        purpose = after.get(name)
        shared = Counter(
            was
            for address in _addresses(new[name])
            for was in islice(unpaired.get((purpose, address), ()), _CANDIDATES)
        )
        for was, _ in shared.most_common(1):
            pairs[was] = name
            for address in _addresses(old[was]):
                del unpaired[purpose, address][was]


def _pair_servers(
    old: list[Server], new: list[Server], keys: Iterable[slice], former: Mapping[Place, str]
) -> dict[Server, Server]:
    """Return the heirs of the servers of one pool. Each key pairs those that the earlier keys have left."""
    if old == new:
        return {server: server for server in old}
    told = {(former[server[:2]], server[2]): server for server in new if server[:2] in former}
    pairs = {server: told[server[1:]] for server in old if server[1:] in told}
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
