"""Locks for blocking code. Each use is an acquisition of its own, so threads exclude each other as processes do.

A signal handler can raise at any point. So each release may be repeated without harm, and an interrupted one is.
"""

import inspect
import sys
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AsyncContextDecorator, ContextDecorator, suppress
from functools import partial, wraps
from typing import Any, Literal, overload

from balancer.client.acquire import Acquirable as AsyncAcquirable
from balancer.client.acquire import Timeout, Usage, timeout_for
from balancer.client.block import Block, exit_per_block
from balancer.client.blocking.lease import Lease
from balancer.client.blocking.portal import Portal, end_thread_at_exit
from balancer.client.errors import LockLostError, NotAcquiredError
from balancer.client.grant import Grant as AsyncGrant
from balancer.client.holder import Holder, printable
from balancer.client.holdings import Holding, Holdings
from balancer.client.interruption.body import call_program
from balancer.client.interruption.interrupter import raise_if_due
from balancer.client.interruption.threads import ThreadInterrupter
from balancer.client.shutdown import Caller
from balancer.client.threads import ThreadEvent, caller_id
from balancer.cluster.store.requests import Compare, PutRequest


class _Loss(ThreadEvent):
    def wait(self, timeout: float | None = None) -> bool:
        """This is a call of the client, so a block that sleeps here begins no further job after a loss."""
        is_lost = super().wait(timeout)
        raise_if_due()
        return is_lost


class Grant:
    """A lock that this process holds. Code outside a block checks `held`, or waits for `lost`."""

    def __init__(self, portal: Portal, grant: AsyncGrant, holdings: Holdings[Any]) -> None:
        self._grant = grant  # first, because it explains why it cannot be pickled
        self._holdings = holdings
        self._portal = portal
        self._lease: Lease | None = None
        self.key = grant.key
        self.token = grant.token
        self.lost: ThreadEvent = _Loss()
        grant.on_loss(self.lost.set)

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
        try:
            self._portal.finish(self._grant.give_up)
        except BaseException:
            self._portal.finish(self._grant.give_up)
            raise

    def _release(self, check: bool) -> None:
        self._holdings.remove(self._grant)
        try:
            try:
                _ = self.held  # in this thread, the check waits for a renewal that this thread has delayed
            finally:
                self._portal.finish(self._grant.release)
        except LockLostError:
            if check:  # otherwise, the loss would hide another exception
                end_thread_at_exit()
                raise

    def _release_soon(self) -> None:
        """This does not wait, because the garbage collector may call it in any thread."""
        self._holdings.remove(self._grant)
        self._portal.start(partial(_release_unchecked, self._grant))


class Acquirable[G: "Grant"]:
    """A lock or an election: for `with`, for `acquire` and `release`, or as a decorator. Threads may share it.

    The errors are those of the asyncio client.
    """

    def __init__(
        self, portal: Portal, create: Callable[..., AsyncAcquirable[Any]], grant_type: type[G], usage: Usage
    ) -> None:
        self._portal = portal
        self._create = create
        self._grant_type = grant_type
        self._usage = usage.checked()
        self._lock = create()
        self.name = self._lock.name
        self._holdings = Holdings[G](printable(self.name), thread_local=usage.thread_local)

    def __reduce__(self) -> tuple[object, ...]:
        """A copy in another process holds nothing."""
        return type(self), (self._portal, self._create, self._grant_type, self._usage)

    def __repr__(self) -> str:
        return f"<blocking.{type(self._lock).__name__} {self._lock._describe(self._holdings.count_held())}>"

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
        except BaseException as error:
            self._holdings.note_refusal(caller_id())
            if blocking or not isinstance(error, NotAcquiredError):
                raise
            return False

    def release(self) -> None:
        """End the grant of the calling thread, or else the only one. Raises LockLostError and RuntimeError."""
        grant = None
        try:
            grant = self._holdings.choose_to_release(caller_id())
            grant._release(check=True)
        except BaseException as error:
            # After a refusal, a second choice could find a grant that another thread has just got.
            if grant is not None or type(error) is not RuntimeError:
                (grant or self._holdings.choose_to_release(caller_id()))._release(check=False)
            raise

    def __enter__(self) -> G:
        block = Block.claim(self) or Block()
        if not self._usage.interrupt:
            return self._begin(..., block)
        return self._begin(..., block, ThreadInterrupter(sys._getframe(1), exits=self._usage.interrupt == "exit"))

    @exit_per_block
    def __exit__(
        self, kind: object, error: BaseException | None, traceback: object, block: Block | None = None
    ) -> None:
        holding = block.holding if block is not None and block.end(self) else None
        grant, loss = self._holdings.end_block(holding, caller_id(), error)
        grant._release(check=kind is None)
        if block is not None:
            block.finish()
        if loss is not None:
            end_thread_at_exit()
            raise loss from error

    def __call__[**P, T](self, function: Callable[P, T]) -> Callable[P, T]:
        """Hold the lock during each call of `function`."""
        require_blocking(function)

        @wraps(function)
        def locked(*args: P.args, **options: P.kwargs) -> T:
            with self:
                result: T = call_program(function, *args, **options)
                require_finished(function, result)
                return result

        return locked

    def _begin(self, timeout: Timeout, block: Block | None = None, interrupter: ThreadInterrupter | None = None) -> G:
        owner = caller_id()
        caller = Caller(owner if block or self._usage.thread_local else None, owner, keeps=self._portal)

        async def acquire() -> G:
            state = await self._lock._contend(timeout, caller)
            if interrupter is not None:
                interrupter.watch(state)  # first, so that no step follows `grant.lost.wait()`
            return self._grant_type(self._portal, state, self._holdings)

        grant = self._portal.obtain(acquire, lambda unused: unused._grant.release())
        try:
            holding = Holding(grant, grant._grant, owner, block is not None, interrupter)
            self._holdings.add(holding)
            if block is not None:
                block.holding = holding
                block.on_interrupted_exit(grant._release_soon)
            if interrupter is not None:
                interrupter.begin()
        except BaseException:  # an interruption
            grant._release(check=False)
            raise
        return grant


class Acquisition[G: Grant](Acquirable[G]):
    """A lock or a campaign. It also shows the grant of its caller."""

    @property
    def grant(self) -> G:
        """The grant that `release` would end, for example in a decorated function. Raises RuntimeError."""
        return self._holdings.choose(caller_id()).grant


class Lock(Acquisition[Grant]):
    """A lock: `with client.lock("deploy") as grant: ...`."""


async def _release_unchecked(grant: AsyncGrant) -> None:
    with suppress(LockLostError):  # the caller has got another exception
        await grant.release()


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
