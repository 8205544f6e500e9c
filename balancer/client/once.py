"""Runs a job once in a period, although several machines start it at about the same time.

A lock alone is not enough: a short job may finish and release the lock before the next machine starts. So the machine
that has done the job leaves a mark. The other machines find the mark when they get the lock.

The lease of a mark tells its age, so the clocks of the machines may differ. But each election renews the lease. After
one, only the mark's timestamp is left. A stored mark without a timestamp ends only with its lease.
"""

import time
from typing import Final

import msgspec

from balancer.client.claim import queue_name
from balancer.client.coordination import Coordination
from balancer.client.grant import Grant
from balancer.client.kv import Text, get, put

SUFFIX: Final = b".done"
"""The key of the mark is the lock's name plus this suffix. So one permission for a prefix covers lock and mark."""


class _Mark(msgspec.Struct):
    token: int
    finished: float  # Unix time
    version: int = 1
    term: int = 0  # of the leader that has granted its lease


class Once:
    """The mark for a job. `name` is the name of the job's lock. Use the mark only while you hold this lock."""

    def __init__(self, client: Coordination, name: Text, period: float) -> None:
        self._client = client
        self._key = queue_name(name) + SUFFIX
        self._period = period

    async def is_done(self) -> bool:
        """Whether the job was done in the last `period` seconds. Raises NotReachedError and RefusedError."""
        stored = await self._client.get(self._key)
        if stored is None:
            return False
        try:
            mark = msgspec.json.decode(stored.value, type=_Mark)
        except msgspec.DecodeError:  # no timestamp
            return True
        if mark.term and stored.lease:
            lease = await self._client.time_to_live(stored.lease)
            if lease.header.raft_term == mark.term:
                return lease.TTL >= 0 and lease.grantedTTL - lease.TTL <= self._period
        return time.time() - mark.finished < self._period

    async def mark(self, grant: Grant) -> None:
        """Mark the job as done. Raises LockLostError, and the exceptions of a change."""
        term = (await self._client.range(get(self._key))).header.raft_term
        value = msgspec.json.encode(_Mark(grant.token, time.time(), term=term))
        lease = await self._client.lease(self._period).start()
        try:
            await grant.write(put(self._key, value, lease=lease))
        finally:
            lease.retire()  # the mark is deleted when the lease expires
