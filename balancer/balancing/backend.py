"""The live state of a backend, and the table of loads that all workers share."""

from collections.abc import Callable, MutableSequence, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from balancer.config.model.sticky import SessionPast
from balancer.config.session_labels import NO_PAST, identity_of
from balancer.health.outage import Outage

if TYPE_CHECKING:
    from random import Random

    from balancer.health.standing import Standing

# The number of tries to reserve capacity at a backend, if other workers compete for it at the same moment.
CLAIMS_MAX: Final = 2
# In each try, the worker checks up to this many times whether a competing worker has withdrawn its claim.
LOOKS_MAX: Final = 32


class Address(NamedTuple):
    """An IP address and port, or the `path` of a Unix socket. For a socket, `host` is "" and `port` is 0."""

    host: str
    port: int
    path: str = ""

    def __str__(self) -> str:
        if self.path:
            return f"unix:{self.path}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def _publish_nothing() -> None:
    """Do nothing, because no other process reads the row."""


class LoadTable:
    """Counts the requests and tunnels in flight. There is one row per worker and one column per backend slot.

    `own` is the row of this worker. Only this worker writes to `own`. It only reads the rows in `others`. In the
    daemon, the rows are int64 views of shared memory. In tests, they are lists.

    `claim` enforces a limit on the sum of a column without a lock. It first counts the request, and then reads the sum.
    If several workers do this at the same moment, the worker that counts last sees the claims of all other workers. To
    guarantee this, `publish` makes this worker's writes visible before the worker reads the other rows.

    `streams` counts those of the requests in flight that are tunnels or long responses. Only `adaptive` reads it,
    but all pools count, because a reload can change their strategy. Tables of other numbers have none.

    `abandoned` counts requests that are no longer in flight, but are still load for `least_connections`.
    """

    __slots__ = ("abandoned", "others", "own", "publish", "streams")

    def __init__(
        self,
        own: MutableSequence[int],
        others: Sequence[Sequence[int]] = (),
        publish: Callable[[], None] = _publish_nothing,
        streams: LoadTable | None = None,
        abandoned: LoadTable | None = None,
    ) -> None:
        self.own = own
        self.others = others
        self.publish = publish
        self.streams = streams
        self.abandoned = abandoned

    def total(self, slot: int) -> int:
        """Return the number of requests in flight from this machine at the backend in `slot`. O(workers)."""
        count = self.own[slot]
        for row in self.others:
            count += row[slot]
        return count

    def total_with_abandoned(self, slot: int) -> int:
        if self.abandoned is None:
            return self.total(slot)
        return self.total(slot) + self.abandoned.total(slot)

    def claim(self, slot: int, limit: int, rng: Random) -> bool:
        """Count one more request in flight at the backend in `slot`. If there would be more than `limit`, return False
        and count nothing. O(workers).

        If there is room for only one more request and several workers claim it at the same moment, one of them nearly
        always wins. In rare cases, `claim` returns False in all of them.
        """
        own = self.own
        for _ in range(CLAIMS_MAX):
            if self.total(slot) >= limit:
                return False
            own[slot] += 1
            self.publish()
            if self.total(slot) <= limit or self._outlasts(slot, limit, rng):
                return True
            own[slot] -= 1
        return False

    def _outlasts(self, slot: int, limit: int, rng: Random) -> bool:
        """Keep this worker's claim for a random time, and return whether another worker withdrew its claim meanwhile.
        Without a random time, two workers would withdraw at the same moment.
        """
        return any(self.total(slot) <= limit for _ in range(int(rng.random() * LOOKS_MAX)))


