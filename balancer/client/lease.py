"""Leases: a key that is bound to a lease exists only as long as its owner renews the lease.

Invariant: the owner treats a lease as lost before the cluster can end it. The owner measures the TTL on its own
monotonic clock, and starts to measure before it sends the request. It treats the lease as lost `margin` seconds before
the TTL ends. So the clocks of the owner and of the cluster need not show the same time. The owner's clock may run
slower than the cluster's clock, by at most margin / TTL (10 % by default).

A process may be suspended after it has checked the lease and before it acts. A clock cannot protect against such a
pause. Use the fencing tokens of `balancer.client.claim` for that.

A lease that was treated as lost stays lost, even if the cluster renews it later.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from math import ceil
from random import Random
from typing import NamedTuple, Self

from balancer.client.background import LAST_TRY, Background
from balancer.client.calls import Calls
from balancer.client.errors import ClosedError, LeaseLostError, OutcomeUnknownError, RefusedError
from balancer.client.json import StreamItem, decoded
from balancer.client.loop_local import Process, running_loop, this_process
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import LeaseGrantRequest, LeaseRevokeRequest
from balancer.cluster.store.responses import LeaseGrantResponse, LeaseKeepAliveResponse, LeaseRevokeResponse

log = logging.getLogger("balancer.client")

MARGIN_LEAST = 0.5
MARGIN_SHARE = 0.1
"""The margin is this share of the TTL, but at least MARGIN_LEAST seconds."""

_RENEWALS = 3  # a lease is renewed this many times per TTL
_RETRY_SHARE = 20  # a failed renewal is repeated after 1/20 of the TTL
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
        self._shared_id = shared_id
        self._process: Process | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ttl_asked = ttl
        self._margin_asked = margin
        self._context = context
        self._deadline = 0.0
        self._ended = False
        self._watchers: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._renewing: asyncio.Task[None] | None = None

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
        if self.why or self._context.clock() >= self._deadline:
            self.why = self.why or "it was not renewed in time"
            if running_loop() is self._loop:  # another thread leaves this to the timer
                self.lose(self.why)
            return False
        return True

    @property
    def remaining(self) -> float:
        """Seconds until the lease is treated as lost if it is not renewed. This is 0 if the lease is not valid now."""
        return max(0.0, self._deadline - self._context.clock()) if self.held else 0.0

    async def start(self, *, timeout: float | None = None) -> Self:
        """Request the lease and renew it from then on. `timeout` is in seconds; None means the timeout of the client.

        The cluster may grant a longer TTL. `ttl` then has the granted value. Raises NotReachedError, RefusedError, and
        LeaseLostError if the answer arrived too late. If the call is cancelled, the lease is revoked.
        """
        if self._context.background.closed:
            raise ClosedError
        if self.id:
            raise RuntimeError(
                "a lease, lock or campaign can be used only once: create a new one for each `async with`"
            )
        self._process = this_process()
        self._loop = asyncio.get_running_loop()
        self.id = self._shared_id or self._context.rng.getrandbits(62) + 1
        granting = self._context.background.cleanup(self._grant(timeout), f"grant {self.id:x}")
        try:
            await asyncio.shield(granting)
            if not self.held:
                raise self.loss()  # noqa: TRY301
        except BaseException as error:
            self.retire()
            # After a clear refusal there is no lease to revoke.
            if not (isinstance(error, RefusedError) and not error.doubtful):
                self._context.background.cleanup(self._take_back(granting), f"revoke {self.id:x}")
            raise
        self._renewing = self._context.background.task(self._renew(), f"lease {self.id:x}")
        return self

    def another(self) -> "Lease":
        """Return a new lease with the same settings."""
        return Lease(self._context, self._ttl_asked, self._margin_asked, shared_id=self._shared_id)

    async def exists(self) -> bool:
        """Ask the cluster whether the lease still exists. Raises NotReachedError and RefusedError."""
        return await self._keep_alive() > 0

    async def revoke(self) -> None:
        """Revoke the lease, which deletes its keys.

        After a NotReachedError or an OutcomeUnknownError, the lease ends when its TTL has passed.
        """
        if self.inherited:
            return
        self.retire()
        revoke = partial(self._revoke, quiet=False)
        await asyncio.shield(self._context.background.revocation(revoke, f"revoke {self.id:x}"))

    def abandon(self) -> "asyncio.Task[None]":
        """Revoke the lease in a background task, which raises no errors of the cluster."""
        self.retire()
        timeout = LAST_TRY if self.lost.is_set() else None  # after a loss, the cluster may be unreachable
        return self._context.background.revocation(partial(self._revoke, timeout=timeout), f"revoke {self.id:x}")

    def lose(self, why: str) -> None:
        """Treat the lease as lost. Only the first reason is kept."""
        if self._ended:
            return
        self.why = why
        self.retire()
        self.lost.set()
        for on_loss in [*self._watchers]:
            on_loss()
        log.warning("%s was lost: %s", self.subject or f"the lease {self.id:x}", why)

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
        """Revoke the lease if possible. If the cluster does not answer, the lease ends with its TTL. Never raises."""
        if self.inherited:
            return
        revoking = self.abandon()
        if not self.lost.is_set():
            await asyncio.wait([revoking])

    async def _grant(self, timeout: float | None) -> None:
        began = self._context.clock()
        request = LeaseGrantRequest(self.ttl, self.id)
        try:
            answer = await self._context.calls.repeat("/v3/lease/grant", request, LeaseGrantResponse, timeout=timeout)
            self.ttl = answer.TTL or self.ttl
        except OutcomeUnknownError as error:  # if the lease was created, it has no keys yet
            raise error.harmless() from None
        except RefusedError as error:
            exists = error.code is Code.FAILED_PRECONDITION
            if exists and self._shared_id:
                await self._join()
            # A lease with our random id must come from an earlier attempt of this call. Its TTL began after `began`.
            elif not exists or not error.doubtful:
                raise
        self._extend(began)

    async def _join(self) -> None:
        """Renew a lease that another process was granted, because its remaining time is unknown."""
        if not await self.exists():
            raise LeaseLostError("the shared lease has just ended")

    def _extend(self, began: float) -> None:
        """Move the deadline of the lease. The cluster has renewed the lease at the time `began` or later."""
        self._deadline = max(self._deadline, began + self.ttl - self.margin)
        if self._timer is None:
            self._arm()  # does nothing if the lease was given up in the meantime

    def _arm(self) -> None:
        """Start the timer for the deadline. If the deadline has moved when the timer fires, start the timer again.

        This is cheaper than a new timer for each renewal.
        """
        if self._ended:
            return
        left = self._deadline - self._context.clock()
        if left <= 0:
            self.lose("it was not renewed in time")
            return
        self._timer = asyncio.get_running_loop().call_later(left, self._arm)

    async def _renew(self) -> None:
        wait = self.ttl / _RENEWALS
        while self.held:
            await asyncio.sleep(min(wait, self.remaining))
            if not self.held:
                return
            began = self._context.clock()
            try:
                ttl = await self._keep_alive()
            except CoordinationError:
                # Pause after each failure, even if the refusal arrived at once.
                wait = self.ttl / _RETRY_SHARE * self._context.rng.uniform(0.5, 1)
                continue
            if ttl <= 0:
                self.lose("the cluster does not know it any more")
                return
            if self.held:  # an answer after the deadline does not make the lease valid again
                self.ttl = ttl
                self._extend(began)
            wait = self.ttl / _RENEWALS

    async def _keep_alive(self) -> int:
        """Renew the lease and return its TTL; 0 means that the lease no longer exists."""
        calls = self._context.calls
        left = self.remaining if self._deadline else calls.endpoints.timeout
        patience = left / 2 if left > 2 * _ANSWER_MAX else left
        item = await calls.read("/v3/lease/keepalive", LeaseRevokeRequest(self.id), StreamItem, timeout=patience)
        if item.error is not None:
            raise RefusedError(Code.UNAVAILABLE, item.error.message)
        return decoded(item.result, LeaseKeepAliveResponse).TTL

    async def _take_back(self, granting: "asyncio.Task[None]") -> None:
        """Revoke a lease that the cluster is still granting.

        Wait for the answer first, so that the revocation cannot overtake the grant.
        """
        await asyncio.wait([granting])
        await self._revoke()

    async def _revoke(self, *, quiet: bool = True, timeout: float | None = None) -> None:
        if self._shared_id:
            return
        try:
            request = LeaseRevokeRequest(self.id)
            await self._context.calls.repeat("/v3/lease/revoke", request, LeaseRevokeResponse, timeout=timeout)
        except CoordinationError as error:
            is_gone = isinstance(error, RefusedError) and error.code is Code.NOT_FOUND
            if not is_gone and not quiet:
                raise

    def retire(self) -> None:
        """Stop renewing the lease and treat it as not held. It ends after its TTL, unless it is revoked."""
        self._ended = True
        if self._loop is not running_loop():
            return  # the timer and the task belong to another loop, and end when they next run
        if self._timer is not None:
            self._timer.cancel()
        if self._renewing is not None and self._renewing is not asyncio.current_task():
            self._renewing.cancel()
