"""Leases: a key that is bound to a lease exists only as long as its owner renews the lease.

Invariant: the owner treats a lease as lost before the cluster can end it. The owner measures the TTL on its own
monotonic clock, and starts to measure before it sends the request. It treats the lease as lost `margin` seconds before
the TTL ends. So the clocks of the owner and of the cluster need not show the same time. The owner's clock may run
slower than the cluster's clock, by at most margin / TTL (10 % by default).

A process may be suspended after it has checked the lease and before it acts. A clock cannot protect against such a
pause. Use the fencing tokens of `balancer.client.claim` for that.

A lease that was treated as lost stays lost, even if the cluster renews it later. But if this process has
stalled, it first reads the answer to a renewal that it has sent in time.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import ceil
from random import Random
from typing import NamedTuple, NoReturn, Self

from balancer.client.admission import Admission
from balancer.client.background import LAST_TRY, Background, Cleanup, Delayed
from balancer.client.calls import Calls
from balancer.client.deadline import Deadline
from balancer.client.deletions import Deletions
from balancer.client.errors import ClosedError, LeaseLostError, NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.json import StreamItem, decoded
from balancer.client.key_checks import KeyChecks
from balancer.client.loop_local import Process, running_loop, this_process
from balancer.client.retries import log
from balancer.client.spare_leases import Spare, SpareLeases
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import LeaseGrantRequest, LeaseRevokeRequest
from balancer.cluster.store.responses import LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeResponse

MARGIN_LEAST = 0.5
MARGIN_SHARE = 0.1
"""The margin is this share of the TTL, but at least MARGIN_LEAST seconds."""

_RECYCLED = -1  # an id that no cluster chooses, so a former holder cannot reach the lease of the next lock
_RENEWALS = 3  # a lease is renewed this many times per TTL
_RETRY_SHARE = 20  # a failed renewal is repeated after 1/20 of the TTL
_CATCH_UP = 0.25  # seconds that another thread leaves to a stalled event loop, before it declares a loss
_ANSWER_MAX = 1.0
"""A working member answers a renewal within this many seconds.

