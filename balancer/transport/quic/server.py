"""Serves HTTP/3 on one UDP socket: connects the extension to the event loop, and hands out the events of connections.

Invariant: only one server reads a socket at a time. It would reset the connections of another one.

An event is a kind, the number of a stream, and a value. REQUEST, TOO_LARGE, MALFORMED, DATA and CLOSED are those of
`protocols.http2.session`. These concern the whole connection, and have the stream 0:

    SENT    content has left or has to wait, so look at `queued` and `unsent`. Small responses that leave at once
            cause no such event.
    MOVED   the client has proved another address, which is now `peer`
    GONE    the last event. Open streams get no CLOSED. The value is "" after an orderly end by either side, and
            otherwise the reason: TIMED_OUT, or the name of an error.

While a stream is open, pings keep QUIC's idle timeout away from a client that still answers. Clients can do the same,
so the timeouts for heads and for connections without requests are up to the receiver of the events.
"""

import asyncio
import hashlib
import math
from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from balancer.transport.quic import libraries
from balancer.transport.quic.steering import id_prefix

if TYPE_CHECKING:
    from balancer.transport.quic._quic import Certificates, Connection

SENT: Final = 5
MOVED: Final = 6
GONE: Final = 7
TIMED_OUT: Final = "ERR_IDLE_CLOSE"

_INTERNAL_ERROR: Final = 2
_ENHANCE_YOUR_CALM: Final = 11
_TICK: Final = 0.001  # seconds; the timers of uvloop round to this, so shorter ones would spin

type Event = tuple[int, int, Any]
type Receiver = Callable[[list[Event]], None]


class Limits(NamedTuple):
    max_streams: int = 100
    head_bytes: int = 65536
    header_count: int = 100
    handshake_seconds: float = 10.0
    idle_seconds: float = 75.0  # without any packet from the client
    retry_above: int = 64  # with so many open handshakes, a client must first prove its address, in one round trip
    max_handshakes: int = 512  # each holds about 60 KiB; further clients get no answer, and try again
    handshakes_per_address: int = 64  # of proved addresses, since others can be forged; a /64 counts as one


class Counters(NamedTuple):
    """`connections` and `handshakes` are open now. The others only grow."""

    connections: int
    handshakes: int
    accepted: int
    failed_handshakes: int
    timed_out_handshakes: int
    dropped_handshakes: int  # first packets over a limit
    retries: int
    version_negotiations: int
    stateless_resets: int
    migrations: int
    packets_in: int
    packets_out: int
    bytes_in: int
    bytes_out: int
    send_errors: int


def certificates(pairs: Iterable[tuple[bytes, bytes]]) -> Certificates:
    """Take a chain and its key in PEM for each key type, the preferred type first. Raises ValueError or OSError."""
    libraries.versions()
    from balancer.transport.quic._quic import Certificates

    return Certificates(list(pairs))


class QuicServer:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        descriptor: int,
        *,
        index: int,
        secret: bytes,
        limits: Limits,
        choose: Callable[[str], Certificates | None],
        admit: Callable[[Connection], Receiver | None],
    ) -> None:
        """Begin to serve a bound socket, which the caller closes after `close`. Raises OSError.

        - `index` is the socket's place in its group (see `steering`).
        - `secret` signs Retry tokens and stateless resets. The sockets of a group share it, and it should outlive
          workers. Each group needs its own, or one would tell strangers how to reset the connections of another.
        - `choose` gets the server name in lower case, or "". None fails the handshake. It must not use the server.
        - `admit` gets each connection after its handshake. It returns the receiver of its events, or None to refuse.
        """
        libraries.versions()
        from balancer.transport.quic._quic import Server

        self._server = Server(descriptor, id_prefix(index), hashlib.sha256(secret).digest(), choose)
        self._loop = loop
        self._descriptor = descriptor
        self._admit = admit
        self._receivers: dict[Connection, Receiver] = {}
        self._undelivered: deque[tuple[Connection, list[Event]]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf
        self._send_planned = self._awaits_room = self._closed = False
        self.configure(limits)
        loop.add_reader(descriptor, self._receive)

    def configure(self, limits: Limits) -> None:
        """Use these limits for new connections."""
        self._server.configure(limits)

    def set_ticket_secret(self, secret: bytes) -> None:
        """Encrypt session tickets with this secret from now on. Before the first call, the key is random."""
        self._server.set_ticket_key(hashlib.sha512(b"QUIC tickets" + secret).digest())

    def accept(self, accepting: bool) -> None:
        """Begin new handshakes, or ignore them, so that their clients try again. Open handshakes still complete."""
        self._server.accept(accepting)

    def refuse(self, refusing: bool) -> None:
        """Send clients to TCP. Responses get `Alt-Svc: clear`, and handshakes CONNECTION_REFUSED, despite `accept`."""
        self._server.refuse(refusing)

    def counters(self) -> Counters:
        return Counters(*self._server.counters())

    def send_soon(self) -> None:
        """Send what all connections have ready, in the next turn of the event loop."""
        if not self._send_planned:
            self._send_planned = True
            self._loop.call_soon(self._send)

    def close(self) -> None:
        """Close all connections now, and stop using the socket. Their receivers get GONE."""
        if self._closed:
            return
        self._closed = True
        self._loop.remove_reader(self._descriptor)
        self._await_room(False)
        if self._timer is not None:
            self._timer.cancel()
        self._server.close()
        self._deliver()

    def _receive(self) -> None:
        self.send_soon()
        self._server.receive()
        self._deliver()

    def _send(self) -> None:
        self._send_planned = False
        if self._closed:
            return
        seconds = self._server.send()
        self._await_room(self._server.blocked)
        if seconds == 0:
            self.send_soon()
        elif (due := self._loop.time() + seconds) < self._due - _TICK:  # an early timer costs less than a new one
            if self._timer is not None:
                self._timer.cancel()
            self._due = due
            self._timer = self._loop.call_later(max(seconds, _TICK), self._on_timer)
        self._deliver()

    def _on_timer(self) -> None:
        self._timer, self._due = None, math.inf
        self._send()

    def _await_room(self, blocked: bool) -> None:
        if blocked != self._awaits_room:
            self._awaits_room = blocked
            if blocked:
                self._loop.add_writer(self._descriptor, self._send)
            else:
                self._loop.remove_writer(self._descriptor)

    def _deliver(self) -> None:
        self._undelivered += self._server.events()
        while self._undelivered:
            connection, events = self._undelivered.popleft()
            try:
                receiver = self._receivers.get(connection) or self._welcome(connection)
                if receiver is not None and events:
                    if events[-1][0] == GONE:
                        del self._receivers[connection]
                    receiver(events)
            except Exception:  # as with a transport, only this connection ends, and the event loop reports the error
                connection.close(_INTERNAL_ERROR)
                self.send_soon()
                self._loop.call_soon(self._deliver)
                raise

    def _welcome(self, connection: Connection) -> Receiver | None:
        receiver = None if connection.over else self._admit(connection)
        if receiver is None:
            connection.close(_ENHANCE_YOUR_CALM)
        else:
            self._receivers[connection] = receiver
        return receiver
