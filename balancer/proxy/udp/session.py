"""The traffic of one client address, and a query as the shortest kind of it. Hot path.

A `Session` has one attempt, which gives the client a fixed backend and source port. If its plan spreads datagrams, it
has one for each backend, so that all can answer. A `Query` has one datagram, and one attempt for each backend that it
has asked. The first answer wins.

Invariant: a session without an attempt ends before control returns to the event loop.
"""

import socket
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.errors import COMPLETED, CONNECT_FAILED, FIRST_BYTE_TIMEOUT, NOT_CONNECTED, SESSION_OUTDATED, Outcome
from balancer.proxy.udp import session_report
from balancer.proxy.udp.choice import Choice
from balancer.proxy.udp.plan import UdpPlan
from balancer.proxy.udp.udp_attempt import SHORTAGES, UdpAttempt
from balancer.telemetry.dropped_datagrams import Drop
from balancer.transport.scheduling.timers import Watched
from balancer.transport.sockets.datagram_calls import Ancillary, Peer
from balancer.transport.sockets.datagrams import enlarge_buffers, peer_of, sent_from

if TYPE_CHECKING:
    from balancer.proxy.udp.port import UdpPort

SETTLES: Final = 1.0  # seconds without a refusal after which a backend that owes no answer counts as working
# Backends that may refuse at once while one datagram or error is handled. Each can return an earlier datagram, which
# needs another backend too. So without this limit, a large pool that is down would block the worker.
REFUSALS_AT_ONCE: Final = 16


