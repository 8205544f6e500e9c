"""The notes about one exchange: waits, attempts, and decisions about retries. The recorder turns these notes into a
record.

Invariant: an ordinary exchange has no journal. An exchange gets one when it is traced, when it waits, or when an
attempt fails. So the journal may miss the beginning of the first attempt.
"""

from operator import attrgetter
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from balancer.errors import Outcome
from balancer.protocols.http1.trace_context import new_parent
from balancer.telemetry.request_record import AttemptRecord, Trace, Wait

if TYPE_CHECKING:
    from random import Random

    from balancer.proxy.upstream.attempt import Attempt
    from balancer.proxy.upstream.request import BackendRequest

TEXT_MAX: Final = 256  # a path, host or detail is cut to this length, because clients and backends choose these texts


class Journal:
    """`started` is the beginning of the exchange. A traced exchange has a `trace`, and `rng` for the ids of spans."""

    __slots__ = (
        "_attempts",
        "_began",
        "_connect_s",
        "_decisions",
        "_path",
        "_rng",
        "_span_id",
        "_started",
        "_waiting",
        "_waiting_since",
        "concurrency_limit",
        "function_error",
        "left_pool",
        "login",
        "queued",
        "refusal",
        "trace",
        "waits",
    )

    def __init__(self, started: float, trace: Trace | None = None, rng: Random | None = None) -> None:
        self.trace = trace
        self.waits: list[Wait] = []
        self.left_pool = ""
        self.login = ""  # why `jwt` or `oidc` refused the request
        self.function_error = ""
        self.refusal = ""
        self.queued = 0.0  # seconds in the queues of pools
        self.concurrency_limit = 0  # the adaptive limit that has held the request back, or 0
        self._started = started
        self._rng = rng
        self._attempts: list[AttemptRecord] = []
        self._decisions: dict[int, str] = {}  # by the number of the attempt
        self._waiting = ""
        self._waiting_since = 0.0
        self._began = started  # the beginning of the current attempt
        self._connect_s = -1.0  # the value of `Attempt.connect_s` that is left over from an earlier attempt
        self._span_id = self._path = ""

    def for_copy(self) -> Journal:
        """Return a journal for a second attempt that runs at the same time. Both journals share their notes."""
        other = Journal(self._started, self.trace, self._rng)
        other.waits, other.left_pool, other.queued = self.waits, self.left_pool, self.queued
        other.concurrency_limit = self.concurrency_limit
        other._attempts, other._decisions = self._attempts, self._decisions
        return other

    def note_login(self, reason: str) -> None:
        self.login = reason

    def note_function_error(self, text: str) -> None:
        self.function_error = text

    def note_refusal(self, detail: str) -> None:
        self.refusal = detail[:TEXT_MAX]

    def begin_wait(self, kind: str, now: float) -> None:
        """Record the start of a wait. It lasts until `end_wait`, the next wait or the next attempt."""
        self.end_wait(now)
        self._waiting, self._waiting_since = kind, now

    def end_wait(self, now: float) -> None:
        if self._waiting:
            since = self._waiting_since
            self.waits.append(Wait(self._waiting, milliseconds(since - self._started), milliseconds(now - since)))
            self._waiting = ""

    def note_limit(self, limit: int) -> None:
        self.concurrency_limit = limit

    def left_queue(self, seconds: float) -> None:
        self.queued += seconds

    def begin_attempt(self, request: BackendRequest, now: float) -> None:
        """In a traced exchange, let `request` name the attempt's span as its parent."""
        self.end_wait(now)
        self._began = now
        trace, rng = self.trace, self._rng
        if trace is None or rng is None:
            return
        self._span_id = new_id(rng, 64)
        self._path = path_of(request.target)
        old, new = new_parent(trace.trace_id, self._span_id, keeps_state=bool(trace.parent_id), random=trace.random)
        request.replace_lines(old, new)

    def end_attempt(
        self, attempt: Attempt, outcome: Outcome, status: int, detail: str = "", *, until: float = 0.0
    ) -> None:
        """Record the attempt that has just ended, or a running one up to the time `until`. A second call for the same
        attempt does nothing.
        """
        backend = attempt.backend
        if backend is None or attempt.number <= len(self._attempts):
            return
        began = self._began if status == 101 else attempt.started  # the end of a tunnel changes `started`
        connect_s, self._connect_s = self._connect_s, attempt.connect_s
        address, url = str(backend.address), ""
        if self._span_id:
            scheme = "http" if backend.connections is None or backend.connections.tls is None else "https"
            url = f"{scheme}://{'localhost' if backend.address.path else address}{self._path}"
        record = AttemptRecord(
            pool=backend.pool,
            backend=backend.name,
            address=address,
            at_ms=milliseconds(began - self._started),
            duration_ms=milliseconds(until - attempt.started if until else attempt.latency),
            connect_ms=None if attempt.connect_s == connect_s else milliseconds(attempt.connect_s),
            first_byte_ms=milliseconds(attempt.first_byte_s) if status and attempt.first_byte_s >= 0.0 else None,
            status=status,
            reason=outcome.reason,
            detail=detail[:TEXT_MAX].encode("utf-8", "backslashreplace").decode() if detail else "",
            span_id=self._span_id,
            url=url,
        )
        self._attempts.append(record)

    def decide(self, number: int, decision: str) -> None:
        """Record the decision about a retry after attempt `number`, with its reason. Only the first decision counts.

        Attempts that run at the same time are numbered in the order in which they end.
        """
        self._decisions.setdefault(number, decision)

    def leave_pool(self, pool: str) -> None:
        self.left_pool = pool

    def attempts(self) -> tuple[AttemptRecord, ...]:
        """Return the attempts in the order in which they began."""
        if not self._decisions:
            return tuple(self._attempts)
        numbered = enumerate(self._attempts, start=1)
        records = [replace(each, decision=self._decisions.get(number, "")) for number, each in numbered]
        return tuple(sorted(records, key=attrgetter("at_ms")))


def milliseconds(seconds: float) -> float:
    """Return a time in milliseconds, with three decimals. `round` with decimals is slower."""
    return int(seconds * 1_000_000) / 1000


def new_id(rng: Random, bits: int) -> str:
    """Return the id of a trace or a span. An id must not be zero."""
    return (rng.getrandbits(bits) or 1).to_bytes(bits // 8, "big").hex()


def path_of(target: bytes) -> str:
    """Return a target without its query, and without parameters such as `;jsessionid=1`. Both can contain secrets."""
    return target[:TEXT_MAX].partition(b"?")[0].partition(b";")[0].decode("ascii", "backslashreplace")
