"""Stores decisions in the cluster, and appends the cluster's decisions to this balancer's record.

Before each reading and each write, `restored_store` makes sure that the store is not behind this balancer.

Invariant: each write compares the revisions of its keys, so it loses no decision, and a late copy changes nothing.
"""

import asyncio
import secrets
import shlex
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import RefusedChangeError
from balancer.clock import monotonic
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, KeyValue, RangeResponse, ResponseHeader
from balancer.config.renames import Place
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions import upkeep
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DECISIONS_MAX, DecisionRecord, Position
from balancer.fleet.decisions.shared_values import drain_mark, key_of
from balancer.fleet.host import Decisions
from balancer.fleet.key_space import KeySpace, Stored, changing
from balancer.fleet.keys import CHANGES, DECISIONS, DEPLOYMENTS, POSITION, SIGNED_BACKEND, SIGNED_DEPLOYMENT, Put
from balancer.fleet.link import Reached
from balancer.fleet.presence.clocks import Clocks
from balancer.fleet.protection import Keyring, NotSignedError
from balancer.fleet.shared.decision_keys import decisions_at, put_at, row_of
from balancer.fleet.shared.history_keys import history_put
from balancer.fleet.shared.restored_store import catch_up
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.races import until_set

log = get_logger()

# All times are in seconds.
_BATCH_FOR: Final = 0.05  # each batch of changes is saved, and further ones may follow
_UPKEEP_AGAIN_AFTER: Final = 5.0
_UPKEEP_EVERY: Final = 600.0  # for decisions that expire
_UNREACHED: Final = "the cluster does not answer, so nothing was changed ({})"
_SIGNED: Final = {"backend": SIGNED_BACKEND, "deployment": SIGNED_DEPLOYMENT}


class _UncheckedError(Exception):
    """The keys were read again, and the store may have been restored meanwhile."""


