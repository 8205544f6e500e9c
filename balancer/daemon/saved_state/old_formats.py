"""Reads what releases up to 0.9.0 have left in the state directory. No other module knows their formats.

| Release | Difference |
|---|---|
| up to 0.5.0 | All files are in the runtime directory, where `earlier_files` looks anyway. |
| 0.6.0 | A second directory, with the uid in its name, has copies. An empty file marks a deletion. |
| up to 0.6.0 | A finished deployment is a set of marked changes and added backends. |
| up to 0.7.0 | The record of a deployment lacks the entries of the file. |
| 0.9.0 | The record of a deployment also lists the entries of the file that serve beside it. |
| up to 0.9.0 | Drains and weights have no order, and those of the cluster have a file of their own. |

Invariant: this module converts in memory and writes nothing. The first save of the daemon in charge has today's format.
"""

import glob
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from balancer.config import model
from balancer.config.renames import Address, address_of
from balancer.daemon.saved_state import saved_decisions
from balancer.disk.saved_json import UnreadableJsonError, decode, version_of
from balancer.fleet.decisions.backend_change import LiveChange
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployed import Deployed, addresses_of, named_by, regular
from balancer.fleet.decisions.deployment import Deployment
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.shared_values import decisions_in, key_of
from balancer.fleet.values import Change

TOMBSTONE = "live-changes.deleted"  # its time says when the last live change ended
LEFTOVERS = (TOMBSTONE, "not-restored")


class _Change(LiveChange, frozen=True, kw_only=True):
    written: bool = False
    expires: float | None = None
    has_moved: bool = False
    replaced: bool = False  # version 1


class _Added(msgspec.Struct, frozen=True):
    pool: str
    entry: model.Backend
    deployed: bool = False  # version 1


class _Saved(msgspec.Struct, frozen=True):
    """Versions 1 and 2 of the live changes."""

    changes: tuple[_Change, ...]
    added: tuple[_Added, ...]
    deployments: tuple[Deployment, ...] = ()
    deployed: tuple[Deployed, ...] = ()
    beside: dict[str, tuple[Address, ...]] = {}  # version 1


class _SharedChange(msgspec.Struct, frozen=True):
    pool: str
    name: str
    change: Change


class _SavedShared(msgspec.Struct, frozen=True):
    changes: tuple[_SharedChange, ...]
    cluster: int = 0


def copies_beside(default: Path) -> list[Path]:
    """Return the folders in which 0.6.0, under any uid, kept what now belongs in `default`."""
    digest = default.name.rpartition("-")[2]
    # The account may be unable to list the parent.
    names = {f"balancer-{uid}-{digest}" for uid in (0, os.geteuid())}
    names.update(glob.glob(f"balancer-*-{digest}", root_dir=default.parent))
    return [default.with_name(name) for name in sorted(names)]


def decisions(data: bytes, file: Sequence[model.Pool] = ()) -> DecisionRecord:
    """Read any version. Raises UnreadableJsonError. `file` supplies what was not saved. Call `carried_to` next."""
    version = version_of(data)
    if version not in (1, 2):
        return saved_decisions.from_bytes(data)
    saved = decode(data, _Saved, version)
    records = saved.deployed
    if version == 1:
        pools = {pool.name: pool for pool in file}
        deployed = (_without(record, saved.beside.get(record.pool, ())) for record in records)
        records = tuple(_completed(each, pools.get(each.pool)) for each in (*_records_from(saved, pools), *deployed))
    try:
        numbered = tuple(replace(each, id=f"saved {number}") for number, each in enumerate(_decisions_in(saved)))
    except ValueError as error:
        raise UnreadableJsonError(str(error)) from None
    return DecisionRecord(
        decisions=numbered,
        deployed={each.pool: each for each in records},
        deployments={each.pool: each for each in saved.deployments},
    )


def _decisions_in(saved: _Saved) -> Iterator[Decision]:
    for added in saved.added:
        if not added.deployed:
            yield Decision(kind="backend", pool=added.pool, name=added.entry.name, entry=added.entry)
    for change in saved.changes:
        for decision in () if change.replaced else change.decisions():
            yield replace(decision, is_written=change.written, until=change.expires, has_moved=change.has_moved)


def with_copy_of_cluster(record: DecisionRecord, data: bytes) -> DecisionRecord:
    """Add the content of cluster-changes.json. Raises UnreadableJsonError.

    The cluster's weight counted before a local one. Either drain was enough, and sessions stayed only if both said so.
    """
    saved = decode(data, _SavedShared, 1)
    shared: list[Decision] = []
    for each in saved.changes:
        with suppress(ValueError):  # the cluster cannot have such a key
            shared += decisions_in(key_of(Decision(kind="drain", pool=each.pool, name=each.name)), each.change)
    drains = [each for each in shared if each.kind == "drain"]
    weights = [each for each in shared if each.kind == "weight"]
    strict = {each.subject for each in drains if not each.keep_sessions}
    local = (replace(each, keep_sessions=False) if each.subject in strict else each for each in record.decisions)
    return replace(record, decisions=(*drains, *local, *weights), cluster=saved.cluster)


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


def _records_from(saved: _Saved, pools: Mapping[str, model.Pool]) -> Iterator[Deployed]:
    added = [one for one in saved.added if one.deployed]
    replaced = [one for one in saved.changes if one.replaced]
    for name in sorted({one.pool for one in added + replaced}):
        former = tuple(one.entry for one in replaced if one.pool == name)
        written = regular(pools[name].backends) if name in pools else former
        kept = tuple(entry for entry in written if address_of(entry) not in addresses_of(former))
        if former and kept == written:  # the file was rewritten since
            written, kept = former, ()
        if backends := kept + tuple(one.entry for one in added if one.pool == name):
            named = named_by(model.Pool(name=name, backends=written))
            yield Deployed(pool=name, backends=backends, file=named, former=former)
