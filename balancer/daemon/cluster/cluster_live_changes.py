"""Cluster-wide weights and drains of backends. This module reads and writes them in the cluster, and applies them.

While the cluster does not answer, the last known changes stay in effect, and new changes are refused. A file in
the state folder keeps the known changes. The next daemon uses this file until the cluster answers.

If another cluster answers, for example an etcd in place of the embedded cluster, the known changes are copied to it.
Otherwise drained backends would get traffic again.
"""

import asyncio
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import LiveWeight, OutOfReachError, RefusedChangeError, UncertainChangeError
from balancer.admin.decisions import change_in_words
from balancer.admin.overrides import Override
from balancer.client.errors import NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.kv import Operation, delete, modified_at, put
from balancer.clock import wall
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import RangeResponse
from balancer.config import model
from balancer.daemon.cluster.history_keys import with_history
from balancer.daemon.cluster.link import ClusterLink, Reached
from balancer.daemon.cluster.live_change_keys import (
    ENTRIES_MAX,
    PREFIX,
    Change,
    Place,
    UnreadableChangeError,
    change_of,
    changed,
    cluster_in,
    combined,
    from_bytes,
    key_of,
    mirror,
    origin,
    overrides,
    to_bytes,
    words,
)
from balancer.daemon.saved_state.saved_file import SavedFile
from balancer.daemon.saved_state.saved_json import UnreadableJsonError
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

ANSWER_WITHIN = 8.0
"""The time limit for a change, in seconds. The CLI commands wait longer than this for the result.

A single request to the cluster fails earlier if it gets no answer.
"""

# If it is unknown whether a write succeeded, wait this number of seconds before reading the key again.
BEFORE_ANOTHER_LOOK = 0.1
SAVE_AFTER = 0.2  # the file is written this many seconds after a change, because further changes may follow
IN_ONE_TURN = 100  # after this many changed backends, the event loop gets time for other work


class _OtherClusterError(Exception):
    """The keys in `answer` come from another cluster than the known changes."""

    def __init__(self, answer: RangeResponse) -> None:
        self.answer = answer


