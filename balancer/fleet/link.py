"""The supervisor's connection to its cluster, which is either embedded or an etcd.

The parts of the balancer that use the cluster, such as rate limits and sessions, share one client. If a part loses the
cluster, `ClusterLink.keep` starts this part again.

Invariant: traffic never waits for the cluster. While the cluster does not answer, the last known state stays in use.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import groupby
from pathlib import Path

from balancer.backoff import Backoff
from balancer.client.coordination import Coordination
from balancer.client.environment import read_password
from balancer.client.errors import CompactedError, NotReachedError
from balancer.client.kv import get
from balancer.client.tls import Tls
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, RangeResponse
from balancer.config.model import Coordination as Settings
from balancer.config.model import Etcd
from balancer.fleet.member.connections import MemberConnections
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.races import until_set

log = get_logger()

RETRY_FIRST, RETRY_MAX = 0.1, 2.0
"""The shortest and the longest pause, in seconds, before a part tries again to reach the cluster.

The first pause is short, because a restarted member answers after a moment. The longest pause keeps the load low while
there is no quorum.
"""

START_WITHIN = 30.0
"""After the start, wait this many seconds before logging that the cluster is unreachable. The cluster is often still
starting as well, for example after a power failure of all machines.
"""

PATIENCE = 3.0
"""A part is cut off only if it has not reached the cluster again this many seconds after a failure.

If the balancer itself was slow or paused, its leases and timeouts run out although the cluster works. The next attempt
then succeeds at once, or after an election.
"""
_PATIENCE_STEPS = 12  # the patience passes in steps, so that a further pause of this process counts as only one step

READ_AGAIN = 1.0
"""If keys were left out and there is room for them now, all keys are read again after this many seconds."""

IDLE = 2.0
"""If a watch gets no change for this number of seconds, the client checks with a read that the member still works.

Without this read, a member that hangs would stay unnoticed. The time equals the TTL of the balancers' leases, so the
watch moves to another member of an etcd in time to see the loss of a lease.
"""
IDLE_EMBEDDED = 30.0
"""The same for the embedded member. The watch cannot move, and the balancer's own lease shows a failure earlier."""

CLOSE_WITHIN = 0.8
"""A stopping daemon has this many seconds to give back its leases and duties.

A cluster that answers needs less time. If the cluster does not answer, the leases expire a moment later, after their
TTL.
"""

NODE_PART = "node"  # the part that keeps this balancer's lease, and so is the first to notice a lost majority
_LAST_CHANCE = 1.0  # seconds for an answer after that, because the majority may just have returned

MEMBER = "the cluster member of this balancer"
"""The name of the embedded member in messages. Its private connections have no address that could be shown."""

type Read = Callable[[RangeResponse], None]
type Apply = Callable[[Event], None]
type Reached = Callable[[], None]
type ReadFile = Callable[[str | Path], bytes]
"""Each use of a password or certificate reads its file again, so a renewed one needs no reload."""


class ReadAgainError(Exception):
    """Keys were left out earlier, and there is room for them now. So all keys must be read again."""