class BackendState:
    """One server of a pool. Its identity (pool, name, address) survives a reload.

    `slot` is its column in the LoadTable. `connections` and `counters` belong to the proxy.
    """

    __slots__ = (
        "address",
        "answered_target",
        "answering",
        "backoff_until",
        "backup",
        "check_timed_out",
        "connections",
        "counters",
        "doubtful",
        "eligible",
        "fails_checks",
        "first_unanswered",
        "heard",
        "host",
        "host_field",
        "keeps_sessions",
        "log_name",
        "max_connections",
        "name",
        "outage",
        "overflow",
        "pins_sessions",
        "pool",
        "portion",
        "reserve",
        "session_past",
        "share",
        "silent",
        "slot",
        "start_is_cut",
        "starting",
        "unanswered",
        "weight",
    )

    def __init__(
        self,
        *,
        pool: str,
        name: str,
        address: Address,
        slot: int,
        weight: int = 1,
        max_connections: int | None = None,
        host: str = "",
    ) -> None:
        self.pool = pool
        self.name = name
        self.address = address
        self.slot = slot
        self.weight = weight
        self.max_connections = max_connections
        # Copies from the last `Standing`, because compiled code reads its own attributes much faster.
        self.eligible = True
        self.reserve = False
        self.overflow = False
        self.doubtful = False
        self.fails_checks = False
        self.check_timed_out = False
        self.backup = False
        self.keeps_sessions = False
        self.pins_sessions = False

        self.outage = Outage()  # only requests with a session at this backend begin it
        # The backend has stopped answering this worker (see health.silence), so it gets only trials.
        self.silent = False
        self.backoff_until = 0.0  # from Retry-After; 0 means none
        self.answering = 0  # attempts of this worker whose response has begun
        self.heard = 0  # the response heads and resets that this worker has got from the backend
        self.unanswered = 0  # attempts of this worker that have begun since the last of these
        self.first_unanswered = 0  # the number that `Waiters` has given to the first of them
        self.answered_target = b""  # the target of this worker's last successful request at the backend
        self.share = 1.0  # the part of its weight that the supervisor grants
        self.starting = False  # in slow start
        self.start_is_cut = False  # an overload has ended its slow start in this worker
        self.portion = 1.0  # the part of its weight that is used now; `PoolState.rebuild` derives it from `share`
        self.host = host  # the host in the file, for the TLS server name
        self.host_field = b"localhost"  # the Host field for pools that send the backend's own name
        self.session_past = NO_PAST
        self.log_name = name.encode("utf-8")
        self.connections: Any = None
        self.counters: Any = None

    @property
    def identity(self) -> bytes:
        """The text by which hashes place the backend. It is the same in all balancers and after a restart."""
        address = self.address
        return identity_of(self.name, self.host, (address.host, address.port, address.path)).encode("utf-8")

    def set_session_past(self, past: SessionPast | None) -> None:
        self.session_past = past or NO_PAST

    def configure(self, *, weight: int, max_connections: int | None, host: str, host_field: bytes) -> None:
        self.weight = weight
        self.max_connections = max_connections
        self.host = host
        self.host_field = host_field

    def apply(self, standing: Standing) -> bool:
        """Apply a decision of the supervisor. Returns whether the pool must be rebuilt, which costs O(n log n)."""
        before = self._standing()
        if self.fails_checks and not standing.fails_checks:
            self.note_heard()
        self.eligible = standing.eligible
        self.reserve = standing.reserve
        self.overflow = standing.overflow
        self.doubtful = standing.doubtful
        self.fails_checks = standing.fails_checks
        self.check_timed_out = standing.check_timed_out
        self.backup = standing.backup
        self.keeps_sessions = standing.keeps_sessions
        self.pins_sessions = standing.pins_sessions
        self.weight = standing.weight
        self.share = standing.share
        self.starting = standing.starting
        self.start_is_cut = self.start_is_cut and standing.starting
        return before != self._standing()

    def _standing(self) -> tuple[object, ...]:
        return (
            self.eligible,
            self.weight,
            self.share,
            self.doubtful,
            self.reserve,
            self.overflow,
            self.starting,
            self.keeps_sessions,
        )

    def is_in_grace(self) -> bool:
        """Whether the backend is ejected or unhealthy, but still serves its sessions."""
        return self.keeps_sessions and self.doubtful

    def is_terminating(self) -> bool:
        """Whether the backend is about to end, and serves its sessions until then."""
        return self.keeps_sessions and self.reserve

    def placeholder(self) -> BackendState:
        """Return a backend that has the same identity, and gets no requests."""
        other = BackendState(pool=self.pool, name=self.name, address=self.address, slot=self.slot, host=self.host)
        other.eligible = False
        other.session_past = self.session_past
        return other

    def note_asked(self, number: int) -> None:
        if not self.unanswered:
            self.first_unanswered = number
        self.unanswered += 1

    def note_heard(self) -> None:
        self.heard += 1
        self.unanswered = 0

    def set_backoff(self, end: float) -> None:
        """0 ends the backoff. The pool must be rebuilt afterwards."""
        self.backoff_until = end

    def answers(self) -> int:
        """Return the number of attempts of this worker that have succeeded."""
        return int(self.counters.successes())

    def __repr__(self) -> str:
        return f"<BackendState {self.pool}/{self.name} {self.address} slot={self.slot} weight={self.weight}>"
