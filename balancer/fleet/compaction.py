"""The duty that limits the history of the embedded cluster, by compacting old revisions for all members.

An old value of a key stays readable, and counts against the store's quota, until the history is compacted. The history
is kept for clients that lag behind: after a lost connection, a watch can continue only if the missed revisions still
exist. A key records the `Progress`.

A balancer that takes over the duty cannot know how old the mark is. So it waits for a whole interval before it compacts
up to the mark. If the duty often moves to another balancer, the history grows until it reaches another limit in
`Bounds`.

An etcd has its own setting for this (`--auto-compaction-retention`), which the operator of the etcd chooses.
"""

import asyncio
from typing import NamedTuple

from balancer.client.coordination import Coordination
from balancer.client.errors import LockLostError, RefusedError
from balancer.client.kv import delete, get, put
from balancer.cluster.store.errors import Code
from balancer.cluster.store.requests import Compare
from balancer.cluster.store.state_machine import QUOTA
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.keys import COMPACTION
from balancer.fleet.values import Progress
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.ticks import sleep_about

log = get_logger()


class Bounds(NamedTuple):
    """The limits at which history is compacted. Sizes are in bytes, and times in seconds.

    - `interval`: after each interval, the history that is older than one interval is compacted. A watch may lose its
      connection for five minutes. The sixth minute is for quiet watches, whose last progress report can be that old.
    - `revisions`: the limit for the number of revisions since the last compaction. A busy cluster reaches this number
      in less than a minute. Each revision counts as 256 bytes plus its keys and values. So this number of small
      revisions takes less than a third of the quota.
    - `growth`: the limit for the growth of the store since the last compaction. Without it, a few large values could
      fill the quota, and the store would refuse every write.
    - `full`: if the store is larger than this, the whole history is compacted at once. Deleted values free space only
      then.
    - `look`: the time between two checks. A check asks this balancer's own member, and needs no consensus. Even a busy
      cluster needs much longer than this to reach the limit for `revisions`.
    """

    interval: float = 360.0
    revisions: int = 100_000
    growth: int = QUOTA // 4
    full: int = QUOTA - QUOTA // 32
    look: float = 2.0


KEPT_SHARE = 10
"""A compaction caused by `revisions` or `growth` keeps the newest tenth of the history.

Watches that lag a little still need that part.
"""


class Compaction:
    """The compaction of the embedded cluster. Only the balancer with this duty runs `work`."""

    def __init__(self, client: Coordination, bounds: Bounds | None = None) -> None:
        self._client = client
        self._bounds = bounds or Bounds()
        self._progress = Progress()
        self._own_revisions = 1  # that the last record of the progress has made
        self._least = 0  # the smallest size of the store since the last compaction, in bytes

    async def work(self, guard: Compare) -> None:
        """Compact the history whenever it reaches one of the limits in `Bounds`.

        `guard` is true while this balancer has the duty. Raises LockLostError if it has lost the duty.
        """
        bounds, now = self._bounds, asyncio.get_running_loop().time
        self._progress = await self._recorded()
        # This balancer does not know yet how much of the store is history. With 0, the whole store counts as growth.
        self._least = 0
        due = now() + bounds.interval
        while True:
            await sleep_about(bounds.look)
            (standing,) = await self._client.status()
            # If the member does not answer, for example because it restarts, ask again later. If this balancer loses
            # the duty meanwhile, `Duty` cancels this method.
            if standing.status is None:
                continue
            revision, size = standing.status.header.revision, standing.status.dbSize
            self._least = min(self._least, size)
            progress = self._progress
            if now() >= due:
                due = now() + bounds.interval
                await self._advance(guard, progress.mark, mark=revision, size=size)
            elif size > bounds.full and revision > progress.compacted + self._own_revisions:
                await self._advance(guard, revision, mark=revision, size=size)
            elif revision - progress.compacted > bounds.revisions or size - self._least > bounds.growth:
                to = revision - (revision - progress.compacted) // KEPT_SHARE
                await self._advance(guard, to, mark=to, size=size)

    async def make_room(self) -> None:
        """Compact the history of a full store, except the newest tenth. Any balancer may call this.

        A balancer needs a lease to get the duty, and a full store grants no leases. So without this method, a full
        store would stay full. If several balancers call this method at the same time, the only effect is that less
        history is left.
        """
        left = await self._recorded()
        (standing,) = await self._client.status()
        if standing.status is not None:
            revision = standing.status.header.revision
            before = max(left.compacted, self._progress.compacted)
            to = revision - (revision - before) // KEPT_SHARE
            self._progress = Progress(mark=max(left.mark, to), compacted=to)
            await self._compact(to)

    async def _recorded(self) -> Progress:
        """Read the progress that the last balancer with the duty has written to the cluster."""
        answer = await self._client.range(get(COMPACTION.at()))
        try:
            left = COMPACTION.decode(answer.kvs[0]) if answer.kvs else Progress()
        except UnreadableJsonError as error:
            log.warning(events.KEY_IGNORED, part="duty compaction", key=COMPACTION.at(), reason=str(error))
            return Progress()
        # Another program may have written a revision that does not exist yet. So limit the value to `newest`.
        # Otherwise, no compaction would happen until the store reaches that revision.
        newest = answer.header.revision
        return Progress(mark=min(left.mark, newest), compacted=min(left.compacted, newest))

    async def _advance(self, guard: Compare, to: int, *, mark: int, size: int) -> None:
        """Compact the history before revision `to`, and record `to` and `mark` as the progress.

        `size` is the present size of the store. Raises LockLostError and changes nothing if another balancer has the
        duty now.
        """
        before = self._progress
        after = Progress(mark=max(mark, before.mark), compacted=max(to, before.compacted))
        if not await self._record(guard, after, size):
            raise LockLostError(f"{COMPACTION.at()} is written by another balancer now")
        self._progress = after
        if after.compacted > before.compacted:
            await self._compact(after.compacted)
            self._least = size  # the size before the compaction; `work` lowers it while the store shrinks

    async def _compact(self, to: int) -> None:
        try:
            await self._client.compact(to)
        except RefusedError as error:
            # OUT_OF_RANGE: the history is already compacted up to a later revision, for example by an operator.
            if error.code is not Code.OUT_OF_RANGE:
                raise

    async def _record(self, guard: Compare, progress: Progress, size: int) -> bool:
        """Write `progress` for the next balancer with the duty. Returns whether this balancer still has the duty."""
        try:
            answer = await self._client.txn([guard], then=[put(COMPACTION.at(), COMPACTION.encode(progress))])
            self._own_revisions = 1
        except RefusedError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED:
                raise
            # The store is full and cannot record the progress, but the compaction is urgent. So only check the duty.
            # Tombstones take a store above its quota. Only a compaction at a later revision frees them, and only
            # another deletion can make that revision.
            answer = await self._client.txn([guard], then=[delete(COMPACTION.at())] if size > QUOTA else [])
            self._own_revisions = 0
        return answer.succeeded
