"""All that is known about one backend of a pool: the settings of operators, its health and its current state."""

from collections.abc import Callable
from enum import StrEnum
from math import inf

import msgspec

from balancer.config import model
from balancer.health.checks import Health, HealthTracker
from balancer.health.eligibility import Use
from balancer.health.standing import Standing

type Address = tuple[str, int, str]  # host, port and path, as in ResolvedBackend.address


class EventKind(StrEnum):
    """The kinds of events. Each value of `Verdict` is also a value here."""

    BECAME_HEALTHY = "became_healthy"
    BECAME_UNHEALTHY = "became_unhealthy"
    EJECTED = "ejected"
    OBSERVED = "observed"  # it would have been ejected, but `mode` is observe
    SPARED = "spared"  # not ejected, because `max_ejected` forbids it or no other backend can serve
    HALF_OPEN = "half_open"
    RETURNED = "returned"
    SLOWED = "slowed"
    SPED_UP = "sped_up"
    RETESTED = "retested"
    PANIC_BEGAN = "panic_began"
    PANIC_ENDED = "panic_ended"
    WENT_DOWN = "went_down"
    CAME_BACK = "came_back"


class HealthEvent(msgspec.Struct, frozen=True):
    """One event. `slot` None means the whole pool. `seconds` is the duration of an ejection."""

    kind: EventKind
    slot: int | None = None
    cause: str = ""
    evidence: str = ""
    seconds: float = 0.0


class State(StrEnum):
    """The state of a backend as operators see it."""

    UP = "up"
    CHECKING = "checking"
    UNHEALTHY = "unhealthy"
    EJECTED = "ejected"
    HALF_OPEN = "half_open"
    DRAINING = "draining"
    DRAINED = "drained"  # it was draining, and no requests are in flight any more
    DISABLED = "disabled"  # weight 0


class BackendFacts(msgspec.Struct, frozen=True):
    """What operators see about one address of a backend. `since` is the time when `state` began, on the same clock as
    the `now` arguments.

    If the backend fails but is not ejected, `kept` has the reason for this, and the time when that reason expires.
    """

    slot: int
    address: Address
    state: State
    eligible: bool
    weight: int
    file_weight: int
    share: float
    since: float
    evidence: str  # the reason for the last event, or ""
    kept: tuple[float, str] = (0.0, "")
    keeps_sessions: bool = False


class History(msgspec.Struct, frozen=True):
    """What the next process must know about one address of a backend. Times are on the clock of the `now` arguments."""

    name: str
    address: Address
    healthy: bool | None = None  # whether its health checks pass; None if it has no checks or no result yet
    evidence: str = ""
    since: float = 0.0
    ejected_until: float | None = None
    ejections: int = 0  # the number of earlier ejections that still count; each makes the next ejection longer
    in_grace: bool = False  # it is not up, but still has its sticky sessions


class Wanted:
    """The settings for one backend, from the file and from operators, and the slots of its addresses. One backend may
    have several addresses.
    """

    __slots__ = ("drained", "drained_addresses", "entry", "keeps_sessions", "sessions_ended", "slots", "weight")

    def __init__(self, entry: model.Backend) -> None:
        self.entry = entry
        self.weight = entry.weight
        self.drained = False
        self.drained_addresses: frozenset[Address] = frozenset()  # also those that its host name lacks now
        self.keeps_sessions = False  # during a drain, existing sessions may continue until they end
        self.sessions_ended = False  # whether all sessions from before the drain have ended
        self.slots: list[int] = []

    @property
    def has_sessions(self) -> bool:
        """Whether sessions that began before the drain may still use this backend."""
        return self.keeps_sessions and not self.sessions_ended

    @property
    def in_use(self) -> int:
        return 0 if self.drained else self.weight


class KnownBackend:
    """All that is known about one address of a backend. `added` is True if the backend was added while the process was
    running, and has not been in use yet.
    """

    __slots__ = (
        "added",
        "address",
        "answered_at",
        "busy",
        "evidence",
        "kept",
        "may_have_sessions",
        "name",
        "proven",
        "question",
        "since",
        "slot",
        "standing",
        "state",
        "tracker",
        "unanswered",
        "up",
        "use",
        "wanted",
        "was_idle",
    )

    def __init__(self, backend: model.ResolvedBackend, wanted: Wanted, now: float, *, added: bool) -> None:
        self.name = backend.name
        self.address = backend.address
        self.slot = backend.slot
        self.wanted = wanted
        self.added = added
        self.may_have_sessions = not added  # a standby that returns after a rollback must not get its users back
        self.tracker: HealthTracker | None = None
        self.question: tuple[object, ...] = ()  # the request and the port of the backend's health checks
        self.unanswered = False  # its last health check got neither an answer nor a refusal
        self.busy = False  # it answers requests nevertheless
        self.answered_at = -inf  # the last report of a successful request, or a later time when it owed none
        self.was_idle = False  # it had no request when its last check timed out
        self.proven = False  # whether it was ever healthy, or its pool ever had no health checks
        self.up = False  # it is not ejected, and its health checks pass if it has any
        self.use = Use.BARRED
        self.state = State.DISABLED
        self.since = now
        self.evidence = ""
        self.kept = (0.0, "")
        self.standing: Standing | None = None  # the last decision on whether workers may pick it

    @property
    def backup(self) -> bool:
        return self.wanted.entry.backup

    @property
    def drained(self) -> bool:
        return self.wanted.drained or self.address in self.wanted.drained_addresses

    @property
    def health(self) -> Health | None:
        return None if self.tracker is None else self.tracker.state

    @property
    def check_timed_out(self) -> bool:
        return self.unanswered and self.tracker is not None and not self.tracker.last_passed

    def enter(self, *, ejected: bool, half_open: bool, now: float) -> None:
        """Determine the state that operators see. `since` changes only with the state."""
        if self.drained:
            state = State.DRAINING
        elif self.wanted.weight <= 0:
            state = State.DISABLED
        elif self.health is Health.UNHEALTHY:
            state = State.UNHEALTHY
        elif ejected:
            state = State.HALF_OPEN if half_open else State.EJECTED
        else:
            state = State.CHECKING if self.health is Health.CHECKING else State.UP
        if state is not self.state:
            self.state = state
            self.since = now

    def facts(self, in_flight: Callable[[int], int] | None) -> BackendFacts:
        """Return the data for operators. `in_flight(slot)` returns the number of requests in flight. A draining backend
        is shown as drained when this number is 0, unless it keeps sessions.
        """
        keeps = self.wanted.has_sessions
        drained = self.state is State.DRAINING and not keeps and in_flight is not None and in_flight(self.slot) == 0
        return BackendFacts(
            slot=self.slot,
            address=self.address,
            state=State.DRAINED if drained else self.state,
            eligible=self.standing is not None and self.standing.eligible,
            weight=self.wanted.weight,
            file_weight=self.wanted.entry.weight,
            share=1.0 if self.standing is None else self.standing.share,
            since=self.since,
            evidence=self.evidence,
            kept=self.kept,
            keeps_sessions=keeps,
        )