class ClusterDecisions:
    """`balancers()` names all that must have removed a backend before its decisions end."""

    def __init__(
        self,
        keys: KeySpace,
        live: Decisions,
        balancers: Callable[[], Collection[str]],
        update_pools: Callable[[Collection[str]], Awaitable[object]],
    ) -> None:
        self._keys = keys
        self._link = keys.link
        self._live = live
        self._balancers = balancers
        self._update_pools = update_pools
        self._stirred = asyncio.Event()
        self._mirrors = {
            key.prefix: keys.mirror(key, "changes", decisions_at, self._stir) for key in (CHANGES, DECISIONS)
        }
        self.clocks = Clocks(keys, live, self._stirred.set)
        self._newest: dict[str, int] = {}  # for each prefix that was read, the revision of its last change
        self._following: set[str] = set()  # the prefixes whose watches run
        self._marker = KeyValue()  # the store's position
        self._seen = live.changes.cluster, live.changes.position  # when both watches have last run
        self._taking = asyncio.Lock()
        self._stale_pools: set[str] = set()  # their added backends have changed
        self._unsigned: set[str] = set()  # the ids that were logged
        self._reported: Mapping[str, Decision] = {}  # the cluster needs no news of these names
        self._signed_with = ""  # the token for which the signatures were checked
        self.is_read = asyncio.Event()
        self.ignored: list[Decision] = []  # they lack a valid signature
        keys.token.listeners.append(self._stirred.set)  # signatures are verified again

    def _stir(self, names: Collection[str]) -> None:
        if names:
            self._stirred.set()

    @property
    def drains(self) -> dict[Place, str]:
        """The texts that identify the cluster-wide drains which this balancer obeys. O(decisions)."""
        places = (each.place for each in self._live.changes.of_cluster.values() if each.kind == "drain")
        return {place: mark for place in places if (mark := self.drain_of(*place))}

    def drain_of(self, pool: str, name: str) -> str | None:
        live = self._live.changes
        drain = live.of_cluster.get(("drain", pool, name, None))
        return drain_mark(drain) if drain is not None and live.in_force("drain", pool, name) else None

    # ---- reading

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("changes", partial(self._follow, CHANGES.prefix)))
            tasks.create_task(self._link.keep("decisions", partial(self._follow, DECISIONS.prefix)))
            tasks.create_task(self._take_all())
            tasks.create_task(self._keep_up())

    @property
    def is_current(self) -> bool:
        return len(self._following) == len(self._mirrors)

    async def until_read(self) -> None:
        """Wait until the decisions of the cluster apply here, each with its end."""
        await self.is_read.wait()
        await self.clocks.until_answered()

    async def _follow(self, prefix: str, reached: Reached) -> None:
        mirror = self._mirrors[prefix]

        def read(answer: RangeResponse) -> None:
            if prefix in self._following or answer.header.cluster_id != cluster:
                raise _UncheckedError
            self._following.add(prefix)
            self._newest[prefix] = 0
            if prefix == DECISIONS.prefix:
                self._marker = KeyValue()
            mirror.read(replace(answer, kvs=tuple(sorted(answer.kvs, key=lambda each: each.mod_revision))))
            self.clocks.notice((each for value in mirror.values.values() for each in value), are_new=False)
            self._advance(prefix, cluster, answer.kvs)

        def apply(event: Event) -> None:
            if change := mirror.key.value_in(event.kv):
                self.clocks.notice(change.decisions, are_new=change.is_copy is not True)
            self._advance(prefix, cluster, [event.kv])
            mirror.apply(event)

        while True:
            try:
                cluster = (await self._catch_up()).cluster_id
                await self._link.follow(prefix, read=read, apply=apply, reached=reached)
            except _UncheckedError:
                continue
            finally:
                self._following.discard(prefix)

    def _advance(self, prefix: str, cluster: int, changed: Sequence[KeyValue]) -> None:
        for stored in changed:
            self._newest[prefix] = max(self._newest[prefix], stored.mod_revision)
            if stored.key == POSITION.at().encode():
                self._marker = stored
        if self.is_current:
            self._seen = cluster, POSITION.value_in(self._marker) or Position()
        self._stirred.set()

    async def _catch_up(self) -> ResponseHeader:
        """Until this succeeds, the known decisions stay in use."""
        live = self._live.changes
        return await catch_up(self._keys, live, partial(_log, live=live, is_copied=True))

    async def _take_all(self) -> None:
        self._stirred.set()  # also if this task was restarted
        while True:
            await self._stirred.wait()
            self._stirred.clear()
            await self._take()
            await asyncio.sleep(_BATCH_FOR)

    async def _take(self) -> None:
        """Keys that were not read yet keep their known decisions."""
        async with self._taking:
            ring = await self._keys.keyring()
            before = self._live.changes
            known = {each.id: each for each in before.decisions if each.is_shared}
            read = tuple(self._newest)
            shared = [each for each in known.values() if not key_of(each).startswith(read)]
            self.ignored = []
            for prefix in read:
                stored = (each for value in self._mirrors[prefix].values.values() for each in value)
                shared += [each for each in stored if self._is_authentic(each, known.get(each.id), ring)]
            is_whole = len(read) == len(self._mirrors)
            self._live.take(shared, *self._seen, self.clocks.heard)
            self.clocks.forget_used()
            _log_changes(known, self._live.changes)
            added = before.added.items() ^ self._live.changes.added.items()
            self._stale_pools |= {pool for (pool, _), _ in added}
            if self._stale_pools:
                await self._update_pools(self._stale_pools)
                self._stale_pools = set()
            if is_whole:
                self.is_read.set()

    def _is_authentic(self, decision: Decision, known: Decision | None, ring: Keyring) -> bool:
        """The right to write keys is not the right to choose backends. A known one outlasts a rotation of the token."""
        signed = _SIGNED.get(decision.kind)
        if signed is None or (decision.kind == "backend" and not decision.is_on):
            return True
        if known is not None and (known.place, *signed.parts(known)) == (decision.place, *signed.parts(decision)):
            return True
        try:
            signed.verify(key_of(decision), decision, ring)
        except NotSignedError as error:
            self.ignored.append(decision)
            if decision.id not in self._unsigned and len(self._unsigned) < DECISIONS_MAX:
                self._unsigned.add(decision.id)
                log.warning(events.KEY_IGNORED, part="changes", key=key_of(decision), reason=str(error))
            return False
        return True

    async def _keep_up(self) -> None:
        await self.is_read.wait()
        while True:
            self._live.changed.clear()
            pause = _UPKEEP_EVERY if await self._write_upkeep() else _UPKEEP_AGAIN_AFTER
            await until_set(self._live.changed, pause)

    async def _write_upkeep(self) -> bool:
        """Return whether nothing was left to do."""
        live = self._live.changes
        writes = list(upkeep.upkeep(live, self._reported, self._link.name, self._balancers(), monotonic()))
        if self._live.is_on_trial:  # a rollback renames the decisions that were made meanwhile
            made = {each.id: each for each in live.decisions if live.placed.get(each.id, each).place == each.place}
            self._reported = {**made, **self._reported}
        elif not writes:
            self._reported = live.placed
        with suppress(CoordinationError, RefusedChangeError):  # the parts that follow the keys report both
            for write in writes:
                if not self._live.is_on_trial and self._live.changes is live:
                    await self._write(write)
            await self._sign_again()
            await self._mark_foreign_writes()
        return not writes and not any(each.left for each in live.decisions)

    async def _mark_foreign_writes(self) -> None:
        """Programs and the release before do not raise the position."""
        newest = max(self._newest.values())

        def edit(found: Stored) -> list[Put]:
            marker = found[POSITION.at()]
            return [] if marker and marker.mod_revision >= newest else [_raised(marker, self._seen[0], newest)]

        if self.is_current and newest > self._marker.mod_revision:
            await self._catch_up()
            await self._keys.update([POSITION.at()], edit)

    async def _sign_again(self) -> None:
        """A new balancer must accept the known backends. Once per token, because others may still have the old one."""
        ring = await self._keys.keyring()
        if (token := ring.signers.full) and token != self._signed_with:
            for each in self._live.changes.decisions:
                if each.is_shared and each.is_on and each.signature and (signed := _signed(each, ring)) != each:
                    await self._write(upkeep.replacing(each, signed))
            self._signed_with = token

    # ---- writing

    async def decide(self, decisions: Sequence[Decision], author: Author, what: str = "") -> None:
        """Store decisions about one key, with the entry `what` of the history. Returns when this balancer uses them.

        Raises OutOfReachError or RefusedChangeError if nothing was changed, and otherwise UncertainChangeError.
        """
        new = [replace(each, id=secrets.token_hex(8), by=each.by or self._link.name) for each in decisions]
        await self.submit(new, upkeep.deciding, author, what)

    async def submit(
        self,
        new: Sequence[Decision],
        writing: Callable[[DecisionRecord, Sequence[Decision]], upkeep.Write],
        author: Author = NOBODY,
        what: str = "",
        *,
        is_command: bool = True,
    ) -> None:
        """Like `decide`, for decisions that have their ids."""
        if any(each.chooses_servers for each in new) and not (await self._keys.signers()).full:
            raise RefusedChangeError(
                f"a {new[0].kind} for the whole cluster needs `admin.token_file`, or a cluster token"
            )
        key, name = row_of(key_of(new[0]))
        if not self._mirrors[key.prefix].has_room_for(name):
            raise RefusedChangeError(f"the cluster has {DECISIONS_MAX:,} decisions, the limit; end some first")
        async with changing(
            uncertain="it is not known whether the cluster has this change ({}). `balancer status` shows it when the "
            "cluster answers again. Repeating the command does no harm",
            refused="the cluster refused the change, and nothing was changed: {}",
            unreached=f"{_UNREACHED}. Traffic is not affected",
        ) as doubts:
            await self._link.read_promptly(self.is_read.wait())
            entry = [history_put(author, what)] if what else []
            await self._write(writing(self._live.changes, new), entry, doubts if is_command else None)
        self.clocks.notice(new, are_new=True)
        await self._take()

    async def require_majority(self) -> None:
        """Raises OutOfReachError."""
        with suppress(RefusedChangeError):  # a narrow role does not stop a deployment
            async with changing(uncertain="", refused="", unreached=_UNREACHED):
                await self._link.read_promptly(self._link.client.get(DEPLOYMENTS.prefix))

    async def _write(self, write: upkeep.Write, also: Sequence[Put] = (), doubts: list[str] | None = None) -> bool:
        """Return whether the keys had to change."""
        paths = list(dict.fromkeys(map(key_of, write.touched)))
        ring, header = await self._keys.keyring(), await self._catch_up()
        least = 0 if doubts is None else header.revision  # after a restore, only a command overtakes what others know

        def edit(found: Stored) -> list[Put]:
            stored = [each for path in paths if (kv := found[path]) for each in _valid_decisions(path, kv)]
            wanted = write.edit(stored)
            if set(wanted) == set(stored):  # perhaps by an earlier write with an unknown outcome
                return []
            wanted = [each if each in stored else _signed(each, ring) for each in wanted]
            puts = [put_at(path, [each for each in wanted if key_of(each) == path]) for path in paths]
            return [*puts, _raised(found[POSITION.at()], header.cluster_id, least), *also]

        return (await self._keys.update([*paths, POSITION.at()], edit, doubts)).is_written


