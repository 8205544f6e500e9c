"""Clients that acquire locks of a real cluster, write while they hold them, and release them in different ways.

Two kinds of clients compete for the same locks. A `Locker` uses `lock` of our client. An `ApiLocker` uses only the API,
like programs for etcd's lock service. It is sometimes careless: it does not look at the clock, and writes although it
lost the lock long ago. Then only the comparison of the token protects the data.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from random import Random
from time import monotonic
from typing import Any

from balancer.client import Coordination
from balancer.client.errors import LockLostError
from balancer.client.grant import Grant
from balancer.client.http import Server
from balancer.client.json import decoded, encoded, fields
from balancer.client.kv import created_at, put, transaction
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.requests import LeaseGrantRequest, LeaseRevokeRequest, LockRequest, RangeRequest
from balancer.cluster.store.responses import LeaseGrantResponse, LockResponse, RangeResponse, TxnResponse
from balancer.transport.api.http_client import ExchangeError
from tests.integration.coordination.real_clients import History
from tests.simulation.cluster.laws import BrokenLawError
from tests.simulation.cluster.lock_laws import LockLaws, guarded_key
from tests.simulation.cluster.raft_laws import RaftLaws

LOCKS = (b"red", b"blue")
TTLS = (2, 2, 3)
_TIMEOUT = 6.0  # seconds to wait for a lock: longer than a lease lives without renewals


class LockBook:
    """Records which client holds which lock. Raises BrokenLawError if two clients hold the same lock.

    All clients here use the same clock. The book asks a `Grant` itself how long it lasts, because only our client knows
    when it renewed the lease.
    """

    def __init__(self) -> None:
        self._laws = RaftLaws(monotonic, Counter())  # only for the ends of leases, which depend on no engine
        self._locks = LockLaws(self._laws)
        self._grants: dict[int, tuple[bytes, Grant]] = {}

    def renewed(self, lease: int, ttl: int, called: float) -> None:
        """Record that a lease was granted or renewed. The request was sent at the time `called`."""
        self._locks.renewed(lease, ttl, called)

    def held(self, name: bytes, lease: int, token: int) -> None:
        """Record that a client was told that it holds the lock."""
        self._look()
        self._locks.held(name, lease, token)

    def granted(self, name: bytes, grant: Grant) -> None:
        """Record that our client holds the lock."""
        if not grant.held:
            return
        for other_name, other in self._grants.values():
            if other_name == name and other.held:
                raise BrokenLawError(f"lock {name!r} is held with the tokens {other.token} and {grant.token}")
        self._renewed(grant)
        self.held(name, grant.lease.id, grant.token)
        self._grants[grant.lease.id] = name, grant

    def released(self, name: bytes, lease: int) -> None:
        """Record that a client begins to release the lock."""
        self._grants.pop(lease, None)
        self._locks.released(name, lease)

    def refused(self, grant: Grant) -> None:
        """Check that a client whose guarded write was refused already knows that it has lost the lock."""
        if grant.held:
            raise BrokenLawError(f"{grant.key!r} with token {grant.token} is held, and the cluster knows nothing of it")

    def _look(self) -> None:
        for name, grant in [*self._grants.values()]:
            if grant.held:
                self._renewed(grant)
            else:
                self.released(name, grant.lease.id)

    def _renewed(self, grant: Grant) -> None:
        """Record the end of a lease in the cluster, which is `margin` seconds after the client treats it as lost."""
        ends = monotonic() + grant.remaining + grant.lease.margin
        ends_of = self._laws.lease_ends
        ends_of[grant.lease.id] = max(ends_of.get(grant.lease.id, 0.0), ends)


class Locker:
    """Uses `lock` of our client."""

    def __init__(self, client: Coordination, history: History, book: LockBook, rng: Random) -> None:
        self._client = client
        self._history = history
        self._book = book
        self._rng = rng

    async def run(self, pace: float) -> None:
        """Acquire and release locks until the history stops."""
        while not self._history.stopping:
            await asyncio.sleep(self._rng.expovariate(1 / pace))
            try:
                await self._once(self._rng.choice((*LOCKS, LOCKS[0])), pace)
            except LockLostError:
                self._history.counts["locks lost"] += 1
            except CoordinationError as error:
                self._history.counts[f"no lock: {type(error).__name__}"] += 1

    async def _once(self, name: bytes, pace: float) -> None:
        async with self._client.lock(name, ttl=self._rng.choice(TTLS), timeout=_TIMEOUT, interrupt=False) as grant:
            self._book.granted(name, grant)
            self._history.counts["locks"] += 1
            try:
                for _ in range(self._rng.randrange(5)):
                    await asyncio.sleep(self._rng.expovariate(1 / pace))
                    if not grant.held:
                        return
                    await self._write(name, grant)
            finally:
                self._book.released(name, grant.lease.id)

    async def _write(self, name: bytes, grant: Grant) -> None:
        written = put(guarded_key(name), b"%d" % grant.token)
        answer = await self._client.txn([grant.guard], then=[written])
        if answer.succeeded:
            self._history.counts["writes under a lock"] += 1
        else:
            self._book.refused(grant)
            self._history.counts["writes under a lock refused"] += 1


class ApiLocker:
    """Uses only the API, and a random member for each request."""

    def __init__(self, urls: Sequence[str], history: History, book: LockBook, rng: Random) -> None:
        self._servers = [Server(url) for url in urls]
        self._history = history
        self._book = book
        self._rng = rng
        self._until = 0.0  # the present lease does not end before this time

    async def run(self, pace: float) -> None:
        """Acquire and release locks until the history stops."""
        try:
            while not self._history.stopping:
                await asyncio.sleep(self._rng.expovariate(1 / pace))
                await self._once(self._rng.choice(LOCKS), pace)
        finally:
            for server in self._servers:
                server.close()

    async def _once(self, name: bytes, pace: float) -> None:
        lease, ttl = self._rng.getrandbits(40) + 1, self._rng.choice(TTLS)
        called = monotonic()
        answer = await self._ask("lease/grant", fields(LeaseGrantRequest(ttl, lease)))
        if answer is None:
            return
        self._until = called + decoded(answer, LeaseGrantResponse).TTL
        self._book.renewed(lease, decoded(answer, LeaseGrantResponse).TTL, called)
        server = self._rng.choice(self._servers)
        answer = await self._ask("lock/lock", fields(LockRequest(name, lease)), server, timeout=_TIMEOUT)
        if answer is not None:
            key = decoded(answer, LockResponse).key
            await self._hold(name, lease, key, pace)
        if self._rng.random() < 0.8:
            await self._ask("lease/revoke", fields(LeaseRevokeRequest(lease)))

    async def _hold(self, name: bytes, lease: int, key: bytes, pace: float) -> None:
        """Write a few times under the lock, which may be lost already: nobody renewed its lease during the wait."""
        answer = await self._ask("kv/range", fields(RangeRequest(key)))
        found = decoded(answer, RangeResponse).kvs if answer is not None else ()
        if not found:
            return
        token = found[0].create_revision
        self._book.held(name, lease, token)
        self._history.counts["locks by the API"] += 1
        careless = self._rng.random() < 0.4
        for _ in range(self._rng.randrange(4)):
            await asyncio.sleep(self._rng.choice((pace, pace, 1.5)) if careless else pace)
            if not careless and monotonic() > self._until:
                break
            done = await self._write(name, key, token)
            if done is False:
                kind = "careless writes refused" if careless else "writes under a lock refused"
                self._history.counts[kind] += 1
        self._book.released(name, lease)

    async def _write(self, name: bytes, key: bytes, token: int) -> bool | None:
        """Write if the token is still valid. Returns whether it was, or None without an answer."""
        called = monotonic()
        written = put(guarded_key(name), b"%d" % token)
        answer = await self._ask("kv/txn", fields(transaction([created_at(key, token)], [written])))
        if answer is None:
            return None
        succeeded = decoded(answer, TxnResponse).succeeded
        if not succeeded and monotonic() < self._until:
            raise BrokenLawError(
                f"{key!r} with token {token} is gone {self._until - called:.3f} s before its lease ends"
            )
        self._history.counts["writes under a lock"] += succeeded
        return succeeded

    async def _ask(
        self, path: str, body: dict[str, Any], server: Server | None = None, timeout: float = 1.0
    ) -> bytes | None:
        """Send a request and return the answer, or None if there was no answer or an error."""
        server = server or self._rng.choice(self._servers)
        try:
            answer = await server.exchange(f"/v3/{path}", encoded(body), timeout=timeout)
        except ExchangeError:
            return None
        return answer.body if answer.status == 200 else None
