"""Back-pressure for the responses that wait for clients of HTTP/2 and HTTP/3.

One connection can ask for 100 responses at once. So `UnreadResponses` has a budget for all clients of a worker. While
it is full, connections are *throttled*: their responses are read in small parts, and each `Reader` holds the requests
of its connection until the client has taken what waits.

Invariants: only a response of which the client takes nothing for `timeouts.send` is reset. And a connection waits only
for its own client, so those that read nothing hold up no other.
"""

import math
from typing import TYPE_CHECKING, Final

from balancer.errors import CLIENT_STALLED, UNREAD_FLOOD
from balancer.proxy.downstream.client_connection import STALL_CHECKS
from balancer.transport.scheduling.timers import Watched

if TYPE_CHECKING:
    from balancer.proxy.downstream.multiplexed_connection import MultiplexedConnection

BUDGET: Final = 64 * 1024 * 1024  # bytes; about 200 slow downloads fill it
# A throttled connection begins no request while so many bytes are ready for its client. They keep its link busy.
BACKLOG: Final = 64 * 1024
# A client can park a response by giving it no credit, as a paused video does. That holds up its other requests only
# above both of these limits.
PARKED_STREAMS: Final = 3
PARKED_BYTES: Final = 512 * 1024
# Slow start, because the size of a response is unknown when its request begins. A throttled connection runs as many
# requests as a browser does over HTTP/1.1, and one more for each response that it has taken.
INITIAL_REQUESTS: Final = 6
PACE: Final = 0.1  # seconds between requests above that number, so that long polls do not block their connection


class Reader(Watched):
    """The client of one connection, which has not read everything at once or is throttled."""

    __slots__ = (
        "_admitted_at",
        "_budget",
        "_check_at",
        "_checked_at",
        "_connection",
        "_has_turn",
        "_holds",
        "_stalled",
        "_was_throttled",
    )

    def __init__(self, connection: MultiplexedConnection, budget: UnreadResponses) -> None:
        super().__init__()
        self._connection = connection
        self._budget = budget
        self._was_throttled = False
        self._holds = False  # whether requests wait for `update`
        self._has_turn = False  # the next request may begin, even if running responses refill the backlog first
        self._admitted_at = -math.inf
        self._checked_at = 0.0
        self._check_at = math.inf
        self._stalled: dict[int, float] = {}  # the streams without progress, with the time of their last progress

    # Back-pressure.

    def update(self, now: float) -> None:
        """Called when content has left, or has to wait."""
        connection = self._connection
        if connection.session.unsent:
            self._watch(now)
        self._budget.measure(connection.session.unread)
        is_throttled = self._budget.is_full
        if is_throttled and not self._was_throttled:
            self._read_small_parts()
        self._was_throttled = is_throttled
        if not self._holds:
            return
        if not is_throttled or self._take_turn(now):
            self._holds = False
            self._has_turn = is_throttled
            connection.server.request_turns.enter(connection.streams)

    def admit(self, now: float) -> bool:
        """Whether a waiting request may begin. If not, the connection gets its next turn from `update`."""
        admitted = self._has_turn or self._take_turn(now)
        self._has_turn = False
        self._holds = not admitted
        self._watch(now)
        return admitted

    def may_begin(self) -> bool:
        """Whether a new request need not wait for `admit`."""
        return self._is_within_slow_start() and not self._has_backlog()

    def may_refill(self, number: int) -> bool:
        """Whether a paused response may go on. Long downloads must let the backlog drain for the held requests."""
        if not self._holds or not self._has_backlog():
            return True
        return self._connection.session.credit(number) > 0 and self._ready_bytes() < BACKLOG

    def _take_turn(self, now: float) -> bool:
        if self._has_backlog():
            return False
        if not self._is_within_slow_start() and now < self._admitted_at + PACE:
            self._wake_at(self._admitted_at + PACE)
            return False
        self._admitted_at = now
        return True

    def _is_within_slow_start(self) -> bool:
        return self._connection.streams.open_responses < INITIAL_REQUESTS + self._connection.session.completed

    def _has_backlog(self) -> bool:
        session = self._connection.session
        if session.unsent < BACKLOG:
            return False
        if session.credit(0) < BACKLOG // 2:  # a new response would be parked, too
            return True
        if session.unsent > PARKED_BYTES and len(session.waiting()) > PARKED_STREAMS:
            return True
        return self._ready_bytes() >= BACKLOG

    def _ready_bytes(self) -> int:
        session = self._connection.session
        return sum([session.queued(number) for has_credit, _, number in session.waiting() if has_credit])

    def _read_small_parts(self) -> None:
        for exchange in self._connection.under_way():
            stream = exchange.attempt.stream
            if stream is not None:
                stream.read_small_parts()

    # Clients that read nothing.

    def _watch(self, now: float) -> None:
        if self._check_at == math.inf:
            self._checked_at = now
            self._check_at = now + self._connection.listener.timeouts.send / STALL_CHECKS
            self._budget.enter(self)
        self._wake_at(self._check_at)

    def _wake_at(self, deadline: float) -> None:
        if deadline < self.deadline:
            self.deadline = deadline
            self._connection.server.wheel.watch(self)

    def on_deadline(self, now: float) -> None:
        self.deadline = math.inf
        if now >= self._check_at:
            self._drop_stalled(now)
            self._check_at = math.inf
        self.update(now)
        self._connection.streams.catch_up()
        if self._holds or self._connection.session.unsent:
            self._watch(now)
        else:
            self.end()

    def _drop_stalled(self, now: float) -> None:
        connection = self._connection
        session = connection.session
        stalled = [] if connection.blocked else session.stalled()  # a blocked connection has its own timeout
        self._stalled = {number: self._stalled.get(number, self._checked_at) for number in stalled}
        reads_nothing = len(stalled) == len(session.waiting())
        for number, since in self._stalled.items():
            if since <= now - connection.listener.timeouts.send and self._drop(number) and reads_nothing:
                connection.streams.refuse_waiting()  # otherwise they would stall one after the other

    def _drop(self, number: int) -> bool:
        """Reset a stalled stream, unless it is a call of gRPC for whose pause there is room."""
        connection = self._connection
        if not connection.streams.may_pause(number):
            connection.streams.drop(number, CLIENT_STALLED)
            return True
        if not self._budget.is_full or connection.session.unsent <= PARKED_BYTES:
            return False
        detail = "the client does not read its responses"
        connection.server.floods.log(connection.listener.name, connection.peer, UNREAD_FLOOD, detail)
        connection.streams.drop(number, UNREAD_FLOOD)
        return True

    def end(self) -> None:
        self._connection.server.wheel.forget(self)
        self._check_at = math.inf
        self._stalled = {}
        self._budget.leave(self)


class UnreadResponses:
    """The budget of one worker for one protocol. It is full only while a reader will measure it again."""

    __slots__ = ("_readers", "is_full", "size")

    def __init__(self) -> None:
        self.size = BUDGET
        self.is_full = False
        self._readers: set[Reader] = set()

    def enter(self, reader: Reader) -> None:
        self._readers.add(reader)

    def leave(self, reader: Reader) -> None:
        self._readers.discard(reader)
        if not self._readers:
            self.is_full = False

    def measure(self, unread: int) -> None:
        """Throttling ends only at half of the budget, because all held requests then begin."""
        limit = self.size // 2 if self.is_full else self.size
        self.is_full = unread > limit and bool(self._readers)
