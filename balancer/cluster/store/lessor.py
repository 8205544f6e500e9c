"""Expiry of leases. The leader decides when a lease expires, by its own monotonic clock. All times are in seconds.

The rules are those of etcd's lessor:

1. Only the leader decides that a lease has expired. It writes this decision to the log, as a command. The command is
   void if its entry has a later term than the decision (`Command.decided_term`).
2. A new leader gives each lease its whole TTL again, plus one election timeout, because the new leader does not know
   when the leases were last renewed. So a lease may live longer than its TTL, but never shorter.
3. An expired lease cannot be renewed, even if the log has not revoked it yet.
"""

import enum
import heapq
from collections.abc import Iterator
from math import inf
from typing import Protocol

import msgspec

from balancer.cluster.store.postponed_work import PostponedWork

DUE_MAX = 500
"""One call of `due` returns at most this many leases.

With two calls per second, this matches etcd's 1,000 revocations per second.
"""

SPREAD = 750
"""After an election, at most this many leases expire per second. A leader can revoke 1,000 (see DUE_MAX)."""

REVOKE_AGAIN = 3.0
"""If an expired lease still exists after this many seconds, `due` returns it again.

Its revocation may have been lost.
"""

STEP = 128
"""A step of `work` sets this many deadlines, in less than a millisecond."""

_GARBAGE_MIN = 64
"""The heap is rebuilt only if more than this many of its entries belong to leases that are gone."""


class Renewal(enum.Enum):
    RENEWED = enum.auto()
    UNKNOWN = enum.auto()  # the lease does not exist
    # The lease has expired, but the log has not revoked it yet; after that, the result is UNKNOWN.
    REVOKING = enum.auto()
    NOT_LEADER = enum.auto()  # the client must ask the leader


class Granted(Protocol):
    """The leases in the replicated state."""

    def numbers(self) -> list[int]: ...

    def ttl(self, lease: int, /) -> int | None: ...


class _Lease(msgspec.Struct, gc=False):
    """A lease with its deadline, `expires_at`.

    `check_at` is the time of the lease's entry in the heap. A renewal changes only `expires_at`. `revoking` is set when
    `due` returns the lease, and is never reset.
    """

    ttl: int
    expires_at: float
    check_at: float
    revoking: bool = False


def _lease(ttl: int, expires_at: float) -> _Lease:
    return _Lease(ttl, expires_at, expires_at)


class _Spread:
    """Spreads the deadlines of a new leader over time, so that the leases do not all expire at once. `leases` is the
    number of leases. The TTLs begin at `since`.
    """

    __slots__ = ("_ending", "_few", "_free", "_since")

    def __init__(self, since: float, leases: int) -> None:
        self._since = since
        self._few = leases <= SPREAD
        self._ending: dict[int, int] = {}  # number of leases that end in each second
        self._free: dict[int, int] = {}  # for each TTL, the first second that still has room for another deadline

    def deadline(self, ttl: int) -> float:
        """Return the deadline of the next lease, at least `since` + `ttl`."""
        if self._few:
            return self._since + ttl
        second = self._free.get(ttl, ttl)
        while (ending := self._ending.get(second, 0)) >= SPREAD:
            second += 1
        self._free[ttl] = second
        self._ending[second] = ending + 1
        return self._since + second + ending / SPREAD


