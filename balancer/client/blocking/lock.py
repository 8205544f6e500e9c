"""Locks for blocking code. Each use is an acquisition of its own, so threads exclude each other as processes do."""

import inspect
from collections.abc import Callable, Sequence
from functools import partial, wraps
from types import EllipsisType
from typing import Any, Generic, NamedTuple, ParamSpec, TypeVar

from balancer.client.acquire import Acquisition as AsyncAcquisition
from balancer.client.blocking.lease import Lease
from balancer.client.blocking.portal import Portal
from balancer.client.claim import Grant as AsyncGrant
from balancer.client.holder import Holder, printable
from balancer.client.threads import caller_id
from balancer.cluster.store.requests import PutRequest

P = ParamSpec("P")
T = TypeVar("T")
G = TypeVar("G", bound="Grant")


class Grant:
    """A lock that this process holds. Nothing can cancel blocking code, so check `held`, or wait for `lost`."""

    def __init__(self, portal: Portal, grant: AsyncGrant) -> None:
        self._portal = portal
        self._grant = grant
        self._given_up = False
        self.key = grant.key
        self.token = grant.token
        self.guard = grant.guard
        self.lease = Lease(portal, grant.lease)
        self.lost = self.lease.lost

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
        if self.why and not self._given_up and not self.lease.inherited:
            raise self._grant.loss()


class _Use(NamedTuple, Generic[G]):
    acquisition: AsyncAcquisition[Any]
    grant: G


class Acquisition(Generic[G]):
    """A lock or a campaign: for `with`, for `acquire` and `release`, or as a decorator. Threads may share it.

    The errors are those of the asyncio client.
    """

    def __init__(self, portal: Portal, create: Callable[..., AsyncAcquisition[Any]], grant_type: type[G]) -> None:
        self._portal = portal
        self._create = create
        self._grant_type = grant_type
        self._uses: list[_Use[G]] = []  # several, if a thread still works after it has lost the lock
        self.name = create().name  # this also checks the arguments

    @property
    def grant(self) -> G:
        """The grant of the calling thread, for example in a decorated function."""
        return self._own_use().grant

    def holder(self) -> Holder | None:
        """Return who holds the lock now, or None if it is free."""
        return self._portal.call(self._create().holder)

    def acquire(self, *, timeout: float | EllipsisType | None = ...) -> G:
        """Wait for the lock. `timeout` replaces that of the lock. Raises NotAcquiredError when it has passed."""
        acquisition = self._create() if timeout is ... else self._create(timeout=timeout)
        acquisition.owner = caller_id()
        try:
            grant = self._grant_type(self._portal, self._portal.enter(acquisition))
            self._uses.append(_Use(acquisition, grant))
        except BaseException:
            self._portal.leave(acquisition)
            raise
        return grant

    def release(self) -> None:
        """Release the lock of the calling thread. Raises LockLostError if it was lost."""
        self._end(self._own_use(), check=True)

    def __enter__(self) -> G:
        return self.acquire()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # A block in a generator may end in another thread, as FastAPI's dependencies do.
        local_uses = [use for use in self._uses.copy() if not use.grant.lease.inherited]
        use = self._own_use(fallback=local_uses[:1])
        self._end(use, check=kind is None)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Hold the lock during each call of `function`."""
        require_blocking(function)

        @wraps(function)
        def locked(*args: P.args, **options: P.kwargs) -> T:
            with self:
                return function(*args, **options)

        return locked

    def _own_use(self, fallback: Sequence[_Use[G]] = ()) -> _Use[G]:
        own = [use for use in self._uses.copy() if use.acquisition.owner == caller_id()]
        uses = own or fallback
        if not uses:
            raise RuntimeError(f"this thread has not acquired {printable(self.name)}")
        return uses[-1]

    def _end(self, use: _Use[G], *, check: bool) -> None:
        self._uses.remove(use)
        self._portal.leave(use.acquisition)
        if check:
            use.grant._raise_if_lost()


class Lock(Acquisition[Grant]):
    """A lock: `with client.lock("deploy") as grant: ...`."""


def require_blocking(function: Callable[..., object]) -> None:
    """Raise TypeError for a function whose body would run only after its call, and so without the lock."""
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is asynchronous; use the asyncio client for it")
    if inspect.isgeneratorfunction(function):
        raise TypeError(f"{function!r} is a generator, and would run without the lock; use `with` inside it")
