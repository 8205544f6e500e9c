"""Locks for blocking code. Each use is an acquisition of its own, so threads exclude each other as processes do.

A block and `grant.release()` name their grant. For a bare `release()`, the module `owners` finds it. With
`thread_local=False`, the grants of `acquire()` have no owner, and the asyncio lock counts them instead.

A signal handler can raise at any point. So each release may be repeated without harm, and an interrupted one is.
"""

import asyncio
import inspect
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import AsyncContextDecorator, ContextDecorator, contextmanager, suppress
from functools import partial, wraps
from typing import Any, Literal, overload
from weakref import WeakKeyDictionary

from balancer.client.acquire import REMEDIES, Timeout, timeout_for
from balancer.client.acquire import Acquirable as AsyncAcquirable
from balancer.client.block import Block, exit_per_block
from balancer.client.blocking.lease import Lease
from balancer.client.blocking.owners import Owners
from balancer.client.blocking.portal import Portal, end_thread_at_exit
from balancer.client.errors import LockLostError, NotAcquiredError
from balancer.client.grant import Grant as AsyncGrant
from balancer.client.holder import Holder, printable
from balancer.client.retries import log
from balancer.client.shutdown import Caller
from balancer.client.threads import ThreadEvent, caller_id
from balancer.cluster.store.requests import Compare, PutRequest

# The overlapping grants of a semaphore can share one lease for ever. A callback for each of them would pile up there.
_loss_events: WeakKeyDictionary[asyncio.Event, ThreadEvent] = WeakKeyDictionary()


class _Ticket:
    """Keeps a repeated release that names no grant from ending a second one."""

    def __init__(self) -> None:
        self._is_unused = True

    def use(self) -> bool:
        was_unused = self._is_unused
        self._is_unused = False
        return was_unused


class Grant:
    """A lock that this process holds. Nothing can cancel blocking code, so check `held`, or wait for `lost`."""

    def __init__(self, portal: Portal, grant: AsyncGrant, owners: Owners[Any]) -> None:
        self._grant = grant  # first, because it explains why it cannot be pickled
        self._owners = owners
        self._portal = portal
        self._given_up = False
        self._lease: Lease | None = None
        self.key = grant.key
        self.token = grant.token
        event = ThreadEvent()
        self.lost = _loss_events.setdefault(grant.lost, event)
        if self.lost is event:
            grant.on_loss(event.set)

    def __repr__(self) -> str:
        return repr(self._grant)

    @property
    def guard(self) -> Compare:
        return self._grant.guard

    @property
    def lease(self) -> Lease:
        """The lease of the grant. Other keys can be bound to it as well."""
        if self._lease is None:
            self._lease = Lease(self._portal, self._grant.lease)
        return self._lease

    @property
    def held(self) -> bool:
        return self._grant.held

    @property
    def remaining(self) -> float:
        return self._grant.remaining

    @property
    def why(self) -> str:
        return self._grant.why

    def write(self, request: PutRequest) -> None:
        """Write a key if the grant is still valid. Raises LockLostError, NotReachedError and OutcomeUnknownError."""
        self._portal.call(partial(self._grant.write, request))

    def release(self) -> None:
        """End this grant, from any thread. Raises LockLostError if it was lost. Further calls do nothing."""
        try:
            self._release(check=True)
        except BaseException:
            self._release(check=False)
            raise

    def give_up(self) -> None:
        """Free the lock, from any thread. The end of its block, or a `release`, must still follow."""
        self._given_up = True
        try:
            self._portal.finish(self._grant.give_up)
        except BaseException:
            self._portal.finish(self._grant.give_up)
            raise

    def _release(self, check: bool) -> None:
        settled = self._owners.remove(self)
        try:
            with _reporting_loss(check=check):
                self._end()
        finally:
            for grant in settled:
                grant._release(check=False)

    def _release_soon(self) -> None:
        """This does not wait, because the garbage collector may call it in any thread."""
        for grant in (self, *self._owners.remove(self)):
            self._portal.start(partial(_release_unchecked, grant._grant))

    def _end(self) -> None:
        try:
            _ = self.held  # in this thread, the check waits for a renewal that this thread has delayed
        finally:
            self._portal.finish(self._grant.release)

    def _raise_if_lost(self) -> None:
        if self.why and not self._given_up and not self._grant.inherited:
            end_thread_at_exit()
            raise self._grant.loss()


