"""The commands that operators give through the admin API: reload, upgrade, change a weight, drain, add and delete a
backend.

Invariant: commands for backends run one after the other, and do not wait for a reload. While a successor starts,
commands that change something at this balancer are refused.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import (
    UPGRADING,
    LiveWeight,
    NewBackend,
    Outcome,
    RefusedChangeError,
    ReloadResult,
    UnknownBackendError,
)
from balancer.admin.decisions import change_in_words
from balancer.admin.overrides import Override
from balancer.admin.status import Condition
from balancer.clock import monotonic, wall
from balancer.config.diff import slow_start_of
from balancer.config.model import Backend
from balancer.config.model.tokens import is_loopback
from balancer.config.schema.scalars import shown
from balancer.daemon.admin.removed_backends import RemovedBackends
from balancer.daemon.handover.orphan_work import orphan_notes
from balancer.daemon.handover.upgrade import UpgradeFailedError
from balancer.daemon.health.standings import Standings
from balancer.daemon.loading.loader_messages import Sources
from balancer.daemon.overrides.layers import Layers
from balancer.daemon.reloading import lost_sessions
from balancer.daemon.reloading.reload import Reloader
from balancer.daemon.saved_state.applied_live_changes import AppliedLiveChanges, Edit
from balancer.daemon.saved_state.history import History
from balancer.health.known_backend import State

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
_ADDED_HERE = "an added backend belongs to one balancer"


def _only_plain_drain(address: str) -> RefusedChangeError:
    return RefusedChangeError(
        f"{address} is one address of a host name; it can be drained, but a weight, --keep-sessions and --cluster "
        "need the name of the backend"
    )


class Operator:
    """Implements the `SupervisorChanges` of the admin API.

    `upgrade()` starts the successor and returns its version. `end_tunnels(slots)` ends the tunnels to the backends with
    these slots. `reopen_logs()` opens the access logs again that were rotated.
    """

    def __init__(
        self,
        live: AppliedLiveChanges,
        standings: Standings,
        reloader: Reloader,
        removed: RemovedBackends,
        *,
        history: History,
        upgrade: Callable[[], Awaitable[str]],
        end_tunnels: Callable[[frozenset[int]], None],
        reopen_logs: Callable[[], None],
    ) -> None:
        self._live = live
        self._standings = standings
        self._reloader = reloader
        self.removed = removed
        self.history = history
        self._upgrade = upgrade
        self._end_tunnels = end_tunnels
        self._reopen_logs = reopen_logs
        self._one_at_a_time = asyncio.Lock()
        self._reloading = asyncio.Lock()
        self.has_cluster_deployment: Callable[[str], bool] = lambda pool: False
        self.upgrading = False
        """Whether an upgrade is under way. The successor starts with the present state of this daemon. So operators may
        change nothing until the successor serves or has failed.
        """

    def is_cluster_wide(self, pool: str, entries: Iterable[Backend]) -> bool:
        """Whether a command for these backends acts on the cluster if it has neither --cluster nor --local."""
        if any(entry.path or is_loopback(entry.host) for entry in entries):
            return False  # at another balancer, this address is another server
        return self._reloader.is_shared(pool) or self.has_cluster_deployment(pool)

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
        if everywhere is None:
            entry = self._live.backends().get(pool, {}).get(name)
            is_added_here = (pool, name) in self._live.changes.added
            everywhere = entry is not None and not is_added_here and self.is_cluster_wide(pool, [entry])
        notes = await self._change(
            pool, name, weight, drained, author, everywhere=everywhere, keep_sessions=keep_sessions
        )
        if not everywhere:
            self.history.record(author, change_in_words(pool, name, weight, drained, keep_sessions=keep_sessions))
        return Outcome(everywhere, notes)

    async def _change(
        self,
        pool: str,
        name: str,
        weight: LiveWeight | None,
        drained: bool | None,
        author: Author,
        *,
        everywhere: bool,
        keep_sessions: bool,
    ) -> list[str]:
        if keep_sessions:
            self._refuse_without_sessions(pool)
        expects_work = not drained and weight != 0
        losses = self._lost_sessions(pool, name) if drained and not keep_sessions else []
        if drained:
            losses += orphan_notes()
        if everywhere:
            await self._change_everywhere(pool, name, weight, drained, author, keep_sessions=keep_sessions)
            notes = self._notes(pool, name, weight, drained) + self._ignored_weight(pool, weight) + losses
            return notes + (self._less_work(pool, name) if expects_work else self._emptied_pool(pool))
        async with self._one_at_a_time:
            try:
                self._live.entry(pool, name)
            except UnknownBackendError:
                if self._live.changes.is_absent(pool, name):
                    self._refuse_overruled(pool, name, weight, drained)
                    self._live.change(pool, name, weight=weight, drained=drained, keep_sessions=keep_sessions)
                    return ["it is absent now, so this applies when it returns", *self._live.saving_notes()]
                if self._live.names_at(pool, name):
                    if drained is None or weight is not None or keep_sessions:
                        raise _only_plain_drain(name) from None
                    self._change_address(pool, name, drained=drained)
                    return self._live.saving_notes()
                if drained and weight is None and self.removed.slots(pool, name):
                    return ["it was removed, so it drains already"]
                raise
            self._refuse_overruled(pool, name, weight, drained)
            notes = self._live.change(pool, name, weight=weight, drained=drained, keep_sessions=keep_sessions)
            notes += self._less_work(pool, name) if expects_work else self._emptied_pool(pool)
            return self._ignored_weight(pool, weight) + losses + notes + self._live.saving_notes()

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

    def _change_address(self, pool: str, text: str, *, drained: bool) -> None:
        names = self._live.names_at(pool, text)
        for name in names:
            if not drained and self.values.drained(pool, name):
                raise RefusedChangeError(f"all addresses of {shown(name)} are drained; undrain it by this name")
        for name, address in names.items():
            self._live.change_address(pool, name, address, drained=drained)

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
        if everywhere:
            raise RefusedChangeError(_ADDED_HERE)
        entry = spec.entry()
        async with self._one_at_a_time:
            await self._edit(pool, lambda live, file: live.with_backend(file, pool, entry))
            self.history.record(author, f"add {pool} {entry.name} at {spec.address}")
            settings = self._reloader.pool(pool)
        assert settings is not None
        notes = [] if settings.health_check is None else [f"it gets no work {_WITHOUT_WORK[State.CHECKING]}"]
        if slow := slow_start_of(settings, [entry.name], [entry.name]):
            notes.append(f"it gets less than its share at first ({slow})")
        return Outcome(notes=notes + self._live.saving_notes())

    async def delete(self, pool: str, name: str, *, everywhere: bool | None = None, author: Author = NOBODY) -> Outcome:
        self._refuse_during_upgrade()
        if everywhere:
            raise RefusedChangeError(_ADDED_HERE)
        async with self._one_at_a_time:
            self._refuse_registered(pool, name)
            await self._edit(pool, lambda live, file: live.without_backend(file, pool, name))
            self.history.record(author, f"delete {pool} {name}")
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

    async def upgrade(self) -> str:
        async with self._reloading, self._one_at_a_time:  # wait until a change that has begun is complete
            self._refuse_during_upgrade()
            self.upgrading = True
        try:
            return await self._upgrade()
        except UpgradeFailedError as error:
            self.upgrading = False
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

    async def _change_everywhere(
        self,
        pool: str,
        name: str,
        weight: LiveWeight | None,
        drained: bool | None,
        author: Author,
        *,
        keep_sessions: bool,
    ) -> None:
        everywhere = self._live.everywhere
        if everywhere is None:
            raise RefusedChangeError(ON_ITS_OWN)
        only_ends = weight in (None, "file") and not drained
        # An operator can remove a cluster-wide setting even if its backend no longer exists.
        if not (only_ends and everywhere.origin_of(pool, name)):
            if not self._standings.has(pool, name) and self._live.names_at(pool, name):
                raise _only_plain_drain(name)
            self._live.entry(pool, name)
        await everywhere.change(pool, name, weight=weight, drained=drained, keep_sessions=keep_sessions, author=author)

    def _refuse_overruled(self, pool: str, name: str, weight: LiveWeight | None, drained: bool | None) -> None:
        """Refuse a local change if a cluster-wide setting would override it."""
        everywhere = self._live.everywhere
        if everywhere is None:
            return
        named = f"backend {shown(name)} of pool {shown(pool)}"
        origin = everywhere.origin_of(pool, name)
        wide = everywhere.weight(pool, name)
        if weight is not None and wide is not None:
            raise RefusedChangeError(
                f"{named} has weight {wide} in the whole cluster, {origin}; change that with --cluster, or end it with "
                "`balancer weight POOL BACKEND file --cluster`"
            )
        if drained is False and everywhere.drained(pool, name):
            raise RefusedChangeError(
                f"{named} is drained in the whole cluster, {origin}; to end that, write `balancer undrain POOL BACKEND "
                "--cluster`"
            )

    def _notes(self, pool: str, name: str, weight: LiveWeight | None, drained: bool | None) -> list[str]:
        """Describe the local settings that still apply after the cluster-wide settings have ended."""
        notes = []
        live = self._live.changes.weight(pool, name)
        if weight == "file" and live is not None:
            notes.append(f"here it has weight {live}, which was set at this balancer alone")
        if drained is False and self._live.changes.drained(pool, name):
            notes.append("here it stays drained: that was begun at this balancer alone, and ends with --local")
        return notes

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