def _raised(marker: KeyValue | None, cluster: int, least: int) -> Put:
    return POSITION.put("", (POSITION.value_in(marker) or Position(cluster)).after(least))


def _valid_decisions(path: str, stored: KeyValue) -> list[Decision]:
    try:
        return decisions_at(stored) or []
    except UnreadableJsonError as error:
        raise RefusedChangeError(
            f"the value of {path} in the cluster is not valid ({error}); nothing was changed. "
            f"`balancer cluster kv get {shlex.quote(path)}` shows it, and `kv del` deletes it"
        ) from None


def _signed(decision: Decision, ring: Keyring) -> Decision:
    return _SIGNED[decision.kind].sign(key_of(decision), decision, ring) if decision.kind in _SIGNED else decision


def _log_changes(known: dict[str, Decision], live: DecisionRecord) -> None:
    shared = {each.id: each for each in live.decisions if each.is_shared}
    subjects = {each.subject for each in shared.values()}
    for each in known.values():
        if each.is_on and each.id not in shared and each.subject not in subjects:
            _log(replace(each, is_on=False, by=""), live)
    for each in shared.values():
        if each.id not in known:
            _log(each, live)


def _log(decision: Decision, live: DecisionRecord, *, is_copied: bool = False) -> None:
    pool, name = live.placed.get(decision.id, decision).place
    weighed = live.of_cluster.get(("weight", pool, name, None))
    weight = None if weighed is None else weighed.weight
    drained = ("drain", pool, name, None) in live.of_cluster
    text, by = str(decision) if decision.is_on else f"{decision.kind} ended", decision.by
    if is_copied:
        log.warning(events.CHANGE_COPIED, pool=pool, backend=name, weight=weight, drained=drained, decision=text)
    else:
        log.info(events.CHANGE_TAKEN, pool=pool, backend=name, weight=weight, drained=drained, decision=text, by=by)
