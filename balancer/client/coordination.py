"""The asyncio client. It joins the parts of this package."""

import asyncio
import os
import socket
import time
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial
from random import Random, SystemRandom
from typing import Self

from balancer.client.acquire import Interrupt, Usage, owner_id, timeout_for
from balancer.client.addresses import NO_CLUSTER
from balancer.client.background import LAST_TRY, Background
from balancer.client.backup import Backups
from balancer.client.calls import Calls
from balancer.client.claim import Name
from balancer.client.election import Election
from balancer.client.endpoints import Endpoints, FindToken
from balancer.client.environment import complete_access
from balancer.client.kv import Keys, Text, prefix_range, to_bytes
from balancer.client.lease import Context, Lease
from balancer.client.lock import Lock
from balancer.client.login import Login
from balancer.client.members import Members
from balancer.client.registration import Registration
from balancer.client.shutdown import announce_close, wait_for_holders
from balancer.client.tls import Tls
from balancer.client.users import Users
from balancer.client.watch import IDLE, Watch, create_request
from balancer.cluster.store.lock_values import SHARED
from balancer.cluster.store.requests import LeaseTimeToLiveRequest, WatchFilter
from balancer.cluster.store.responses import LeaseTimeToLiveResponse

TIMEOUT = 5.0


class Coordination(Keys, Members, Backups, Users):
    """A client of one cluster. It works in any event loop, and after a fork.

    Give the addresses of several members, so that the client still works when a member fails: as a list, or with
    commas. Each is `HOST:PORT`, `http://HOST:PORT`, `https://HOST:PORT` or `unix:/PATH`. The default is
    $BALANCER_ENDPOINTS, or else 127.0.0.1:2379.

    - `timeout`: seconds for a whole call, including attempts at other members.
    - `exactly_once`: send a number with each change, if the server supports it. The server then applies a repeated
      change only once.
    - `user`, `password`: for a cluster with users. If `password` is a function, it is called at each log-in.
    - `tls`: trusted authorities and client certificate for `https://` addresses.
    - `environ`: the variables of the commands, such as BALANCER_ETCD_CA, which stand in for missing arguments. By
      default, those of the process.
    - `connect`: opens each connection and returns its socket. The addresses are then only names for error messages.
    - `admin_token`: for commands. It finds the admin token of a member, for calls that have no user's token.
    - `clock` (monotonic seconds) and `rng`: for tests.

    Raises NotReachedError if an address is not valid. At the end of the `async with` block, the client stops renewing
    leases, waits for cleanup requests, and closes its connections. The wait takes at most `timeout` seconds. If the
    last request got no answer, it takes at most 0.25 s.
    """

    def __init__(
        self,
        endpoints: Sequence[str] | str | None = None,
        *,
        timeout: float = TIMEOUT,
        exactly_once: bool = True,
        user: str = "",
        password: str | Callable[[], str] = "",
        tls: Tls | None = None,
        environ: Mapping[str, str] | None = None,
        connect: Callable[[], Awaitable[socket.socket]] | None = None,
        admin_token: FindToken | None = None,
        clock: Callable[[], float] = time.monotonic,
        rng: Random | None = None,
    ) -> None:
        drawn = rng or SystemRandom()  # it has no state that a forked child could inherit
        variables = os.environ if environ is None else environ
        urls, user, password, tls = complete_access(endpoints, user, password, tls, variables)
        login = Login(user, password if callable(password) else lambda: password, clock) if user else None
        self._endpoints = Endpoints(
            urls,
            timeout=timeout,
            clock=clock,
            rng=drawn,
            login=login,
            tls=tls,
            connect=connect,
            admin_token=admin_token,
            advice=NO_CLUSTER if environ is None else "",
        )
        self._calls = Calls(self._endpoints, exactly_once=exactly_once)
        self._background = Background()
        self._context = Context.of(self._calls, self._background, clock, drawn)
        self._recreate = partial(
            Coordination,
            urls,
            timeout=timeout,
            exactly_once=exactly_once,
            user=user,
            password=password,
            tls=tls,
            environ={},
            connect=connect,
            admin_token=admin_token,
        )

    def __reduce__(self) -> tuple[Callable[[], Coordination], tuple[()]]:
        """A pickled client is a new one with the same settings. It holds nothing."""
        return self._recreate, ()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        """Close the client, and mark its locks as lost. Each stays taken until its holder is done, or for its TTL.

        The call takes at most `grace` seconds. By default, it waits a second for holders in other tasks, and the
        client's `timeout` for the cluster (0.25 s if the last request got no answer).
        """
        await self._close(grace, owner_id(asyncio.current_task()))

    async def _close(self, grace: float | None, closer: Hashable) -> None:
        until = asyncio.get_running_loop().time() + (LAST_TRY if grace is None else grace)
        announce_close(self._context)
        try:
            await self._background.close(self._endpoints.patience if grace is None else grace)
        finally:
            self._endpoints.close()
        await wait_for_holders(self._context, closer, until)

    async def flush(self) -> None:
        """Wait up to a second until failed or cancelled acquisitions have left their queues."""
        await self._background.flush(min(self._endpoints.patience, LAST_TRY))

    def lease(self, ttl: float, *, margin: float | None = None) -> Lease:
        """Create a lease of `ttl` seconds that the client renews: `async with client.lease(10) as lease`.

        The client treats the lease as lost `margin` seconds before its TTL ends. By default, this is 10 % of the TTL,
        but at least 0.5 s.
        """
        return Lease(self._context, ttl, margin)

    async def time_to_live(self, lease: int) -> LeaseTimeToLiveResponse:
        """Ask for the whole seconds that are left of any lease. Raises NotReachedError and RefusedError."""
        return await self._calls.read("/v3/lease/timetolive", LeaseTimeToLiveRequest(lease), LeaseTimeToLiveResponse)

    def lock(
        self,
        name: Name,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        margin: float | None = None,
        delay: float = 0.0,
        shared: bool = False,
        blocking: bool = True,
        thread_local: bool = True,
        interrupt: Interrupt = True,
    ) -> Lock:
        """Create a lock: `async with client.lock("deploy", ttl=10) as grant`.

        If the holder stops renewing the lock, another client gets it after `ttl` seconds. `timeout` is the time to wait
        for the lock in seconds; 0 means one try, and so does `blocking=False`. For `margin`, see the method `lease`.
        For `delay`, see the class `Lock`.

        With `shared`, this is the read side of a read/write lock: readers exclude only holders without `shared`.
        With `thread_local=False`, a grant of `acquire` belongs to no thread or task.
        With `interrupt=False`, a loss does not interrupt the block, which must then check `grant.held`.
        With `interrupt="exit"`, the process ends if work of the block outlives the grant.
        """
        lease = Lease(self._context, ttl, margin)
        timeout = timeout_for(blocking, timeout)
        limit = SHARED if shared else 1
        usage = Usage(thread_local, interrupt)
        return Lock(self._context, name, lease, timeout=timeout, delay=delay, limit=limit, usage=usage)

    def semaphore(
        self,
        name: Name,
        limit: int,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        margin: float | None = None,
        thread_local: bool = True,
        interrupt: Interrupt = True,
    ) -> Lock:
        """Create a lock with up to `limit` holders: `async with client.semaphore("exports", 3) as grant`."""
        if not isinstance(limit, int) or not 1 <= limit < 2**63:
            raise ValueError(f"the limit of a semaphore is a whole number of at least 1, not {limit!r}")
        lease = Lease(self._context, ttl, margin)
        return Lock(self._context, name, lease, timeout=timeout, limit=limit, usage=Usage(thread_local, interrupt))

    def election(
        self,
        name: Name,
        *,
        value: Text | None = None,
        ttl: float = 10.0,
        timeout: float | None = None,
        margin: float | None = None,
        thread_local: bool = True,
        interrupt: Interrupt = True,
    ) -> Election:
        """Create an election: `async with client.election("scheduler") as leadership`.

        `value` is what `leader()` shows to others, by default this host and process. The other arguments are those of
        `lock`.
        """
        usage = Usage(thread_local, interrupt)
        return Election(self._context, name, value=value, ttl=ttl, timeout=timeout, margin=margin, usage=usage)

    def register(self, key: Text, value: Text | Mapping[str, object], *, ttl: float = 10.0) -> Registration:
        """Keep a key while any process that registers it lives: `async with client.register(key, "10.0.0.5:8080")`.

        A mapping is written as JSON. If all processes die, the key ends after `ttl` seconds.
        """
        return Registration(self._context, key, value, ttl)

    def watch(
        self,
        key: Text,
        *,
        prefix: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        filters: Iterable[WatchFilter] = (),
        idle: float = IDLE,
        resume: bool = True,
    ) -> Watch:
        """Watch a key, or all keys with a prefix, for changes from `start_revision` on.

        A `start_revision` of 0 means that the watch begins with the next change. `prev_kv` includes the previous value
        in each event. After `idle` seconds of silence, the client checks whether the member still serves. With
        `resume=False`, the iteration ends when the connection breaks. This suits callers that then read the keys again.
        """
        first, end = prefix_range(key) if prefix else (to_bytes(key), b"")
        request = create_request(first, end, start_revision=start_revision, prev_kv=prev_kv, filters=filters)
        seen = 0 if resume else start_revision - 1
        return Watch(self._calls, request, idle=idle, resume=resume, seen=seen)