class Lessor:
    """The deadlines of all leases. The deadlines exist only while this member leads.

    After an election, `work` sets the deadlines of all leases. If a deadline is needed before `work` reaches it, it is
    set on demand. A lease without a deadline does not expire.
    """

    def __init__(self) -> None:
        self.work = PostponedWork()
        self._leases: dict[int, _Lease] | None = None  # None if this member does not lead
        self._heap: list[tuple[float, int]] = []  # (check_at, id); some entries belong to leases that are gone
        self._granted: Granted | None = None
        self._spread = _Spread(0.0, 0)

    @property
    def leads(self) -> bool:
        return self._leases is not None

    @property
    def next_check(self) -> float:
        """The time before which `due` returns nothing."""
        return self._heap[0][0] if self._heap else inf

    def promote(self, leases: Granted, now: float, extend: float) -> None:
        """Begin to set the deadlines of all leases, because this member leads now.

        `leases` is a live view of the leases in the replicated state. Each lease gets its TTL plus `extend` seconds,
        which is one election timeout. For entries of earlier terms, `granted` and `revoked` are called as usual.
        """
        self.demote()
        self._leases = {}
        self._granted = leases
        numbers = leases.numbers()
        self._spread = _Spread(now + extend, len(numbers))
        self.work.add(self._set_deadlines(numbers))
        self.work.proceed()

    def demote(self) -> None:
        self.work.abandon()
        self._leases = None
        self._heap = []

    def _set_deadlines(self, leases: list[int]) -> Iterator[None]:
        for count, lease in enumerate(leases, 1):
            self._find(lease)
            if not count % STEP:
                yield

    def _find(self, lease: int) -> _Lease | None:
        """Return a lease. If `work` has not set its deadline yet, set it now."""
        if self._leases is None:
            return None
        entry = self._leases.get(lease)
        if entry is None and self.work and self._granted is not None:
            ttl = self._granted.ttl(lease)
            if ttl is not None:
                entry = self._leases[lease] = _lease(ttl, self._spread.deadline(ttl))
                heapq.heappush(self._heap, (entry.check_at, lease))
        return entry

    def granted(self, lease: int, ttl: int, now: float) -> None:
        if self._leases is not None:
            self._leases[lease] = _lease(ttl, now + ttl)
            heapq.heappush(self._heap, (now + ttl, lease))

    def revoked(self, lease: int) -> None:
        """Record that a lease was revoked in the state. O(1) amortised.

        The lease's entry stays in the heap until its `check_at`, which may be years away. So the heap is cleaned when
        more than half of its entries belong to revoked leases.
        """
        leases = self._leases
        if leases is None:
            return
        leases.pop(lease, None)
        garbage = len(self._heap) - len(leases)
        if garbage > _GARBAGE_MIN and garbage * 2 > len(self._heap):
            self._heap = [(entry.check_at, number) for number, entry in leases.items()]
            heapq.heapify(self._heap)

    def renew(self, lease: int, now: float) -> Renewal:
        """Give a lease its whole TTL again.

        Two conditions must be met before the call. A majority must have confirmed that this member leads. And this
        member must have applied all entries about this lease that were committed at the time of that confirmation.
        Otherwise, a newer leader may already have revoked the lease.
        """
        if self._leases is None:
            return Renewal.NOT_LEADER
        entry = self._find(lease)
        if entry is None:
            return Renewal.UNKNOWN
        if entry.revoking or entry.expires_at <= now:
            return Renewal.REVOKING
        entry.expires_at = max(entry.expires_at, now + entry.ttl)
        return Renewal.RENEWED

    def remaining(self, lease: int, now: float) -> int | None:
        """Return the whole seconds until the lease expires.

        Return None for an unknown lease, or if this member does not lead.
        """
        entry = self._find(lease)
        return None if entry is None else max(int(entry.expires_at - now), 0)

    def due(self, now: float, limit: int = DUE_MAX) -> list[int]:
        """Return up to `limit` leases that have expired. O(k log n) for k leases examined.

        The caller proposes to revoke each of them, with the current term as `decided_term`.
        """
        found: list[int] = []
        leases = self._leases
        while leases is not None and self._heap and self._heap[0][0] <= now and len(found) < limit:
            checked_at, lease = self._heap[0]
            entry = leases.get(lease)
            if entry is None or entry.check_at != checked_at:
                heapq.heappop(self._heap)
                continue
            if entry.expires_at > checked_at and not entry.revoking:
                entry.check_at = entry.expires_at
            else:
                entry.revoking = True
                entry.check_at = now + REVOKE_AGAIN
                found.append(lease)
            heapq.heapreplace(self._heap, (entry.check_at, lease))
        return found
