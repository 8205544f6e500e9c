"""Limits the HTTP/2 responses that wait because their clients do not read them.

The exchange of a response often ends before the client has read all of it. So the timeouts of exchanges are not enough.

- `Reader` is the client of one connection. If it reads nothing of a stream for `timeouts.send`, the stream is reset,
  unless it is a call of gRPC.
- `UnreadResponses` has all readers of one worker, and limits the bytes that wait for all of them together.
"""

from operator import itemgetter
from typing import TYPE_CHECKING, Final

from balancer.errors import CLIENT_STALLED, UNREAD_FLOOD
from balancer.proxy.downstream.client_connection import STALL_CHECKS
from balancer.transport.scheduling.timers import TimerWheel, Watched

if TYPE_CHECKING:
    from balancer.proxy.downstream.floods import Floods
    from balancer.proxy.downstream.http2_connection import Http2Connection

# The number of waiting bytes at which a worker begins to reset streams. About 280 unread streams reach this limit.
MOST: Final = 64 * 1024 * 1024
# A connection may always have this many unread bytes. So a client with a single slow download keeps its stream.
FAIR: Final = 512 * 1024
# When streams must be reset, the worker frees this number of bytes at once. The number is large so that the search for
# such streams, which takes milliseconds, runs seldom.
RELIEF: Final = MOST // 8


class Reader(Watched):
    """The client of one connection."""

    __slots__ = ("_checked_at", "_stalled", "_unread", "connection")

    def __init__(self, connection: "Http2Connection", unread: "UnreadResponses") -> None:
        super().__init__()
        self.connection = connection
        self._unread = unread
        self._checked_at = 0.0
        self._stalled: dict[int, float] = {}  # the streams without progress, with the time of their last progress

    def wait(self, now: float) -> None:
        """Called when responses begin to wait for the client."""
        self._stalled = {}
        self._watch(now)

    def _watch(self, now: float) -> None:
        self._checked_at = now
        self.deadline = now + self.connection.listener.timeouts.send / STALL_CHECKS
        self._unread.enter(self)

    def on_deadline(self, now: float) -> None:
        """Reset each stream from which the client has read nothing for `timeouts.send`."""
        connection = self.connection
        if not connection.session.unsent:
            self._unread.leave(self)
            return
        before, checked_at = self._stalled, self._checked_at
        numbers = [] if connection.blocked else connection.session.stalled()
        self._stalled = {
            number: before.get(number, checked_at) for number in numbers if not connection.may_pause(number)
        }
        longest = now - connection.listener.timeouts.send
        for number in [number for number, since in self._stalled.items() if since <= longest]:
            connection.drop(number, CLIENT_STALLED)
        self._watch(now)

    def end(self) -> None:
        self._unread.leave(self)


class UnreadResponses:
    """The readers of one worker. When the unread bytes reach `limit`, call `relieve`."""

    def __init__(self, wheel: TimerWheel, floods: "Floods") -> None:
        self.limit = MOST
        self._wheel = wheel
        self._floods = floods
        self._readers: set[Reader] = set()
        self._relieving = False

    def enter(self, reader: Reader) -> None:
        self._readers.add(reader)
        self._wheel.watch(reader)

    def leave(self, reader: Reader) -> None:
        self._wheel.forget(reader)
        self._readers.discard(reader)
        if not self._readers:
            self.limit = MOST

    def relieve(self) -> None:
        """Reset streams of the connections with the most waiting bytes, until the worker is below its limit.

        Streams without flow control credit are reset first. Among these, the stream that has gone unread the longest
        comes first.
        """
        if self._relieving or not self._readers:
            return
        self._relieving = True
        try:
            waiting = [
                (credit, taken_at, number, reader)
                for reader in self._readers
                if reader.connection.session.unsent > FAIR
                for credit, taken_at, number in reader.connection.session.waiting()
            ]
            waiting.sort(key=itemgetter(0, 1))
            held = next(iter(self._readers)).connection.session
            for _, _, number, reader in waiting:
                if held.unread <= MOST - RELIEF:
                    break
                connection = reader.connection
                if connection.session.unsent <= FAIR:
                    continue
                self._floods.stopped(
                    connection.listener.name, connection.peer, UNREAD_FLOOD, "the client does not read its responses"
                )
                connection.drop(number, UNREAD_FLOOD)
            self.limit = max(MOST, held.unread + RELIEF)
        finally:
            self._relieving = False
