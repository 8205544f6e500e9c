"""The connected socket of a session to one backend. Hot path.

The socket is connected so that only this backend can answer, and so that a closed port shows as an error. That error
comes later than its datagram, so the attempt keeps the last one for another backend.
"""

import errno
import socket
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import BackendState
from balancer.errors import COMPLETED, OVERTAKEN, Outcome
from balancer.proxy.udp.choice import METHOD, TARGET, Choice
from balancer.proxy.udp.plan import UdpPlan
from balancer.proxy.upstream.attempt import TUNNEL
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.judging import judge
from balancer.proxy.upstream.stopwatch import Stopwatch
from balancer.telemetry import metrics
from balancer.telemetry.cells import Cells, count_status, observe
from balancer.telemetry.dropped_datagrams import Drop
from balancer.transport.sockets.datagrams import DATAGRAM_MAX, Reader, ReceiveQueue, kernel_drops

if TYPE_CHECKING:
    from balancer.proxy.udp.session import Session

KEPT_MAX: Final = 4096  # bytes; the largest usual message of DNS and RADIUS, and 40 MB for 10,000 sessions
OVERFLOWS: Final = 3  # a full receive buffer has at least this many datagrams


class UdpAttempt(Reader):
    """`kept` is the last datagram, and `choice` has its earlier backends. Both are None after an answer.

    `is_open` means that the backend has not been judged yet. Unless its session spreads its datagrams, an attempt
    counts as a request in flight.
    """

    __slots__ = (
        "_bytes_in",
        "_bytes_out",
        "_context",
        "_datagrams_in",
        "_datagrams_out",
        "_drops",
        "_is_trial",
        "_plan",
        "_queue",
        "_stopwatch",
        "backend",
        "choice",
        "is_open",
        "kept",
        "session",
        "sock",
        "started",
    )

    _plan: UdpPlan
    backend: BackendState
    _bytes_in: Cells
    _bytes_out: Cells
    _datagrams_in: Cells
    _datagrams_out: Cells

    def __init__(self, session: "Session", backend: BackendState, sock: socket.socket, now: float) -> None:
        self.session = session
        self.sock = sock
        self.started = now
        self.kept: bytes | None = None
        self.choice: Choice | None = None
        self.is_open = self._is_trial = False
        self._drops = 0
        self._queue: ReceiveQueue | None = None  # most queries never need it
        self._context = session.port.server.upstream
        self._stopwatch: Stopwatch | None = None
        self._enter(backend, now)

    def _enter(self, backend: BackendState, now: float) -> None:
        plan = self._plan = self.session.plan
        self.backend = backend
        cells, pool, name = self._context.registry.cells, backend.pool, backend.name
        self._bytes_in = cells(metrics.BACKEND_BYTES, pool, name, "in")
        self._bytes_out = cells(metrics.BACKEND_BYTES, pool, name, "out")
        self._datagrams_in = cells(metrics.UDP_DATAGRAMS, pool, name, "in")
        self._datagrams_out = cells(metrics.UDP_DATAGRAMS, pool, name, "out")
        if plan.spreads:
            return
        self._context.loads.own[backend.slot] += 1
        if not plan.has_queries:
            backend.answering += 1  # otherwise a backend that owes no answer would count as silent
        plan.pool.strategy.started(backend, now)

    def leave(self, now: float) -> None:
        """Stop counting as a request in flight."""
        plan, backend = self._plan, self.backend
        if plan.spreads:
            return
        self._context.loads.own[backend.slot] -= 1
        if not plan.has_queries:
            backend.answering -= 1
        plan.pool.strategy.finished(backend, COMPLETED, now - self.started, -1.0, now)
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

    # Datagrams.

    def send(self, datagram: bytes) -> bool:
        """Return False if the backend cannot be reached. The datagram was then neither sent nor counted as dropped."""
        try:
            self._bytes_in[0] += self.sock.send(self.session.header + datagram)
        except BlockingIOError:
            self._plan.count_drop(Drop.SEND_FAILED)
        except OSError as error:
            if error.errno != errno.EMSGSIZE:
                return False
            self._plan.count_drop(Drop.TOO_LARGE)
        else:
            self._datagrams_in[0] += 1
            self.kept = datagram if len(datagram) <= KEPT_MAX else None
        return True

    def chosen_by(self, choice: Choice) -> None:
        self.choice = choice

    def read(self, most: int, now: float) -> None:
        session, count = self.session, 0
        while count < most:
            try:
                datagram = self.sock.recv(DATAGRAM_MAX)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno == errno.EMSGSIZE:  # a router has dropped it, and the kernel will fragment the next
                    self._plan.count_drop(Drop.TOO_LARGE)
                else:
                    session.refused(self, now)
                return
            count += 1
            self._datagrams_out[0] += 1
            self._bytes_out[0] += len(datagram)
            self.kept = None
            if not session.answered(self, datagram, now):
                return
            if self._queue is None:
                self._queue = ReceiveQueue(self.sock)
            if self._queue.is_empty():
                break
        if count >= min(OVERFLOWS, most):
            before, self._drops = self._drops, kernel_drops(self.sock)
            if self._drops != before:
                self._plan.count_drop(Drop.RECEIVE_BUFFER_FULL, (self._drops - before) % 2**32)

    # The backend's health.

    def expect_result(self, now: float, *, is_trial: bool) -> None:
        self.withdraw(now)
        self.is_open, self._is_trial, self.started = True, is_trial, now
        times = self._plan.pool.times
        if times is not None and not self._plan.spreads:
            self._stopwatch = Stopwatch(times, self.backend, self._plan.route.name)
            self._stopwatch.start(now)

    def withdraw(self, now: float) -> None:
        """Give the backend no result, because it had no chance to show one."""
        if self.is_open:
            self.is_open = False
            self._stop_watch(OVERTAKEN, 0, now)
            self.backend.counters.count_overtaken()

    def succeed(self, now: float, *, has_answer: bool) -> None:
        counters: BackendCounters = self.backend.counters
        self._stop_watch(COMPLETED if has_answer else OVERTAKEN, TUNNEL, now)
        self.choice, counters.succeeded_at = None, now
        self.backend.connections.answered += 1
        self._judge(COMPLETED, TUNNEL, now - self.started if has_answer else 0.0, now, False)

    def fail(self, outcome: Outcome, now: float, *, excused: bool = False) -> None:
        counters: BackendCounters = self.backend.counters
        self._stop_watch(OVERTAKEN if excused else outcome, 0, now)
        counters.count_unusual(outcome, 0, now, now, excused=excused)
        self._judge(outcome, 0, now - self.started if self.is_open else 0.0, now, excused)

    def _stop_watch(self, outcome: Outcome, status: int, now: float) -> None:
        if self._stopwatch is not None:
            self._stopwatch.stop(outcome, status, now)
            self._stopwatch = None

    def _judge(self, outcome: Outcome, status: int, seconds: float, now: float, excused: bool) -> None:
        counters: BackendCounters = self.backend.counters
        count_status(counters.codes, status)
        observe(counters.duration, seconds)
        judge(
            self._context.reports,
            self._plan.pool.state,
            self.backend,
            outcome,
            status,
            method=METHOD,
            target=TARGET,
            first_byte=seconds,
            excused=excused,
            trial=self._is_trial,
            now=now,
        )
        self.is_open = self._is_trial = False
