"""Acquires a lock or a leadership for an `async with` block, and releases it when the block ends."""

import asyncio
import copy
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from functools import wraps
from types import EllipsisType, TracebackType
from typing import Any, Generic, Literal, ParamSpec, TypeVar, overload
from weakref import WeakKeyDictionary

from balancer.client.claim import Ahead, Claim, Name, PlaceDeletedError, oldest, queue_name
from balancer.client.errors import ClosedError, LeaseLostError, NotAcquiredError, NotReachedError, RefusedError
from balancer.client.grant import CLIENT_CLOSED, PROGRAM_ENDS, Grant, track, untrack
from balancer.client.holder import SHARED, Holder, own_identity, printable
from balancer.client.kv import RANGE, get_prefix
from balancer.client.lease import Context, Lease
from balancer.client.loop_local import LoopLocal
from balancer.client.retries import is_transient, log
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import KeyValue, RangeResponse

G = TypeVar("G", bound=Grant)
P = ParamSpec("P")
T = TypeVar("T")

Timeout = float | EllipsisType | None
"""The timeout of one acquisition. `...` means that of the lock."""

_REACH_LEAST = 1.0  # the cluster gets at least this many seconds to answer, even if the caller's timeout is shorter
# The time limit for the whole acquisition is this many seconds longer than the timeout of its calls. So a call times
# out first, with an error that explains the reason.
_SLACK = 0.3
_PAUSE = 0.5  # seconds between two attempts to rejoin the queue of the lock
_NOT_REENTRANT = "the same task or thread already holds it, and locks are not re-entrant"

_owners: LoopLocal[WeakKeyDictionary[Grant, int]] = LoopLocal(WeakKeyDictionary)  # of the grants of all clients


