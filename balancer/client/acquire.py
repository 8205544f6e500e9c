"""A lock object of the asyncio client. Each use is an acquisition of its own, so tasks may share the object."""

import asyncio
import inspect
import sys
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, wraps
from types import EllipsisType
from typing import Any, Literal, NamedTuple, cast, overload

from balancer.client.block import Block, exit_per_block
from balancer.client.claim import Ahead, Name, oldest, queue_name
from balancer.client.contender import Contender, Terms
from balancer.client.errors import LockLostError, NotAcquiredError
from balancer.client.grant import Grant
from balancer.client.holder import Holder, printable
from balancer.client.holdings import Holding, Holdings, Owner
from balancer.client.kv import RANGE, get_prefix
from balancer.client.lease import Context, Lease
from balancer.client.loop_local import running_loop
from balancer.client.shutdown import Caller
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.lock_values import SHARED
from balancer.cluster.store.responses import KeyValue, RangeResponse

type Timeout = float | EllipsisType | None
"""The timeout of one acquisition. `...` means that of the lock."""

type Interrupt = bool | Literal["exit"]

type Task = asyncio.Task[Any]


class Usage(NamedTuple):
    """How a program uses a lock object. `Coordination.lock` describes the fields."""

    thread_local: bool
    interrupt: Interrupt

    def checked(self) -> Usage:
        if isinstance(self.interrupt, str) and self.interrupt != "exit":
            raise ValueError(f'`interrupt` is True, False or "exit", not {self.interrupt!r}')
        return self

    def updated(self, thread_local: bool | None, interrupt: Interrupt | None) -> Usage:
        return Usage(
            self.thread_local if thread_local is None else thread_local,
            self.interrupt if interrupt is None else interrupt,
        )


def _marked_as_async[T](function: T) -> T:
    """Without the mark, `unittest.mock` would replace a function that returns a coroutine by a plain mock."""
    inspect.markcoroutinefunction(cast(Any, function))
    return function


