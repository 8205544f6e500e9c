"""The balancers that are alive. Each balancer writes one key with its own lease, and watches the keys of all balancers.

A balancer that stops writes `"stops": true` and gives its lease back, which deletes its key. If it dies, stalls or
loses the cluster, the key ends with the lease: within its TTL, plus the time of an election. One that has lost the
cluster notices this before its key is deleted: `lease` becomes None.

Invariant: a lease that ends does not show that a balancer has stopped. Its workers may well serve clients. So commands
that must reach all balancers use `running`, and not `live`.
"""

import asyncio
from collections import deque
from collections.abc import Collection
from contextlib import suppress

from balancer import __version__
from balancer.client.errors import LeaseLostError
from balancer.client.kv import get, missing, modified_at, put
from balancer.client.lease import Lease
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse, TxnResponse
from balancer.fleet.key_mirror import KeyMirror
from balancer.fleet.keys import NODES, NODES_MAX, STALL_MAX
from balancer.fleet.link import CLOSE_WITHIN, NODE_PART, ClusterLink, Reached
from balancer.fleet.values import Node
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

NAME_LOOK = 0.5
"""Seconds between two checks of whether another process still uses the name of this balancer."""
NAME_PATIENCE = 3
"""If another process uses the name of this balancer for this many times the TTL, an error is logged.

After a crash, the old key of this balancer still exists for one TTL. If the cluster elects a leader meanwhile, the old
key exists for another TTL.
"""

# The balancer remembers the ids of this many of its own leases, because earlier leases may not have ended yet.
_OWN_LEASES = 8
_LEASE_LOOK = 0.1  # seconds


