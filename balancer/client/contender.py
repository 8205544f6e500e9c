"""One acquisition of a lock or a leadership: it joins the queue, waits, and joins again after an outage.

Invariant: an acquisition that fails or is cancelled leaves no key in the queue.
"""

import asyncio
from collections.abc import Hashable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import NamedTuple
from weakref import WeakKeyDictionary

from balancer.client.admission import Line
from balancer.client.claim import Claim, PlaceDeletedError, oldest
from balancer.client.errors import ClosedError, LeaseLostError, NotAcquiredError, NotReachedError, RefusedError
from balancer.client.grant import Grant
from balancer.client.holder import Holder, own_identity, printable
from balancer.client.kv import get
from balancer.client.lease import Context, Lease
from balancer.client.loop_local import LoopLocal
from balancer.client.retries import is_transient, log
from balancer.client.shutdown import CLIENT_CLOSED, PROGRAM_ENDS, Caller, track, untrack
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.lock_values import SHARED
from balancer.cluster.store.responses import KeyValue

_REACH_LEAST = 1.0  # the cluster gets at least this many seconds to answer, even if the caller's timeout is shorter
# The time limit for the whole acquisition is this many seconds longer than the timeout of its calls. So a call times
# out first, with an error that explains the reason.
_SLACK = 0.3
_PAUSE = 0.5  # seconds between two attempts to rejoin the queue of the lock
# Seconds for which a member may keep the answer to a join. Until then, the waiter does not know that it has a place.
_JOIN_WAIT = 0.1
_NOT_REENTRANT = "the same task or thread already holds it, and locks are not re-entrant"

_owners: LoopLocal[WeakKeyDictionary[Grant, Hashable]] = LoopLocal(WeakKeyDictionary)  # of the grants of all clients


class Terms(NamedTuple):
    """What all acquisitions of a lock object have in common."""

    context: Context
    name: bytes
    lease: Lease  # only its settings are used
    limit: float
    rejoin: bool