class Acquirable[G: Grant]:
    """An asynchronous context manager that acquires a lock or a leadership on entry, and releases it on exit.

    Each block, `acquire` or call of a decorated function gets its own grant. With a `timeout` of 0, it tries once.
    With a longer one, it tries for that long, also during an outage. None and -1 mean no limit for the wait, but the
    cluster must answer at the start. `limit` is the number of holders that this one accepts, including itself.

    Once a caller has a place in the queue, it waits for the lock even if the cluster does not answer for a long time.
    If its lease ends in that time, the caller takes a new place at the end of the queue, with a new lease. If `rejoin`
    is False, entering the block raises LeaseLostError instead.

    Entering the block raises

    - NotAcquiredError if another client holds the lock for the whole `timeout`,
    - NotReachedError if the cluster does not answer within `timeout`, or within one second if `timeout` is shorter,
    - NotReachedError if another client held the lock, and the cluster no longer answers when `timeout` ends,
    - LeaseLostError if our lease ended before we joined the queue, or if another client deleted our key,
    - ClosedError if the client is closed, or the program ends,
    - RefusedError if the cluster refuses the request.

    If entering fails or is cancelled, no key stays in the queue. A loss cancels the code in the block. Leaving the
    block then raises LockLostError, unless the block has raised another exception.
    """

    def __init__(
        self,
        context: Context,
        name: Name,
        lease: Lease,
        *,
        timeout: float | None,
        rejoin: bool = True,
        limit: float = 1,
        usage: Usage,
    ) -> None:
        self.name = queue_name(name)
        self._terms = Terms(context, self.name, lease, limit, rejoin)
        self._timeout = timeout
        self._usage = usage.checked()
        self._contenders: dict[Contender[G], None] = {}
        self._holdings = Holdings[G](printable(self.name), thread_local=usage.thread_local)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._describe(self._holdings.count_held())}>"

    async def holder(self) -> Holder | None:
        """Return the oldest holder, or None if the lock is free. Raises NotReachedError and RefusedError."""
        answer = await self._terms.context.calls.read(RANGE, oldest(self.name + b"/"), RangeResponse, hedged=True)
        return Holder.of(answer.kvs[0]) if answer.kvs else None

    async def locked(self) -> bool:
        """Whether an acquisition would have to wait now. Raises NotReachedError and RefusedError."""
        if self._terms.limit == 1:
            return await self.holder() is not None
        answer = await self._terms.context.calls.read(RANGE, get_prefix(self.name + b"/"), RangeResponse, hedged=True)
        return not Ahead(answer.kvs, self._terms.limit).has_room()

    @overload
    def acquire(self, blocking: Literal[True] = True, timeout: Timeout = ...) -> Coroutine[Any, Any, G]: ...
    @overload
    def acquire(self, blocking: bool, timeout: Timeout = ...) -> Coroutine[Any, Any, G | Literal[False]]: ...
    @_marked_as_async
    def acquire(self, blocking: bool = True, timeout: Timeout = ...) -> Coroutine[Any, Any, G | Literal[False]]:
        """Do what entering the block does. With `blocking=False`, return False if the lock is taken.

        The grant belongs to the task that calls this, although `wait_for` or `gather` may run it in another.
        """
        calling_task = asyncio.current_task() if running_loop() else None

        async def acquire() -> G | Literal[False]:
            owner = owner_id(calling_task or asyncio.current_task())
            try:
                return (await self._hold(owner, timeout_for(blocking, timeout), is_block=False)).grant
            except BaseException as error:
                self._holdings.note_refusal(owner)
                if blocking or not isinstance(error, NotAcquiredError):
                    raise
                return False

        return acquire()

    async def release(self) -> None:
        """End the grant of the calling task, or else the only one. Raises LockLostError and RuntimeError."""
        await self._holdings.choose_to_release(owner_id(asyncio.current_task())).release()

    def __call__[**P, T](self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Hold the lock during each call of `function`."""
        if not inspect.iscoroutinefunction(function):
            raise TypeError(f"{function!r} is not a coroutine function; use `async with`, or the blocking client")

        @wraps(function)
        async def locked(*args: P.args, **options: P.kwargs) -> T:
            async with self:
                result: T = await function(*args, **options)
                return result

        return locked

    async def __aenter__(self) -> G:
        block = Block.claim(self)
        task = asyncio.current_task()
        interrupter = None
        if self._usage.interrupt and task is not None:
            from balancer.client.interruption.tasks import TaskInterrupter  # `cluster lock` starts without it

            interrupter = TaskInterrupter(sys._getframe(1), task, exits=self._usage.interrupt == "exit")
        holding = await self._hold(owner_id(task), ..., is_block=True)
        if block is not None:
            block.holding = holding
        if interrupter is not None:
            holding.interrupter = interrupter
            interrupter.watch(holding.grant)
        return holding.grant

    @exit_per_block
    async def __aexit__(
        self, kind: object, error: BaseException | None, traceback: object, block: Block | None = None
    ) -> None:
        holding = block.holding if block is not None and block.end(self) else None
        grant, loss = self._holdings.end_block(holding, owner_id(asyncio.current_task()), error)
        try:
            await grant.release()
        except LockLostError:
            if kind is None:
                raise
        if loss is not None:
            raise loss from error

    def _new_contender(self, caller: Caller) -> Contender[G]:
        raise NotImplementedError

    async def _hold(self, owner: Owner, timeout: Timeout, *, is_block: bool) -> Holding[G]:
        caller = Caller(owner if is_block or self._usage.thread_local else None, owner_id(asyncio.current_task()))
        grant = await self._contend(timeout, caller)
        holding = Holding(grant, grant, owner, is_block)
        self._holdings.add(holding)
        grant.on_release = partial(self._holdings.remove, grant)
        return holding

    async def _contend(self, timeout: Timeout, caller: Caller) -> G:
        """Acquire a grant that `release` does not know."""
        contender = self._new_contender(caller)
        self._contenders[contender] = None
        try:
            return await contender.acquire(self._timeout if timeout is ... else timeout)
        finally:
            del self._contenders[contender]

    def _describe(self, held: int) -> str:
        """This counts only the users of this object, and sends no request."""
        words = [repr(printable(self.name))]
        if self._terms.limit == SHARED:
            words.append("shared")
        elif self._terms.limit > 1:
            words.append(f"limit={self._terms.limit}")
        words.append(f"ttl={self._terms.lease.ttl}")
        words.append(f"held={held}")
        words.append(f"waiting={len(self._contenders)}")
        return " ".join(words)


class Acquisition[G: Grant](Acquirable[G]):
    """A lock or a campaign. It also shows what its waiters wait for."""

    @property
    def ahead(self) -> KeyValue | None:
        """A key for which the first waiter of this object waits. In the queue, this is the key directly before it."""
        return next((each.ahead for each in self._contenders.copy() if each.ahead), None)

    @property
    def interrupted(self) -> CoordinationError | None:
        """The reason why a waiter lost its place in the queue. It is None again when it has a new place."""
        return next((each.interrupted for each in self._contenders.copy() if each.interrupted), None)


def owner_id(task: Task | None) -> weakref.ref[Task] | None:
    """A grant can outlive its task, whose `id` a later task may then get."""
    return None if task is None else weakref.ref(task)


def timeout_for[T](blocking: bool, timeout: T) -> T | Literal[0]:
    """Return the timeout for the arguments that `threading.Lock.acquire` has."""
    if blocking not in (True, False):
        raise TypeError(f"`blocking` is True or False, not {blocking!r}; for a time limit, write timeout=SECONDS")
    if blocking:
        return timeout
    if timeout not in (..., None, -1, 0):
        raise ValueError("blocking=False tries once, so it cannot have a timeout")
    return 0
