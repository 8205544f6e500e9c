"""The connected socket of a session to one backend. Hot path.

The socket is connected so that only this backend can answer, and so that a closed port shows as an error. That error
comes later than its datagram, so the attempt keeps the last one for another backend.

Invariant: a datagram that this machine could not send says nothing about the backend.
"""

import errno
import math
import socket
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.errors import COMPLETED, CONNECT_FAILED, NOT_CONNECTED, OVERTAKEN, Outcome
from balancer.proxy.udp.choice import METHOD, TARGET, Choice
from balancer.proxy.udp.plan import BackendCells, UdpPlan
from balancer.proxy.upstream.accounting import TUNNEL, Account
from balancer.proxy.upstream.backend_counters import UNTIMED
from balancer.telemetry.cells import add
from balancer.telemetry.dropped_datagrams import Drop
from balancer.transport.sockets.datagrams import AT_ONCE, Reader, enlarge_buffers, kernel_drops, receive, send_to

if TYPE_CHECKING:
    from balancer.proxy.udp.session import Session

KEPT_MAX: Final = 4096  # bytes; the largest usual message of DNS and RADIUS, and 40 MB for 10,000 sessions
OVERFLOWS: Final = 3  # a full receive buffer has at least this many datagrams
SHORTAGES: Final = (errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC)
# Errors of `send` that report an ICMP message about an earlier datagram. ENETUNREACH and EACCES can do that too, but
# usually come from this machine's routes. If not, `recv` reports the next such message.
_REFUSALS: Final = (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.EHOSTDOWN, errno.ENONET, errno.ENOPROTOOPT)


