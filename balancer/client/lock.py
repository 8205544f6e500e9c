"""Locks for clients of a cluster: `async with client.lock("deploy", ttl=10) as grant: ...`."""

import asyncio

from balancer.client.acquire import Acquisition, Usage
from balancer.client.claim import Claim, Name
from balancer.client.contender import Contender, Terms
from balancer.client.grant import Grant
from balancer.client.kv import RANGE, TXN, put, transaction
from balancer.client.lease import Context, Lease
from balancer.client.shutdown import Caller
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import RangeResponse, TxnResponse

DELAY_PREFIX = b"balancer/lock-delay/"
"""Prefix for the keys of locks with a delay. The value of such a key is the fencing token of the lock's holder.

The holder deletes the key when it releases the lock. If the key still exists, the last holder did not release the lock.
"""


class Lock(Acquisition[Grant]):
    """A lock, a shared lock or a semaphore.

    If a holder ended without releasing the lock, the next holder waits `delay` seconds longer. This protects resources
    that cannot check fencing tokens, such as an IP address. All clients of the lock must use a delay. `timeout` limits
    only the wait for another holder, not this delay.
    """

    def __init__(
        self,
        context: Context,
        name: Name,
        lease: Lease,
        *,
        timeout: float | None = None,
        delay: float = 0.0,
        limit: float = 1,
        usage: Usage,
    ) -> None:
        if delay and limit > 1:
            raise ValueError("a delay needs a lock with one holder, so it does not work with a shared lock")
        super().__init__(context, name, lease, timeout=timeout, limit=limit, usage=usage)
        self._delay = delay

    def _new_contender(self, caller: Caller) -> Contender[Grant]:
        return _LockContender(self._terms, caller, self._delay)


class _LockContender(Contender[Grant]):
    def __init__(self, terms: Terms, caller: Caller, delay: float) -> None:
        super().__init__(terms, caller)
        self._delay = delay
        self._bound_keys = (DELAY_PREFIX + self.name,) if delay else ()

    def _granted(self, claim: Claim) -> Grant:
        return Grant(
            self._context, self._lease, claim.key, claim.token, reusable=claim.is_certain, bound_keys=self._bound_keys
        )

    async def _prepare(self, grant: Grant) -> None:
        """Wait for the delay if the last holder did not release the lock.

        In that case, the key with its token still exists.
        """
        calls = self._context.calls
        for key in self._bound_keys:
            async with grant.while_held():
                left = await calls.read(RANGE, RangeRequest(key), RangeResponse, hedged=True)
                if left.kvs:
                    self._stop_timeout()
                    await asyncio.sleep(self._delay)
                # The key has no other value while the guard is true, so a late copy does no harm.
                request = transaction([grant.guard], [put(key, b"%d" % grant.token)])
                answer = await calls.repeat(TXN, request, TxnResponse)
            if not answer.succeeded:
                self._lease.lose("its key is gone")