class Acquirable[G: "Grant"]:
    """A lock or an election: for `with`, for `acquire` and `release`, or as a decorator. Threads may share it.

    The errors are those of the asyncio client.
    """

    def __init__(
        self,
        portal: Portal,
        create: Callable[..., AsyncAcquirable[Any]],
        grant_type: type[G],
        *,
        thread_local: bool = True,
    ) -> None:
        self._portal = portal
        self._create = create
        self._grant_type = grant_type
        self._thread_local = thread_local
        self._owners: Owners[G] = Owners()
        self._lock = create()
        self.name = self._lock.name

    def __reduce__(self) -> tuple[object, ...]:
        """A copy in another process holds nothing."""
        return partial(type(self), thread_local=self._thread_local), (self._portal, self._create, self._grant_type)

    def __repr__(self) -> str:
        held = sum(grant.held for grant in self._owners.grants())
        return f"<blocking.{type(self._lock).__name__} {self._lock._describe(held)}>"

    def holder(self) -> Holder | None:
        """Return the oldest holder, or None if the lock is free."""
        return self._portal.call(self._lock.holder)

    def locked(self) -> bool:
        """Whether an acquisition would have to wait now."""
        return self._portal.call(self._lock.locked)

    @overload
    def acquire(self, blocking: Literal[True] = True, timeout: Timeout = ...) -> G: ...
    @overload
    def acquire(self, blocking: bool, timeout: Timeout = ...) -> G | Literal[False]: ...
    def acquire(self, blocking: bool = True, timeout: Timeout = ...) -> G | Literal[False]:
        """Wait for the lock. `timeout` replaces that of the lock. Raises NotAcquiredError when it has passed.

        With `blocking=False`, return False if the lock is taken.
        """
        try:
            return self._begin(timeout_for(blocking, timeout))
        except NotAcquiredError:
            if blocking:
                raise
            return False

    def release(self) -> None:
        """End the caller's grant, or anybody's with `thread_local=False`. Raises LockLostError if it was lost."""
        release = None
        try:
            release = self._choose_release()
            release(True)
        except BaseException as error:
            # After a refusal, a second choice could find a grant that another thread has just got.
            if release is not None or type(error) is not RuntimeError:
                release = release or self._choose_release()
                release(False)
            raise

    def __enter__(self) -> G:
        return self._begin(..., Block.claim(self), is_entered=True)

    @exit_per_block
    def __exit__(self, kind: type[BaseException] | None, *_: object, block: Block | None = None) -> None:
        check = kind is None
        if block is None or not block.end(self):
            release = self._choose_release(is_exit=True)
        elif block.grant is None:  # the block has called `release`, and perhaps `acquire` again
            release = self._choose_release()
        else:
            release = block.grant._release
        release(check)
        if block is not None:
            block.finish()

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Hold the lock during each call of `function`."""
        require_blocking(function)

        @wraps(function)
        def locked(*args: P.args, **options: P.kwargs) -> T:
            with self:
                result = function(*args, **options)
                require_finished(function, result)
                return result

        return locked

    def _begin(self, timeout: Timeout, block: Block | None = None, *, is_entered: bool = False) -> G:
        has_owner = self._thread_local or block is not None
        caller = Caller(caller_id() if has_owner else None, caller_id(), is_block=is_entered, keeps=self._portal)
        if has_owner and not is_entered:
            self._portal.stop_handlers.note()

        async def acquire() -> G:
            place = await self._lock._contend(timeout, caller)
            granted = place if has_owner else self._lock._remember(place)
            return self._grant_type(self._portal, granted, self._owners)

        grant = self._portal.obtain(acquire, lambda unused: unused._grant.release())
        try:
            if has_owner:
                self._owners.add(grant, block, is_entered=is_entered)
            if block is not None:
                block.on_interrupted_exit(grant._release_soon)
        except BaseException:  # an interruption
            grant._release(check=False)
            raise
        return grant

    def _choose_release(self, *, is_exit: bool = False) -> Callable[[bool], None]:
        """Return the release that the caller means, which takes `check`. The choice itself changes nothing."""
        if grant := self._owners.owned_by_caller(is_exit=is_exit):
            return partial(self._release_owned, grant)
        if unowned := self._next_unowned():
            _ = unowned.held  # see `Grant._end`
            return partial(self._release_unowned, _Ticket())
        if self._owners.may_count_release(is_exit=is_exit, in_any_thread=not self._thread_local):
            return partial(self._count_release, _Ticket())
        if self._thread_local:
            raise RuntimeError(
                f"this thread has not acquired {printable(self.name)}; to release for another, {REMEDIES}"
            )
        raise RuntimeError(f"{printable(self.name)} cannot be released, because it was not acquired")

    def _release_owned(self, grant: G, check: bool) -> None:
        self._owners.take(grant)
        grant._release(check)

    def _release_unowned(self, ticket: _Ticket, check: bool) -> None:
        async def release() -> None:
            if ticket.use():
                await self._lock.release()  # the loop chooses again, because releases can race

        with _reporting_loss(check=check):
            self._portal.finish(release)

    def _next_unowned(self) -> AsyncGrant | None:
        holding = self._lock._holdings.next_to_end()
        return None if holding is None else holding.grant_of(None)

    def _count_release(self, ticket: _Ticket, check: bool) -> None:
        if not ticket.use():
            return
        candidates = self._owners.grants()
        settled = self._owners.count_release()
        for grant in settled:
            grant._release(check=False)
        if self._owners.has_unmatched_releases():
            log.warning(
                "%s stays taken until the other users of its lock object are done, because it was released outside "
                "the generator or thread that acquired it; %s",
                printable(self.name),
                REMEDIES,
            )
        if check:
            for grant in candidates:  # any of them may be the caller's
                grant._raise_if_lost()


class Acquisition[G: Grant](Acquirable[G]):
    """A lock or a campaign. It also shows the grant of its caller."""

    @property
    def grant(self) -> G:
        """The grant of the calling generator or thread, for example in a decorated function."""
        if grant := self._owners.visible_to_caller():
            return grant
        if unowned := self._next_unowned():
            return self._grant_type(self._portal, unowned, self._owners)
        raise RuntimeError(f"this thread has not acquired {printable(self.name)}")


class Lock(Acquisition[Grant]):
    """A lock: `with client.lock("deploy") as grant: ...`."""


async def _release_unchecked(grant: AsyncGrant) -> None:
    with suppress(LockLostError):  # the caller has got another exception
        await grant.release()


@contextmanager
def _reporting_loss(*, check: bool) -> Iterator[None]:
    """Without `check`, a loss is not raised, because it would hide the exception of the block."""
    try:
        yield
    except LockLostError:
        if check:
            end_thread_at_exit()
            raise


def require_blocking(function: Callable[..., object]) -> None:
    """Raise TypeError for a function whose body would run only after its call, and so without the lock."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is asynchronous; use the asyncio client for it")
    if inspect.isgeneratorfunction(function):
        raise TypeError(f"{function!r} is a generator, and would run without the lock; use `with` inside it")


def require_finished(function: Callable[..., object], result: object) -> None:
    """Another decorator hides the kind of a function. Only the result shows whether that decorator has run it."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"{function!r} returns a coroutine, which would run without the lock; use the asyncio client")
    if isinstance(result, Generator | AsyncGenerator | ContextDecorator | AsyncContextDecorator):
        require_blocking(inspect.unwrap(function))