class UdpAttempt(Reader):
    """`kept` is the last datagram, and `choice` has its earlier backends. Both are None after an answer.

    `is_open` means that the backend has not been judged yet. Unless its session spreads its datagrams, an attempt
    counts as a request in flight.
    """

    __slots__ = (
        "_account",
        "_cells",
        "_drops",
        "_is_untimed",
        "_plan",
        "backend",
        "choice",
        "has_sent",
        "is_open",
        "kept",
        "session",
        "sock",
        "started",
    )

    _plan: UdpPlan
    backend: BackendState
    _cells: BackendCells

    def __init__(self, session: Session, backend: BackendState, sock: socket.SocketType, now: float) -> None:
        self.session = session
        self.sock = sock
        self.started = now
        self.kept: bytes | None = None
        self.choice: Choice | None = None
        self.is_open = self.has_sent = self._is_untimed = False
        self._drops = 0
        self._account = Account(session.port.server.upstream.reports)
        self._account.describe(METHOD, TARGET, b"", math.inf)
        self._enter(backend, now)

    def _enter(self, backend: BackendState, now: float) -> None:
        plan = self._plan = self.session.plan
        self.backend = backend
        self._cells = plan.cells_of(backend)
        if plan.spreads:
            self._account.bind(plan.pool.state, backend)
            return
        self._account.enter(plan.pool.state, backend, False)
        if not plan.has_queries:  # the backend owes no answer
            self._account.stop_waiting(TUNNEL, now)

    def leave(self, now: float) -> None:
        """Stop counting as a request in flight."""
        plan = self._plan
        if plan.spreads:
            return
        self._account.leave(COMPLETED, now - self.started, -1.0, now)
        queue = plan.pool.queue
        if queue is not None and queue.is_busy(now):  # TCP connections may share the pool
            queue.wake(now)

    def follow(self, backend: BackendState, now: float) -> None:
        """Use the session's new plan, in which the server is `backend`."""
        self.withdraw(now)
        self.leave(now)
        self.choice = None
        self._enter(backend, now)

    def inherit(self) -> None:
        """Note that the socket has served another worker."""
        self._drops = kernel_drops(self.sock)
        self.has_sent = True
        enlarge_buffers(self.sock)

    # Datagrams.

    def send(self, datagram: bytes, now: float) -> Outcome | None:
        """Return why another backend should get the datagram, or None if it was sent or counted as dropped."""
        self._wake_pool()
        try:
            add(self._cells.bytes_in, 0, send_to(self.sock, self.session.header + datagram, None))
        except OSError as error:
            return self._not_sent(error, now)
        add(self._cells.datagrams_in, 0)
        self.has_sent = True
        self.kept = datagram if len(datagram) <= KEPT_MAX else None
        return None

    def _wake_pool(self) -> None:
        """An attempt that is not in flight does not keep its pool active, so its counts would not be reported."""
        if self._plan.spreads:
            self._plan.pool.state.wake()

    def _not_sent(self, error: OSError, now: float) -> Outcome | None:
        if error.errno in _REFUSALS:
            return CONNECT_FAILED
        if error.errno == errno.EMSGSIZE:
            self._plan.count_drop(Drop.TOO_LARGE)
        elif error.errno in SHORTAGES:
            self._plan.count_drop(Drop.SEND_FAILED)
        elif self.has_sent:  # the backend may have state of this session, so the session stays
            self._plan.count_drop(Drop.NO_ROUTE)
        else:
            return NOT_CONNECTED
        if not self.has_sent or self._plan.spreads:  # otherwise an earlier datagram tests the backend
            self.withdraw(now)
        return None

    def chosen_by(self, choice: Choice) -> None:
        self.choice = choice

    def read(self, most: int, now: float) -> None:
        session, count = self.session, 0
        while count < most:
            wanted = min(most - count, AT_ONCE)
            try:
                received = receive(self.sock, wanted)
            except OSError as error:
                if error.errno == errno.EMSGSIZE:  # a router has dropped it, and the kernel will fragment the next
                    self._plan.count_drop(Drop.TOO_LARGE)
                elif error.errno not in SHORTAGES:
                    session.refused(self, now)
                return
            for datagram in received:
                self._note_answer(len(datagram), now)
                if not session.answered(self, datagram, now):
                    return
            count += len(received)
            if len(received) < wanted:
                break
        if count >= min(OVERFLOWS, most):
            before, self._drops = self._drops, kernel_drops(self.sock)
            if self._drops != before:
                self._plan.count_drop(Drop.RECEIVE_BUFFER_FULL, (self._drops - before) % 2**32)

    def _note_answer(self, size: int, now: float) -> None:
        self._wake_pool()
        cells = self._cells
        add(cells.datagrams_out, 0)
        add(cells.bytes_out, 0, size)
        self.kept = None
        if cells.unanswered is not None:
            cells.unanswered[0] = 0.0
        if self._is_untimed:
            self._is_untimed = False
            self._account.time_late_answer(now - self.started)

    # The backend's health.

    def expect_result(self, now: float, *, is_trial: bool, is_retry: bool = False) -> None:
        self.withdraw(now)
        plan, account = self._plan, self._account
        self.is_open, self.started, self._is_untimed = True, now, False
        account.set_trial(is_trial)
        account.set_retry(is_retry)
        if plan.has_queries:
            account.ask(METHOD, TARGET, b"", now)
        if plan.pool.times is not None and not plan.spreads:
            account.measure(plan.pool.times, plan.route.name, now, is_sent=True)

    def withdraw(self, now: float) -> None:
        """Give the backend no result, because it had no chance to show one."""
        if self.is_open:
            self._account.set_trial(False)
            self._settle(OVERTAKEN, 0, 0.0, now)

    def succeed(self, now: float, *, has_answer: bool) -> None:
        if self.choice is not None:
            self.choice.answered()
        self.choice = None
        if has_answer:
            self._account.head_arrived()
        else:
            self._account.stop_measuring(OVERTAKEN, TUNNEL, now)
            self._is_untimed = True
            if self._cells.unanswered is not None:
                self._cells.unanswered[0] += 1
        self._settle(COMPLETED, TUNNEL, now - self.started if has_answer else UNTIMED, now)

    def fail(self, outcome: Outcome, now: float, *, excused: bool = False) -> None:
        if excused:
            self._account.excuse()
        self._settle(outcome, 0, now - self.started if self.is_open else UNTIMED, now)

    def _settle(self, outcome: Outcome, status: int, seconds: float, now: float) -> None:
        self.is_open = False
        self._account.settle(outcome, status, seconds, seconds, now)