A renewal waits for only half of the lease's remaining time, as long as that half is longer than this value. The other
half is left for a second attempt. If several members share one address, the second attempt may reach a member that does
not hang.
"""


class Context(NamedTuple):
    """The parts of a client that its leases, locks and watches use."""

    calls: Calls
    background: Background
    clock: Callable[[], float]
    rng: Random
    spares: SpareLeases
    deletions: Deletions
    admission: Admission
    key_checks: KeyChecks

    @classmethod
    def of(cls, calls: Calls, background: Background, clock: Callable[[], float], rng: Random) -> Self:
        spares = SpareLeases(background)
        deletions = Deletions(calls, background)
        admission = Admission(calls, background)
        return cls(calls, background, clock, rng, spares, deletions, admission, KeyChecks(calls, background))

    def __reduce__(self) -> NoReturn:
        raise TypeError("only a client or a blocking lock can be pickled; pass the client, or the token of a grant")


class Lease:
    """A lease that the client renews: `async with client.lease(10) as lease: ...`, or `start` and `revoke`.

    `lost` is set when the lease has ended or may have ended. A call of `revoke` does not set it. `why` has the reason.
    Code that blocks the event loop must check `held`, because `held` reads the clock. Any thread may read it.

    All processes that give the same `shared_id` renew one lease together, and none of them revokes it.
    """

    def __init__(self, context: Context, ttl: float, margin: float | None = None, *, shared_id: int = 0) -> None:
        if ttl <= 0:
            raise ValueError(f"the TTL must be more than 0 seconds, not {ttl:g}")
        if margin is not None and not 0 < margin < ttl:
            raise ValueError(f"the margin must be more than 0 s and less than the TTL of {ttl:g} s, not {margin:g}")
        self.ttl = ceil(ttl)
        self.id = 0
        self.lost = asyncio.Event()
        self.why = ""
        self.subject = ""
        """What ends with the lease, for the warning at its loss."""
        self.is_waiting = False
        """Whether the lease only keeps a place in a queue."""
        self._shared_id = shared_id
        self._process: Process | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ttl_asked = ttl
        self._margin_asked = margin
        self._context = context
        self._renewed_at = 0.0
        self._deadline = 0.0
        self._ended = False
        self._is_revoked = False
        self._watchers: list[Callable[[], None]] = []
        self._timer: Deadline | None = None
        self._renewing: Delayed | None = None

    @property
    def margin(self) -> float:
        """The lease is treated as lost this many seconds before its TTL ends."""
        if self._margin_asked is not None:
            return self._margin_asked
        return max(MARGIN_LEAST, self.ttl * MARGIN_SHARE)

    @property
    def inherited(self) -> bool:
        """Whether the lease belongs to a parent of this process. A child neither holds nor revokes it."""
        return self._process is not None and self._process != this_process()

    @property
    def held(self) -> bool:
        """Whether the lease is valid now: granted, and neither lost nor revoked."""
        if self._ended or not self._deadline or self.inherited:
            return False
        if self.is_overdue():
            self._let_loop_catch_up()
        if self.why or self.is_overdue():
            self.why = self.why or "it was not renewed in time"
            if running_loop() is self._loop:  # another thread leaves this to the timer
                self.lose(self.why)
            return False
        return True

    @property
    def remaining(self) -> float:
        """Seconds until the lease is treated as lost if it is not renewed. This is 0 if the lease is not valid now."""
        return max(0.0, self.until_deadline()) if self.held else 0.0

    async def start(self, *, timeout: float | None = None, reuse: bool = False) -> Self:
        """Request the lease and renew it from then on. `timeout` is in seconds; None means the timeout of the client.

        The cluster may grant a longer TTL. `ttl` then has the granted value. Raises NotReachedError, RefusedError, and
        LeaseLostError if the answer arrived too late. If the call is cancelled, the lease is revoked. With `reuse`, a
        spare lease is taken if there is one.
        """
        if self._context.background.closed:
            raise ClosedError
        if self._process is not None:
            raise RuntimeError("a lease can be used only once: create a new one for each `async with`")
        self._process = this_process()
        self._loop = asyncio.get_running_loop()
        spare = self._context.spares.take(self._ttl_asked) if reuse else None
        granting = None
        try:
            if spare is None:
                granting = self._context.background.cleanup(self._grant(timeout), "grant a lease")
                await asyncio.shield(granting)
            else:
                self.id = spare.id
                self.ttl = spare.ttl
                self._renewed_at = spare.renewed_at
            if self._until_renewal() <= 0:  # an old spare, or a slow answer
                await self._refresh(timeout)
            self._extend(self._renewed_at)
            if not self.held:
                raise self.loss()  # noqa: TRY301
        except BaseException:
            self.retire()
            self._context.background.cleanup(self._take_back(granting), "take back a lease")
            raise
        self._renew_later()
        return self

    async def end_wait(self) -> None:
        """Make up for a renewal that is stuck behind other waiters. Otherwise a holder could begin with no time."""
        self.is_waiting = False
        background = self._context.background
        if self._renewing is None or self._until_renewal() > 0 or not background.waiter_renewals.locked():
            return
        self._renewing.cancel()
        with suppress(CoordinationError):  # the new task tries again
            async with background.renewals:
                await self._renew_once()
        self._renew_later()

    def another(self) -> Lease:
        """Return a new lease with the same settings."""
        return Lease(self._context, self._ttl_asked, self._margin_asked, shared_id=self._shared_id)

    async def exists(self) -> bool:
        """Ask the cluster whether the lease still exists. Raises NotReachedError and RefusedError."""
        return await self._keep_alive(None) > 0

    async def prolong(self) -> None:
        """Give the keys of a retired lease one more TTL. Raises NotReachedError and RefusedError."""
        self._renewed_at = self._context.clock()
        if await self._keep_alive(None) > 0:
            self._deadline = self._renewed_at + self.ttl - self.margin

    async def revoke(self) -> None:
        """Revoke the lease, which deletes its keys.

        After a NotReachedError or an OutcomeUnknownError, the client goes on trying in the background.
        """
        if self.inherited:
            return
        attempt = self.abandon()
        await asyncio.wait([attempt])  # the attempt goes on if the caller is cancelled
        if attempt.cancelled():
            raise ClosedError
        if error := attempt.result():
            raise error

    def abandon(self) -> asyncio.Task[CoordinationError | None]:
        """Revoke the lease in the background, until that has worked. The task ends with the first attempt."""
        self.retire()
        return self._context.background.insist(Cleanup(self.send_revocation, self._title()))

    async def send_revocation(self, calls: Calls | None = None) -> None:
        """Make one attempt to revoke a retired lease. `calls` replaces those of a closed client.

        Raises the errors of a change.
        """
        if self.id not in (0, _RECYCLED) and not self._shared_id and not self._is_revoked:
            await self._revoke(self.id, calls)
            self._is_revoked = True

    def recycle(self) -> bool:
        """Leave a retired lease without keys to the next lock. Returns False if it must be revoked instead."""
        revocation = Cleanup(partial(self._revoke, self.id), "")
        spare = Spare(self.id, self._ttl_asked, self.ttl, self._renewed_at, revocation)
        is_kept = self._context.spares.keep(spare, self.until_deadline())
        if is_kept:
            self.id = _RECYCLED
        return is_kept

    def lose(self, why: str, *, warn: bool = True) -> None:
        """Treat the lease as lost. Only the first reason is kept."""
        if self._ended:
            return
        self.why = why
        self.retire()
        self.lost.set()
        for on_loss in [*self._watchers]:
            on_loss()
        if warn:
            log.warning("%s was lost: %s", self._title(), why)

    def lose_from_any_thread(self, why: str) -> None:
        """Like `lose` without a warning. The event loop of the lease may run in another thread, or may have ended."""
        self.why = self.why or why
        if self._loop is running_loop():
            self.lose(self.why, warn=False)
        elif self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(partial(self.lose, self.why, warn=False))

    def on_loss(self, callback: Callable[[], None]) -> None:
        """Call `callback` at least once when the lease is lost. Any thread may call this."""
        self._watchers.append(callback)
        if self.lost.is_set():
            callback()

    @asynccontextmanager
    async def while_held(self) -> AsyncIterator[None]:
        """Cancel the code inside the block when the lease is lost, and raise LeaseLostError."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(None) as scope:
                cancel = lambda: scope.reschedule(loop.time())  # noqa: E731
                self._watchers.append(cancel)
                try:
                    if not self.held:
                        raise self.loss()
                    yield
                finally:
                    self._watchers.remove(cancel)
        except TimeoutError:
            if scope.expired():
                raise self.loss() from None
            raise

    def loss(self) -> LeaseLostError:
        return LeaseLostError(f"the lease was lost: {self.why or 'it is not held'}")

    async def __aenter__(self) -> Self:
        return await self.start()

    async def __aexit__(self, *_: object) -> None:
        await self.give_up()

    async def give_up(self) -> None:
        """Revoke the lease. If the cluster does not answer, warn and go on trying in the background. Never raises."""
        if self.inherited:
            return
        revoking = self.abandon()
        if not self.lost.is_set():
            await asyncio.wait([revoking])

    def until_deadline(self) -> float:
        """Like `remaining`, but also for a lease that is no longer renewed."""
        return self._deadline - self._context.clock()

    def is_overdue(self) -> bool:
        """Whether the last renewal is so old that the lease may have expired."""
        return self._context.clock() >= self._deadline

    def is_expired(self) -> bool:
        """Whether the whole TTL has passed since the last renewal."""
        return self._context.clock() >= self._renewed_at + self.ttl

    def _title(self) -> str:
        return self.subject or f"the lease {self.id:x}"

    def _let_loop_catch_up(self) -> None:
        """The calling thread may have kept the GIL, so that the answer to a renewal is still unread."""
        if self._loop is None or self._loop is running_loop() or not self._loop.is_running():
            return
        until = time.monotonic() + _CATCH_UP
        while self.is_overdue() and not self.why and time.monotonic() < until:
            time.sleep(_CATCH_UP / 50)

    async def _grant(self, timeout: float | None) -> None:
        """The cluster chooses the id. With an id of ours, a late copy of the request would revive a revoked lease."""
        self._renewed_at = self._context.clock()
        self.id = self._shared_id
        request = LeaseGrantRequest(self.ttl, self._shared_id)
        try:
            answer = await self._context.calls.repeat("/v3/lease/grant", request, LeaseGrantResponse, timeout=timeout)
        except OutcomeUnknownError as error:  # if a lease was created, it never gets keys
            raise error.harmless() from None
        except RefusedError as error:
            if error.code is not Code.FAILED_PRECONDITION or not self._shared_id:
                raise
            await self._refresh(timeout)  # another process was granted the lease, so its remaining time is unknown
        else:
            self.id = self._shared_id or answer.ID
            self.ttl = answer.TTL or self.ttl

    async def _refresh(self, timeout: float | None) -> None:
        """Renew the lease before its first use."""
        self._renewed_at = self._context.clock()
        if await self._keep_alive(timeout) <= 0:
            raise LeaseLostError("the lease has ended before its use")

    def _extend(self, began: float) -> None:
        """Move the deadline of the lease. The cluster has renewed the lease at the time `began` or later."""
        self._renewed_at = began
        self._deadline = began + self.ttl - self.margin
        self._arm()

    def _arm(self) -> None:
        """Start the timer for the deadline, or lose the lease if the deadline has passed."""
        if self._timer is not None:
            self._timer.cancel()
        if self.held:
            self._timer = Deadline(self.until_deadline(), self._arm)

    def _until_renewal(self) -> float:
        """Seconds until the next renewal. They count from the last request, so a slow answer delays nothing."""
        interval = min(self.ttl / _RENEWALS, (self.ttl - self.margin) / 2)
        return self._renewed_at + interval - self._context.clock()

    def _until_renewal_is_late(self) -> float:
        return self._until_renewal() + self.ttl / _RETRY_SHARE

    def _renew_later(self) -> None:
        self._renewing = self._context.background.later(self._until_renewal(), self._renew, f"lease {self.id:x}")

    async def _renew(self) -> None:
        background = self._context.background
        wait = self._until_renewal()
        while self.held:
            if wait > 0:
                await asyncio.sleep(min(wait, self.remaining))
            try:
                async with background.waiter_renewals if self.is_waiting else background.renewals:
                    await self._renew_once()
                wait = self._until_renewal()
            except CoordinationError:
                # Pause after each failure, even if the refusal arrived at once.
                wait = self.ttl / _RETRY_SHARE * self._context.rng.uniform(0.5, 1)

    async def _renew_once(self) -> None:
        began = self._context.clock()
        left = self.remaining
        if not left:
            return
        ttl = await self._keep_alive(left / 2 if left > 2 * _ANSWER_MAX else left)
        if ttl <= 0:
            self.lose("the cluster does not know it any more")
            return
        self.ttl = ttl
        self._extend(began)

    async def _keep_alive(self, timeout: float | None) -> int:
        """Renew the lease and return its TTL; 0 means that the lease no longer exists."""
        request = LeaseRevokeRequest(self.id)
        item = await self._context.calls.read("/v3/lease/keepalive", request, StreamItem, timeout=timeout, hedged=True)
        if item.error is not None:
            raise NotReachedError(f"the lease was not renewed: {item.error.message}")
        return decoded(item.result, LeaseKeepAliveResponse).TTL

    async def _take_back(self, granting: asyncio.Task[None] | None) -> None:
        """Revoke a lease that was never used. Its id comes with the answer to `granting`."""
        if granting is not None:
            await asyncio.wait([granting])
        await self.send_revocation()

    async def _revoke(self, lease_id: int, calls: Calls | None = None) -> None:
        may_be_unreachable = self.lost.is_set() and calls is None  # a loss by `close` says nothing about the cluster
        timeout = LAST_TRY if may_be_unreachable else None
        calls = calls or self._context.calls
        request = LeaseRevokeRequest(lease_id)
        try:
            await calls.repeat("/v3/lease/revoke", request, LeaseRevokeResponse, timeout=timeout)
        except RefusedError as error:
            if error.code is not Code.NOT_FOUND:
                raise

    def retire(self) -> None:
        """Stop renewing the lease and treat it as not held. It ends after its TTL, unless it is revoked."""
        self._ended = True
        if self._loop is not running_loop():
            return  # the timer and the task belong to another loop, and end when they next run
        if self._timer is not None:
            self._timer.cancel()
        if self._renewing is not None:
            self._renewing.cancel()
