"""Records refused, failed, retried, slow and traced requests, and keeps the records until they go to the supervisor.

Invariant: a worker makes a limited number of records per second, so a flood of failures hardly slows it. Each kind of
request has its own limit, so a flood of 404 does not hide a 502.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from balancer.clock import wall
from balancer.errors import CLIENT_GONE_IN_RESPONSE, COMPLETED, DEADLINE_IN_RESPONSE, Outcome, Phase, Source
from balancer.protocols import grpc
from balancer.protocols.http1.message import PLAIN, RequestHead
from balancer.proxy.upstream.journal import TEXT_MAX, milliseconds, path_of
from balancer.telemetry.failures import REFUSALS
from balancer.telemetry.logged_request import PROTOCOLS
from balancer.telemetry.request_record import FAILED, REPEATED, SLOW, WAS_SLOW, Recorded, RequestRecord

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

# The limit for `balancer why` records per second and kind of request. The supervisor keeps 10,000 records, so a higher
# rate would only push out older records sooner.
EACH_KIND_MAX: Final = 50
# After this many records in one second, only kinds with fewer than RARE records are still recorded.
CROWDED: Final = 200
RARE: Final = 3
KEPT_MAX: Final = 500
EACH_REFUSAL_MAX: Final = 20  # per second and reason; these have their own limit, so scanners hide no failure
TRACED_MAX: Final = 1000  # trace records per second and worker; the supervisor exports the records of all workers


class Recorder:
    """The records of one worker. Requests are of the same kind if they have the same route, status, ending, and reason
    for being kept.
    """

    __slots__ = ("_by_kind", "_kept", "_next_id", "_records", "_refusals", "_skipped", "_traced", "_untraced")

    def __init__(self, next_id: Callable[[], bytes]) -> None:
        self._next_id = next_id
        self._refusals: dict[str, int] = {}  # the number of records in this second, by reason
        self._records: list[RequestRecord] = []
        self._by_kind: dict[tuple[str, int, str, str], int] = {}  # the number of records in this second
        self._kept = self._traced = 0  # counted for this second
        self._skipped = self._untraced = 0  # counted since the last `take`

    def add(self, exchange: Exchange, seconds: float) -> None:
        """Record an exchange that took `seconds`, if it is worth recording and the limits allow another record."""
        kept_as = _reason_to_keep(exchange, seconds)
        if kept_as and not self._may_keep(exchange, kept_as):
            self._skipped += 1
            kept_as = ""
        journal = exchange.journal
        traced = journal is not None and journal.trace is not None
        if traced and self._traced >= TRACED_MAX:
            self._untraced += 1
            traced = False
        if traced:
            self._traced += 1
        if kept_as or traced:
            self._records.append(_record(exchange, seconds, kept_as, traced))

    def add_refusal(
        self,
        listener: str,
        client: str,
        outcome: Outcome,
        detail: str,
        request: tuple[bytes, bytes] | None = None,
        *,
        request_id: bytes = b"",
    ) -> None:
        """Record a refusal without an exchange. `request` is the method and the target, if they are readable."""
        if outcome.reason not in REFUSALS:
            return
        if not self._may_keep_refusal(outcome):
            self._skipped += 1
            return
        method, target = (b"", b"") if request is None else request
        record = RequestRecord(
            id=(request_id or self._next_id()).decode("ascii"),
            time=datetime.fromtimestamp(wall(), UTC),
            client=client or "unix",
            protocol="",
            method=method[:TEXT_MAX].decode("ascii"),
            scheme="",
            host="",
            path=path_of(target) if target.startswith(b"/") else "",  # a complete URL can have a password
            listener=listener,
            route="",
            pool="",
            status=outcome.status,
            reason=outcome.reason,
            duration_ms=0.0,
            kept_as=FAILED,
            refusal=detail[:TEXT_MAX],
        )
        self._records.append(record)

    def _may_keep_refusal(self, outcome: Outcome) -> bool:
        count = self._refusals.get(outcome.reason, 0) + 1
        self._refusals[outcome.reason] = count
        return count <= EACH_REFUSAL_MAX

    def _may_keep(self, exchange: Exchange, kept_as: str) -> bool:
        if exchange.outcome.reason in REFUSALS:
            return self._may_keep_refusal(exchange.outcome)
        route = exchange.route
        kind = "" if route is None else route.name, exchange.status, exchange.outcome.reason, kept_as
        count = self._by_kind.get(kind, 0)
        if count >= (EACH_KIND_MAX if self._kept < CROWDED else RARE) or self._kept >= KEPT_MAX:
            return False
        self._by_kind[kind] = count + 1
        self._kept += 1
        return True

    def each_second(self) -> None:
        """Reset the limits for the next second. The caller must also call `take` each second."""
        self._by_kind.clear()
        self._refusals.clear()
        self._kept = self._traced = 0

    def take(self) -> Recorded | None:
        """Return what is new since the last call, or None."""
        if not self._records and not self._skipped and not self._untraced:
            return None
        recorded = Recorded(tuple(self._records), self._skipped, self._untraced)
        self._records.clear()
        self._skipped = self._untraced = 0
        return recorded


def _reason_to_keep(exchange: Exchange, seconds: float) -> str:
    """Return the reason to keep this exchange for `balancer why`, or "".

    A stream is not kept just because it lasted long, or because its client ended it. That is normal for streams, and so
    is the timeout of a tunnel.
    """
    outcome, journal = exchange.outcome, exchange.journal
    if exchange.status >= 400:
        return FAILED
    is_stream = exchange.head_s >= 0.0
    is_normal = outcome is COMPLETED or (is_stream and outcome in (CLIENT_GONE_IN_RESPONSE, DEADLINE_IN_RESPONSE))
    if not is_normal and (outcome.phase is not Phase.TUNNEL or outcome.source is Source.UPSTREAM):
        return FAILED
    if exchange.attempt.number > 1 or (journal is not None and journal.left_pool):
        return REPEATED
    return WAS_SLOW if (exchange.head_s if is_stream else seconds) >= SLOW else ""


def _removed_upgrade(head: RequestHead) -> str:
    if head.rare is PLAIN or head.rare.upgrade is not None:
        return ""
    return b", ".join(head.field(b"upgrade"))[:TEXT_MAX].decode("ascii", "backslashreplace")


def _record(exchange: Exchange, seconds: float, kept_as: str, traced: bool) -> RequestRecord:
    head, route, destination = exchange.head, exchange.route, exchange.destination
    journal = exchange.open_journal()
    journal.end_wait(exchange.started + seconds)
    journal.end_attempt(exchange.attempt, exchange.outcome, exchange.status)
    view = exchange.downstream.view(head)
    is_http = head.minor >= 0
    return RequestRecord(
        # Some requests that the balancer answers itself have no id yet.
        id=(exchange.request_id or exchange.server.next_request_id()).decode("ascii"),
        time=datetime.fromtimestamp(wall() - seconds, UTC),
        client=view.address or "unix",
        protocol=PROTOCOLS[head.minor].decode("ascii"),
        method=head.method[:TEXT_MAX].decode("ascii"),
        scheme=view.scheme.decode("ascii") if is_http else "",
        host=view.authority[:TEXT_MAX].decode("ascii", "backslashreplace"),
        path=path_of(head.received_target or head.target) if is_http else "",
        listener=exchange.downstream.listener.name,
        route="" if route is None else route.name,
        pool="" if destination is None else destination.pool.name,
        status=exchange.status,
        reason=exchange.outcome.reason,
        duration_ms=milliseconds(seconds),
        head_ms=None if exchange.head_s < 0.0 else milliseconds(exchange.head_s),
        kept_as=kept_as,
        cache="" if exchange.cached is None else exchange.cached.word.decode("ascii"),
        grpc_status="" if exchange.call is None or exchange.call.status < 0 else grpc.NAMES[exchange.call.status],
        left_pool=journal.left_pool,
        concurrency_limit=journal.concurrency_limit,
        login=journal.login,
        function_error=journal.function_error,
        refusal=journal.refusal,
        removed_upgrade=_removed_upgrade(head),
        waits=tuple(journal.waits),
        attempts=journal.attempts(),
        trace=journal.trace if traced else None,
    )