class Session(Watched):
    """`own` is the packed address that the client asked, or b"" if the port has only one.

    `header` precedes each datagram to a backend. `backend` is the latest one, and `opened` counts all attempts.
    `answered_after` is the time until the first answer, or negative. `is_counted` means that the metrics have it.
    """

    __slots__ = (
        "_failure",
        "_pinned",
        "_refusals",
        "_source",
        "active_at",
        "answered_after",
        "attempts",
        "backend",
        "bytes_in",
        "bytes_out",
        "client",
        "header",
        "is_counted",
        "key",
        "opened",
        "own",
        "plan",
        "port",
        "started",
    )

    def __init__(self, port: UdpPort, key: object, client: Peer, own: bytes, now: float) -> None:
        super().__init__()
        self.port = port
        self.plan = port.plan
        self.key = key
        self.client = client
        self.own = own
        self.header = port.header_for(client, own)
        self.attempts: dict[BackendState, UdpAttempt] = {}
        self.backend: BackendState | None = None
        self.started = self.active_at = now
        self.answered_after = -1.0
        self.opened = self.bytes_in = self.bytes_out = self._refusals = 0
        self.is_counted = False
        self._pinned: UdpAttempt | None = None  # gets all datagrams
        self._source: Ancillary = sent_from(own)
        self._failure: Outcome = SESSION_OUTDATED  # why the last attempt is gone

    # From the client.

    def send(self, datagram: bytes, now: float) -> None:
        self.active_at = now
        self.bytes_in += len(datagram)
        self._refusals = 0
        while self._pinned is not None:
            failure = self._pinned.send(datagram, now)
            if failure is None:
                return
            self._move_on(self._pinned, failure, now)
        choice = Choice(self.plan.pool, self.client[0], self.port.server.upstream)
        found = choice.first(now)
        if isinstance(found, BackendState):
            self._deliver(datagram, choice, found, now)
        else:
            self._failure = found
            self.plan.count_drop(Drop.NO_BACKEND)
        self._end_if_empty(now)

    def _deliver(self, datagram: bytes, choice: Choice, backend: BackendState | None, now: float) -> None:
        """Send a datagram to `backend`, or else to the next ones of `choice`."""
        failure: Outcome | None = CONNECT_FAILED
        while backend is not None:
            found = self.attempts.get(backend) or self._connect(backend, choice, now)
            choice.release(backend)  # the attempt counts itself
            failure = self._offer(datagram, found, choice, now) if isinstance(found, UdpAttempt) else found
            if failure is None:
                return
            backend = self._after_refusal(choice, failure, now, now)
        self.plan.count_drop(Drop.NO_ROUTE if failure is NOT_CONNECTED else Drop.BACKEND_REFUSED)

    def _offer(self, datagram: bytes, attempt: UdpAttempt, choice: Choice, now: float) -> Outcome | None:
        if choice.is_trial:
            self._expect_result(attempt, choice, now)
        failure = attempt.send(datagram, now)
        if failure is not None:
            self._move_on(attempt, failure, now)
        elif self.plan.has_queries and not attempt.has_sent:  # no answer can come
            self.close(attempt, NOT_CONNECTED, now)
        else:
            attempt.chosen_by(choice)
            self.backend = attempt.backend
        return failure

    def _after_refusal(self, choice: Choice, failure: Outcome, asked: float, now: float) -> BackendState | None:
        self._refusals += 1
        return choice.after(failure, asked, now) if self._refusals <= REFUSALS_AT_ONCE else None

    def _connect(self, backend: BackendState, choice: Choice, now: float) -> UdpAttempt | Outcome | None:
        """Return the attempt, or why another backend should get the datagram. None means a drop, which is counted."""
        self._failure = NOT_CONNECTED
        if not self.port.make_room(self, now):
            return None
        try:
            attempt = self.attach(backend, self.port.socket_for(backend.address), now)
        except OSError:
            self.plan.count_drop(Drop.NO_SOCKET)
            return None
        self._expect_result(attempt, choice, now)
        try:
            if not self.plan.has_one_answer:  # a single answer always fits
                enlarge_buffers(attempt.sock)
            attempt.sock.connect(peer_of(backend.address.host, backend.address.port))
        except OSError as error:  # `connect` sends nothing, so the error is one of this machine
            self.close(attempt, NOT_CONNECTED, now)
            if error.errno not in SHORTAGES:
                return NOT_CONNECTED
            self.plan.count_drop(Drop.NO_SOCKET)
            return None
        if not self.port.would_get(attempt.sock, backend.address):
            return attempt
        attempt.fail(CONNECT_FAILED, now)
        self.close(attempt, CONNECT_FAILED, now)
        return CONNECT_FAILED

    def attach(self, backend: BackendState, sock: socket.SocketType, now: float) -> UdpAttempt:
        """Raises OSError if the kernel cannot watch the socket, which is then closed."""
        attempt = UdpAttempt(self, backend, sock, now)
        try:
            self.port.watch(attempt)
        except OSError:
            attempt.leave(now)
            sock.close()
            raise
        self.attempts[backend] = attempt
        self.backend = backend
        self.opened += 1
        if not (self.plan.spreads or self.plan.has_queries):
            self._pinned = attempt
        return attempt

    def _expect_result(self, attempt: UdpAttempt, choice: Choice, now: float) -> None:
        attempt.expect_result(now, is_trial=choice.is_trial, is_retry=choice.is_retry)
        self.wake_by(now + (self.plan.retry_after if self.plan.has_queries else SETTLES))

    # From a backend.

    def answered(self, attempt: UdpAttempt, datagram: bytes, now: float) -> bool:
        """Pass on a datagram. Return whether the session goes on."""
        self.port.reply(datagram, self.client, self._source)
        self.active_at = now
        self.bytes_out += len(datagram)
        if self.answered_after < 0.0:
            self.answered_after = now - self.started
            self.port.protect(self)
            session_report.count_time(self.plan, self.answered_after)
        if attempt.is_open:
            attempt.succeed(now, has_answer=True)
            self._count()
        return True

    def _count(self) -> None:
        """Count the session as soon as a backend has taken it, because it may last for days."""
        if not self.is_counted:
            self.is_counted = True
            session_report.count(self.plan)

    def refused(self, attempt: UdpAttempt, now: float) -> None:
        self._refusals = 0
        self._move_on(attempt, CONNECT_FAILED, now)
        self._end_if_empty(now)

    def _move_on(self, attempt: UdpAttempt, failure: Outcome, now: float) -> None:
        """Close an attempt whose backend cannot be reached, and offer its last datagram to another one."""
        if failure is NOT_CONNECTED:  # it has sent nothing
            self.close(attempt, failure, now)
            return
        attempt.fail(CONNECT_FAILED, now)
        self.close(attempt, CONNECT_FAILED, now)
        if attempt.kept is None:
            self.plan.count_drop(Drop.BACKEND_REFUSED)
            return
        choice = attempt.choice or Choice(self.plan.pool, self.client[0], self.port.server.upstream, attempt.backend)
        self._deliver(attempt.kept, choice, self._after_refusal(choice, failure, attempt.started, now), now)

    # Changes.

    def resume(self, active_at: float, answered_after: float, sizes: tuple[int, int], *, is_counted: bool) -> None:
        """Continue what another worker has begun. `sizes` are the bytes from and to the client."""
        self.active_at, self.answered_after, self.is_counted = active_at, answered_after, is_counted
        self.bytes_in, self.bytes_out = sizes
        if answered_after >= 0.0:
            self.port.protect(self)

    def follow(self, plan: UdpPlan, now: float) -> None:
        """Use the settings of a reload. An attempt stays if its server is still in the pool."""
        if plan.has_queries or plan.spreads != self.plan.spreads or not self.port.admits(self.client[0]):
            self.end(SESSION_OUTDATED, now)
            return
        self.plan, self.header = plan, self.port.header_for(self.client, self.own)
        for attempt in list(self.attempts.values()):
            backend = plan.successor_of(attempt.backend)
            if backend is None or self.attempts.get(backend, attempt) is not attempt:
                self.close(attempt, SESSION_OUTDATED, now)
            else:
                self.attempts[backend] = self.attempts.pop(attempt.backend)
                attempt.follow(backend, now)
                self.backend = backend
        self.wake_by(self.active_at + plan.idle)
        self._end_if_empty(now)

    def leave(self, reasons: dict[int, Outcome], now: float) -> None:
        """Close the attempts at the backends with these slots."""
        for attempt in [each for each in self.attempts.values() if each.backend.slot in reasons]:
            self.close(attempt, reasons[attempt.backend.slot], now)
        self._end_if_empty(now)

    # The end.

    def wake_by(self, deadline: float) -> None:
        if deadline < self.deadline:
            self.deadline = deadline
            self.port.server.wheel.watch(self)

    def on_deadline(self, now: float) -> None:
        due = self.active_at + self.plan.idle
        for attempt in self.attempts.values():
            if attempt.is_open and now >= attempt.started + SETTLES:
                attempt.succeed(now, has_answer=False)
                self._count()
            elif attempt.is_open:
                due = min(due, attempt.started + SETTLES)
        if now >= self.active_at + self.plan.idle:
            self.end(COMPLETED, now)
        else:
            self.deadline = due
            self.port.server.wheel.watch(self)

    def close(self, attempt: UdpAttempt, why: Outcome, now: float) -> None:
        self._failure = why
        del self.attempts[attempt.backend]
        self._pinned = None
        attempt.withdraw(now)
        attempt.leave(now)
        self.port.release(attempt, is_reusable=self.plan.has_one_answer and self.answered_after >= 0.0)

    def _end_if_empty(self, now: float) -> None:
        if not self.attempts:
            self.end(self._failure, now)

    def end(self, outcome: Outcome, now: float) -> None:
        self.discard(now)
        session_report.ended(self, outcome, now)

    def discard(self, now: float) -> None:
        """End without a report, because another worker has the sockets and goes on."""
        for attempt in list(self.attempts.values()):
            self.close(attempt, self._failure, now)
        self.port.server.wheel.forget(self)
        self.port.remove(self)