class Nodes:
    """The balancers that are alive, including this one."""

    def __init__(self, link: ClusterLink) -> None:
        self.name = link.name
        # Whether another process uses our name. Set only after the key of a crashed daemon would have expired.
        self.name_is_taken = False
        self.has_joined = False  # whether this balancer has ever had its key
        self._link = link
        self._key = NODES.at(link.name)
        self._balancers = KeyMirror(link, NODES, "nodes", NODES.decode, self._report)
        self._last_values: dict[str, Node] = {}  # of the live balancers
        self._stalled: dict[str, asyncio.TimerHandle] = {}  # each with the end of its STALL_MAX
        self._has_successor = False
        # What this balancer knows about its own key:
        self._lease: Lease | None = None
        self._own_leases: deque[int] = deque(maxlen=_OWN_LEASES)
        self._written = 0  # the revision of this balancer's last write to the key
        self._deleted = 0  # the latest revision at which we know that the key did not exist
        self._wake = asyncio.Event()  # set whenever the key was deleted

    # ---- for other modules

    @property
    def live(self) -> Collection[str]:
        """The names of all balancers that are alive, or the last known names while the cluster does not answer."""
        return self._balancers.values.keys()

    @property
    def running(self) -> set[str]:
        """The live balancers, and those that may only be stalled."""
        return {*self.live, *self._stalled}

    async def until_leased(self) -> None:
        while self.lease is None:
            await asyncio.sleep(_LEASE_LOOK)

    async def wait_for_stalled(self) -> None:
        """Wait until the balancers that are stalled now have returned, or no longer count as running."""
        waiting = set(self._stalled.values())
        while not waiting.isdisjoint(self._stalled.values()):
            await asyncio.sleep(NAME_LOOK)

    def expect_successor(self) -> None:
        """In an upgrade, the balancer does not stop, although this process gives up the key."""
        self._has_successor = True

    def release_of(self, name: str) -> str:
        """Return the version of a balancer in `live`."""
        return self._balancers.values[name].release

    @property
    def lease(self) -> Lease | None:
        """The lease of this balancer, or None if it has none now. Other modules may bind their keys to it, too.

        If the lease is lost, the balancer gets a new one. Keys that were bound to the old lease are deleted within TTL,
        unless they are written again with the new lease.
        """
        return self._lease if self._lease is not None and self._lease.held else None

    async def run(self) -> None:
        """Keep the key of this balancer, and watch the keys of all balancers. At the end, delete our key."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep(NODE_PART, self._keep_key))
            tasks.create_task(self._link.keep_following("nodes", NODES.prefix, read=self._read, apply=self._apply))

    # ---- the key of this balancer

    async def _keep_key(self, reached: Reached) -> None:
        """Get a lease, and keep the key in the cluster until this lease is lost."""
        # The TTL of a lease counts from the moment when the lease is requested. So first wait until the cluster
        # answers.
        await self._link.client.get(self._key)
        lease = await self._link.client.lease(NODES.lease).start()
        self._own_leases.append(lease.id)
        try:
            async with lease.while_held():
                while True:
                    await self._enter(lease, reached)
                    self._lease, self.has_joined = lease, True
                    await self._until_deleted()
                    self._lease = None
        except LeaseLostError:
            # Do not give the lease back, because that could delete the key. The next lease takes the key over, so the
            # key is never missing.
            raise
        except BaseException:
            await self._leave(lease)
            raise
        finally:
            self._lease = None

    async def _leave(self, lease: Lease) -> None:
        if self.lease is not None and not self._has_successor:
            self._lease = None
            last = put(self._key, NODES.encode(Node(release=__version__, stops=True)), lease=lease)
            with suppress(CoordinationError, TimeoutError):  # then the others wait for STALL_MAX
                async with asyncio.timeout(CLOSE_WITHIN / 2):
                    await self._link.client.txn([modified_at(self._key, self._written)], then=[last])
        await lease.give_up()

    async def _enter(self, lease: Lease, reached: Reached) -> None:
        """Write the key of this balancer. If another process uses this name, wait until the name is free."""
        client = self._link.client
        mine = put(self._key, NODES.encode(Node(release=__version__)), lease=lease)
        self._deleted = 0  # after a restore, an earlier deletion can have a higher revision than this write
        while True:
            answer = await client.txn([missing(self._key)], then=[mine], otherwise=[get(self._key)])
            reached()
            there = None if answer.succeeded else _only(answer)
            if there is not None:
                if there.lease not in self._own_leases:
                    await self._until_free(NAME_PATIENCE * lease.ttl)
                    continue
                answer = await client.txn([modified_at(self._key, there.mod_revision)], then=[mine])
            if answer.succeeded:
                self._written = answer.header.revision
                return

    async def _until_free(self, patience: float) -> None:
        """Wait until no other process uses the name of this balancer. If that takes longer than `patience` seconds, log
        the conflict once.

        This method polls, because a watch could wait for ever if no event arrives.
        """
        now = asyncio.get_running_loop().time
        patient_until = now() + patience
        try:
            while await self._link.client.get(self._key) is not None:
                if not self.name_is_taken and now() >= patient_until:
                    self.name_is_taken = True
                    log.error(events.NODE_NAME_TAKEN, node=self.name, key=self._key)
                await asyncio.sleep(NAME_LOOK)
        finally:
            self.name_is_taken = False

    async def _until_deleted(self) -> None:
        """Wait until another client has deleted the key of this balancer."""
        while self._deleted <= self._written:
            self._wake.clear()
            await self._wake.wait()

    def _own_key_deleted(self, revision: int) -> None:
        self._deleted = max(self._deleted, revision)
        self._wake.set()

    # ---- the keys of all balancers

    def _read(self, answer: RangeResponse) -> None:
        if all(kv.key != self._key.encode() for kv in answer.kvs):
            self._own_key_deleted(answer.header.revision)
        self._balancers.read(answer)

    def _apply(self, event: Event) -> None:
        if event.type is EventType.DELETE and event.kv.key == self._key.encode():
            self._own_key_deleted(event.kv.mod_revision)
        self._balancers.apply(event)

    def _report(self, names: Collection[str]) -> None:
        for name in names:
            before = self._last_values.pop(name, None)
            if name in self.live:
                self._last_values[name] = self._balancers.values[name]
                if timer := self._stalled.pop(name, None):
                    timer.cancel()
                if before is None:
                    log.info(events.NODE_JOINED, node=name)
                continue
            log.info(events.NODE_LEFT, node=name)
            if before is not None and before.stops is not True and len(self._stalled) < NODES_MAX:
                self._stalled[name] = asyncio.get_running_loop().call_later(STALL_MAX, self._stalled.pop, name)


def _only(answer: TxnResponse) -> KeyValue | None:
    found = answer.responses[0].response_range if answer.responses else None
    return found.kvs[0] if found is not None and found.kvs else None
