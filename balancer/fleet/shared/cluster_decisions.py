"""Stores decisions in the cluster, and appends the cluster's decisions to this balancer's record.

If another cluster answers, for example an etcd in place of the embedded cluster, the known decisions are copied to it.
Otherwise drained backends would get traffic again.

Invariant: each write compares the revisions of its keys, so it loses no decision, and a late copy changes nothing.
"""

import asyncio
import secrets
import shlex
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from balancer.admin.authors import Author
from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.admin.tokens import Tokens
from balancer.client.errors import NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.kv import Operation, delete, get, modified_at, put
from balancer.clock import monotonic
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import RangeResponse
from balancer.config.renames import Place
from balancer.daemon.saved_state.applied_decisions import AppliedDecisions
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.decisions import upkeep
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.record import DECISIONS_MAX, DecisionRecord
from balancer.fleet.decisions.shared_values import (
    CHANGES,
    OTHERS,
    VERSION,
    Change,
    change_of,
    decisions_in,
    drain_mark,
    key_of,
)
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.shared.history_keys import with_history
from balancer.fleet.signed_keys import NOT_SIGNED, sign, signer_of
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

VALUE_MAX: Final = 16_384  # bytes; a usual value has about 400
# All times are in seconds.
ANSWER_WITHIN: Final = 8.0  # for a change; the commands wait longer
BEFORE_ANOTHER_LOOK: Final = 0.1  # after a write whose outcome is unknown
_BATCH_FOR: Final = 0.05  # each batch of changes is saved, and further ones may follow
_UPKEEP_AGAIN_AFTER: Final = 5.0
_UPKEEP_EVERY: Final = 600.0  # for decisions that expire


class _OtherClusterError(Exception):
    """The answer comes from another cluster than the known decisions."""