class ClusterLink:
    """The connection to the cluster. Create the object inside the running event loop.

    `client` sends the requests, and `name` is the name of this balancer in the cluster. `embedded` is False for an
    etcd. `member` opens connections to the embedded member of this balancer, and `engine` is its consensus engine.
    `compacts` is whether this balancer may compact the history.
    `failures` has the last error of each part of the balancer that cannot reach the cluster.
    """

    def __init__(self, settings: Settings, member: MemberConnections | None, read: ReadFile) -> None:
        self.member_settings = settings.embedded
        self.embedded = settings.embedded is not None
        self.engine = None if settings.embedded is None else settings.embedded.engine
        self.compacts = settings.embedded is not None and settings.embedded.auto_compaction
        self.member = member if self.embedded else None
        self.failures: dict[str, str] = {}
        if settings.embedded is not None:
            assert member is not None, "a configuration with an embedded cluster has a member"
            self.name = settings.embedded.name
            self.client = Coordination(MEMBER, connect=member.open, environ={})
        else:
            etcd = settings.etcd
            assert etcd is not None, "validation: one of the two"
            self.name = etcd.name or socket.gethostname()
            self.client = Coordination(
                etcd.endpoints,
                user=etcd.user or "",
                password=password_of(etcd, read),
                tls=tls_of(etcd, read),
                environ={},
            )
        self._starts_until = asyncio.get_running_loop().time() + START_WITHIN
        self._idle = IDLE_EMBEDDED if self.embedded else IDLE
        self._lives = 0  # the number of calls of `keep` that are running
        self._over = asyncio.Event()  # set while no `keep` call is running
        self._over.set()

    def allow_reading(self, prefixes: Iterable[str]) -> None:
        """Let this balancer read the keys below these prefixes. An etcd uses its own roles instead."""
        if self.member is not None:
            self.member.allow_reading(prefixes)

    async def read_promptly[T](self, read: Awaitable[T]) -> T:
        """Wait for the first read of a command, but only briefly without a majority. Raises CoordinationError."""
        answer = asyncio.ensure_future(read)
        try:
            while not answer.done():
                failure = self.failures.get(NODE_PART)
                await asyncio.wait([answer], timeout=_LAST_CHANCE)
                if failure is not None and NODE_PART in self.failures and not answer.done():
                    raise NotReachedError("this balancer reaches no majority of the members")
            return answer.result()
        finally:
            answer.cancel()

    async def keep(self, part: str, life: Callable[[Reached], Awaitable[None]]) -> None:
        """Run `life(reached)` again and again, until cancelled. The pauses grow until a run reaches the cluster.

        `life` must call `reached` when the cluster has answered, also after an interruption. `part` is the name of this
        part of the balancer in the log. The log reports when this part has lost the cluster for PATIENCE, and when it
        is connected again. The attempts in between are not logged.
        """
        backoff = Backoff(RETRY_FIRST, RETRY_MAX)
        cut_off = False
        starts_until = self._starts_until
        reporting: asyncio.Task[None] | None = None

        async def report() -> None:
            nonlocal cut_off
            for _ in range(_PATIENCE_STEPS):
                await asyncio.sleep(PATIENCE / _PATIENCE_STEPS)
            cut_off = True
            log.warning(events.CLUSTER_CUT_OFF, part=part, error=self.failures.get(part, ""))

        def reached() -> None:
            nonlocal cut_off, starts_until, reporting
            if reporting is not None:
                reporting.cancel()
                reporting = None
            backoff.reset()
            starts_until = 0.0
            self.failures.pop(part, None)
            if cut_off:
                cut_off = False
                log.info(events.CLUSTER_REACHED, part=part)

        self._lives += 1
        self._over.clear()
        try:
            while True:
                if self.member is not None:
                    await self.member.settled()
                try:
                    await life(reached)
                except CoordinationError as error:
                    self.failures[part] = str(error)
                    starts = isinstance(error, NotReachedError) and asyncio.get_running_loop().time() < starts_until
                    if reporting is None and not starts:
                        reporting = asyncio.create_task(report())
                await asyncio.sleep(backoff.next_pause())
        finally:
            if reporting is not None:
                reporting.cancel()
            self._lives -= 1
            if not self._lives:
                self._over.set()

    async def follow(self, prefix: str, *, read: Read, apply: Apply, reached: Reached) -> None:
        """Read all keys that begin with `prefix`, and then watch their changes in order, until the cluster fails.

        The callback `read` gets all keys that exist, and must forget all other keys. It is called at the beginning, and
        again if changes were compacted before they arrived here. It is also called after a lost connection, because the
        store may have been restored from a backup. `apply` gets each later change. If `apply` raises ReadAgainError,
        all keys are read again after READ_AGAIN seconds. Both functions must return without waiting. Call this method
        from the function that is passed to `keep`.
        """
        while True:
            answer = await self.client.get_prefix(prefix)
            read(answer)
            start = answer.header.revision + 1
            pause = RETRY_FIRST
            try:
                async with self.client.watch(
                    prefix, prefix=True, start_revision=start, idle=self._idle, resume=False
                ) as watch:
                    reached()
                    async for event in watch:
                        apply(event)
            except CompactedError:
                pass
            except ReadAgainError:
                pause = READ_AGAIN
            await asyncio.sleep(pause)

    async def keep_following(self, part: str, prefix: str, *, read: Read, apply: Apply) -> None:
        """Call `follow` again after each failure, with the same pauses and log events as `keep`."""
        await self.keep(part, lambda reached: self.follow(prefix, read=read, apply=apply, reached=reached))

    async def until_changed(self, key: bytes) -> None:
        """Wait until `key` is missing or may have changed. Raises CoordinationError."""
        answer = await self.client.range(get(key))
        if not answer.kvs:
            return
        start = answer.header.revision + 1
        with suppress(CompactedError):
            async with self.client.watch(key, start_revision=start, idle=self._idle, resume=False) as watch:
                async for _ in watch:
                    return
        await asyncio.sleep(RETRY_FIRST)  # the watch has failed

    async def close(self) -> None:
        """Give back leases and duties, if the cluster answers within CLOSE_WITHIN. Call this method only once.

        First cancel all tasks that run `keep`. These tasks give back their leases and duties, and this method waits
        until the tasks have ended.
        """
        now = asyncio.get_running_loop().time
        until = now() + CLOSE_WITHIN
        await until_set(self._over, CLOSE_WITHIN)
        await self.client.close(max(0.0, until - now()))


def tls_of(settings: Etcd, read: ReadFile) -> Tls | None:
    tls = settings.tls
    if tls is None:
        return None
    return Tls(ca=tls.ca, cert=tls.cert, key=tls.key, server_name=tls.server_name, read=read)


def password_of(settings: Etcd, read: ReadFile) -> Callable[[], str]:
    """Return a function that reads the password for each login. That function raises NotReachedError if it fails."""
    return partial(read_password, settings.password_file or "", read=read)


async def warn_of_faults(link: ClusterLink) -> None:
    """Once the etcd answers, warn of each version with a bug that lets two clients hold the same lock."""
    while True:
        try:
            await link.client.members()
        except CoordinationError:  # the modules that use the cluster log this error
            await asyncio.sleep(RETRY_MAX)
            continue
        found = sorted((flaw, url) for url, flaw in (await link.client.outdated()).items())
        for flaw, group in groupby(found, key=lambda pair: pair[0]):
            endpoints = [url for _, url in group]
            log.warning(events.ETCD_OUTDATED, version=flaw.version, fixed_in=flaw.right, endpoints=endpoints)
        return
