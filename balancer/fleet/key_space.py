"""Reads and writes the keys of the table: mirrors, writes, updates, a balancer's own keys, and confirmations.

All coroutines raise CoordinationError.

Invariant: what this balancer has written or read here is in its mirror at once, before the watch reports it.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from balancer.admin.changes import OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.admin.tokens import Tokens
from balancer.client.errors import NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.kv import delete, get, missing, modified_at, put
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import Compare
from balancer.cluster.store.responses import KeyValue
from balancer.fleet.key_mirror import Changed, KeyMirror
from balancer.fleet.keys import HISTORY, NO_TOKENS, PLAIN, Key, Put
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.nodes import Nodes
from balancer.fleet.protection import Keyring
from balancer.fleet.token_watch import TokenWatch

# All times are in seconds.
ANSWER_WITHIN: Final = 8.0  # for a change; the commands, and the senders of orders, wait longer
LOOK_EVERY: Final = 0.05  # while a command waits
_BEFORE_ANOTHER_LOOK: Final = 0.1  # after a write whose outcome is unknown
AT_ONCE: Final = 100  # an etcd allows 128 operations in a transaction

type Stored = Mapping[str, KeyValue | None]
"""Keys by their paths. None stands for a missing key."""


class Outcome(NamedTuple):
    revision: int
    stored: Stored  # the keys at that revision
    is_written: bool = True


class KeySpace:
    def __init__(self, link: ClusterLink, token: TokenWatch, signers: Callable[[], Awaitable[Tokens]]) -> None:
        self.link = link
        self.name = link.name
        self.token = token
        self.signers = signers
        self.nodes = Nodes(link)
        self._mirrors: list[KeyMirror[Any]] = []
        self._published: dict[Key[Any], tuple[int, Any]] = {}  # the lease and the value
        self._publishing: defaultdict[Key[Any], asyncio.Lock] = defaultdict(asyncio.Lock)
        self._handed_over: set[Key[Any]] = set()

    async def keyring(self) -> Keyring:
        signers = await self.signers()
        return Keyring(signers, self.token.current, self.token.is_admin_token(signers.full))

    # ---- reading

    def mirror[T](
        self, key: Key[Any], part: str, value_of: Callable[[KeyValue], T | None], changed: Changed = lambda _names: None
    ) -> KeyMirror[T]:
        """The caller runs it."""
        mirror = KeyMirror(self.link, key, part, value_of, changed)
        self._mirrors.append(mirror)
        return mirror

    async def read(self, key: Key[Any], name: str = "") -> KeyValue | None:
        return self._noted(await self._read([key.at(name)], promptly=False)).stored[key.at(name)]

    async def _read(self, paths: Iterable[str], *, promptly: bool) -> Outcome:
        stored, revision = {}, 0
        for path in paths:
            asking = self.link.client.range(get(path))
            answer = await (self.link.read_promptly(asking) if promptly else asking)
            stored[path] = answer.kvs[0] if answer.kvs else None
            revision = revision or answer.header.revision
        return Outcome(revision, stored, is_written=False)

    def _noted(self, outcome: Outcome) -> Outcome:
        for path, stored in outcome.stored.items():
            for mirror in self._mirrors:
                if path.startswith(mirror.key.prefix):
                    mirror.wrote(path.removeprefix(mirror.key.prefix), stored, outcome.revision)
        return outcome

    # ---- writing

    async def write(
        self, *puts: Put, unchanged: Stored | None = None, guard: Compare | None = None, ring: Keyring | None = None
    ) -> Outcome | None:
        """Apply `puts` in one transaction. Returns None if `guard` is false, or a key is no longer as in `unchanged`.

        If a signature covers the write, `unchanged` must have its key, unless that is new.
        """
        if ring is None:
            ring = NO_TOKENS if all(each.key.protection is PLAIN for each in puts) else await self.keyring()
        before, after = dict(unchanged or {}), dict[str, KeyValue | None]()
        for each in puts:
            needs_key = each.key.protection.covers_write and each.value is not None and not before.get(each.path)
            if needs_key:
                before[each.path] = await self._create_empty(each)
                if before[each.path] is None:
                    return None
            after[each.path] = _after(each, before.get(each.path), ring)
        compares = [modified_at(path, kv.mod_revision if kv else 0) for path, kv in before.items()]
        compares += [] if guard is None else [guard]
        try:
            return await self._commit(compares, after)
        except RefusedError as error:
            # A narrow role or a full store may refuse only the entry of the history. The rest is stored without it.
            rest = {each.path: after[each.path] for each in puts if each.key is not HISTORY or each.value is None}
            if error.doubtful or error.code not in (Code.PERMISSION_DENIED, Code.RESOURCE_EXHAUSTED) or rest == after:
                raise
        return await self._commit(compares, rest)

    async def _create_empty(self, each: Put) -> KeyValue | None:
        """The signature needs the create revision, so the key begins empty."""
        answer = await self.link.client.txn([missing(each.path)], then=[put(each.path, b"", lease=each.lease)])
        revision = answer.header.revision
        return KeyValue(each.path.encode(), revision, revision, version=1) if answer.succeeded else None

    async def _commit(self, compares: Sequence[Compare], after: Stored) -> Outcome | None:
        operations = [delete(path) if kv is None else put(path, kv.value, lease=kv.lease) for path, kv in after.items()]
        answer = await self.link.client.txn(compares, then=operations)
        if not answer.succeeded:
            return None
        revision = answer.header.revision
        return self._noted(Outcome(revision, {path: kv and _at(kv, revision) for path, kv in after.items()}))

    async def update(
        self, paths: Sequence[str], edit: Callable[[Stored], Sequence[Put]], doubts: list[str] | None = None
    ) -> Outcome:
        """Read the keys and write what `edit` returns, until it returns nothing or no other client has come between.

        After a write with an unknown outcome, `edit` must recognise its own work. `doubts` comes from `changing`.
        """
        doubts = [] if doubts is None else doubts
        while True:
            found = await self._read(paths, promptly=True)
            if not (puts := edit(found.stored)):
                return self._noted(found)
            doubts.append("a write was sent")
            try:
                outcome = await self.write(*puts, unchanged=found.stored)
            except OutcomeUnknownError:
                await asyncio.sleep(_BEFORE_ANOTHER_LOOK)
                continue
            except (NotReachedError, RefusedError) as error:
                if not (isinstance(error, RefusedError) and error.doubtful):
                    doubts.pop()
                raise
            doubts.pop()
            if outcome is not None:
                return outcome

    # ---- the keys with the name of this balancer

    def published[T](self, key: Key[T]) -> T | None:
        """Return the value that this balancer has written with its present lease."""
        lease_id, value = self._published.get(key, (0, None))
        return value if self.nodes.lease is not None and self.nodes.lease.id == lease_id else None

    async def publish[T](self, key: Key[T], value: T) -> None:
        """Write this balancer's key with its lease. While it has none, nothing is written."""
        async with self._publishing[key]:
            if (lease := self.nodes.lease) is not None and key not in self._handed_over:
                self._published.pop(key, None)  # if the write fails, the cluster may have either value
                await self._put_own(key, value, lease.id)
                self._published[key] = lease.id, value

    async def keep_publishing[T](self, part: str, key: Key[T], values: Callable[[], AsyncGenerator[T]]) -> None:
        """Publish each of the `values`, which begin anew whenever the cluster is reached again."""

        async def life(reached: Reached) -> None:
            self._published.pop(key, None)
            await self.link.client.get(key.at(self.name))
            reached()
            async with aclosing(values()) as coming:
                async for value in coming:
                    await self.publish(key, value)

        await self.link.keep(part, life)

    async def hand_over[T](self, key: Key[T], value: T, seconds: float) -> None:
        """Publish a last value, which stays for `seconds` unless a successor replaces it."""
        self._handed_over.add(key)
        async with self._publishing[key]:
            lease = await self.link.client.lease(seconds).start()
            lease.retire()  # it is neither renewed nor revoked
            await self._put_own(key, value, lease.id)

    async def _put_own[T](self, key: Key[T], value: T, lease: int) -> None:
        stored = KeyValue(key.at(self.name).encode(), value=key.encode(value), lease=lease)
        revision = (await self.link.client.put(stored.key, stored.value, lease=lease)).header.revision
        self._noted(Outcome(revision, {key.at(self.name): _at(stored, revision)}))

    async def unconfirmed[T](
        self, key: Key[T], balancers: Collection[str], confirms: Callable[[T], bool], within: float
    ) -> set[str]:
        """Wait until the own key of each of the `balancers` confirms something. Returns those that have not."""
        waiting = set(balancers)
        with suppress(TimeoutError):
            async with asyncio.timeout(within):
                while waiting:
                    await asyncio.sleep(LOOK_EVERY)
                    with suppress(CoordinationError):  # the result names those that are left
                        found = {key.name_of(kv): kv for kv in (await self.link.client.get_prefix(key.prefix)).kvs}
                        values = {name: key.value_in(found.get(name)) for name in waiting}
                        waiting = {name for name, value in values.items() if value is None or not confirms(value)}
        return waiting