class ClusterDecisions:
    """Call `connect` first. `balancers()` names all that must have removed a backend before its decisions end."""

    def __init__(self, link: ClusterLink, balancers: Callable[[], Collection[str]]) -> None:
        self._link = link
        self._balancers = balancers
        self._stirred = asyncio.Event()
        self._mirrors = {prefix: self._mirror(prefix) for prefix in (CHANGES, OTHERS)}
        self._clusters: dict[str, int] = {}  # from which each prefix was read
        self._read_prefixes: set[str] = set()  # their mirrors have the keys of the present cluster
        self._taking = asyncio.Lock()
        self._stale_pools: set[str] = set()  # their added backends have changed
        self._unsigned: set[str] = set()  # the ids that were logged
        self._reported: Mapping[str, Decision] = {}  # the cluster needs no news of these names
        self._signed_with = ""  # the token for which the signatures were checked
        self.is_read = asyncio.Event()

    def _mirror(self, prefix: str) -> KeyMirror[str, list[Decision]]:
        def stir(keys: Collection[str]) -> None:
            if keys:
                self._stirred.set()

        return KeyMirror(prefix, "changes", prefix.__add__, _decisions_at, changed=stir, most=DECISIONS_MAX)

    def connect(
        self,
        live: AppliedDecisions,
        update_pools: Callable[[Collection[str]], Awaitable[object]],
        tokens: Callable[[], Awaitable[Tokens]],
    ) -> None:
        self._live = live
        self._update_pools = update_pools
        self._tokens = tokens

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

    def verify_again(self) -> None:
        self._stirred.set()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("changes", partial(self._follow, CHANGES)))
            tasks.create_task(self._link.keep("decisions", partial(self._follow, OTHERS)))
            tasks.create_task(self._take_all())
            tasks.create_task(self._keep_up())

    async def _follow(self, prefix: str, reached: Reached) -> None:
        mirror = self._mirrors[prefix]

        def read(answer: RangeResponse) -> None:
            if self._clusters.get(prefix, self._live.changes.cluster) not in (0, answer.header.cluster_id):
                raise _OtherClusterError(answer.header.cluster_id)
            self._clusters[prefix] = answer.header.cluster_id
            mirror.read(replace(answer, kvs=tuple(sorted(answer.kvs, key=lambda each: each.mod_revision))))
            self._read_prefixes.add(prefix)
            self._stirred.set()

        while True:
            try:
                await self._link.follow(prefix, read=read, apply=mirror.apply, reached=reached)
            except _OtherClusterError as other:
                self._read_prefixes.discard(prefix)
                await self._copy_known(prefix)
                self._clusters[prefix] = other.args[0]

    async def _copy_known(self, prefix: str) -> None:
        """Until this succeeds, the known decisions stay in use."""
        for each in self._live.changes.decisions:
            if each.is_shared and each.is_on and key_of(each).startswith(prefix):
                with suppress(RefusedChangeError):  # an invalid value has no effect, and the mirror logs it
                    if await self._write(upkeep.copying(each), []):
                        _log(each, self._live.changes, is_copied=True)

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
            tokens = await self._tokens()
            before = self._live.changes
            known = {each.id: each for each in before.decisions if each.is_shared}
            read = tuple(self._read_prefixes)
            shared = [each for each in known.values() if not key_of(each).startswith(read)]
            for prefix in read:
                stored = (each for value in self._mirrors[prefix].values.values() for each in value)
                shared += [each for each in stored if self._is_authentic(each, known.get(each.id), tokens)]
            is_whole = len(read) == len(self._mirrors) and len(set(self._clusters.values())) == 1
            self._live.take(shared, self._clusters[CHANGES] if is_whole else before.cluster)
            _log_changes(known, self._live.changes)
            added = before.added.items() ^ self._live.changes.added.items()
            self._stale_pools |= {pool for (pool, _), _ in added}
            if self._stale_pools:
                await self._update_pools(self._stale_pools)
                self._stale_pools = set()
            if is_whole:
                self.is_read.set()

    def _is_authentic(self, decision: Decision, known: Decision | None, tokens: Tokens) -> bool:
        """The right to write keys is not the right to choose backends. A known one outlasts a rotation of the token."""
        if decision.kind != "backend" or not decision.is_on:
            return True
        if known is not None and (known.place, known.entry) == (decision.place, decision.entry):
            return True
        if signer_of(decision.signature, tokens, *_signed_parts(decision)):
            return True
        if decision.id not in self._unsigned and len(self._unsigned) < DECISIONS_MAX:
            self._unsigned.add(decision.id)
            log.warning(events.KEY_IGNORED, part="changes", key=key_of(decision), reason=NOT_SIGNED)
        return False

    async def _keep_up(self) -> None:
        await self.is_read.wait()
        while True:
            self._live.changed.clear()
            pause = _UPKEEP_EVERY if await self._write_upkeep() else _UPKEEP_AGAIN_AFTER
            with suppress(TimeoutError):
                await asyncio.wait_for(self._live.changed.wait(), pause)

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
                    await self._write(write, [])
            await self._sign_again()
        return not writes and not any(each.left for each in live.decisions)

    async def _sign_again(self) -> None:
        """A new balancer must accept the known backends. Once per token, because others may still have the old one."""
        token = (await self._tokens()).full
        if token and token != self._signed_with:
            for each in self._live.changes.decisions:
                if each.is_shared and each.is_on and (signed := _signed(each, token)) != each:
                    await self._write(upkeep.replacing(each, signed), [])
            self._signed_with = token

    # ---- writing

    async def decide(self, decisions: Sequence[Decision], author: Author, what: str = "") -> None:
        """Store decisions about one key, with the entry `what` of the history. Returns when this balancer uses them.

        Raises OutOfReachError or RefusedChangeError if nothing was changed, and otherwise UncertainChangeError.
        """
        if any(each.kind == "backend" and each.is_on for each in decisions) and not (await self._tokens()).full:
            raise RefusedChangeError("a backend for the whole cluster needs `admin.token_file`, or a cluster token")
        new = [replace(each, id=secrets.token_hex(8), by=each.by or self._link.name) for each in decisions]
        if not self._mirror_of(key_of(new[0])).has_room_for(key_of(new[0])):
            raise RefusedChangeError(f"the cluster has {DECISIONS_MAX:,} decisions, the limit; end some first")
        doubts: list[str] = []
        try:
            async with asyncio.timeout(ANSWER_WITHIN):
                await self._link.read_promptly(self.is_read.wait())
                write = partial(self._write, upkeep.deciding(self._live.changes, new), doubts)
                await (with_history(author, what, write) if what else write())
        except (TimeoutError, CoordinationError) as error:
            why = str(error) or f"no answer within {ANSWER_WITHIN:g} s"
            if doubts:
                raise UncertainChangeError(
                    f"it is not known whether the cluster has this change ({why}). `balancer status` shows it when the "
                    "cluster answers again. Repeating the command does no harm"
                ) from None
            if isinstance(error, RefusedError):
                raise RefusedChangeError(f"the cluster refused the change, and nothing was changed: {why}") from None
            raise OutOfReachError(
                f"the cluster does not answer, so nothing was changed ({why}). Traffic is not affected"
            ) from None
        await self._take()

    def _mirror_of(self, key: str) -> KeyMirror[str, list[Decision]]:
        return self._mirrors[CHANGES if key.startswith(CHANGES) else OTHERS]

    async def _write(self, write: upkeep.Write, doubts: list[str], also: Sequence[Operation] = ()) -> bool:
        """Return whether the keys had to change. `doubts` gets an entry for each write whose outcome is unknown."""
        keys = list(dict.fromkeys(map(key_of, write.touched)))
        token = (await self._tokens()).full or ""
        while True:
            revisions, stored, revision = await self._read_keys(keys)
            wanted = write.edit(stored)
            if set(wanted) == set(stored):  # perhaps by an earlier write with an unknown outcome
                self._wrote(keys, stored, revision)
                return False
            wanted = [_signed(each, token) if each not in stored else each for each in wanted]
            values = {key: [each for each in wanted if key_of(each) == key] for key in keys}
            operations = [_operation(key, value) for key, value in values.items()]
            if revision := await self._try(revisions, [*operations, *also], doubts):
                self._wrote(keys, wanted, revision)
                return True

    async def _read_keys(self, keys: Sequence[str]) -> tuple[dict[str, int], list[Decision], int]:
        revisions, stored, revision = dict.fromkeys(keys, 0), [], 0
        for key in keys:
            answer = await self._link.read_promptly(self._link.client.range(get(key)))
            revision = revision or answer.header.revision
            for found in answer.kvs:
                revisions[key] = found.mod_revision
                try:
                    stored += _decisions_at(key, found.value) or []
                except UnreadableJsonError as error:
                    raise RefusedChangeError(
                        f"the value of {key} in the cluster is not valid ({error}); nothing was changed. "
                        f"`balancer cluster kv get {shlex.quote(key)}` shows it, and `kv del` deletes it"
                    ) from None
        return revisions, stored, revision

    async def _try(self, revisions: dict[str, int], operations: Sequence[Operation], doubts: list[str]) -> int:
        """Return the new revision, or 0 if a key has changed or the outcome is unknown."""
        doubts.append("a write was sent")
        try:
            done = await self._link.client.txn([modified_at(*each) for each in revisions.items()], then=operations)
        except OutcomeUnknownError:
            await asyncio.sleep(BEFORE_ANOTHER_LOOK)
            return 0
        except (NotReachedError, RefusedError) as error:
            if not (isinstance(error, RefusedError) and error.doubtful):
                doubts.pop()
            raise
        doubts.pop()
        return done.header.revision if done.succeeded else 0

    def _wrote(self, keys: Sequence[str], decisions: Sequence[Decision], revision: int) -> None:
        for key in keys:
            own = [each for each in decisions if key_of(each) == key]
            self._mirror_of(key).wrote(key, decisions_in(key, change_of(own)) if own else None, revision)


