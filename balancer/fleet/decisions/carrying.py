"""Computes what the record means for the pools of a file. No I/O.

`carried_to` places each decision, and marks those whose subjects an edit has removed. `settled` makes that final, and
gives the local decisions their present names. Until then, a return to the earlier file restores them.

Invariant: a decision that has never applied to a file of this run is not removed, but waits for its subject.
"""

from collections.abc import Iterable, Mapping
from functools import partial

from msgspec.structs import replace

from balancer.config.model import Backend, Pool
from balancer.config.renames import address_of, is_other_instance
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.identity import Names, is_discovered, placed_at, placed_in
from balancer.fleet.decisions.record import DecisionRecord, why_unfit

ABSENCE_MAX = 3600.0  # seconds for which a local decision waits for a discovered backend; enough to repair a server


def carried_to(live: DecisionRecord, pools: Mapping[str, Pool], now: float = 0.0) -> tuple[DecisionRecord, list[str]]:
    """Also returns a text for each decision that ends. `now` is the Unix time. O(decisions and their pools)."""
    carrier = _Carrier(live, pools, now)
    carrier.carry_deployments()
    carrier.place_decisions()
    return _compacted(carrier.live), carrier.ended


def settled(live: DecisionRecord) -> DecisionRecord:
    lasting = (each for each in live.decisions if each.is_shared or each.id not in live.removed)
    decisions = tuple(each if each.is_shared else live.placed.get(each.id, each) for each in lasting)
    return replace(live, decisions=decisions, removed=live.removed.intersection(each.id for each in decisions))


def _compacted(live: DecisionRecord) -> DecisionRecord:
    """Drop the local decisions that later ones replace, and those that have nothing to end."""
    records = (replace(live, removed=frozenset()), live)  # with and without a rollback
    last = [each for one in records for each in (*one.last.values(), *one.own_deployments.values())]
    counting = {each.id for each in last if each.is_on or each.awaits or each.subject in live.of_cluster}
    decisions = tuple(each for each in live.decisions if each.is_shared or each.id in counting)
    placed = {each.id: live.placed[each.id] for each in decisions if each.id in live.placed}
    return replace(live, decisions=decisions, placed=placed)


