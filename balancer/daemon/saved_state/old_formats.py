"""Reads what releases up to 0.9.0 have left in the state directory. No other module knows their formats.

| Release | Difference |
|---|---|
| up to 0.5.0 | All files are in the runtime directory, where `earlier_files` looks anyway. |
| 0.6.0 | A second directory, with the uid in its name, has copies. An empty file marks a deletion. |
| up to 0.6.0 | A finished deployment is a set of marked changes and added backends. |
| up to 0.7.0 | The record of a deployment lacks the entries of the file. |
| up to 0.8.0 | The live changes have no inventory, and the deployments of a cluster have no marks. |
| 0.9.0 | The record of a deployment also lists the entries of the file that serve beside it. |

Invariant: this module converts in memory and writes nothing. The first save of the daemon in charge has today's format.
"""

import glob
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path

import msgspec
from msgspec.structs import replace

from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import Address, Hosts, Renames, address_of, inventory_of, resolved
from balancer.daemon.overrides.deployed import Deployed, addresses_of, named_by, regular
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.overrides.stored_deployment import Mark
from balancer.daemon.saved_state import saved_changes
from balancer.daemon.saved_state.saved_json import decode, version_of

TOMBSTONE = "live-changes.deleted"  # its time says when the last live change ended
LEFTOVERS = (TOMBSTONE, "not-restored")
_FIRST_VERSION = 1  # of the live changes


class _Marked(msgspec.Struct, frozen=True):
    pool: str
    entry: model.Backend
    replaced: bool = False
    deployed: bool = False


class _Marks(msgspec.Struct, frozen=True):
    """What version 1 of the live changes has beyond today's."""

    changes: tuple[_Marked, ...]
    added: tuple[_Marked, ...]
    beside: dict[str, tuple[Address, ...]] = {}


def copies_beside(default: Path) -> list[Path]:
    """Return the folders in which 0.6.0, under any uid, kept what now belongs in `default`."""
    digest = default.name.rpartition("-")[2]
    # The account may be unable to list the parent.
    names = {f"balancer-{uid}-{digest}" for uid in (0, os.geteuid())}
    names.update(glob.glob(f"balancer-*-{digest}", root_dir=default.parent))
    return [default.with_name(name) for name in sorted(names)]


def marks_of(deployed_pools: Iterable[str], now: float) -> dict[str, Mark]:
    """Stand in for a missing file of marks. A deployment that the cluster has stored may be the older one."""
    return dict.fromkeys(deployed_pools, Mark(at=now, is_inherited=True))


def live_changes(data: bytes, file: Sequence[model.Pool] = ()) -> LiveChanges:
    """Read any version. Raises UnreadableJsonError. `file` supplies what was not saved. Call `carried_to` next."""
    if version_of(data) != _FIRST_VERSION:
        return saved_changes.from_bytes(data)
    live = saved_changes.from_bytes(data, _FIRST_VERSION)
    marks = decode(data, _Marks, _FIRST_VERSION)
    pools = {pool.name: pool for pool in file}
    deployed = (_without(record, marks.beside.get(record.pool, ())) for record in live.deployed.values())
    records = (*_records_from(marks, pools), *deployed)
    unmarked = {(each.pool, each.entry.name) for each in marks.changes if not (each.replaced or each.deployed)}
    return replace(
        live,
        deployed={each.pool: _completed(each, pools.get(each.pool)) for each in records},
        added={(each.pool, each.entry.name): each.entry for each in marks.added if not each.deployed},
        changes={place: change for place, change in live.changes.items() if place in unmarked},
    )


def guessed_renames(live: LiveChanges, file: model.Config, hosts: Hosts) -> Renames:
    """Stand in for `saved_changes.renames_since` if `live` has no inventory. O(backends)."""
    written = [server for server in inventory_of(file).servers if not server[0].endswith(SUFFIX)]
    sought = {(pool, each) for pool, address in _possibly_new(live, file) for each in resolved(address, hosts)}
    found = (each for each in written if sought.intersection(product((each[0], None), resolved(each[2], hosts))))
    return Renames(added=frozenset(server[:2] for server in found))


def _possibly_new(live: LiveChanges, file: model.Config) -> Iterator[tuple[str | None, Address]]:
    """Yield the pools and addresses where heirs may be. None is any pool."""
    pools = {pool.name for pool in file.pools}
    entries = {place: change.entry for place, change in live.changes.items()} | dict(live.added)
    for (pool, name), entry in entries.items():
        if not pool.endswith(SUFFIX) and (pool in pools or (pool, name) not in live.added):
            yield pool if pool in pools else None, address_of(entry)
    for record in live.deployed.values():
        if record.pool not in pools and not record.is_absent:
            yield from product([None], record.file + record.silent)


def _without(record: Deployed, addresses: Sequence[Address]) -> Deployed:
    return replace(record, backends=tuple(entry for entry in record.backends if address_of(entry) not in addresses))


def _completed(record: Deployed, pool: model.Pool | None) -> Deployed:
    """Such a record has only the addresses of the file, and none with weight 0."""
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