def _decisions_at(key: str, value: bytes) -> list[Decision] | None:
    """Raises UnreadableJsonError."""
    if len(value) > VALUE_MAX:
        raise UnreadableJsonError(f"it has more than {VALUE_MAX} bytes")
    try:
        return decisions_in(key, decode(value, Change, VERSION)) or None
    except ValueError as error:
        raise UnreadableJsonError(str(error)) from None


def _operation(key: str, decisions: Sequence[Decision]) -> Operation:
    return put(key, msgspec.json.encode(change_of(decisions))) if decisions else delete(key)


def signed_again(key: str, value: bytes, tokens: Tokens) -> bytes | None:
    """Return the value of an added backend with the signature of `tokens.full`, if one of the others has signed it."""
    try:
        (decision,) = _decisions_at(key, value) or []
    except UnreadableJsonError, ValueError:  # the mirror reports this
        return None
    signer = signer_of(decision.signature, tokens, *_signed_parts(decision))
    if tokens.full is None or signer in (None, tokens.full):
        return None
    return msgspec.json.encode(change_of([_signed(decision, tokens.full)]))


def _signed_parts(decision: Decision) -> tuple[object, ...]:
    entry = decision.entry
    server = entry and (entry.host, entry.port, entry.path, entry.weight, entry.max_connections, entry.backup)
    return key_of(decision), decision.id, server


def _signed(decision: Decision, token: str) -> Decision:
    if decision.kind != "backend":
        return decision
    return replace(decision, signature=sign(token, *_signed_parts(decision)))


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
