"""Reads the members and the locks of the cluster for the admin API.

A lock consists of claims, which are keys of the form NAME/LEASE (`cluster.store.locks`). No index lists the locks. So
this module reads the names of the first keys in the store, and picks out the claims.

Invariant: only the values of claims are read. Other keys may hold secrets.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence
from math import inf
from operator import attrgetter
from urllib.parse import urlsplit

from balancer.admin.coalescing import Coalesced
from balancer.admin.coordination import CoordinationStatus, LockStatus, MemberStatus
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.locks import owner_key
from balancer.cluster.store.responses import KeyValue, RangeResponse
from balancer.cluster.store.users import OWN_PREFIX
from balancer.fleet.link import ClusterLink
from balancer.fleet.presence.membership import Membership
from balancer.fleet.presence.nodes import Nodes
from balancer.transport.probes.open_port import accepts

WITHIN = 1.5  # the time limit for one survey in seconds; the dashboard waits for the result
KEPT = 1.0  # seconds for which an answer is cached
KEPT_FAILURE = 4.0  # seconds for which a failure is cached, so that few callers wait for a cluster that does not answer
KEPT_PER_KEY = 0.005  # extra seconds of caching for each key that was read, so that a large store is read less often
# If reading all keys is denied, wait this many seconds before the next try; the cluster logs each denial.
DENIED_FOR = 600.0
KEYS_MAX = 2000  # the maximum number of key names in one survey; the supervisor decodes them in one step
LOCKS_MAX, WAITING_MAX = 100, 10  # limits for the shown locks and waiting claims; a person would not read more
# A survey reads at most this many values, because each value needs its own call and may be large. For the other claims,
# the lease is shown until a later survey reads their values.
VALUES_PER_SURVEY = 20
TEXT_MAX = 200  # names and values are cut to this many bytes


class Survey:
    """Answers /api/v1/cluster. It reads from the cluster only when a request arrives."""

    def __init__(self, link: ClusterLink, nodes: Nodes, membership: Membership) -> None:
        self._link = link
        self._nodes = nodes
        self._membership = membership
        self._members: dict[int, tuple[str, bool]] = {}  # by id: the name, and whether it is a learner
        self._peer_urls: dict[str, str] = {}  # by name
        self._locks: list[tuple[bytes, list[KeyValue]]] = []  # the name and the queue of each lock
        self._values: dict[tuple[bytes, int], str] = {}  # the values of the shown claims, by key and revision
        self._notes: list[str] = []
        self._error = ""
        self._due = self._denied_until = -inf
        self._refresh = Coalesced(self._refresh_if_due)

    async def status(self) -> CoordinationStatus:
        """Return the state of the cluster. If no answer comes within WITHIN seconds, return the last known values."""
        await self._refresh()
        leader, error = self._membership.leader, self._membership.obstacle or self._error
        notes = [*self._notes, *(["The cluster is not reached, so the locks may have changed."] if error else [])]
        if len(self._locks) > LOCKS_MAX:
            notes.append(f"Only the first {LOCKS_MAX} locks are shown.")
        members = sorted((name, id_ == leader, learner) for id_, (name, learner) in self._members.items())
        return CoordinationStatus(
            embedded=self._link.embedded,
            engine=self._link.engine,
            name=self._link.name,
            reached=not error,
            error=error,
            leader=self._members[leader][0] if leader in self._members else None,
            members=tuple(MemberStatus(name=name, leader=leads, learner=learner) for name, leads, learner in members),
            balancers=tuple(sorted(self._nodes.live)),
            locks=tuple(self._shown(name, queue) for name, queue in self._locks[:LOCKS_MAX]),
            locks_total=len(self._locks),
            locks_note=" ".join(notes),
        )

    async def listening_without_balancer(self) -> list[str]:
        """Return the embedded members whose balancers are out of the cluster, although their ports accept connections.

        A daemon holds that port also while its member hangs or restarts, so such a balancer may well have clients.
        """
        status = await self.status()
        if not status.embedded or not status.reached:
            return []
        urls = {name: urlsplit(url) for name, url in self._peer_urls.items() if name not in status.balancers}
        urls.pop(status.name, None)
        tests = (accepts(url.hostname or "", url.port or 0, WITHIN) for url in urls.values())
        return [name for name, listens in zip(urls, await asyncio.gather(*tests), strict=True) if listens]

    async def _refresh_if_due(self) -> None:
        now = asyncio.get_running_loop().time
        if now() < self._due:
            return
        keys, self._error = 0, ""
        try:
            async with asyncio.timeout(WITHIN):
                members = await self._link.client.members()
                self._members = {each.ID: (each.name or f"{each.ID:x}", each.isLearner) for each in members}
                self._peer_urls = {self._members[each.ID][0]: each.peerURLs[0] for each in members if each.peerURLs}
                keys = await self._read_locks(now())
                await self._read_values()
        except TimeoutError:
            self._error = f"the cluster did not answer within {WITHIN:g} s"
        except CoordinationError as error:
            self._error = str(error)
        self._due = now() + (KEPT_FAILURE if self._error else KEPT + keys * KEPT_PER_KEY)

    async def _read_locks(self, now: float) -> int:
        """Read the queues of the locks. Returns the number of keys that were read."""
        notes = []
        answer = None if now < self._denied_until else await self._names(b"")
        if answer is None:
            if now >= self._denied_until:
                self._denied_until = now + DENIED_FOR
            answer = await self._names(OWN_PREFIX) or RangeResponse()
            notes.append("This balancer may not read the keys of other users, so their locks are not shown.")
        queues = queues_of(answer.kvs)
        if answer.more:
            notes.append(f"Only the first {len(answer.kvs):,} of {answer.count:,} keys were searched for locks.")
            # The lock of this key may have more claims that were not read, so its holder is unknown.
            last = answer.kvs[-1].key
            queues = {name: queue for name, queue in queues.items() if not last.startswith(name + b"/")}
        self._locks, self._notes = sorted(queues.items()), notes
        return len(answer.kvs)

    async def _names(self, prefix: bytes) -> RangeResponse | None:
        """Return the first keys below `prefix` without their values, or None if this balancer may not read them."""
        try:
            return await self._link.client.get_prefix(prefix, limit=KEYS_MAX, serializable=True, keys_only=True)
        except CoordinationError as error:
            if error.code is not Code.PERMISSION_DENIED:
                raise
            return None

    async def _read_values(self) -> None:
        queues = [queue for _, queue in self._locks[:LOCKS_MAX]]
        shown = [queue[0] for queue in queues] + [claim for queue in queues for claim in queue[1 : WAITING_MAX + 1]]
        versions = [(claim.key, claim.mod_revision) for claim in shown]
        self._values = {version: self._values[version] for version in versions if version in self._values}
        for key, revision in [version for version in versions if version not in self._values][:VALUES_PER_SURVEY]:
            found = await self._link.client.get(key, serializable=True)
            # If the key has changed meanwhile, it may no longer be a claim.
            if found is not None and found.mod_revision == revision:
                self._values[key, revision] = _text(found.value)

    def _shown(self, name: bytes, queue: Sequence[KeyValue]) -> LockStatus:
        holder, *waiting = (
            self._values.get((claim.key, claim.mod_revision)) or f"lease {claim.lease:x}"
            for claim in queue[: WAITING_MAX + 1]
        )
        if len(queue) > WAITING_MAX + 1:
            waiting.append(f"and {len(queue) - WAITING_MAX - 1:,} more")
        return LockStatus(name=_text(name), holder=holder, token=queue[0].create_revision, waiting=tuple(waiting))


def queues_of(keys: Iterable[KeyValue]) -> dict[bytes, list[KeyValue]]:
    """Return the claims among `keys`, grouped by the name of their lock.

    The first claim in each group holds the lock.
    """
    queues = defaultdict(list)
    for each in sorted(keys, key=attrgetter("create_revision")):
        name = each.key.rpartition(b"/")[0]
        if each.lease and each.key == owner_key(name, each.lease):
            queues[name].append(each)
    return queues


def _text(data: bytes) -> str:
    return data[:TEXT_MAX].decode(errors="replace") + ("..." if len(data) > TEXT_MAX else "")