class _Carrier:
    """Each step needs the backends that the earlier ones leave."""

    def __init__(self, live: DecisionRecord, pools: Mapping[str, Pool], now: float) -> None:
        self.live = live
        self.ended: list[str] = []
        self._pools = pools
        self._now = now
        self._written = Names(pools, lambda pool: pool.backends)
        self._placed: dict[str, Decision] = {}
        self._removed: set[str] = set()
        self._has_applied = {*live.placed, *live.removed}
        self._deleted = {each.place for each in live.last.values() if each.kind == "backend" and not each.is_on}

    def carry_deployments(self) -> None:
        for name, deployment in self.live.deployments.items():
            pool = self._written.pool(name) or self._pools.get(deployment.was)
            if pool is not None and _allows(pool, deployment.new + deployment.old + deployment.kept):
                added = [entry for place, entry in self.live.added.items() if place[0] == name]
                if continued := deployment.following(pool, added):
                    self.live = self.live.with_deployment(name, None).with_deployment(pool.name, continued)
                    continue
            self.ended.append(f"pool {name}: the file has changed the pool, so its unfinished deployment ends")
            if deployment.percent == 100:  # the old servers may be stopped already
                self.live = self.live.with_result_of(deployment)
            else:
                self.live = self.live.with_deployment(name, None)

    def place_decisions(self) -> None:
        before = self.live
        dated = (each if each.is_shared else before.dated(each) for each in before.decisions)
        decisions = [each for each in dated if not self._has_expired(each)]
        for decision in decisions:
            if not decision.pool:
                self._placed[decision.id] = before.dated(decision)
            elif decision.kind == "backend":
                self._place_added(decision)
            elif decision.kind == "deployment":
                self._place_deployed(decision)
        with_added = replace(before, placed=dict(self._placed), removed=frozenset(self._removed))
        self._removed |= _left_deployments(with_added, self._pools)
        names = Names(self._pools, partial(_entries_of, with_added))
        decisions = [self._place(each, names) if each.kind in ("drain", "weight") else each for each in decisions]
        self.live = replace(before, decisions=tuple(decisions), placed=self._placed, removed=frozenset(self._removed))

    def _has_expired(self, decision: Decision) -> bool:
        if decision.is_shared or not decision.has_expired(self._now):
            return False
        if decision.pool:
            self._end(decision, "it was absent for too long")
        countdown = self.live.countdowns.get(decision.id)
        if decision.pool or countdown is None or countdown.date is None or decision.subject in self.live.of_cluster:
            return True
        return self._now - self.live.clocks.offset >= countdown.latest  # after a reboot, NTP may yet correct the date

    def _place_added(self, decision: Decision) -> None:
        pool = self._written.pool_of(decision)
        if pool is None or decision.entry is None:
            self._lose(decision, "its pool was removed")
        elif decision.name in self._written.entries(pool):
            self._end(decision, "the file now has this backend")
        elif unfit := why_unfit(decision.entry, pool):
            self._end(decision, unfit)
        else:
            self._placed[decision.id] = placed_at(decision, pool, decision.entry)

    def _place_deployed(self, decision: Decision) -> None:
        """A local deployment goes on from what the last file has made of it."""
        deployed = decision.deployed
        if not decision.is_shared:
            present = self.live.placed.get(decision.id, decision)
            decision, deployed = replace(present, awaits=decision.awaits), present.deployed
        pool = self._written.pool_of(decision)
        if pool is None:
            if decision.id in self._has_applied:
                self._removed.add(decision.id)
            if decision.id in self.live.placed and not decision.is_shared and deployed and deployed.in_use:
                self.ended.append(f"{decision.title}: it was removed, so its deployment ends")
            return
        if deployed is not None and not decision.is_shared:
            if deployed.in_use and not _allows(pool, deployed.backends):
                self.ended += deployed.endings(pool)
                deployed = replace(deployed, in_use=False)
            deployed = deployed.following(pool)
        self._placed[decision.id] = replace(placed_in(decision, pool), deployed=deployed)

    def _place(self, decision: Decision, names: Names) -> Decision:
        """Place a drain or weight. Returns it as the record keeps it."""
        found = names.find(decision)
        if found is None and decision.is_shared and decision.id in self.live.placed:  # under its former name, perhaps
            found = names.find(self.live.placed[decision.id])
        if found is None and is_discovered(decision, names.pool(decision.pool)):
            if not decision.is_shared:
                return replace(decision, until=decision.until or self._now + ABSENCE_MAX)
        elif found is None:
            self._lose(decision, "it was removed")
        elif reason := _why_outdated(decision, *found):
            self._end(decision, reason)
        else:
            self._placed[decision.id] = placed_at(decision, *found)
        return decision

    def _lose(self, decision: Decision, reason: str) -> None:
        # The cluster may bring a drain and the deletion of its added backend at once.
        if decision.id in self._has_applied or (decision.kind != "backend" and decision.place in self._deleted):
            self._end(decision, reason)

    def _end(self, decision: Decision, reason: str) -> None:
        self._removed.add(decision.id)
        if decision.is_on and decision.id not in self.live.removed:
            when = " when that is so at all balancers" if decision.is_shared else ""
            title = self.live.placed.get(decision.id, decision).title
            self.ended.append(f"{title}: {reason}, so this setting ends{when}: {decision}")


def _left_deployments(live: DecisionRecord, pools: Mapping[str, Pool]) -> set[str]:
    """Return the ids of the cluster's deployments from which this balancer has returned to its file."""
    followed = (each for each in live.of_cluster.values() if each.id in live.placed and each.pool not in live.missed)
    return {
        each.id
        for each in followed
        if each.deployed is not None and each.deployed.is_left_by(live.deployed.get(each.pool), pools[each.pool])
    }


def _entries_of(live: DecisionRecord, pool: Pool) -> tuple[Backend, ...]:
    """A file that may end a deployment is held back until its review. Its entries are not removed meanwhile."""
    record = live.deployed.get(pool.name)
    held_back = record.replaced_in(pool) if record is not None and record.is_contested(pool) else []
    return (*held_back, *live.pool_in_use(pool).backends)


def _why_outdated(decision: Decision, pool: Pool, entry: Backend) -> str:
    """The files of a cluster may differ in weights, so this is only for local decisions."""
    if decision.is_shared or decision.entry is None:
        return ""
    if is_other_instance(decision.entry, entry):
        return "it was removed"
    if decision.address is not None and address_of(decision.entry) != address_of(entry):
        return "its host name changed"
    # A deployment gives a standby weight 1, which is no edit.
    is_deployed_standby = not decision.entry.weight and entry not in pool.backends
    if decision.kind == "weight" and decision.entry.weight != entry.weight and not is_deployed_standby:
        return "its weight changed"
    return ""


def _allows(pool: Pool, deployed: Iterable[Backend]) -> bool:
    return pool.backends_from is None and not any(why_unfit(entry, pool) for entry in deployed)
