"""The commands that operators give through the admin API: reload, upgrade, change a weight, drain, add and delete a
backend.

Invariant: commands for backends run one after the other, and do not wait for a reload. While a successor starts,
commands that change something at this balancer are refused.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import (
    UPGRADING,
    LiveWeight,
    NewBackend,
    Outcome,
    OutOfReachError,
    RefusedChangeError,
    ReloadResult,
    UncertainChangeError,
    UnknownBackendError,
)
from balancer.admin.decisions import change_in_words
from balancer.admin.overrides import Override
from balancer.admin.removed_backends import RemovedBackends
from balancer.admin.status import Condition
from balancer.clock import monotonic, wall
from balancer.config.diff import slow_start_of
from balancer.config.model import Backend
from balancer.config.model.tokens import is_loopback
from balancer.config.schema.scalars import shown
from balancer.daemon.handover.orphan_work import orphan_notes
from balancer.daemon.handover.upgrade import UpgradeFailedError
from balancer.daemon.health.standings import Standings
from balancer.daemon.loading.loader_messages import Sources
from balancer.daemon.reloading import lost_sessions
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions, Edit
from balancer.fleet.decisions.decision import Decision, deployment_of
from balancer.fleet.decisions.deployment import names_of
from balancer.fleet.decisions.descriptions import origin
from balancer.fleet.decisions.identity import placed_at
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.saved.history import History
from balancer.health.known_backend import State

if TYPE_CHECKING:  # a balancer without a cluster does not import these modules
    from balancer.fleet.shared.cluster_decisions import ClusterDecisions

STILL_FAILING = 5.0
"""If the next report about a failing backend is this many seconds late, the status no longer shows it as failing.

