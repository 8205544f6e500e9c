"""The record: all decisions that this balancer knows, in their order, and its deployments under way.

An edit only appends. `carrying` then finds what is in force for a file, and drops what no longer counts.

What a deployment means depends on the file of each balancer, and on the servers that answer it. So the cluster's
deployment is in force only through a local one that follows it. Until then, it is `missed`.

Invariant: the cluster's decisions stay in the record as the cluster has them, also while a local one overrides them.
"""

import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Annotated

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import RefusedChangeError
from balancer.config import model
from balancer.config.renames import Address, Place, address_of
from balancer.config.schema.scalars import shown
from balancer.fleet.clock_reading import Reading
from balancer.fleet.countdowns import Countdown
from balancer.fleet.decisions.backend_change import LiveChange
from balancer.fleet.decisions.decision import TIME_MAX, Decision, Kind, Subject, decisions_of, deployment_of, including
from balancer.fleet.decisions.deployed import Deployed
from balancer.fleet.decisions.deployment import Deployment, names_of

_READING_FOR = 600.0  # seconds; after a reboot, so much more is known only from the wall clock
DECISIONS_MAX = 10_000  # of this balancer; the cluster may have as many keys


class Position(msgspec.Struct, frozen=True):
    """How far the decisions of a cluster have come. Unlike its id and its revisions, a restore keeps both fields."""

    line: int = 0  # the id of the first cluster
    number: Annotated[int, msgspec.Meta(ge=0, lt=2**62)] = 0
    version: int = 1

    def after(self, least: int) -> Position:
        return replace(self, number=max(self.number + 1, least))


