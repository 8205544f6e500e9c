"""Reads what releases up to 0.10.0 have saved of decisions. No other module knows their formats.

| Release | Difference |
|---|---|
| up to 0.5.0 | All files are in the runtime directory, where `earlier_files` looks anyway. |
| 0.6.0 | A second directory, with the uid in its name, has copies. An empty file marks a deletion. |
| up to 0.6.0 | A finished deployment is a set of marked changes and added backends. |
| up to 0.7.0 | The record of a deployment lacks the entries of the file. |
| 0.9.0 | The record of a deployment also lists the entries of the file that serve beside it. |
| up to 0.9.0 | Drains and weights have no order, and those of the cluster have a file of their own. |
| up to 0.10.0 | Finished deployments are no decisions. They have other keys, and a file says which are known. |

Invariant: this module converts in memory and writes nothing. The first save of the daemon in charge has today's format.
"""

import glob
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec.structs import replace

from balancer.admin.authors import NOBODY, Author
from balancer.config import model
from balancer.config.renames import Address, address_of
from balancer.daemon.saved_state import saved_decisions
from balancer.disk.saved_json import UnreadableJsonError, decode, version_of
from balancer.fleet.decisions.backend_change import LiveChange
from balancer.fleet.decisions.decision import Decision, decisions_of
from balancer.fleet.decisions.deployed import Deployed, addresses_of, named_by, regular
from balancer.fleet.decisions.deployment import Deployment
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.shared_values import decisions_in, key_of
from balancer.fleet.values import Change

TOMBSTONE = "live-changes.deleted"  # its time says when the last live change ended
LEFTOVERS = (TOMBSTONE, "not-restored")
_SAVED = "saved deployment "


class _Change(LiveChange, frozen=True, kw_only=True):
    written: bool = False
    expires: float | None = None
    has_moved: bool = False
    replaced: bool = False  # version 1


class _Added(msgspec.Struct, frozen=True):
    pool: str
    entry: model.Backend
    deployed: bool = False  # version 1


class _Deployed(Deployed, frozen=True, kw_only=True):
    pool: str
    was: str = ""

    def decision(self) -> Decision:
        deployed = Deployed(**{field: getattr(self, field) for field in Deployed.__struct_fields__})
        was = (self.was, "") if self.was else None
        return Decision(kind="deployment", pool=self.pool, name="", was=was, deployed=deployed, id=_SAVED + self.pool)


class _Mark(msgspec.Struct, frozen=True, kw_only=True):
    """The last deployment of a pool that a balancer has dealt with. In 0.9.0, `id` is "" for a local one."""

    id: str = ""
    at: Annotated[float, msgspec.Meta(ge=0, le=1e11)] = 0.0  # it rises with each deployment of the pool
    has_ended: bool = False


class _Marks(msgspec.Struct, frozen=True):
    marks: dict[str, _Mark] = {}  # 0.9.0
    known: dict[str, _Mark] = {}


class EarlierDeployment(_Mark, frozen=True, kw_only=True):
    """The content of a key of 0.10.0."""

    record: _Deployed
    author: Author = NOBODY
    earlier: tuple[str, ...] = ()  # ids
    replaced: tuple[Address, ...] = ()

    def decision(self) -> Decision:
        record = replace(self.record, in_use=True, everywhere=True, version=self.record.version or self.id)
        decision = replace(record, number=len(self.earlier) + 1, replaced=self.replaced).decision()
        return replace(decision, id=self.id, at=self.at, by=self.author.by, message=self.author.message, is_shared=True)


class _Ordered(msgspec.Struct, frozen=True):
    """Version 3 of the live changes."""

    decisions: tuple[Decision, ...]
    deployments: tuple[Deployment, ...] = ()
    deployed: tuple[_Deployed, ...] = ()
    cluster: int = 0


