"""A finished `deploy --cluster` as the cluster stores it, and what it means for one balancer. No I/O.

A balancer that has missed the command takes over its record. From then on, the rules of `deployed` decide between the
record and the file, as at the balancers that took part.

Invariant: no clock orders deployments. Each lists the ids of the earlier ones, which unlike revisions stay valid after
a restore or a move to another cluster.
"""

from collections.abc import Collection, Iterable, Mapping

import msgspec
from msgspec.structs import replace

from balancer.admin.authors import NOBODY, Author
from balancer.config.model import Pool
from balancer.config.renames import Address, address_of
from balancer.fleet.decisions.deployed import (
    Deployed,
    addresses_of,
    named_by,
    regular,
    shares_address,
    without_settings,
)
from balancer.fleet.decisions.record import DecisionRecord

REPLACED_MAX = 1000  # addresses; enough for a file that is many deployments behind
EARLIER_MAX = 1000  # ids; enough for an old backup


class StoredDeployment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    id: str
    at: float  # Unix time, rising with each deployment of the pool; only the marks of 0.9.0 are ordered by it
    record: Deployed  # its `pool` is the name in the key
    author: Author = NOBODY
    earlier: tuple[str, ...] = ()  # the oldest id comes first
    replaced: tuple[Address, ...] = ()  # by this deployment or earlier ones, at any balancer; the oldest come first
    left: frozenset[str] = frozenset()  # the balancers that have since gone over to other backends of their files
    has_ended: bool = False  # all running balancers and all members have left, so no further one takes it

    def is_older_than(self, other: StoredDeployment) -> bool:
        return self.id in other.earlier and other.id not in self.earlier

    def is_missed_by(self, known: StoredDeployment | None) -> bool:
        """`known` is the last one that a balancer has dealt with."""
        return known is None or (self.id != known.id and not self.is_older_than(known))

    def after(self, other: StoredDeployment | None) -> StoredDeployment:
        """Add `other` and its predecessors to the earlier deployments."""
        if other is None:
            return self
        ids = dict.fromkeys((*other.earlier, other.id, *self.earlier))
        return replace(self, earlier=tuple(each for each in ids if each != self.id)[-EARLIER_MAX:])

    def is_under_former_name_of(self, pool: Pool) -> bool:
        """After a rename and its reversal, the key stays. Otherwise balancers with both files would keep moving it."""
        return self.record.pool == pool.was and self.record.was != pool.name

    def named_after(self, pool: Pool) -> StoredDeployment:
        return replace(self, record=replace(self.record, pool=pool.name, was=pool.was))

    def record_for(self, pool: Pool | None, live: DecisionRecord) -> Deployed:
        """Return the record for a balancer whose file has `pool`. Call `reviewed` next."""
        record = replace(self.record, in_use=True, everywhere=True, version=self.record.version or self.id)
        if pool is None:
            return replace(record, is_absent=True, in_use=not self.has_ended)
        record = record.following(pool)
        if not record.is_contested(pool):
            return record
        # A file with servers that were replaced earlier is older than the deployment, and so does not end it.
        own = live.deployed.get(pool.name)
        replaced = {*self.replaced, *(() if own is None else addresses_of(own.originals))}
        older = [entry for entry in regular(pool.backends) if entry.weight and address_of(entry) in replaced]
        if set(addresses_of(older)).issubset(addresses_of(record.backends)):
            return record
        return replace(record, written=tuple(map(without_settings, older)), file=named_by(pool))

    def is_left_by(self, own: Deployed | None, pool: Pool | None) -> bool:
        """Whether a balancer has removed the pool, or serves other backends from its file."""
        if own is not None and own.in_use:
            return False
        if pool is None:
            return True
        deployed = addresses_of(self.record.following(pool).backends)
        return not set(deployed).issubset(addresses_of(regular(pool.backends)))

    def with_balancer(self, name: str, balancers: Collection[str], *, has_left: bool) -> StoredDeployment:
        left = self.left | {name} if has_left else self.left - {name}
        return replace(self, left=left, has_ended=has_left and left.issuperset(balancers))


def by_pool(deployments: Iterable[StoredDeployment], file: Mapping[str, Pool]) -> dict[str, StoredDeployment]:
    """Return each deployment under the name that its pool has in `file`, which may be older or newer. O(pools)."""
    names = {name: name for name in file} | {pool.was: name for name, pool in file.items() if pool.was}
    chosen: dict[str, StoredDeployment] = {}
    for each in deployments:
        name = names.get(each.record.pool) or names.get(each.record.was) or each.record.pool
        rival = chosen.setdefault(name, each)
        if _rank(each, rival, name) > _rank(rival, each, name):
            chosen[name] = each
    return chosen


def _rank(one: StoredDeployment, rival: StoredDeployment, name: str) -> tuple[bool, ...]:
    """If neither continues the other, the one under the pool's present name is from a removed pool."""
    return rival.is_older_than(one), one.record.was == rival.record.pool, one.record.pool != name


def with_result(earlier: StoredDeployment | None, own: StoredDeployment, pool: Pool) -> StoredDeployment:
    """Return what to store when a balancer has finished. The first one stores its record, and all add their files."""
    record = replace(own.record, former_changes=(), silent=())
    before = () if earlier is None else earlier.replaced
    addresses = addresses_of(entry for entry in record.written + record.former if entry.weight)
    replaced = (*(address for address in before if address not in addresses), *addresses)[-REPLACED_MAX:]
    if earlier is None:
        return replace(own, record=record, replaced=replaced)
    if earlier.id == own.id or own.id in earlier.earlier:
        return earlier if set(addresses).issubset(before) else replace(earlier, replaced=replaced)
    # `--back` returns to what the cluster has served, also if this balancer had gone its own way.
    last = earlier.record.following(pool)
    if not earlier.has_ended and addresses_of(last.backends) == addresses_of(record.backends):
        record = replace(record, former=last.former)
    elif not earlier.has_ended and not shares_address(record.former, last.backends):
        record = replace(record, former=last.backends)
    return replace(own.after(earlier), at=max(own.at, earlier.at + 0.001), record=record, replaced=replaced)


def with_record(live: DecisionRecord, record: Deployed) -> DecisionRecord:
    """As at the end of the command, added backends leave, and a backend that comes into use loses its drain."""
    name = record.pool
    new = set(addresses_of(record.backends)).difference(addresses_of(record.former))
    returning = [place for place, each in live.changes.items() if place[0] == name and address_of(each.entry) in new]
    added = [place for place, entry in live.added.items() if place[0] == name and not entry.backup]
    live = live.with_deployment(name, None).without_local(returning).without_local(added, ("backend",))
    return replace(live, deployed={**live.deployed, name: record})