class Contender[G: Grant]:
    """One acquisition. The class `Acquirable` describes its timeouts and errors."""

    _KIND = "lock"

    def __init__(self, terms: Terms, caller: Caller) -> None:
        self._context = terms.context
        self.name = terms.name
        self._lease = terms.lease.another()
        self._limit = terms.limit
        self._rejoin = terms.rejoin
        self._caller = caller
        self._timeout: float | None = None
        self._ticket = asyncio.Event()
        self.ahead: KeyValue | None = None
        self.interrupted: CoordinationError | None = None
        self._outage: CoordinationError | None = None  # the last failure before we had a place
        self._queued = False  # True once we have begun to wait, even if we lost our place later
        self._taken = False  # the cluster reported that another client holds the lock
        self._patience = asyncio.Timeout(None)
        self._began = 0.0
        self._expires: float | None = None  # when `_patience` ends, unless it is stopped

    async def acquire(self, timeout: float | None) -> G:
        self._timeout = None if timeout == -1 else timeout
        self._began = asyncio.get_running_loop().time()
        reach = None if self._timeout is None else max(self._timeout, _REACH_LEAST)
        self._expires = None if reach is None else self._began + reach + _SLACK
        self._patience = asyncio.timeout_at(self._expires)
        try:
            async with self._patience:
                with self._line_up() as line:
                    return await self._acquire(reach, line)
        except TimeoutError:
            if not self._patience.expired():
                raise
            name = printable(self.name)
            if not self._taken:
                text = f"the cluster was not reached within {reach:g} s; it is not known whether {name} is free"
                raise NotReachedError(f"{text} ({self._outage})" if self._outage else text) from None
            holder = await self._holder_at_timeout(name)
            raise self._not_acquired(f"{name} was not acquired within {self._timeout:g} s", holder) from None

    # ---- methods that locks and campaigns override

    def _value(self) -> bytes:
        """Return the value of our key in the queue."""
        return own_identity(self._limit)

    def _granted(self, claim: Claim) -> G:
        raise NotImplementedError

    async def _prepare(self, grant: G) -> None:
        """Do the work that is needed after the acquisition and before the block."""

    def _wait_for(self, ahead: KeyValue) -> None:
        """Store `ahead`, the key that we wait for.

        The cluster has now answered, so the minimum of _REACH_LEAST seconds no longer applies. From now on, only the
        caller's timeout limits the wait.
        """
        if not self._taken and self._timeout is not None and not self._patience.expired():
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

    async def _holder_at_timeout(self, name: str) -> Holder | None:
        """Raises NotReachedError if the cluster no longer answers. In that case, the lock may be free or taken."""
        try:
            answer = await self._context.admission.probe(oldest(self.name + b"/"), _REACH_LEAST)
        except RefusedError:  # a refusal also shows that the cluster answers
            return None
        except NotReachedError as error:
            raise NotReachedError(f"{error}; it is not known whether {name} is free") from None
        holder = Holder.of(answer.kvs[0]) if answer.kvs else None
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
        own_grants = (grant for grant, owner in _owners.get().items() if owner == self._caller.waiter)
        return any(grant.key.startswith(self.name + b"/") and grant.held for grant in own_grants)

    def _share(self, reach: float | None) -> float:
        """Return the timeout in seconds for one call, if all calls together have `reach` seconds."""
        usual = self._context.calls.endpoints.timeout
        if reach is None:
            return usual
        return max(0.0, min(usual, self._began + reach - asyncio.get_running_loop().time()))

    async def _claim(self, reach: float | None, line: Line) -> Claim:
        claim = Claim(self._context, self._lease, self.name, self._limit)

        def on_wait(ahead: KeyValue) -> None:
            self._wait_for(ahead)
            line.block(self._ticket, claim.token, ahead)

        if self._timeout != 0:
            async with self._lease.while_held():
                await line.begin_join(self._ticket)
                wait = self._join_wait(line)
                if wait:
                    line.expect_late_answer(self._ticket, partial(self._context.admission.probe, get(claim.key)))
                await claim.join(self._value(), self._share(reach), wait)
                line.end_join(self._ticket)
                await claim.wait(on_wait, line)
            line.widen()
        elif holder := await claim.try_once(self._value(), self._share(reach)):
            if claim.token:  # our key must be gone before the caller tries again
                self._stop_timeout()
                await asyncio.wait([self._lease.abandon()], timeout=_REACH_LEAST)
            raise self._not_acquired(f"{printable(self.name)} is not free", Holder.of(holder))
        return claim

    def _join_wait(self, line: Line) -> float:
        if self._limit > 1 or not line.is_single:
            return 0.0
        if self._timeout is None:
            return _JOIN_WAIT
        left = self._began + self._timeout - asyncio.get_running_loop().time()
        return max(0.0, min(_JOIN_WAIT, left))

    def _line_up(self) -> AbstractContextManager[Line]:
        if self._timeout == 0:  # a single try waits for nobody
            self._ticket.set()
            return nullcontext(Line(self._limit))
        return self._context.admission.line_up(self.name, self._limit, self._ticket)

    async def _wait_for_admission(self, line: Line) -> None:
        """As for a place in the queue, the cluster must answer at the start. Later outages end no wait."""
        await self._context.admission.probe(oldest(self.name + b"/"))
        self._queued = True
        await line.wait(self._ticket, self._wait_for)
        if self._context.background.closing:
            raise ClosedError

    async def _acquire(self, reach: float | None, line: Line) -> G:
        is_first = True
        while True:
            try:
                if not self._ticket.is_set():
                    await self._wait_for_admission(line)
                return await self._acquire_once(reach, line, reuse=is_first)
            except CoordinationError as error:
                if self._lease.why in (CLIENT_CLOSED, PROGRAM_ENDS):
                    raise ClosedError from None
                if not self._tries_again(error, reach, is_first=is_first):
                    raise
                if self._queued:
                    self.interrupted = self.interrupted or error
                self._outage = error
                self.ahead = None
                line.end_join(self._ticket)
                line.unblock(self._ticket)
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

    async def _acquire_once(self, reach: float | None, line: Line, *, reuse: bool) -> G:
        await self._lease.start(timeout=self._share(reach), reuse=reuse)
        self._lease.subject = f"the place in the queue of {printable(self.name)}"
        track(self._lease, self._context)
        grant = None
        try:
            if self._context.background.closing:
                raise ClosedError  # noqa: TRY301
            grant = self._granted(await self._claim(reach, line))
            grant.watch_key()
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
        track(self._lease, self._context, self._caller)
        if self._caller.owner is not None:
            _owners.get()[grant] = self._caller.waiter
        return grant


def _passes(error: CoordinationError) -> bool:
    """Whether `error` means only that the client lost its place in the queue. If so, the client can join again."""
    if isinstance(error, PlaceDeletedError):
        return False
    return is_transient(error)