class Acquisition(Generic[G]):
    """An asynchronous context manager that acquires a lock or a leadership on entry, and releases it on exit.

    Each object gives one grant; as a decorator, it gives one to each call. With a `timeout` of 0, it tries once.
    With a longer one, it tries for that long, also during an outage. None and -1 mean no limit for the wait, but the
    cluster must answer at the start. `limit` is the number of holders that this one accepts, including itself.

    Once the object has a place in the queue, it waits for the lock even if the cluster does not answer for a long time.
    If its lease ends in that time, the object takes a new place at the end of the queue, with a new lease. If `rejoin`
    is False, entering the block raises LeaseLostError instead.

    Entering the block raises

    - NotAcquiredError if another client holds the lock for the whole `timeout`,
    - NotReachedError if the cluster does not answer within `timeout`, or within one second if `timeout` is shorter,
    - NotReachedError if another client held the lock, and the cluster no longer answers when `timeout` ends,
    - LeaseLostError if our lease ended before we joined the queue, or if another client deleted our key,
    - ClosedError if the client is closed, or the program ends,
    - RefusedError if the cluster refuses the request.

    If entering fails or is cancelled, no key stays in the queue. If the lock was lost inside the block, leaving the
    block raises LockLostError, unless the block has raised another exception.
    """

    _KIND = "lock"

    def __init__(
        self,
        context: Context,
        name: Name,
        lease: Lease,
        *,
        timeout: float | None,
        rejoin: bool = True,
        limit: float = 1,
    ) -> None:
        self._context = context
        self.name = queue_name(name)
        self._lease = lease
        self._default_timeout = timeout
        self._timeout: float | None = None  # of the present acquisition
        self._limit = limit
        self._is_used = False
        self._rejoin = rejoin
        self._grant: G | None = None
        self.owner = 0
        """The id of the task or thread that acquires. By default, this is the task that enters the block."""
        self.ahead: KeyValue | None = None
        """The key directly before our key in the queue. It is None while we do not wait there."""
        self.interrupted: CoordinationError | None = None
        """The reason why we lost our place in the queue. It is None again when we have a new place."""
        self._outage: CoordinationError | None = None  # the last failure before we had a place
        self._queued = False  # True once we have begun to wait, even if we lost our place later
        self._taken = False  # the cluster reported that another client holds the lock
        self._patience = asyncio.Timeout(None)  # unlike `asyncio.timeout`, this needs no running loop
        self._began = 0.0
        self._expires: float | None = None  # when `_patience` ends, unless it is stopped

    async def holder(self) -> Holder | None:
        """Return the oldest holder, or None if the lock is free. Raises NotReachedError and RefusedError."""
        return await self._read_holder(None)

    async def locked(self) -> bool:
        """Whether an acquisition would have to wait now. Raises NotReachedError and RefusedError."""
        if self._limit == 1:
            return await self.holder() is not None
        answer = await self._context.calls.read(RANGE, get_prefix(self.name + b"/"), RangeResponse, hedged=True)
        return not Ahead(answer.kvs, self._limit).has_room()

    @overload
    async def acquire(self, blocking: Literal[True] = True, timeout: Timeout = ...) -> G: ...
    @overload
    async def acquire(self, blocking: bool, timeout: Timeout = ...) -> G | Literal[False]: ...
    async def acquire(self, blocking: bool = True, timeout: Timeout = ...) -> G | Literal[False]:
        """Do what entering the block does. With `blocking=False`, return False if the lock is taken."""
        timeout = timeout_for(blocking, timeout)
        if self._is_used:
            raise RuntimeError("a lock or campaign can be used only once: create a new one for each `async with`")
        self._is_used = True
        try:
            return await self._acquire_within(self._default_timeout if timeout is ... else timeout)
        except BaseException as error:
            self._reset()
            if not blocking and isinstance(error, NotAcquiredError):
                return False
            raise

    async def release(self) -> None:
        """Do what leaving the block does."""
        await self.__aexit__(None, None, None)

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Hold the lock during each call of `function`. It has no grant to check, so a loss cancels it."""
        if not inspect.iscoroutinefunction(function):
            raise TypeError(f"{function!r} is not a coroutine function; use `async with`, or the blocking client")

        @wraps(function)
        async def locked(*args: P.args, **options: P.kwargs) -> T:
            acquisition = copy.copy(self)
            acquisition._reset()
            async with acquisition as grant, grant.while_held():
                result: T = await function(*args, **options)
                return result

        return locked

    async def __aenter__(self) -> G:
        return await self.acquire()

    def _reset(self) -> None:
        """Allow another acquisition."""
        self._lease = self._lease.another()
        self._is_used = self._queued = self._taken = False
        self._grant = self._outage = self.ahead = None
        self.owner = 0

    async def _acquire_within(self, timeout: float | None) -> G:
        self._timeout = None if timeout == -1 else timeout
        self.owner = self.owner or id(asyncio.current_task())
        self._began = asyncio.get_running_loop().time()
        reach = None if self._timeout is None else max(self._timeout, _REACH_LEAST)
        self._expires = None if reach is None else self._began + reach + _SLACK
        self._patience = asyncio.timeout_at(self._expires)
        try:
            async with self._patience:
                with self._ticket(reach) as ticket:
                    return await self._acquire(reach, ticket)
        except TimeoutError:
            if not self._patience.expired():
                raise
            name = printable(self.name)
            if not self._taken:
                text = f"the cluster was not reached within {reach:g} s; it is not known whether {name} is free"
                raise NotReachedError(f"{text} ({self._outage})" if self._outage else text) from None
            holder = await self._holder_at_timeout(name)
            raise self._not_acquired(f"{name} was not acquired within {self._timeout:g} s", holder) from None

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        grant, self._grant = self._grant, None
        if grant is None:
            raise RuntimeError(f"{printable(self.name)} cannot be released, because it was not acquired")
        if grant.inherited:
            return
        given_up = grant.given_up
        still = grant.held
        await grant.give_up(*self._bound_keys())
        if (grant.why or not still) and not given_up and error is None:
            raise grant.loss()

    # ---- methods that Lock and Campaign override

    def _value(self) -> bytes:
        """Return the value of our key in the queue."""
        return own_identity(self._limit)

    def _granted(self, claim: Claim) -> G:
        raise NotImplementedError

    async def _prepare(self, grant: G) -> None:
        """Do the work that is needed after the acquisition and before the block."""

    def _bound_keys(self) -> tuple[bytes, ...]:
        """Return the keys that are deleted together with our key when the lock is released."""
        return ()

    def _wait_for(self, ahead: KeyValue | None) -> None:
        """Store `ahead`, the key that we wait for, or None while we wait for admission.

        The cluster has now answered, so the minimum of _REACH_LEAST seconds no longer applies. From now on, only the
        caller's timeout limits the wait.
        """
        if not self._taken and self._timeout is not None:
            self._expires = self._began + self._timeout
            self._patience.reschedule(self._expires)
        if not self._taken and self._blocks_itself():  # no error, because another task may release the first grant
            log.warning("the %s %s waits for itself: %s", self._KIND, printable(self.name), _NOT_REENTRANT)
        self._queued = self._taken = True
        self.interrupted = None
        self.ahead = ahead

    def _stop_timeout(self) -> None:
        """Stop the timeout, because our key is first in the queue. The remaining steps have no time limit."""
        self._patience.reschedule(None)
        self.ahead = None

    async def _read_holder(self, timeout: float | None) -> Holder | None:
        request = oldest(self.name + b"/")
        answer = await self._context.calls.read(RANGE, request, RangeResponse, timeout=timeout, hedged=True)
        return Holder.of(answer.kvs[0]) if answer.kvs else None

    async def _holder_at_timeout(self, name: str) -> Holder | None:
        """Raises NotReachedError if the cluster no longer answers. In that case, the lock may be free or taken."""
        try:
            holder = await self._read_holder(_REACH_LEAST)
        except RefusedError:  # a refusal also shows that the cluster answers
            return None
        except NotReachedError as error:
            raise NotReachedError(f"{error}; it is not known whether {name} is free") from None
        # Our own key may have reached the front just before its revocation.
        return None if holder is None or holder.key.endswith(b"/%x" % self._lease.id) else holder

    def _not_acquired(self, problem: str, holder: Holder | None) -> NotAcquiredError:
        if self._blocks_itself():
            problem += f": {_NOT_REENTRANT}"
        elif holder is not None:
            problem += f": another client holds it ({printable(holder.key)})"
            if holder.process:
                problem += f", in {holder.process}"
        return NotAcquiredError(problem, holder)

    def _blocks_itself(self) -> bool:
        if 1 < self._limit < SHARED:  # another holder of a semaphore can make room
            return False
        own_grants = (grant for grant, owner in _owners.get().items() if owner == self.owner)
        return any(grant.key.startswith(self.name + b"/") and grant.held for grant in own_grants)

    def _share(self, reach: float | None) -> float:
        """Return the timeout in seconds for one call, if all calls together have `reach` seconds."""
        usual = self._context.calls.endpoints.timeout
        if reach is None:
            return usual
        return max(0.0, min(usual, self._began + reach - asyncio.get_running_loop().time()))

    async def _claim(self, reach: float | None) -> Claim:
        claim = Claim(self._context, self._lease, self.name, self._limit)
        if self._timeout != 0:
            async with self._lease.while_held():
                await claim.join(self._value(), self._share(reach))
                await claim.wait(self._wait_for)
        elif holder := await claim.try_once(self._value(), self._share(reach)):
            if claim.token:  # our key must be gone before the caller tries again
                self._stop_timeout()
                await asyncio.wait([self._lease.abandon()], timeout=_REACH_LEAST)
            raise self._not_acquired(f"{printable(self.name)} is not free", Holder.of(holder))
        return claim

    def _ticket(self, reach: float | None) -> AbstractContextManager[asyncio.Event | None]:
        """A writer joins at once, so that nobody overtakes it. So does a caller that will hardly wait."""
        if self._limit == 1 or reach == _REACH_LEAST:
            return nullcontext()
        return self._context.admission.ticket(self.name)

    async def _wait_for_admission(self, ticket: asyncio.Event) -> None:
        """As for a place in the queue, the cluster must answer at the start. Later outages end no wait."""
        await self._context.admission.probe(self.name)
        self._wait_for(None)
        await ticket.wait()
        if self._context.background.closing:
            raise ClosedError

    async def _acquire(self, reach: float | None, ticket: asyncio.Event | None) -> G:
        is_first = True
        while True:
            try:
                if ticket is not None and not ticket.is_set():
                    await self._wait_for_admission(ticket)
                return await self._acquire_once(reach, reuse=is_first)
            except CoordinationError as error:
                if self._lease.why in (CLIENT_CLOSED, PROGRAM_ENDS):
                    raise ClosedError from None
                if not self._tries_again(error, reach, is_first=is_first):
                    raise
                if self._queued:
                    self.interrupted = self.interrupted or error
                self._outage = error
                self.ahead = None
            self._patience.reschedule(self._expires)  # `_stop_timeout` may have stopped it
            if self._queued or not is_first:
                await self._leave_queue()
            self._lease = self._lease.another()
            is_first = False

    def _tries_again(self, error: CoordinationError, reach: float | None, *, is_first: bool) -> bool:
        if not _passes(error):
            return False
        if self._queued:
            return self._rejoin
        if is_first and type(error) is LeaseLostError:  # a spare was revoked, or a short lease ended in an election
            return True
        return bool(self._timeout) and self._share(reach) > 0 and not isinstance(error, RefusedError)

    async def _leave_queue(self) -> None:
        """Revoke our old lease as soon as the cluster answers. Until then, our old key would block the lock."""
        while True:
            await asyncio.sleep(self._context.rng.uniform(0.5, 1) * _PAUSE)
            try:
                await self._lease.send_revocation()
            except CoordinationError as error:
                if not _passes(error):
                    raise
            else:
                return

    async def _acquire_once(self, reach: float | None, *, reuse: bool) -> G:
        await self._lease.start(timeout=self._share(reach), reuse=reuse)
        self._lease.subject = f"the place in the queue of {printable(self.name)}"
        track(self._lease, self._context)
        grant = None
        try:
            if self._context.background.closing:
                raise ClosedError  # noqa: TRY301
            grant = self._granted(await self._claim(reach))
            self._lease.subject = f"the {self._KIND} {printable(self.name)}"
            await self._prepare(grant)
            if not grant.held:
                raise grant.loss()  # noqa: TRY301
        except BaseException:
            # Release the lock in the background, so that a cancelled caller does not wait for the cluster.
            self._lease.retire()
            if grant is None:
                untrack(self._lease)
                self._lease.abandon()
            else:
                self._context.background.cleanup(grant.give_up(), f"give up {self.name!r}")
            raise
        self._grant = grant
        _owners.get()[grant] = self.owner
        return grant


def timeout_for(blocking: bool, timeout: T) -> T | Literal[0]:
    """Return the timeout for the arguments that `threading.Lock.acquire` has."""
    if blocking not in (True, False):
        raise TypeError(f"`blocking` is True or False, not {blocking!r}; for a time limit, write timeout=SECONDS")
    if blocking:
        return timeout
    if timeout not in (..., None, -1, 0):
        raise ValueError("blocking=False tries once, so it cannot have a timeout")
    return 0


def _passes(error: CoordinationError) -> bool:
    """Whether `error` means only that the client lost its place in the queue. If so, the client can join again."""
    if isinstance(error, PlaceDeletedError):
        return False
    return is_transient(error)