class Query(Session):
    """A query ends with the plan with which it began.

    Servers ignore some queries, and need long for others. So silence counts against a backend only if it has answered
    nothing since, and unless the other backends were silent too.
    """

    __slots__ = ("_answers",)

    def __init__(self, port: UdpPort, key: object, client: Peer, own: bytes, now: float) -> None:
        super().__init__(port, key, client, own, now)
        self._answers = 0

    def answered(self, attempt: UdpAttempt, datagram: bytes, now: float) -> bool:
        if not self._answers and len(self.attempts) > 1:
            self.backend = attempt.backend
            for other in [each for each in self.attempts.values() if each is not attempt]:
                self._judge_silence(other, now, excused=False)
                self.close(other, COMPLETED, now)
        self._answers += 1
        super().answered(attempt, datagram, now)
        if self._answers < self.plan.answers:
            return True
        self.end(COMPLETED, now)
        return False

    def _judge_silence(self, attempt: UdpAttempt, now: float, *, excused: bool) -> None:
        if now >= attempt.started + self.plan.retry_after:
            is_alive = attempt.backend.counters.succeeded_at > attempt.started
            attempt.fail(FIRST_BYTE_TIMEOUT, now, excused=excused or is_alive)

    def on_deadline(self, now: float) -> None:
        self.deadline = self.active_at + self.plan.idle
        self.port.server.wheel.watch(self)
        before = self.opened
        for attempt in list(self.attempts.values()):  # if this worker was late, an answer may wait in the kernel
            if self.attempts.get(attempt.backend) is attempt:
                attempt.read(1, now)
        if not self.attempts or self.opened != before:
            return
        if now >= self.active_at + self.plan.idle:
            for attempt in self.attempts.values() if not self._answers else ():
                self._judge_silence(attempt, now, excused=len(self.attempts) > 1)
            self.end(COMPLETED if self._answers else FIRST_BYTE_TIMEOUT, now)
        elif not self._answers:
            self._ask_another(now)

    def _ask_another(self, now: float) -> None:
        latest = None if self.backend is None else self.attempts.get(self.backend)
        if latest is None or latest.kept is None or latest.choice is None:
            return
        if now < latest.started + self.plan.retry_after:  # it has replaced a backend that refused
            self.wake_by(latest.started + self.plan.retry_after)
            return
        backend = latest.choice.after(FIRST_BYTE_TIMEOUT, latest.started, now)
        if backend is not None:
            self._deliver(latest.kept, latest.choice, backend, now)
            self.wake_by(now + self.plan.retry_after)
            self._end_if_empty(now)

    def follow(self, plan: UdpPlan, now: float) -> None:
        """Nothing changes."""

    def leave(self, reasons: dict[int, Outcome], now: float) -> None:
        """Nothing changes, because the query goes to another backend anyway if no answer comes."""
