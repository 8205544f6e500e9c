"""Counts sessions and queries as requests, and writes them to the access log. Like TCP, they have the status 101."""

from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.clock import wall
from balancer.errors import COMPLETED, Outcome
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.exchange.report import append_chosen, count_failure, count_termination
from balancer.proxy.udp.choice import METHOD, TARGET
from balancer.proxy.udp.plan import UdpPlan
from balancer.proxy.upstream.accounting import TUNNEL
from balancer.routing.values import RequestValues
from balancer.telemetry.access_line import ENDINGS, format_line
from balancer.telemetry.cells import count_status, observe
from balancer.telemetry.chosen_log import ChosenLog
from balancer.telemetry.failures import error_reason, request_failed
from balancer.telemetry.logged_request import LoggedRequest

if TYPE_CHECKING:
    from balancer.proxy.udp.session import Session

_HEAD: Final = RequestHead(b"", 0, METHOD, TARGET, -1, host_field=b"", host=b"")


class _NoCertificate:
    def certificate_value(self, name: str) -> bytes:
        return b""


def count(plan: UdpPlan, status: int = TUNNEL) -> None:
    count_status(plan.destination.requests, status)


def count_time(plan: UdpPlan, seconds: float) -> None:
    """Only an answer or a failure has a time. Silence has none."""
    observe(plan.route.duration, seconds)


def ended(session: Session, outcome: Outcome, now: float) -> None:
    plan, server, seconds = session.plan, session.port.server, now - session.started
    status = TUNNEL if session.is_counted or outcome is COMPLETED else outcome.status
    if not session.is_counted:
        count(plan, status)
    if status != TUNNEL and session.answered_after < 0.0:
        count_time(plan, seconds)
    if outcome is not COMPLETED:
        count_termination(server.registry, plan.listener.name, outcome)
        if request_failed(outcome, status):
            reason = error_reason(outcome, status, attempted=False)
            count_failure(server.registry, plan.listener.name, plan.route.name, plan.pool.name, reason)
    if server.access_log is None:
        return
    log_head, chosen = plan.destination.log_head, plan.route.chosen_log
    if log_head is not None:
        line = format_line(
            wall(),
            server.next_request_id(),
            session.client[0].encode("ascii"),
            log_head,
            b"-" if session.backend is None else session.backend.log_name,
            session.opened,
            METHOD,
            TARGET,
            status,
            ENDINGS[outcome.reason],
            session.bytes_in,
            session.bytes_out,
            -1.0,
            session.answered_after,
            seconds,
        )
        server.access_log.append(line)
    elif chosen is not None:
        append_chosen(server, chosen, LoggedSession(session, chosen, outcome, status, seconds))


class LoggedSession(LoggedRequest):
    def __init__(self, session: Session, chosen: ChosenLog, outcome: Outcome, status: int, seconds: float) -> None:
        self._session = session
        self.now = wall()
        self.request_id = session.port.server.next_request_id()
        self.listener = chosen.listener
        self.route = chosen.route
        self.method = METHOD
        self.target = TARGET
        self.protocol = METHOD
        self.status = status
        self.outcome = outcome
        self.total = seconds
        self.head = _HEAD
        self.grpc_status = -1

    def client(self) -> bytes:
        address: str = self._session.client[0]
        return address.encode("ascii")

    def bytes_in(self) -> int:
        return self._session.bytes_in

    def bytes_out(self) -> int:
        return self._session.bytes_out

    def body_bytes_out(self) -> int:
        return self._session.bytes_out

    def pool(self) -> bytes:
        return self._session.plan.pool.name.encode("utf-8")

    def backend(self) -> BackendState | None:
        return self._session.backend

    def attempts(self) -> int:
        return self._session.opened

    def first_byte(self) -> float:
        return self._session.answered_after

    def last_attempt(self) -> float:
        return -1.0 if self._session.backend is None else self.total

    def values(self) -> RequestValues | None:
        session = self._session
        view = ClientView(session.client[0], b"udp", b"", b"%d" % session.port.address[1])
        tables = session.plan.listener.lookup_tables
        return RequestValues(_HEAD, view, self.request_id, _NoCertificate(), tables=tables)