class _Saved(msgspec.Struct, frozen=True):
    """Versions 1 and 2 of the live changes."""

    changes: tuple[_Change, ...]
    added: tuple[_Added, ...]
    deployments: tuple[Deployment, ...] = ()
    deployed: tuple[_Deployed, ...] = ()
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
    if version == 3:
        ordered = decode(data, _Ordered, version)
        return _record(ordered, (*(each.decision() for each in ordered.deployed), *ordered.decisions), ordered.cluster)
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
    return _record(saved, (*(each.decision() for each in records), *numbered))


def _record(saved: _Saved | _Ordered, ordered: tuple[Decision, ...], cluster: int = 0) -> DecisionRecord:
    return DecisionRecord(
        decisions=ordered, deployments={each.pool: each for each in saved.deployments}, cluster=cluster
    )


def _decisions_in(saved: _Saved) -> Iterator[Decision]:
    for added in saved.added:
        if not added.deployed:
            yield Decision(kind="backend", pool=added.pool, name=added.entry.name, entry=added.entry)
    for change in saved.changes:
        for decision in () if change.replaced else decisions_of(change):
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


def with_marks(live: DecisionRecord, data: bytes) -> DecisionRecord:
    """Add the content of cluster-deployments.json. Raises UnreadableJsonError."""
    saved = decode(data, _Marks, 1)
    ordered = {each.id: each for each in live.decisions}
    for pool, mark in (saved.marks | saved.known).items():
        discarded = Decision(kind="deployment", pool=pool, name="", is_on=False, id=_SAVED + pool)
        own = ordered.get(discarded.id, discarded)
        if own.deployed is not None and own.deployed.everywhere is None and pool in saved.marks:
            own = replace(own, deployed=replace(own.deployed, everywhere=bool(mark.id)))
        ordered[own.id] = replace(own, at=mark.at, awaits="" if mark.has_ended else mark.id)
    return replace(live, decisions=tuple(ordered.values()))


def with_earlier_keys(
    live: DecisionRecord, shared: Sequence[Decision], keys: Collection[EarlierDeployment] | None
) -> list[Decision]:
    """Return the cluster's decisions, with the deployments that only keys of 0.10.0 have. These get no signature.

    `keys` is None until they are read. If both forms exist, an earlier key counts only if it continues the other.
    """
    signed = [each for each in shared if not each.is_unconverted]
    if keys is None:
        known = (each for each in live.decisions if each.is_unconverted)
        return [*(each for each in known if not _rivals(each, signed)), *signed]
    earlier = ((key.decision(), key.earlier) for key in keys if not key.has_ended)
    return [*signed, *(each for each, ids in earlier if _rivals(each, signed).issubset(ids))]


def _rivals(deployment: Decision, shared: Sequence[Decision]) -> set[str]:
    places = {deployment.place, deployment.was} - {None}
    return {each.id for each in shared if each.kind == "deployment" and not places.isdisjoint((each.place, each.was))}


def in_order_of_marks(live: DecisionRecord) -> DecisionRecord:
    """A saved deployment stays in force if an earlier key has an older one."""
    ordered = {each.id: each for each in live.decisions}
    for each in live.decisions:
        own = ordered.get(_SAVED + each.pool)
        if own and each.is_unconverted and each.at <= own.at:
            ordered[own.id] = replace(ordered.pop(own.id), awaits=own.awaits or each.id)
    return replace(live, decisions=tuple(ordered.values()))


def _without(record: _Deployed, addresses: Sequence[Address]) -> _Deployed:
    return replace(record, backends=tuple(entry for entry in record.backends if address_of(entry) not in addresses))


def _completed(record: _Deployed, pool: model.Pool | None) -> _Deployed:
    """Such a record has only the addresses of the file, and none with weight 0."""
    if record.written:
        return record
    written = [model.Backend(name="", host=host, port=port, path=path) for host, port, path in record.file]
    if pool is not None and named_by(pool) == record.file:
        written = list(regular(pool.backends))
    return replace(record, written=tuple(written))


def _records_from(saved: _Saved, pools: Mapping[str, model.Pool]) -> Iterator[_Deployed]:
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
            yield _Deployed(pool=name, backends=backends, file=named, former=former)
