"""A finished `deploy --cluster` as the cluster stores it, and what it means for one balancer. No I/O.

A balancer that has missed the command takes over its record. From then on, the rules of `deployed` decide between the
record and the file, as at the balancers that took part.

Invariant: a balancer takes a stored deployment at most once, and never one that is older than its own last deployment.
"""

from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from balancer.config.model import Pool
from balancer.config.renames import Address, address_of
from balancer.daemon.overrides.deployed import Deployed, addresses_of, named_by, regular, without_settings
from balancer.daemon.overrides.live_changes import LiveChanges

REPLACED_MAX = 1000  # addresses; enough for a file that is many deployments behind


class Mark(msgspec.Struct, frozen=True):
    """The last deployment of a pool that a balancer has dealt with. `id` is "" for one without `--cluster`."""

    id: str = ""
    at: float = 0.0
    is_inherited: bool = False  # from `old_formats`: the deployment was made at an unknown time before `at`


class StoredDeployment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    id: str
    at: float  # Unix time; unlike a revision, it can be compared after a restore or a move to another cluster
    record: Deployed
    replaced: tuple[Address, ...] = ()  # by this deployment or earlier ones, at any balancer; the oldest come first
    left: frozenset[str] = frozenset()  # the balancers that have since gone over to other backends of their files
    has_ended: bool = False  # all running balancers have left, so no further one takes it

    @property
    def mark(self) -> Mark:
        return Mark(self.id, self.at)

    def is_newer_than(self, mark: Mark) -> bool:
        return self.id != mark.id and self.at > mark.at

    def is_outdated_by(self, mark: Mark, own: Deployed) -> bool:
        """Whether a later `deploy --cluster` is missing here. An inherited one has left no mark of its own."""
        if mark.is_inherited:
            is_other = addresses_of(own.backends) != addresses_of(self.record.backends)
            return is_other and not self.has_ended and not self.is_newer_than(mark)
        if mark.id != self.id:
            return bool(mark.id) and self.at <= mark.at
        is_other_version = own.version not in (self.record.version, self.id)
        return own.in_use and is_other_version and addresses_of(own.backends) != addresses_of(self.record.backends)

    def record_for(self, pool: Pool | None, live: LiveChanges) -> Deployed:
        """Return the record for a balancer whose file has `pool`. Call `carried_to` and `reviewed` next."""
        record = replace(self.record, in_use=True, is_absent=pool is None, version=self.record.version or self.id)
        if pool is None or not record.is_contested(pool):
            return record
        # A file with servers that were replaced earlier is older than the deployment, and so does not end it.
        own = live.deployed.get(pool.name)
        replaced = {*self.replaced, *(() if own is None else addresses_of(own.originals))}
        older = [entry for entry in regular(pool.backends) if entry.weight and address_of(entry) in replaced]
        if set(addresses_of(older)).issubset(addresses_of(record.backends)):
            return record
        return replace(record, written=tuple(map(without_settings, older)), file=named_by(pool))

    def is_left_by(self, live: LiveChanges, pool: Pool) -> bool:
        """Whether a balancer serves the backends of its file, and these are others."""
        own = live.deployed.get(pool.name)
        if own is not None and own.in_use:
            return False
        return not set(addresses_of(self.record.backends)).issubset(addresses_of(regular(pool.backends)))

    def with_balancer(self, name: str, running: Collection[str], *, has_left: bool) -> StoredDeployment:
        left = self.left | {name} if has_left else self.left - {name}
        return replace(self, left=left, has_ended=has_left and left.issuperset(running))


def with_result(earlier: StoredDeployment | None, mark: Mark, record: Deployed) -> StoredDeployment:
    """Return what to store when a balancer has finished. The first one stores its record, and all add their files."""
    record = replace(record, former_changes=(), silent=())
    before = () if earlier is None else earlier.replaced
    own = addresses_of(entry for entry in record.written + record.former if entry.weight)
    replaced = (*(address for address in before if address not in own), *own)[-REPLACED_MAX:]
    if earlier is not None and earlier.id == mark.id:
        return earlier if set(own).issubset(before) else replace(earlier, replaced=replaced)
    at = max(mark.at, 0.0 if earlier is None else earlier.at) + 0.001  # later than both, whatever the clocks say
    return StoredDeployment(id=mark.id, at=at, record=record, replaced=replaced)


def with_record(live: LiveChanges, record: Deployed) -> LiveChanges:
    """As at the end of the command, added backends leave, and a backend that comes into use loses its drain."""
    name = record.pool
    new = set(addresses_of(record.backends)).difference(addresses_of(record.former))
    returning = [place for place, each in live.changes.items() if place[0] == name and address_of(each.entry) in new]
    added = [place for place, entry in live.added.items() if place[0] == name and not entry.backup]
    live = live.with_deployment(name, None).without_local(returning).without_local(added, ("backend",))
    return replace(live, deployed={**live.deployed, name: record})
