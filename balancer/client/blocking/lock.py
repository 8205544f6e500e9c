"""Locks for blocking code. Each use is an acquisition of its own, so threads exclude each other as processes do.

A release does not name its grant. So each grant has an owner: the innermost generator or coroutine on the stack that
acquires it, or else the thread. A generator may go on in any thread, as FastAPI's dependencies do.

Invariant: a release that matches no owner is only counted. The grants end when there is such a release for each.
"""

import inspect
import sys
import threading
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import partial, wraps
from types import FrameType
from typing import Any, Generic, Literal, NamedTuple, ParamSpec, TypeVar, overload

from balancer.client.acquire import Acquisition as AsyncAcquisition
from balancer.client.acquire import Timeout, timeout_for
from balancer.client.blocking.lease import Lease
from balancer.client.blocking.portal import Portal, end_thread_at_exit
from balancer.client.errors import NotAcquiredError
from balancer.client.grant import Grant as AsyncGrant
from balancer.client.holder import Holder, printable
from balancer.client.loop_local import Process, this_process
from balancer.client.retries import log
from balancer.client.threads import ThreadEvent, caller_id
from balancer.cluster.store.requests import PutRequest

P = ParamSpec("P")
T = TypeVar("T")
G = TypeVar("G", bound="Grant")

_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Grant:
    """A lock that this process holds. Nothing can cancel blocking code, so check `held`, or wait for `lost`."""

    def __init__(self, portal: Portal, grant: AsyncGrant) -> None:
        self._portal = portal
        self._grant = grant
        self._given_up = False
        self._lease: Lease | None = None
        self.key = grant.key
        self.token = grant.token
        self.guard = grant.guard
        self.lost = ThreadEvent()
        grant.on_loss(self.lost.set)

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

    def write(self, request: PutRequest, *, once: bool = False) -> None:
        """Write a key if the grant is still valid. Raises LockLostError, NotReachedError and OutcomeUnknownError."""
        self._portal.call(partial(self._grant.write, request, once=once))

    def give_up(self) -> None:
        """Release the lock before its block ends. Any thread may call this."""
        self._given_up = True
        self._portal.call(self._grant.give_up)

    def _raise_if_lost(self) -> None:
        if self.why and not self._given_up and not self._grant.inherited:
            end_thread_at_exit()
            raise self._grant.loss()


class _Use(NamedTuple, Generic[G]):
    acquisition: AsyncAcquisition[Any]
    grant: G
    generators: list[FrameType]  # those on the stack that has acquired
    position: int  # where the innermost of them was in its code


class _Block(NamedTuple, Generic[G]):
    """An open `with` block, and the frame that has entered it."""

    use: _Use[G]
    frame: FrameType


class _Unmatched:
    """The releases whose grants are not known."""

    def __init__(self) -> None:
        self.count = 0
        self.mutex = threading.RLock()  # the garbage collector can end a generator at any point