@asynccontextmanager
async def changing(*, uncertain: str, refused: str, unreached: str) -> AsyncIterator[list[str]]:
    """Limit the time of an operator's change, and yield the `doubts` for `update`. Each text has `{}` for the cause.

    Raises OutOfReachError or RefusedChangeError if nothing was changed, and otherwise UncertainChangeError.
    """
    doubts: list[str] = []
    try:
        async with asyncio.timeout(ANSWER_WITHIN):
            yield doubts
    except (TimeoutError, CoordinationError) as error:
        if doubts:
            raise UncertainChangeError(uncertain.format(cause_of(error))) from None
        if isinstance(error, RefusedError):
            raise RefusedChangeError(refused.format(error)) from None
        raise OutOfReachError(unreached.format(cause_of(error))) from None


def cause_of(error: TimeoutError | CoordinationError) -> str:
    return str(error) or f"no answer within {ANSWER_WITHIN:g} s"


def _after(each: Put, before: KeyValue | None, ring: Keyring) -> KeyValue | None:
    if each.value is None:
        return None
    before = before or KeyValue(each.path.encode())
    place = replace(before, version=before.version + 1, lease=each.lease)
    value = bytes(each.value) if isinstance(each.value, msgspec.Raw) else each.key.encode(each.value, place, ring)
    return replace(place, value=value)


def _at(stored: KeyValue, revision: int) -> KeyValue:
    return replace(stored, create_revision=stored.create_revision or revision, mod_revision=revision)
