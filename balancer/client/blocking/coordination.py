"""The blocking client. The asyncio client documents its parameters, results and errors."""

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from functools import partial, wraps
from typing import Any, Concatenate, Self

from balancer.client.acquire import Interrupt, Usage, timeout_for
from balancer.client.blocking.election import Election, Leadership
from balancer.client.blocking.lease import Lease, Registration
from balancer.client.blocking.lock import Grant, Lock
from balancer.client.blocking.portal import Portal
from balancer.client.blocking.stream import Stream, Watch
from balancer.client.claim import Name
from balancer.client.coordination import TIMEOUT
from balancer.client.coordination import Coordination as AsyncCoordination
from balancer.client.kv import Text
from balancer.client.tls import Tls
from balancer.client.watch import IDLE
from balancer.cluster.store.requests import WatchFilter


def _blocking[**P, T](
    method: Callable[Concatenate[AsyncCoordination, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Coordination, P], T]:
    @wraps(method)
    def call(self: Coordination, /, *args: Any, **options: Any) -> T:
        args = tuple(map(_evaluated, args))
        options = {name: _evaluated(value) for name, value in options.items()}
        return self._portal.call(partial(method, self._client, *args, **options))

    return call


def _evaluated(argument: object) -> object:
    """Run a generator in its caller's thread. In the loop's thread, it could delay renewals."""
    return tuple(argument) if isinstance(argument, Iterator) else argument


class Coordination:
    """A client of one cluster. Threads and greenlets may share it, and it works after a fork."""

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
    ) -> None:
        self._client = AsyncCoordination(
            endpoints,
            timeout=timeout,
            exactly_once=exactly_once,
            user=user,
            password=password,
            tls=tls,
            environ=environ,
        )
        self._portal = Portal(self._client)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._portal.close(None)

    def close(self, grace: float | None = None) -> None:
        """Waiters get ClosedError, and holders see a loss. A lock stays taken until its release, or for its TTL."""
        self._portal.close(grace)

    def lease(self, ttl: float, *, margin: float | None = None) -> Lease:
        return Lease(self._portal, self._client.lease(ttl, margin=margin))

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
        """Create a lock: `with client.lock("deploy", ttl=10) as grant`. It is also a decorator, and has `acquire`.

        If the holder stops renewing the lock, another client gets it after `ttl` seconds. `timeout` is the time to wait
        for the lock in seconds, after which NotAcquiredError is raised; 0 and `blocking=False` mean one try.

        A loss interrupts the block, and the `with` statement raises LockLostError. The program's code stops at least
        `margin` seconds before the TTL ends. With `interrupt=False`, it goes on, and must check `grant.held`. With
        `interrupt="exit"`, the process ends if work of the block outlives the grant.

        With `shared`, this is the read side of a read/write lock. With `thread_local=False`, a grant of `acquire`
        belongs to no thread. If a holder ends without a release, the next one waits `delay` seconds longer.
        """
        timeout = timeout_for(blocking, timeout)
        create = partial(self._client.lock, name, ttl=ttl, timeout=timeout, margin=margin, delay=delay, shared=shared)
        return Lock(self._portal, create, Grant, Usage(thread_local, interrupt))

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
        create = partial(self._client.semaphore, name, limit, ttl=ttl, timeout=timeout, margin=margin)
        return Lock(self._portal, create, Grant, Usage(thread_local, interrupt))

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
        create = partial(self._client.election, name, value=value, ttl=ttl, timeout=timeout, margin=margin)
        return Election(self._portal, create, Leadership, Usage(thread_local, interrupt))

    def register(self, key: Text, value: Text | Mapping[str, object], *, ttl: float = 10.0) -> Registration:
        return Registration(self._portal, self._client.register(key, value, ttl=ttl))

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
        watch = self._client.watch(
            key,
            prefix=prefix,
            start_revision=start_revision,
            prev_kv=prev_kv,
            filters=filters,
            idle=idle,
            resume=resume,
        )
        return Watch(self._portal, watch)

    def backup(self) -> Iterator[bytes]:
        with Stream(self._portal, aclosing(self._client.backup())) as pieces:
            yield from pieces

    flush = _blocking(AsyncCoordination.flush)

    get = _blocking(AsyncCoordination.get)
    get_prefix = _blocking(AsyncCoordination.get_prefix)
    range = _blocking(AsyncCoordination.range)
    put = _blocking(AsyncCoordination.put)
    delete = _blocking(AsyncCoordination.delete)
    delete_prefix = _blocking(AsyncCoordination.delete_prefix)
    txn = _blocking(AsyncCoordination.txn)
    compact = _blocking(AsyncCoordination.compact)
    time_to_live = _blocking(AsyncCoordination.time_to_live)

    members = _blocking(AsyncCoordination.members)
    sync = _blocking(AsyncCoordination.sync)
    status = _blocking(AsyncCoordination.status)
    status_at = _blocking(AsyncCoordination.status_at)
    peer_states = _blocking(AsyncCoordination.peer_states)
    survey = _blocking(AsyncCoordination.survey)
    store_usage = _blocking(AsyncCoordination.store_usage)
    store_usage_at = _blocking(AsyncCoordination.store_usage_at)
    zookeeper_sessions = _blocking(AsyncCoordination.zookeeper_sessions)
    try_write = _blocking(AsyncCoordination.try_write)
    outdated = _blocking(AsyncCoordination.outdated)
    programs = _blocking(AsyncCoordination.programs)
    add_member = _blocking(AsyncCoordination.add_member)
    remove_member = _blocking(AsyncCoordination.remove_member)
    promote_member = _blocking(AsyncCoordination.promote_member)
    transfer_leadership = _blocking(AsyncCoordination.transfer_leadership)

    users = _blocking(AsyncCoordination.users)
    roles_of = _blocking(AsyncCoordination.roles_of)
    add_user = _blocking(AsyncCoordination.add_user)
    delete_user = _blocking(AsyncCoordination.delete_user)
    set_password = _blocking(AsyncCoordination.set_password)
    grant_role = _blocking(AsyncCoordination.grant_role)
    revoke_role = _blocking(AsyncCoordination.revoke_role)
    roles = _blocking(AsyncCoordination.roles)
    permissions_of = _blocking(AsyncCoordination.permissions_of)
    add_role = _blocking(AsyncCoordination.add_role)
    delete_role = _blocking(AsyncCoordination.delete_role)
    grant_permission = _blocking(AsyncCoordination.grant_permission)
    revoke_permission = _blocking(AsyncCoordination.revoke_permission)
    auth_status = _blocking(AsyncCoordination.auth_status)
    enable_auth = _blocking(AsyncCoordination.enable_auth)
    disable_auth = _blocking(AsyncCoordination.disable_auth)
