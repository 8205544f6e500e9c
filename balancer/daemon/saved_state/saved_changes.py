"""The saved form of the live changes.

Invariant: the files of all releases can be read, and those releases can read this one. They ignore unknown keys.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import product

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import WEIGHT_MAX
from balancer.admin.status import address_text
from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import Address, Hosts, Inventory, Renames, address_of, find_renames, inventory_of, resolved
from balancer.daemon.overrides.backend_change import LiveChange
from balancer.daemon.overrides.deployed import Deployed, addresses_of, named_by, regular
from balancer.daemon.overrides.deployment import Deployment
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.saved_state.saved_json import UnreadableJsonError, decode

VERSION = 1
_NO_INVENTORY = msgspec.Raw()


class _Added(msgspec.Struct, frozen=True):
    pool: str
    entry: model.Backend


class _Saved(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    version: int
    changes: tuple[LiveChange, ...]
    added: tuple[_Added, ...]
    deployments: tuple[Deployment, ...] = ()
    deployed: tuple[Deployed, ...] = ()
    addresses: dict[str, tuple[Address, ...]] = {}
    # Entries of the file that serve beside a deployment. `deployed` has them too, because 0.7.0 uses only its backends.
    beside: dict[str, tuple[Address, ...]] = {}
    inventory: msgspec.Raw = _NO_INVENTORY


class _SavedInventory(msgspec.Struct, frozen=True):
    inventory: Inventory | None = None


class _Marked(_Added, frozen=True):
    replaced: bool = False
    deployed: bool = False


class _Marks(msgspec.Struct, frozen=True):
    """Before 0.7.0, a finished deployment was saved as marked changes and added backends."""

    changes: tuple[_Marked, ...]
    added: tuple[_Marked, ...]


def to_bytes(live: LiveChanges, inventory: bytes | None = None) -> bytes:
    """The inventory of the file is saved too, because the file may be edited before the next start."""
    beside = {pool: addresses for pool, record in live.deployed.items() if (addresses := record.serving_beside())}
    saved = _Saved(
        version=VERSION,
        changes=tuple(live.changes.values()),
        added=tuple(_Added(pool, entry) for (pool, _), entry in live.added.items()),
        deployments=tuple(live.deployments.values()),
        deployed=tuple(_with(record, beside.get(pool, ())) for pool, record in live.deployed.items()),
        beside=beside,
        addresses={pool: live.addresses[pool] for pool, _ in live.changes if pool in live.addresses},
        inventory=msgspec.Raw(inventory) if live and inventory else _NO_INVENTORY,
    )
    return msgspec.json.encode(saved) + b"\n"


def from_bytes(data: bytes, file: Sequence[model.Pool] = ()) -> LiveChanges:
    """Raises UnreadableJsonError. `file` supplies what older releases did not save. Call `carried_to` next."""
    saved = decode(data, _Saved, VERSION)
    marks = decode(data, _Marks, VERSION)
    if not all(0 <= each.entry.weight <= WEIGHT_MAX for each in marks.changes + marks.added):
        raise UnreadableJsonError(f"a weight is not within 0 to {WEIGHT_MAX}")
    pools = {pool.name: pool for pool in file}
    changes = zip(saved.changes, marks.changes, strict=True)
    deployed = (_without(record, saved.beside.get(record.pool, ())) for record in saved.deployed)
    records = (*_records_from(marks, pools), *deployed)
    return LiveChanges(
        deployed={each.pool: _completed(each, pools.get(each.pool)) for each in records},
        added={(each.pool, each.entry.name): each.entry for each in marks.added if not each.deployed},
        changes={(each.pool, each.entry.name): each for each, mark in changes if not (mark.replaced or mark.deployed)},
        deployments={each.pool: each for each in saved.deployments},
        addresses=saved.addresses,
        inventory=decode(data, _SavedInventory, VERSION).inventory,
    )


def renames_since(live: LiveChanges, file: model.Config, extended: model.Config, hosts: Hosts) -> Renames:
    """Find the renames since `live` was saved. `extended` is `file` with the backends of its sources. O(backends)."""
    written = [server for server in inventory_of(file).servers if not server[0].endswith(SUFFIX)]
    if live.inventory is None:
        sought = {(pool, each) for pool, address in _possibly_new(live, file) for each in resolved(address, hosts)}
        found = (each for each in written if sought.intersection(product((each[0], None), resolved(each[2], hosts))))
        return Renames(added=frozenset(server[:2] for server in found))
    # Meanwhile, a source may have given a saved address to another server. So its new backends inherit nothing.
    known = {server[1:] for server in live.inventory.servers + written}
    present = inventory_of(extended)
    servers = [server for server in present.servers if server[1:] in known]
    return find_renames(live.inventory, Inventory(servers, present.purposes), hosts)


def _possibly_new(live: LiveChanges, file: model.Config) -> Iterator[tuple[str | None, Address]]:
    """Files up to 0.8.0 have no inventory. Yield the pools and addresses where heirs may be. None is any pool."""
    pools = {pool.name for pool in file.pools}
    entries = {place: change.entry for place, change in live.changes.items()} | dict(live.added)
    for (pool, name), entry in entries.items():
        if not pool.endswith(SUFFIX) and (pool in pools or (pool, name) not in live.added):
            yield pool if pool in pools else None, address_of(entry)
    for record in live.deployed.values():
        if record.pool not in pools and not record.is_absent:
            yield from product([None], record.file + record.silent)


def _with(record: Deployed, addresses: Sequence[Address]) -> Deployed:
    entries = (
        model.Backend(name=address_text(host, port, path), host=host, port=port, path=path)
        for host, port, path in addresses
    )
    return replace(record, backends=(*record.backends, *entries))


def _without(record: Deployed, addresses: Sequence[Address]) -> Deployed:
    return replace(record, backends=tuple(entry for entry in record.backends if address_of(entry) not in addresses))


def _completed(record: Deployed, pool: model.Pool | None) -> Deployed:
    """Up to 0.7.0, a record had only the addresses of the file, and none with weight 0."""
    if record.written:
        return record
    written = [model.Backend(name="", host=host, port=port, path=path) for host, port, path in record.file]
    if pool is not None and named_by(pool) == record.file:
        written = list(regular(pool.backends))
    return replace(record, written=tuple(written))


def _records_from(marks: _Marks, pools: Mapping[str, model.Pool]) -> Iterator[Deployed]:
    added = [one for one in marks.added if one.deployed]
    replaced = [one for one in marks.changes if one.replaced]
    for name in sorted({one.pool for one in added + replaced}):
        former = tuple(one.entry for one in replaced if one.pool == name)
        written = regular(pools[name].backends) if name in pools else former
        kept = tuple(entry for entry in written if address_of(entry) not in addresses_of(former))
        if former and kept == written:  # the file was rewritten since
            written, kept = former, ()
        if backends := kept + tuple(one.entry for one in added if one.pool == name):
            named = named_by(model.Pool(name=name, backends=written))
            yield Deployed(pool=name, backends=backends, file=named, former=former)