class ClusterLiveChanges:
    """The cluster-wide changes of backends. Create the object inside the running event loop.

    `run` runs until it is cancelled. Call `close` after that.
    """

    def __init__(self, link: ClusterLink, saved: SavedFile) -> None:
        self._link = link
        self._saved = saved
        self._known = mirror(self._take)
        self._cluster_id = 0  # the cluster from which the known changes come, or 0 if that is unknown
        self._load()
        self._changed: Callable[[str, str], None] = lambda pool, name: None
        self._to_use: dict[Place, None] = {}
        self._stirred, self._unsaved = asyncio.Event(), asyncio.Event()

    def on_change(self, changed: Callable[[str, str], None]) -> None:
        """Set the callback for a change of a backend's cluster-wide weight or drain. It gets the pool and the name."""
        self._changed = changed

    def configure(self) -> Iterator[None]:
        """Apply all changes to the backends of a new generation.

        Yields often, so that the event loop can run. O(changes).
        """
        for number, place in enumerate([*self._known.values], start=1):
            self._changed(*place)
            if number % IN_ONE_TURN == 0:
                yield

    # ---- the known changes

    def weight(self, pool: str, name: str) -> int | None:
        change = self._known.values.get((pool, name))
        return None if change is None else change.weight

    def drained(self, pool: str, name: str) -> bool:
        """Whether the backend is drained in the whole cluster."""
        change = self._known.values.get((pool, name))
        return change is not None and change.drained

    def drain_of(self, pool: str, name: str) -> str | None:
        """Return the text that identifies the cluster-wide drain of a backend, or None if there is no such drain."""
        change = self._known.values.get((pool, name))
        return f"{change.by} {change.at}" if change is not None and change.drained else None

    @property
    def drains(self) -> dict[Place, str]:
        """The texts that identify the cluster-wide drains, by pool and backend name. O(changes)."""
        return {place: f"{one.by} {one.at}" for place, one in self._known.values.items() if one.drained}

    def keeps_sessions(self, pool: str, name: str) -> bool:
        """Whether sticky sessions stay at the backend during its cluster-wide drain."""
        change = self._known.values.get((pool, name))
        return change is not None and change.keep_sessions

    def origin_of(self, pool: str, name: str) -> str:
        """Return a phrase with the author and the time of a backend's cluster-wide change, or "" if it has none."""
        change = self._known.values.get((pool, name))
        return "" if change is None else origin(change)

    def words(self, backends: dict[str, dict[str, model.Backend]]) -> Iterable[str]:
        """Return one line for each backend with a cluster-wide change. `backends` are the backends of this balancer."""
        return words(self._known.values, backends)

    def overrides(self, backends: dict[str, dict[str, model.Backend]]) -> Iterable[Override]:
        return overrides(self._known.values, backends)

    # ---- reading and applying

    async def run(self) -> None:
        """Follow the changes in the cluster, apply them here, and save them for the next start, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep("changes", self._follow))
            tasks.create_task(self._put_to_use())
            tasks.create_task(self._save_now_and_then())

    def close(self) -> None:
        """Write the known changes to the file for the next start, if the file does not have them yet."""
        if self._unsaved.is_set():
            self._save()

    async def _follow(self, reached: Reached) -> None:
        while True:
            try:
                await self._link.follow(PREFIX, read=self._read, apply=self._known.apply, reached=reached)
            except _OtherClusterError as other:
                await self._copy_to(other.answer)

    async def _copy_to(self, answer: RangeResponse) -> None:
        """Add the known changes to the keys in `answer`. Until this succeeds, the known changes stay in use."""
        keys = {kv.key: kv for kv in answer.kvs}
        for place in [*self._known.values]:
            key, earlier = key_of(*place), self._known.values.get(place)
            found, present = keys.get(key.encode()), None
            with suppress(UnreadableChangeError):  # an invalid value has no effect, and the mirror logs it
                present = None if found is None else change_of(found.value)
            if earlier is None or (found and not present) or (change := combined(present, earlier)) == present:
                continue
            unchanged = modified_at(key, found.mod_revision if found else 0)
            if (await self._link.client.txn([unchanged], then=[put(key, change.to_bytes())])).succeeded:
                pool, name = place
                log.warning(events.CHANGE_COPIED, pool=pool, backend=name, weight=change.weight, drained=change.drained)
        self._cluster_id = answer.header.cluster_id

    def _read(self, answer: RangeResponse) -> None:
        if self._cluster_id not in (0, answer.header.cluster_id):
            raise _OtherClusterError(answer)
        self._cluster_id = answer.header.cluster_id
        self._known.read(answer)
        self._unsaved.set()

    def _take(self, places: Collection[Place]) -> None:
        if places:
            self._to_use.update(dict.fromkeys(places))
            self._stirred.set()
            self._unsaved.set()

    async def _put_to_use(self) -> None:
        while True:
            if not self._to_use:
                await self._stirred.wait()
            self._stirred.clear()
            while self._to_use:
                for place in [*self._to_use][:IN_ONE_TURN]:
                    self._use(place)
                await asyncio.sleep(0)

    def _use(self, place: Place) -> None:
        self._to_use.pop(place, None)
        pool, name = place
        change = self._known.values.get(place, Change())
        log.info(
            events.CHANGE_TAKEN, pool=pool, backend=name, weight=change.weight, drained=change.drained, by=change.by
        )
        try:
            self._changed(pool, name)
        except Exception:
            self._to_use[place] = None  # for the next run, behind the others
            raise

    # ---- writing

    async def change(
        self,
        pool: str,
        name: str,
        *,
        weight: LiveWeight | None,
        drained: bool | None,
        keep_sessions: bool = False,
        author: Author = NOBODY,
    ) -> None:
        """Change a backend in the whole cluster. Returns when the cluster has the change, and this balancer uses it.

        If `weight` or `drained` is None, its present value stays. Raises OutOfReachError or RefusedChangeError if
        nothing was changed, and UncertainChangeError if it is unknown whether something was changed.
        """
        doubts: list[str] = []
        try:
            async with asyncio.timeout(ANSWER_WITHIN):
                await self._write((pool, name), weight, drained, doubts, author, keep_sessions=keep_sessions)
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
        self._save()

    async def _write(
        self,
        place: Place,
        weight: LiveWeight | None,
        drained: bool | None,
        doubts: list[str],
        author: Author,
        *,
        keep_sessions: bool,
    ) -> None:
        """Write the key of the backend at `place`. Other balancers may write the key at the same time, so the write is
        repeated until the key has the wanted value.

        A change of the weight keeps a drain that another balancer has set. Likewise, a drain keeps the weight. `doubts`
        has an entry for each write whose outcome is unknown. Such a write may have changed the key, or may still change
        it.
        """
        key = key_of(*place)
        what = change_in_words(*place, weight, drained, keep_sessions=keep_sessions)
        while True:
            answer = await self._link.read_promptly(self._link.client.range(RangeRequest(key.encode())))
            found = answer.kvs[0] if answer.kvs else None
            try:
                before = None if found is None else change_of(found.value)
            except UnreadableChangeError as error:
                raise RefusedChangeError(
                    f"the value of {key} in the cluster is not valid ({error}); nothing was changed. "
                    f"`balancer cluster kv get {shlex.quote(key)}` shows it, and `kv del` deletes it"
                ) from None
            by, at = self._link.name, datetime.fromtimestamp(wall(), UTC).isoformat(timespec="milliseconds")
            after = changed(
                before,
                weight=weight,
                drained=drained,
                keep_sessions=keep_sessions,
                by=by,
                at=at.replace("+00:00", "Z"),
            )
            # The key already has the wanted value. Perhaps an earlier write with an unknown result did succeed.
            if after is before:
                self._wrote(place, before, found.mod_revision if found else answer.header.revision)
                return
            if after is not None and not self._known.has_room_for(place):
                raise RefusedChangeError(
                    f"the cluster has {ENTRIES_MAX:,} such changes, which is the limit; undo some of them first"
                )
            write = partial(self._try, key, after, found.mod_revision if found else 0, doubts)
            revision = await with_history(author, what, write)
            if revision:
                self._wrote(place, after, revision)
                return

    async def _try(
        self, key: str, change: Change | None, known: int, doubts: list[str], also: Sequence[Operation]
    ) -> int:
        """Write the key if it is still at the revision `known`. Returns the new revision.

        Returns 0 if the key has changed or if the result is unknown. The caller must then read the key again.
        """
        before = len(doubts)
        doubts.append("a write was sent")
        then = delete(key) if change is None else put(key, change.to_bytes())
        try:
            done = await self._link.client.txn([modified_at(key, known)], then=[then, *also])
        except OutcomeUnknownError:
            await asyncio.sleep(BEFORE_ANOTHER_LOOK)
            return 0
        except NotReachedError:
            del doubts[before:]
            raise
        except RefusedError as error:
            if not error.doubtful:
                del doubts[before:]
            raise
        # The outcome of this write is known, so remove it from `doubts`. The outcomes of earlier writes stay unknown.
        del doubts[before:]
        return done.header.revision if done.succeeded else 0

    def _wrote(self, place: Place, change: Change | None, revision: int) -> None:
        self._known.wrote(place, change, revision)
        if place in self._to_use:
            self._use(place)

    # ---- data for the next start

    async def _save_now_and_then(self) -> None:
        while True:
            await self._unsaved.wait()
            await asyncio.sleep(SAVE_AFTER)
            self._save()

    def _save(self) -> None:
        self._unsaved.clear()
        self._saved.save(to_bytes(self._known.values, self._cluster_id) if self._known.values else None)

    def _load(self) -> None:
        content = self._saved.content
        if content is None:
            return
        try:
            self._known.values.update(from_bytes(content))
            self._cluster_id = cluster_in(content)
        except UnreadableJsonError as error:
            kept_as = str(self._saved.set_aside())
            log.warning(events.LIVE_CHANGES_UNREADABLE, path=str(self._saved.path), error=str(error), kept_as=kept_as)
