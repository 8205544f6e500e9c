"""Carries the live changes to an edited file. `config.renames` says which backends stay the same.

- A drain ends when its backend is removed. A live weight also ends when the weight in the file changes.
- A drain that follows a name to a new address can end sooner: see `inherited_drains`.
- If a source removes the backend, both wait ABSENCE_MAX for its return.
- An added backend ends when the file gets it, or when its pool leaves or no longer allows it.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import (
    NO_HOSTS,
    NO_RENAMES,
    Hosts,
    Place,
    Renames,
    Server,
    Successors,
    address_of,
    is_other_instance,
    resolved,
)
from balancer.daemon.overrides.backend_change import LiveChange
from balancer.daemon.overrides.deployed import Deployed, addresses_of, regular
from balancer.daemon.overrides.deployment import names_of
from balancer.daemon.overrides.descriptions import named
from balancer.daemon.overrides.layers import Everywhere
from balancer.daemon.overrides.live_changes import LiveChanges, has_source, why_unfit

ABSENCE_MAX = 3600.0  # seconds; enough to restart or repair a server
ABSENT_MAX = 100  # deployments of pools that have left the file; the newest wait for their return


def carried_to(
    live: LiveChanges, file: model.Config, renames: Renames = NO_RENAMES, now: float = 0.0, hosts: Hosts = NO_HOSTS
) -> tuple[LiveChanges, list[str]]:
    """Return the changes that stay, and a text for each one that ends. `now` is the Unix time. O(backends)."""
    carrier = _Carrier(live, file, renames, hosts)
    carrier.carry_deployments()
    carrier.carry_deployed()
    carrier.carry_added()
    carrier.carry_changes(now)
    return carrier.live, carrier.ended


def carried_to_pools(live: LiveChanges, part: model.Config, now: float) -> tuple[LiveChanges, list[str]]:
    """Like `carried_to`, but the changes of other pools stay. Returns `live` itself if all changes stay."""
    pools = {pool.name for pool in part.pools}
    own = live.of_pools(pools)
    kept, ended = carried_to(own, part, now=now)
    if kept == own:
        return live, ended
    others = live.of_pools({*live.deployments, *(pool for pool, _ in (*live.changes, *live.added))} - pools)
    merged = LiveChanges(
        deployed={**live.deployed, **kept.deployed},
        added={**others.added, **kept.added},
        changes={**others.changes, **kept.changes},
        deployments={**others.deployments, **kept.deployments},
        addresses={**others.addresses, **kept.addresses},
    )
    return merged, ended


class _Carrier:
    """Carries one layer after the other, because each needs the backends that the earlier ones leave."""

    def __init__(self, live: LiveChanges, file: model.Config, renames: Renames, hosts: Hosts) -> None:
        self.live = live
        self.ended: list[str] = []
        self._added_before = live.added
        self._pools = {pool.name: pool for pool in file.pools}
        self._renames = renames
        self._new_names = {was[0]: now[0] for was, now in renames.heirs.items() if was[0] != now[0]}
        self._new_places = renames.added.union(renames.backends.values())
        self._hosts = hosts
        self._successors: dict[str, Successors] = {}

    def carry_deployments(self) -> None:
        for name, deployment in self.live.deployments.items():
            pool = self._pools.get(name)
            if pool is not None and _allows(pool, deployment.new + deployment.old + deployment.kept):
                added = [entry for place, entry in self.live.added.items() if place[0] == name]
                if continued := deployment.following(pool, added):
                    self.live = self.live.with_deployment(name, continued)
                    continue
            self.ended.append(f"pool {name}: the file has changed the pool, so its unfinished deployment ends")
            if deployment.percent == 100:  # the old servers may be stopped already
                self.live = self.live.with_result_of(deployment)
            else:
                self.live = self.live.with_deployment(name, None)

    def carry_deployed(self) -> None:
        records = {}
        for name, record in self._deployed_by_new_name().items():
            self._new_names.setdefault(record.pool, name)
            pool = self._pools.get(name)
            if pool is None:
                records[name] = replace(record, is_absent=True)
                continue
            records[name] = record.following(pool)
            if record.in_use and not _allows(pool, record.backends):
                self.ended += record.endings(pool)
                records[name] = replace(records[name], in_use=False)
        self.live = replace(self.live, deployed=records)

    def _deployed_by_new_name(self) -> dict[str, Deployed]:
        deployed = self.live.deployed
        heirs = {name: self._heirs_of_pool(record) for name, record in deployed.items()}
        records = {name: record for name, record in deployed.items() if not heirs[name]}
        records |= {heir: record for name, record in deployed.items() for heir in heirs[name]}
        forgotten = [name for name in records if name not in self._pools][:-ABSENT_MAX]
        return {name: record for name, record in records.items() if name not in forgotten}

    def _heirs_of_pool(self, record: Deployed) -> list[str]:
        """Like a drain, a deployment whose pool has left its name also continues in the other parts of a split pool."""
        heirs = [self._new_names[record.pool]] if record.pool in self._new_names else []
        if record.pool in self._pools or record.is_absent:
            return heirs
        taken = {name for name, other in self.live.deployed.items() if other.in_use or not other.is_absent}
        for name in sorted(self._pools.keys() - taken - set(self._new_names.values())):
            new = (entry for entry in regular(self._pools[name].backends) if (name, entry.name) in self._renames.added)
            if any(map(Successors(new, self._hosts).at, record.file + record.silent)):
                heirs.append(name)
        return heirs

    def carry_added(self) -> None:
        added = {}
        is_start = self.live.inventory is not None  # then only a deployment takes them along to a renamed pool
        for place, entry in self.live.added.items():
            pool = self._pools.get(self._new_names.get(place[0], place[0]))
            if pool is None or (is_start and place[0] not in self._pools and pool.name not in self.live.deployed):
                self.ended.append(f"{named(place)}: this added backend ends with its pool")
            elif self._is_written(entry, pool):
                self.ended.append(f"{named(place)}: the file now has this backend, so the added one ends")
            elif unfit := why_unfit(entry, pool):
                self.ended.append(f"{named(place)}: this added backend ends: {unfit}")
            else:
                added[pool.name, entry.name] = entry
        self.live = replace(self.live, added=added)

    def _is_written(self, added: model.Backend, pool: model.Pool) -> bool:
        """Only a new entry counts by its address, because an operator may add a listed server a second time."""
        new = (entry for entry in pool.backends if (pool.name, entry.name) in self._new_places)
        return added.name in names_of(pool.backends) or bool(Successors(new, self._hosts).at(address_of(added)))

    def carry_changes(self, now: float) -> None:
        kept: dict[Place, LiveChange] = {}
        for place, change in self.live.changes.items():
            if change.has_expired(now):
                self._end(place, "it was absent for too long", change)
                continue
            for heir in self._carried(place, change, now):
                new_place = heir.pool, heir.entry.name
                if not heir.is_empty:
                    kept[new_place] = _merged(kept[new_place], heir) if new_place in kept else heir
        pools = (self._pools[name] for name in sorted({pool for pool, _ in kept}) if name in self._pools)
        written = (self.live.pool_in_use(pool) for pool in pools if not has_source(pool))
        addresses = {pool.name: addresses_of(pool.backends) for pool in written}
        self.live = replace(self.live, changes=kept, addresses=addresses, inventory=None)

    def _carried(self, place: Place, change: LiveChange, now: float) -> list[LiveChange]:
        pool = self._new_names.get(change.pool, change.pool)
        heirs = [each for each in self._heirs(place, change, pool) if not is_other_instance(change.entry, each[1])]
        if heirs:
            carried = [_inherited(change, owner, entry, self._hosts) for owner, entry in heirs]
            if _may_return(change, self._pools.get(pool)):  # no operator has chosen its new address
                carried = [replace(each, has_moved=False) for each in carried]
            if change.weight is not None and all(each.weight is None for each in carried):
                self._end(place, "its weight changed", LiveChange(pool=pool, entry=change.entry, weight=change.weight))
            return carried
        if place in self._added_before:  # the end of the backend has its own text
            return []
        is_absent = change.entry.name not in self._successors_in(pool).by_name
        if is_absent and _may_return(change, self._pools.get(pool)):
            return [replace(change, pool=pool, expires=change.expires or now + ABSENCE_MAX)]
        self._end(place, "it was removed", change)
        return []

    def _heirs(self, place: Place, change: LiveChange, pool: str) -> list[tuple[str, model.Backend]]:
        """A backend that has left its place also continues in the other parts of a split pool."""
        address = address_of(change.entry)
        pool, name = self._renames.backends.get(place, (pool, change.entry.name))
        successors = self._successors_in(pool)
        entries = successors.of(replace(change.entry, name=name))
        if _may_return(change, self._pools.get(pool)):  # a source gives a free address to another server
            entries = [successors.by_name[name]] if name in successors.by_name else []
        heirs = [(pool, entry) for entry in entries if entry.name == name or self._is_new(pool, entry)]
        has_stayed = any((pool, entry.name) == place and address_of(entry) == address for entry in entries)
        if has_stayed or change.expires is not None:
            return heirs
        for other in sorted({owner for owner, _ in self._renames.added}):
            at_address = self._successors_in(other).at(address)
            heirs += [(other, entry) for entry in at_address if (other, entry.name) in self._renames.added]
        return heirs

    def _is_new(self, pool: str, entry: model.Backend) -> bool:
        """A second entry that the server had before keeps its own settings."""
        return (pool, entry.name) in self._new_places or entry.name not in names_of(self._pools[pool].backends)

    def _successors_in(self, name: str) -> Successors:
        if name not in self._successors:
            entries = self._entries_of(self._pools[name]) if name in self._pools else ()
            former_name = next((was for was, now in self._new_names.items() if now == name), name)
            self._successors[name] = Successors(entries, self._hosts, self.live.addresses.get(former_name, ()))
        return self._successors[name]

    def _entries_of(self, pool: model.Pool) -> tuple[model.Backend, ...]:
        """A file that may end a deployment is held back until its review. Its entries are not removed meanwhile."""
        record = self.live.deployed.get(pool.name)
        held_back = record.replaced_in(pool) if record is not None and record.is_contested(pool) else []
        return (*held_back, *self.live.pool_in_use(pool).backends)

    def _end(self, place: Place, reason: str, change: LiveChange) -> None:
        self.ended.append(f"{named(place)}: {reason}, so this setting ends: {change}")


def _inherited(change: LiveChange, pool: str, entry: model.Backend, hosts: Hosts) -> LiveChange:
    """A drain stays with its servers when entries become one host name, or a host name becomes several entries."""
    heir = replace(change.at(entry), pool=pool, expires=None)
    before = set(resolved(address_of(change.entry), hosts))
    after = set(resolved(address_of(entry), hosts))
    if address_of(entry) in change.drained_addresses:
        return replace(heir, drained=True, drained_addresses=frozenset())
    if before.isdisjoint(after):
        return replace(heir, has_moved=True)
    if after < before:
        return replace(heir, drained_addresses=change.drained_addresses & after)
    families = {":" in host for host, _, _ in before}  # an address of the other IP version is the same server
    has_other_servers = any((":" in host) in families for host, _, _ in after - before)
    if change.drained and before < after and has_other_servers:
        return replace(heir, drained=False, keep_sessions=False, drained_addresses=frozenset(before))
    return heir


def _merged(first: LiveChange, second: LiveChange) -> LiveChange:
    """Two backends have become one. A drain wins over a weight."""
    winner = second if second.drained and not first.drained else first
    return replace(winner, drained_addresses=first.drained_addresses | second.drained_addresses)


def _allows(pool: model.Pool, deployed: Iterable[model.Backend]) -> bool:
    return pool.backends_from is None and not any(why_unfit(entry, pool) for entry in deployed)


def _may_return(change: LiveChange, pool: model.Pool | None) -> bool:
    """Whether the backend came from a source that its pool still has."""
    if change.pool.endswith(SUFFIX):  # such a pool leaves with its last container
        return True
    if pool is None:
        return False
    if change.entry.service:
        return any(backend.service == change.entry.service for backend in pool.backends)
    return pool.backends_from is not None and not change.written


def known_servers(live: LiveChanges) -> list[Server]:
    """Return all backends to which the live changes refer."""
    entries = [(change.pool, change.entry) for change in live.changes.values()]
    entries += [(pool, entry) for (pool, _), entry in live.added.items()]
    for pool, record in live.deployed.items():
        if record.in_use:
            entries += [(pool, entry) for entry in record.backends + record.written]
    for pool, deployment in live.deployments.items():
        entries += [(pool, entry) for entry in deployment.new + deployment.written]
    files = [(pool, "", address) for pool, record in live.deployed.items() for address in record.file]
    saved = [] if live.inventory is None else live.inventory.servers
    return saved + files + [(pool, entry.name, address_of(entry)) for pool, entry in entries]


def with_copies(
    live: LiveChanges, everywhere: Everywhere, file: model.Config, renames: Renames
) -> tuple[LiveChanges, list[str]]:
    """Turn the cluster-wide settings of renamed backends into live changes, and return a text for each of them.

    The cluster keeps its settings under the old names, which other balancers may still use. O(backends).
    """
    entries = {(pool.name, backend.name): backend for pool in file.pools for backend in pool.backends}
    changes, texts = dict(live.changes), []
    moved = {was[:2]: now[:2] for was, now in renames.heirs.items() if was[0] != now[0]}
    for was, now in {**moved, **renames.backends}.items():
        weight = everywhere.weight(*was) if everywhere.weight(*now) is None else None
        drained = everywhere.drained(*was) and not everywhere.drained(*now)
        if now in entries and (drained or weight is not None):
            drains = [one.keeps_sessions(*key) for one, key in ((live, now), (everywhere, was)) if one.drained(*key)]
            changes[now] = LiveChange(
                pool=now[0],
                entry=entries[now],
                weight=live.weight(*now) if weight is None else weight,
                drained=drained or live.drained(*now),
                keep_sessions=bool(drains) and all(drains),
                drained_addresses=live.drained_addresses(*now),
            )
            texts.append(
                f"{named(now)}: the cluster knows only its old name, so this is now a setting of this balancer: "
                f"{changes[now]}"
            )
    return replace(live, changes=changes), texts