class Acquisition(Generic[G]):
    """A lock or a campaign: for `with`, for `acquire` and `release`, or as a decorator. Threads may share it.

    The errors are those of the asyncio client.
    """

    def __init__(self, portal: Portal, create: Callable[..., AsyncAcquisition[Any]], grant_type: type[G]) -> None:
        self._portal = portal
        self._create = create
        self._grant_type = grant_type
        self._uses: list[_Use[G]] = []
        self._blocks: list[_Block[G]] = []
        self._unmatched: dict[Process, _Unmatched] = {}
        self.name = create().name  # this also checks the arguments

    def __getstate__(self) -> dict[str, object]:
        """A copy in another process holds nothing."""
        return vars(self) | {"_uses": [], "_blocks": [], "_unmatched": {}}

    @property
    def grant(self) -> G:
        """The grant of the calling generator or thread, for example in a decorated function."""
        uses = self._uses.copy()
        uses = _of_generator(uses, sys._getframe(1)) or _of_thread(uses)
        if not uses:
            raise self._not_owner()
        return uses[-1].grant

    def holder(self) -> Holder | None:
        """Return the oldest holder, or None if the lock is free."""
        return self._portal.call(self._create().holder)

    def locked(self) -> bool:
        """Whether an acquisition would have to wait now."""
        return self._portal.call(self._create().locked)

    @overload
    def acquire(self, blocking: Literal[True] = True, timeout: Timeout = ...) -> G: ...
    @overload
    def acquire(self, blocking: bool, timeout: Timeout = ...) -> G | Literal[False]: ...
    def acquire(self, blocking: bool = True, timeout: Timeout = ...) -> G | Literal[False]:
        """Wait for the lock. `timeout` replaces that of the lock. Raises NotAcquiredError when it has passed.

        With `blocking=False`, return False if the lock is taken.
        """
        try:
            return self._begin(timeout_for(blocking, timeout), sys._getframe(1))
        except NotAcquiredError:
            if blocking:
                raise
            return False

    def release(self) -> None:
        """Release the lock of the calling generator or thread. Raises LockLostError if it was lost."""
        self._release(sys._getframe(1), check=True)

    def __enter__(self) -> G:
        return self._begin(..., sys._getframe(1), is_block=True)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        frame = sys._getframe(1)
        check = kind is None
        block = self._ending_block(frame)
        if block is None:
            self._release(frame, check=check, in_any_thread=bool(self._blocks))
            return
        self._blocks.remove(block)
        if block.use in self._uses:
            self._end(block.use, check=check)
        else:  # the block has called `release`, and perhaps `acquire` again
            self._release(frame, check=check)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Hold the lock during each call of `function`."""
        require_blocking(function)

        @wraps(function)
        def locked(*args: P.args, **options: P.kwargs) -> T:
            with self:
                result = function(*args, **options)
                require_finished(function, result)
                return result

        return locked

    def _begin(self, timeout: Timeout, frame: FrameType, *, is_block: bool = False) -> G:
        generators = _generators_at(frame)
        position = generators[0].f_lasti if generators else 0
        acquisition = self._create() if timeout is ... else self._create(timeout=timeout)
        acquisition.owner = caller_id()
        try:
            grant = self._grant_type(self._portal, self._portal.enter(acquisition))
            use = _Use(acquisition, grant, generators, position)
            self._uses.append(use)
            if is_block:
                self._blocks.append(_Block(use, frame))
        except BaseException:
            self._portal.leave(acquisition)
            raise
        return use.grant

    def _ending_block(self, frame: FrameType) -> _Block[G] | None:
        """With an ExitStack or a wrapper, a block begins and ends in different frames. Then the owner decides."""
        blocks = self._blocks.copy()
        matches = [block for block in blocks if block.frame is frame]
        if not matches:
            owned = _owned([block.use for block in blocks], frame)
            matches = [block for block in blocks if block.use in owned]
        return matches[-1] if matches else None

    def _release(self, frame: FrameType, *, check: bool, in_any_thread: bool = False) -> None:
        uses = self._uses.copy()
        if owned := _owned(uses, frame):
            self._end(owned[-1], check=check)
            return
        candidates = uses if in_any_thread else _of_thread(uses)
        if all(_is_of_another_run(use, frame) for use in candidates):
            raise self._not_owner()
        self._unmatched.setdefault(this_process(), _Unmatched())
        if not self._settle(releases=1):
            log.warning(
                "%s stays taken until the other users of its lock object are done, because it was released outside "
                "the generator or thread that acquired it; create a lock object for each use",
                printable(self.name),
            )
        if check:
            for use in uses:  # any of them may be the caller's
                use.grant._raise_if_lost()

    def _settle(self, releases: int = 0) -> bool:
        """Count further unmatched releases, and end all grants once nobody can need one. Returns False if some wait."""
        unmatched = self._unmatched.get(this_process())
        if unmatched is None:
            return True
        with unmatched.mutex:
            unmatched.count += releases
            uses = [use for use in self._uses.copy() if not use.grant._grant.inherited]
            if unmatched.count < len(uses):
                return False
            unmatched.count = 0
            for use in uses:
                self._uses.remove(use)
            for block in self._blocks.copy():
                if block.use in uses:
                    self._blocks.remove(block)
        for use in uses:
            self._leave(use)
        return True

    def _end(self, use: _Use[G], *, check: bool) -> None:
        self._uses.remove(use)
        try:
            self._leave(use)
        finally:
            self._settle()
        if check:
            use.grant._raise_if_lost()

    def _leave(self, use: _Use[G]) -> None:
        try:
            _ = use.grant.held  # in this thread, the check waits for a renewal that this thread has delayed
        finally:
            self._portal.leave(use.acquisition)

    def _not_owner(self) -> RuntimeError:
        return RuntimeError(f"this thread has not acquired {printable(self.name)}")


class Lock(Acquisition[Grant]):
    """A lock: `with client.lock("deploy") as grant: ...`."""


def _generators_at(frame: FrameType | None) -> list[FrameType]:
    """Return the generators and coroutines on a stack, innermost first. A generator expression acts for its caller."""
    generators = []
    while frame is not None:
        if frame.f_code.co_flags & _RESUMABLE and frame.f_code.co_name != "<genexpr>":
            generators.append(frame)
        frame = frame.f_back
    return generators


def _owned(uses: list[_Use[G]], frame: FrameType) -> list[_Use[G]]:
    return _of_generator(uses, frame) or [use for use in _of_thread(uses) if not use.generators]


def _of_thread(uses: list[_Use[G]]) -> list[_Use[G]]:
    return [use for use in uses if use.acquisition.owner == caller_id()]


def _of_generator(uses: list[_Use[G]], frame: FrameType) -> list[_Use[G]]:
    """A generator without a grant of its own answers for its helpers, such as a wrapper's `__aenter__`."""
    for generator in _generators_at(frame):
        below = [use for use in uses if generator in use.generators]
        if below:
            return [use for use in below if use.generators[0] is generator] or below
    return []


def _is_of_another_run(use: _Use[G], frame: FrameType) -> bool:
    """Two runs of one generator are two requests. One whose `acquire` has failed may still release in `finally`.

    A generator that releases before it acquires is different: it interrupts the block of its caller.
    """
    generators = _generators_at(frame)
    if not generators or not use.generators or generators[0].f_lasti < use.position:
        return False
    code = generators[0].f_code
    return code is use.generators[0].f_code and bool(code.co_flags & inspect.CO_GENERATOR)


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