Outlier detection can keep a failing backend in use, for example in mode `observe`. Outlier detection then repeats its
report at regular intervals.
"""

_WITHOUT_WORK = {
    State.CHECKING: "until it has passed its health check",
    State.UNHEALTHY: "while its health check fails",
    State.EJECTED: "while it is ejected",
    State.HALF_OPEN: "until a trial request has succeeded",
}

ON_ITS_OWN = (
    "this balancer belongs to no cluster: its file has no `coordination`. Without --cluster the command changes this "
    "balancer alone"
)
_WISHED = ("kind", "is_on", "weight", "keep_sessions")


def _only_plain_drain(address: str) -> RefusedChangeError:
    return RefusedChangeError(
        f"{address} is one address of a host name; it can be drained, but a weight, --keep-sessions and --cluster "
        "need the name of the backend"
    )


def _authored(decisions: Iterable[Decision], author: Author) -> list[Decision]:
    return [replace(each, at=wall(), by=author.by, message=author.message) for each in decisions]


class Operator:
    """Implements the `SupervisorChanges` of the admin API.

    `upgrade()` starts the successor and returns its version. `end_tunnels(slots)` ends the tunnels to the backends with
    these slots. `reopen_logs()` opens the access logs again that were rotated.
    """

    def __init__(
        self,
        live: AppliedDecisions,
        standings: Standings,
        reloader: Reloader,
        removed: RemovedBackends,
        *,
        history: History,
        cluster: ClusterDecisions | None = None,
        upgrade: Callable[[], Awaitable[str]],
        end_tunnels: Callable[[frozenset[int]], None],
        reopen_logs: Callable[[], None],
    ) -> None:
        self._live = live
        self._standings = standings
        self._reloader = reloader
        self.removed = removed
        self.history = history
        self.cluster = cluster
        self._upgrade = upgrade
        self._end_tunnels = end_tunnels
        self._reopen_logs = reopen_logs
        self._one_at_a_time = asyncio.Lock()
        self._reloading = asyncio.Lock()
        self.upgraded_by = NOBODY
        self.upgrading = False
        """Whether an upgrade is under way. The successor starts with the present state of this daemon. So operators may
        change nothing until the successor serves or has failed.
        """

    def is_cluster_wide(self, pool: str, entries: Iterable[Backend]) -> bool:
        """Whether a command for these backends acts on the cluster if it has neither --cluster nor --local."""
        if any(entry.path or is_loopback(entry.host) for entry in entries):
            return False  # at another balancer, this address is another server
        return self._reloader.is_shared(pool) or deployment_of(pool) in self._live.changes.of_cluster

    def is_backend_cluster_wide(self, pool: str, name: str, absent: Backend | None = None) -> bool:
        """The same for one backend. `absent` is its entry if the pool does not have it now."""
        if added := self._live.changes.in_force("backend", pool, name):
            return added.is_shared
        entry = self._live.backends().get(pool, {}).get(name, absent)
        return entry is not None and self.is_cluster_wide(pool, [entry])

    # ---- commands of the admin API

    async def change(
        self,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        everywhere: bool | None = None,
        keep_sessions: bool = False,
        author: Author = NOBODY,
    ) -> Outcome:
        self._refuse_during_upgrade()
        if keep_sessions:
            self._refuse_without_sessions(pool)
        wishes = []
        if weight is not None:
            number = 1 if weight == "file" else weight
            wishes.append(Decision(kind="weight", pool=pool, name=name, is_on=weight != "file", weight=number))
        if drained is not None:
            keeps = drained and keep_sessions
            wishes.append(Decision(kind="drain", pool=pool, name=name, is_on=drained, keep_sessions=keeps))
        what = change_in_words(pool, name, weight, drained, keep_sessions=keep_sessions)
        entry = self._live.backends().get(pool, {}).get(name)
        if entry is None:
            return await self._change_unknown(wishes, everywhere, author, what)
        is_shared = self._scope(wishes, entry, everywhere)
        losses = self._lost_sessions(pool, name) if drained and not keep_sessions else []
        if drained:
            losses += orphan_notes()
        decisions = [self._about(wish, entry, is_shared=is_shared) for wish in wishes]
        notes = await self._store(decisions, author, what, is_shared=is_shared)
        notes += self._less_work(pool, name) if not drained and weight != 0 else self._emptied_pool(pool)
        return Outcome(is_shared, self._ignored_weight(pool, weight) + losses + notes)

    def _about(self, wish: Decision, entry: Backend, *, is_shared: bool) -> Decision:
        """Name the backend of `wish` by all that the file says, and by the former names of earlier decisions."""
        pool = self._live.written(wish.pool)
        earlier = self._live.changes.last.get(wish.subject, wish)
        is_written = pool.backends_from is not None and wish.place not in self._live.registered
        decision = placed_at(replace(wish, was=earlier.was, is_written=is_written), pool, entry)
        if wish.kind == "weight" and wish.weight == entry.weight and not is_shared:  # other files may differ
            return replace(decision, is_on=False)
        return decision

    async def _change_unknown(
        self, wishes: Sequence[Decision], everywhere: bool | None, author: Author, what: str
    ) -> Outcome:
        """The name may be that of an absent backend with decisions, or one address of a host name."""
        pool, name = wishes[0].place
        if names := self._live.names_at(pool, name):
            if everywhere or [(each.kind, each.keep_sessions) for each in wishes] != [("drain", False)]:
                raise _only_plain_drain(name)
            for owner in names:
                if not wishes[0].is_on and self.values.drained(pool, owner):
                    raise RefusedChangeError(f"all addresses of {shown(owner)} are drained; undrain it by this name")
            wishes = [replace(wishes[0], name=owner, address=address) for owner, address in names.items()]
            decisions = [self._about(each, self._live.entry(*each.place), is_shared=False) for each in wishes]
            return Outcome(notes=await self._store(decisions, author, what, is_shared=False))
        live = self._live.changes
        waiting = [each for each in live.last.values() if each.place == (pool, name) and each.is_on]
        if not waiting:
            if [(each.kind, each.is_on) for each in wishes] == [("drain", True)] and self.removed.slots(pool, name):
                return Outcome(notes=["it was removed, so it drains already"])
            known = self._live.backends()
            raise UnknownBackendError(pool, name if pool in known else None, known.get(pool, known))
        is_shared = self._scope(wishes, waiting[-1].entry, everywhere)
        decisions = [
            replace(waiting[-1], **{field: getattr(wish, field) for field in _WISHED}, address=None) for wish in wishes
        ]
        notes = await self._store(decisions, author, what, is_shared=is_shared)
        return Outcome(is_shared, ["it is absent now, so this applies when it returns", *notes])

    async def decide(self, decision: Decision, *, everywhere: bool | None, author: Author, what: str = "") -> Outcome:
        """Store a block or a route's maintenance, by default in the cluster. `what` is the text for the history."""
        self._refuse_during_upgrade()
        is_shared = self.cluster is not None if everywhere is None else everywhere
        what = what or f"{decision.title}: {decision if decision.is_on else f'{decision.kind} ended'}"
        return Outcome(is_shared, await self._store([decision], author, what, is_shared=is_shared))

    async def share(self, decisions: Iterable[Decision], author: Author) -> list[str]:
        """Give the cluster what a cluster-wide deployment has decided here. Returns notes for the operator."""
        assert self.cluster is not None, "the cluster has stored the deployment"
        try:
            for decision in decisions:
                is_shared = decision.is_shared if decision.is_on else decision.subject in self._live.changes.of_cluster
                pool = self._live.written_pools.get(decision.pool)
                if is_shared and pool is not None and decision.entry is not None:
                    await self.cluster.decide(_authored([placed_at(decision, pool, decision.entry)], author), author)
        except (OutOfReachError, RefusedChangeError, UncertainChangeError) as error:
            return [f"a new balancer will miss what the deployment has done to drains and added backends: {error}"]
        return []

    def _scope(self, wishes: Sequence[Decision], entry: Backend | None, everywhere: bool | None) -> bool:
        """Return whether the command acts on the cluster. Only --local overrides a decision of the cluster."""
        if everywhere is not None:
            return everywhere
        live, (pool, name) = self._live.changes, wishes[0].place
        if self.is_backend_cluster_wide(pool, name, entry):
            return True
        for wish in wishes:
            shared = live.of_cluster.get(wish.subject)
            if (
                shared is not None
                and live.in_force(wish.kind, pool, name)
                and not (wish.kind == "drain" and wish.is_on)
            ):
                verb = "has" if wish.kind == "weight" else "is"
                raise RefusedChangeError(
                    f"backend {shown(name)} of pool {shown(pool)} {verb} {shared} in the whole cluster, "
                    f"{origin(shared)}; add --cluster to change that, or --local for this balancer alone"
                )
        return False

    async def _store(self, decisions: Sequence[Decision], author: Author, what: str, *, is_shared: bool) -> list[str]:
        """Return notes for the operator."""
        decisions = _authored(decisions, author)
        if is_shared:
            if self.cluster is None:
                raise RefusedChangeError(ON_ITS_OWN)
            await self.cluster.decide(decisions, author, what)
            return []
        async with self._one_at_a_time:
            self._refuse_during_upgrade()
            self._live.changes.refuse_during_deployment(decisions[0].pool)
            if decisions[0].kind == "backend":
                if decisions[0].is_on and (entry := decisions[0].entry):  # an earlier command may have taken the name
                    self._live.changes.check_new_backend(self._live.written(decisions[0].pool), entry)
                await self._edit(decisions[0].pool, lambda live, _: live.with_decisions(decisions))
                notes = []
            else:
                notes = self._live.decide(decisions)
            self.history.record(author, what)
        return notes + self._live.saving_notes()

    def _lost_sessions(self, pool: str, name: str) -> list[str]:
        """Call this before a change that moves the backend's sessions."""
        settings = self._reloader.pool(pool)
        if settings is None or settings.sticky is None or not self._standings.has(pool, name):
            return []
        standings = filter(None, (self._standings.standing(each.slot) for each in self._standings.facts(pool, name)))
        if not any(each.eligible or each.keeps_sessions for each in standings):
            return []
        return lost_sessions.in_other_pools(self._reloader.generation, settings, name)

    def _emptied_pool(self, pool: str) -> list[str]:
        """Warn if a drain or weight 0 has taken the last working backend out of use."""
        unusable = self._standings.unusable(pool)
        layers = self.values
        entries = self._live.backends().get(pool, {}).values()
        left = [each for each in entries if each.name not in unusable and layers.allows_work(pool, each)]
        if not left:
            return [f"pool {pool} now has no working backend for new clients"]
        if all(each.backup for each in left):
            return [f"pool {pool} now has only its backups for new clients"]
        return []

    def _ignored_weight(self, pool: str, weight: LiveWeight | None) -> list[str]:
        settings = self._reloader.pool(pool)
        if settings is None or settings.uses_weights or weight in (None, 0, 1, "file"):
            return []
        ignores = f"the strategy of pool {pool}, {settings.strategy}, ignores all weights except 0"
        return [f"{ignores}, so this weight has no effect; remove `strategy` from the pool"]

    def _less_work(self, pool: str, name: str) -> list[str]:
        """Describe why a backend gets less than its weight promises."""
        try:
            addresses = self._standings.facts(pool, name)
        except UnknownBackendError:
            return []  # a setting for the whole cluster can outlive its backend
        notes = []
        for each in addresses:
            if not each.eligible and each.state in _WITHOUT_WORK:
                notes.append(f"it gets no work {_WITHOUT_WORK[each.state]}")
            elif each.eligible and each.share < 1.0:
                notes.append(f"it gets only {each.share:.0%} of its share now (slow start, or slow answers)")
        return list(dict.fromkeys(notes))

    async def end_tunnels(self, pool: str, name: str) -> None:
        slots = self.removed.slots(pool, name)
        try:
            slots += [facts.slot for facts in self._standings.facts(pool, name)]
        except UnknownBackendError:
            for owner, address in self._live.names_at(pool, name).items():
                slots += [facts.slot for facts in self._standings.facts(pool, owner) if facts.address == address]
            if not slots:
                raise
        self._end_tunnels(frozenset(slots))

    async def add(
        self, pool: str, spec: NewBackend, *, everywhere: bool | None = None, author: Author = NOBODY
    ) -> Outcome:
        self._refuse_during_upgrade()
        entry, settings = spec.entry(), self._live.written(pool)
        self._live.changes.check_new_backend(settings, entry)
        is_shared = self.is_cluster_wide(pool, [entry]) if everywhere is None else everywhere
        decision = placed_at(Decision(kind="backend", pool=pool, name=entry.name), settings, entry)
        what = f"add {pool} {entry.name} at {spec.address}"
        saving_notes = await self._store([decision], author, what, is_shared=is_shared)
        notes = [] if settings.health_check is None else [f"it gets no work {_WITHOUT_WORK[State.CHECKING]}"]
        if slow := slow_start_of(replace(settings, backends=(*settings.backends, entry)), [entry.name], [entry.name]):
            notes.append(f"it gets less than its share at first ({slow})")
        return Outcome(is_shared, notes + saving_notes)

    async def delete(self, pool: str, name: str, *, everywhere: bool | None = None, author: Author = NOBODY) -> Outcome:
        self._refuse_during_upgrade()
        what = f"delete {pool} {name}"
        added = self._live.changes.in_force("backend", pool, name)
        if added is not None:
            self._live.changes.refuse_during_deployment(pool)
            is_shared = added.is_shared if everywhere is None else everywhere
            notes = await self._store([replace(added, is_on=False)], author, what, is_shared=is_shared)
            return Outcome(is_shared, notes)
        self._refuse_registered(pool, name)
        if name in names_of(self._live.written(pool).backends):
            raise RefusedChangeError(f"{shown(name)} is a backend of the file; drain it, or remove it there and reload")
        entry = self._live.entry(pool, name)
        if everywhere or (everywhere is None and self.is_cluster_wide(pool, [entry])):
            raise RefusedChangeError(f"{shown(name)} is deployed; drain it, or deploy the other addresses again")
        async with self._one_at_a_time:
            await self._edit(pool, lambda live, _: live.without_deployed(pool, entry))
            self.history.record(author, what)
        return Outcome()

    async def edit(self, pool: str, edit: Edit) -> None:
        async with self._one_at_a_time:
            self._refuse_during_upgrade()
            await self._edit(pool, edit, only_backends=False)

    async def _edit(self, pool: str, edit: Edit, *, only_backends: bool = True) -> None:
        if only_backends:
            result = await self._reloader.update_pools([pool], edit=edit)
        else:
            result = await self._reloader.reapply(edit=edit)
        if not result.ok:
            raise RefusedChangeError("; ".join(result.problems))

    async def reload(
        self,
        *,
        dry_run: bool,
        discard_live: bool,
        sources: Callable[[], Sources] | None = None,
        edit: Edit | None = None,
        author: Author = NOBODY,
    ) -> ReloadResult:
        if not dry_run:
            self._reopen_logs()
            self._refuse_during_upgrade()
        async with self._reloading:
            result = await self._reloader.reload(dry_run=dry_run, discard_live=discard_live, sources=sources, edit=edit)
        if discard_live and result.ok and not dry_run:
            self.history.record(author, "reload --discard-live")
        return result

    async def upgrade(self, author: Author = NOBODY) -> str:
        async with self._reloading, self._one_at_a_time:  # wait until a change that has begun is complete
            self._refuse_during_upgrade()
            self.upgrading, self.upgraded_by = True, author
        try:
            return await self._upgrade()
        except UpgradeFailedError as error:
            self.upgrading = False
            self.history.record(author, "upgrade failed")
            raise RefusedChangeError(str(error)) from error

    def _refuse_during_upgrade(self) -> None:
        if self.upgrading:
            raise RefusedChangeError(UPGRADING)

    def overrides(self) -> list[Override]:
        return self._live.overrides()

    async def differs(self) -> list[str]:
        result = await self._reloader.compare()
        return [*result.changes, *(result.problems if not result.ok else []), *self._live.words()]

    # ---- what the admin API shows

    @property
    def values(self) -> Layers:
        return self._live.values

    def conditions(self, pool: str, name: str, in_flight: Callable[[int], int]) -> dict[int, Condition]:
        """Return the condition of each address of a backend, by the slot of the address.

        `in_flight(slot)` returns the number of requests in flight at an address. An address that an operator drains is
        "draining" until this number is 0. Then it is "drained".
        """
        try:
            facts = self._standings.facts(pool, name, in_flight)
        except UnknownBackendError:
            return {}  # a reload has removed the backend while the admin API was preparing its answer
        now = monotonic()
        return {
            each.slot: Condition(
                state=each.state.value,
                share=each.share,
                since=each.since + wall() - now,
                evidence=each.evidence,
                kept=each.kept[1] if now < each.kept[0] + STILL_FAILING else "",
                keeps_sessions=each.keeps_sessions,
            )
            for each in facts
        }

    # ---- here and in the whole cluster

    def _refuse_without_sessions(self, pool: str) -> None:
        settings = self._reloader.pool(pool)
        sticky = None if settings is None else settings.sticky
        if sticky is None:
            raise RefusedChangeError(
                f"pool {shown(pool)} has no `sticky`, so there are no sessions to keep; drain without --keep-sessions"
            )
        if not sticky.has_codes:
            raise RefusedChangeError(
                f"pool {shown(pool)} recognises clients by their address, which does not show who has a session; drain "
                "without --keep-sessions, or use sticky: cookie"
            )

    def _refuse_registered(self, pool: str, name: str) -> None:
        settings = self._reloader.pool(pool)
        source = None if settings is None else settings.backends_from
        if source is not None and (pool, name) in self._live.registered:
            if source.kubernetes is not None:
                raise RefusedChangeError(
                    f"{shown(name)} is a pod of the Service {source.kubernetes.service}: it goes when Kubernetes "
                    "removes it; until then, drain it"
                )
            key = shown(f"{source.prefix}{name}")
            raise RefusedChangeError(
                f"{shown(name)} registered itself in the cluster: it goes when its key {key} is deleted (`balancer "
                "cluster kv del`) or its lease ends; until then, drain it"
            )