class DecisionRecord(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Each edit returns a new object. So if a change fails, there is nothing to undo."""

    decisions: tuple[Decision, ...] = ()  # the last comes last
    deployments: Mapping[str, Deployment] = {}  # under way, by pool
    cluster: int = 0  # the id of the cluster that has the shared decisions; 0 if unknown
    position: Position = Position()  # of the shared decisions
    countdowns: Mapping[str, Countdown] = {}  # of the decisions with `until`, by id
    clocks: Reading = Reading()  # those of `countdowns`

    # What `carrying` has found for the file in use. Neither is saved.
    placed: Mapping[str, Decision] = {}  # the decisions whose subjects exist, under their present names, by id
    removed: frozenset[str] = frozenset()  # the ids of those whose subjects an edit has removed

    def __len__(self) -> int:
        return len(self.decisions) + len(self.deployments)

    # ---- what is in force

    @cached_property
    def last(self) -> Mapping[Subject, Decision]:
        """The last decision about each subject, also about those that do not exist here."""
        lasting = (each for each in self.decisions if each.is_shared or each.id not in self.removed)
        present = (self.placed.get(each.id, each) for each in lasting)
        return {each.subject: each for each in present}

    @cached_property
    def of_cluster(self) -> Mapping[Subject, Decision]:
        """What the cluster has decided and not ended, also if a local decision overrides it."""
        present = (self.placed.get(each.id, each) for each in self.decisions if each.is_shared)
        last = {each.subject: each for each in present}
        return {subject: each for subject, each in last.items() if each.is_on}

    @cached_property
    def own_deployments(self) -> Mapping[str, Decision]:
        """The last local decision about the deployment of each pool, also of one that the file lacks."""
        own = (each for each in self.decisions if each.kind == "deployment" and not each.is_shared)
        present = (self.placed.get(each.id, each) for each in own if each.id not in self.removed)
        return {each.pool: each for each in present}

    @cached_property
    def deployed(self) -> Mapping[str, Deployed]:
        return {pool: each.deployed for pool, each in self.own_deployments.items() if each.deployed is not None}

    @cached_property
    def missed(self) -> Mapping[str, Decision]:
        """The cluster's deployments that this balancer has not followed yet, by pool."""
        return {each.pool: each for each in self._applying("deployment") if each.is_shared}

    def in_force(self, kind: Kind, pool: str, name: str) -> Decision | None:
        decision = self.last.get((kind, pool, name, None))
        return decision if decision is not None and decision.is_on else None

    def _applying(self, *kinds: Kind) -> list[Decision]:
        return [each for each in self.last.values() if each.kind in kinds and each.is_on and each.id in self.placed]

    def restrictions(self, now: float) -> list[Decision]:
        """Return the blocks and the maintenance of routes."""
        return [each for each in self._applying("block", "maintenance") if not each.has_expired(now)]

    @cached_property
    def added(self) -> Mapping[Place, model.Backend]:
        return {each.place: each.entry for each in self._applying("backend") if each.entry is not None}

    @cached_property
    def changes(self) -> Mapping[Place, LiveChange]:
        changes: dict[Place, LiveChange] = {}
        for each in self._applying("drain", "weight"):
            assert each.entry is not None, "it is placed"
            change = changes.get(each.place) or LiveChange(pool=each.pool, entry=each.entry)
            changes[each.place] = including(change, each)
        return changes

    @cached_property
    def in_effect(self) -> Mapping[Place, LiveChange]:
        """`changes`, with the weights and drains by which deployments under way move the traffic."""
        changes = dict(self.changes)
        for pool, deployment in self.deployments.items():
            changes |= {(pool, each.entry.name): each for each in deployment.restored if not each.stops_work}
            keeps = deployment.percent == 100 and not deployment.move_sessions
            for entry, weight, drained in deployment.settings():
                drain = self.in_force("drain", pool, entry.name)
                if drain is None or not drain.is_shared:  # another balancer may drain a server meanwhile
                    base = changes.get((pool, entry.name)) or LiveChange(pool=pool, entry=entry)
                    changes[pool, entry.name] = replace(
                        base, weight=weight, drained=drained, keep_sessions=drained and keeps
                    )
        return changes

    def pool_in_use(self, pool: model.Pool) -> model.Pool:
        """Lay over a pool of the file: its finished deployment, added backends, and its deployment under way."""
        if pool.name in self.deployed:
            pool = self.deployed[pool.name].applied_to(pool)
        if added := [entry for place, entry in self.added.items() if place[0] == pool.name]:
            pool = replace(pool, backends=(*pool.backends, *added))
        if pool.name in self.deployments:
            pool = self.deployments[pool.name].applied_to(pool)
        return pool

    def apply(self, file: model.Config) -> model.Config:
        changed = {*self.deployed, *self.deployments, *(pool for pool, _ in self.added)}
        if not changed:
            return file
        return replace(
            file, pools=tuple(self.pool_in_use(pool) if pool.name in changed else pool for pool in file.pools)
        )

    # ---- durations

    def counted(self, now: Reading, heard: Mapping[str, Countdown] | None = None) -> DecisionRecord:
        """Bring the countdowns up to date. `heard` has what the cluster has told. Call `carried_to` next."""
        before, countdowns = self.clocks, {}
        is_rebooted = now.boot != before.boot or now.monotonic < before.monotonic
        for each in self.decisions:
            if each.until is None:
                continue
            countdown = self.countdowns.get(each.id)
            if countdown is None and each.is_shared:
                countdown = Countdown(now.monotonic + each.until - each.at, each.until, is_foreign=True)
            elif countdown is None:
                countdown = Countdown(each.until - now.offset)
            elif is_rebooted:
                countdown = countdown.after_reboot(before, now)
            other = heard.get(each.id) if heard and each.is_shared else None
            countdowns[each.id] = countdown if other is None else countdown.improved_by(other)
        is_outdated = is_rebooted or now.was_set_since(before) or now.monotonic > before.monotonic + _READING_FOR
        if countdowns == self.countdowns and not (countdowns and is_outdated):
            return self
        return replace(self, countdowns=countdowns, clocks=now)

    def dated(self, decision: Decision) -> Decision:
        """Return `decision` with its end on the wall clock of this machine."""
        countdown = self.countdowns.get(decision.id)
        if countdown is None or decision.until is None:
            return decision
        return replace(decision, until=min(max(countdown.end(self.clocks) + self.clocks.offset, 0.0), TIME_MAX))

    # ---- decisions

    def with_decisions(self, decisions: Iterable[Decision]) -> DecisionRecord:
        """Append decisions of this balancer. Raises RefusedChangeError."""
        new = tuple(replace(each, id=secrets.token_hex(8), is_shared=False) for each in decisions)
        is_full = sum(not each.is_shared for each in self.decisions) >= DECISIONS_MAX
        if is_full and any(each.is_on and each.kind != "deployment" for each in new):
            raise RefusedChangeError(f"this balancer has {DECISIONS_MAX:,} decisions, the limit; end some first")
        undrained = {each.place for each in new if each.kind == "drain" and not each.is_on and each.address is None}
        kept = (each for each in self.decisions if each.address is None or each.place not in undrained)
        return replace(self, decisions=(*kept, *new))

    def with_shared(self, shared: Sequence[Decision], cluster: int) -> DecisionRecord:
        """Take the cluster's decisions, in the order of their revisions. Those that are new here come last."""
        new = {each.id: each for each in shared}
        lasting = {each.id for each in shared if not each.is_unconverted}
        known = [new.pop(each.id, None) if each.is_shared else each for each in self.decisions]
        ordered = sorted((*filter(None, known), *new.values()), key=lambda each: each.awaits in new)
        decisions = tuple(replace(each, awaits="") if each.awaits in lasting else each for each in ordered)
        return replace(self, decisions=decisions, cluster=cluster)

    def without_local(self, places: Collection[Place], kinds: Sequence[Kind] = ("drain", "weight")) -> DecisionRecord:
        """Forget the decisions of this balancer about these backends."""
        ending = {each.id for each in self._applying(*kinds) if each.place in places and not each.is_shared}
        return replace(self, decisions=tuple(each for each in self.decisions if each.id not in ending))

    def discarded(self) -> DecisionRecord:
        """A deployment leaves an end behind, or the balancer would follow the cluster's again."""
        kept = (each for each in self.decisions if each.is_shared or each.kind == "deployment")
        decisions = tuple(each if each.is_shared else replace(each, is_on=False, deployed=None) for each in kept)
        return replace(self, decisions=decisions, deployments={}).without_edits_of_deployed()

    def about(self, subject: Subject) -> list[Decision]:
        """Return all decisions about `subject`, under any of its names."""
        return [each for each in self.decisions if self.placed.get(each.id, each).subject == subject]

    def check_new_backend(self, pool: model.Pool, entry: model.Backend) -> None:
        """Raises RefusedChangeError."""
        self.refuse_during_deployment(pool.name)
        present = pool.backends + self.pool_in_use(pool).backends
        if any(entry.name in (each.name, each.was) for each in present):
            raise RefusedChangeError(f"there is a backend {shown(entry.name)}; give the new one another name")
        if unfit := why_unfit(entry, pool):
            raise RefusedChangeError(unfit)

    # ---- deployments

    def refuse_during_deployment(self, pool: str) -> None:
        if pool in self.deployments:
            raise RefusedChangeError(f"pool {pool}: {self.deployments[pool]}. {self.deployments[pool].ways_to_end()}")

    def with_deployment(self, pool: str, deployment: Deployment | None) -> DecisionRecord:
        deployments = {**self.deployments, pool: deployment}
        return replace(self, deployments={name: each for name, each in deployments.items() if each is not None})

    def with_deployed(
        self, pool: str, deployed: Deployed, *, was: str = "", awaits: str | None = None
    ) -> DecisionRecord:
        """Append a finished deployment. It awaits what the one before it did, unless `awaits` says otherwise."""
        decision = Decision(kind="deployment", pool=pool, name="", deployed=deployed)
        earlier = self.own_deployments.get(pool, decision)
        former = (was, "") if was else earlier.was
        return self.with_decisions([replace(decision, was=former, awaits=earlier.awaits if awaits is None else awaits)])

    def with_result_of(
        self, deployment: Deployment, file: Sequence[model.Pool] = (), *, awaits: str | None = None
    ) -> DecisionRecord:
        """Finish a deployment. `file` has the pools that are on disk."""
        pool = deployment.pool
        ending = tuple(self.changes[pool, name] for name in names_of(deployment.old) if (pool, name) in self.changes)
        deployed = deployment.result(self.deployed.get(pool), file, ending)
        live = self.without_local({(pool, name) for name in names_of(deployment.old + deployment.new)})
        live = live.with_deployment(pool, None).with_decisions(self.consequences_of(deployment))
        return live.with_deployed(pool, deployed, was=deployment.was, awaits=awaits)

    def consequences_of(self, deployment: Deployment) -> list[Decision]:
        """At the end of a deployment, added backends leave, and `--back` restores drains and weights."""
        added = (each for each in self._applying("backend") if each.pool == deployment.pool)
        leaving = [replace(each, is_on=False) for each in added if each.entry is not None and not each.entry.backup]
        return [*leaving, *(each for change in deployment.restored for each in decisions_of(change))]

    def former_in_cluster(self, pool: model.Pool) -> tuple[model.Backend, ...]:
        """Return the target of a cluster-wide `--back`. If the file has ended the deployment, it is the local one."""
        own, shared = self.deployed.get(pool.name), self.of_cluster.get(deployment_of(pool.name))
        if shared is None or shared.deployed is None or (own and own.everywhere and shared.id in self.removed):
            return () if own is None else own.former
        return shared.deployed.following(pool).former

    def without_deployed(self, pool: str, entry: model.Backend) -> DecisionRecord:
        """Raises RefusedChangeError."""
        self.refuse_during_deployment(pool)
        record = self.deployed[pool]
        left = tuple(each for each in record.backends if address_of(each) != address_of(entry))
        if not left:
            raise RefusedChangeError(f"{shown(entry.name)} is the last deployed backend; deploy others in its place")
        return self.with_deployed(pool, replace(record, backends=left))

    def reviewed(self, file: model.Config, answering: Mapping[str, Collection[Address]]) -> DecisionRecord:
        """Let the file take over the pools in `answering`. Call `carried_to` before and afterwards."""
        placed = dict(self.placed)
        for pool in file.pools:
            if pool.name in answering and pool.name in self.deployed and pool.name not in self.deployments:
                own = self.own_deployments[pool.name]
                placed[own.id] = replace(own, deployed=self.deployed[pool.name].reviewed(pool, answering[pool.name]))
        return replace(self, placed=placed)

    def without_edits_of_deployed(self) -> DecisionRecord:
        """Forget what files have made of the deployments since they were `settled`. A file ends one for good."""
        settled = {each.id: each for each in self.decisions if each.kind == "deployment" and each.id in self.placed}
        return replace(self, placed={**self.placed, **settled})


def why_unfit(entry: model.Backend, pool: model.Pool) -> str:
    """Return why `pool` cannot have this backend, or "". Backends of the file must meet the same conditions."""
    if entry.path and pool.host == "backend":
        return "a Unix socket has no host to send, and the pool's host is backend"
    for keys, tls in pool.tls_sections.items():
        if entry.path and tls.verify and tls.server_name is None:
            return f"a Unix socket has no name to verify, and the pool's {'.'.join(keys)} has no server_name"
    return ""
