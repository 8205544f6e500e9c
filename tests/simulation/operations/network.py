"""TCP between simulated machines, in memory. A machine has a number, which is the last part of its IP address.

Invariant: the bytes of a connection arrive in their order, or the connection breaks. A cut link holds bytes back until
it is mended. As with the socket options of the members, their connections break if a cut lasts some seconds. A machine
that loses its power closes nothing: the other end notices the loss when the machine answers again.
"""

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

from balancer.cluster.peers.connection import PeerLimits
from tests.simulation.cluster.network import Link
from tests.simulation.operations.processes import Process
from tests.simulation.virtual_time import Timeline

PEER_PORT, CLIENT_PORT = 7001, 2379
OUTSIDE = 0
"""The machine of the clients and of the operator."""
RETRANSMIT = 0.5
"""The mean time in seconds after which TCP tries a cut link again."""
_LIMITS = PeerLimits()

type Segment = bytes | None
"""Data, b"" for the end of the data, or None for a reset."""


def ip_of(host: int) -> str:
    return f"192.0.2.{host}"


class Listener:
    """A listening socket. Its descriptor is its place in the list of its process."""

    family = socket.AF_INET

    def __init__(self, network: Network, process: Process, port: int) -> None:
        self.process = process
        self.open = True
        self._port = port
        self._backlog: deque[End] = deque()
        self._readable: Callable[[], object] | None = None
        process.listeners.append(self)
        network.listeners[process.host, port] = self

    def arrived(self, end: End) -> None:
        self._backlog.append(end)
        self.process.run(self._report)

    def watch(self, readable: Callable[[], object] | None) -> None:
        """Call `readable` while connections wait."""
        self._readable = readable
        self.process.call_soon(self._report)

    def _report(self) -> None:
        while self._backlog and self._readable is not None:
            self._readable()

    def accept(self) -> tuple[End, tuple[str, int]]:
        if not self._backlog:
            raise BlockingIOError
        end = self._backlog.popleft()
        return end, end.get_extra_info("peername")

    def close(self) -> None:
        self.open = False
        while self._backlog:
            self._backlog.pop().abort()

    def fileno(self) -> int:
        return self.process.listeners.index(self)

    def getsockname(self) -> tuple[str, int]:
        return ip_of(self.process.host), self._port

    def setblocking(self, _: bool) -> None:
        """Do nothing, because no call blocks."""

    def setsockopt(self, *_: int) -> None:
        """Do nothing."""


class End(asyncio.Transport):
    """One end of a connection: first an accepted socket, and after `attach` a transport."""

    other: End

    def __init__(self, network: Network, process: Process, port: int) -> None:
        self.process = process
        self.port = port
        self.closed = False
        self.unanswered_since: float | None = None
        self._network = network
        self._protocol: Any = None
        self._reading = False
        self._outgoing: deque[Segment] = deque()
        self._arrives_at = 0.0
        self._held = False  # the segments wait for a retransmission
        self._unread: deque[Segment] = deque()
        network.ends[self] = None

    def attach(self, protocol: Any) -> Any:
        self._protocol = protocol
        protocol.connection_made(self)
        if self.closed:
            self.process.call_soon(protocol.connection_lost, ConnectionResetError())
        self.resume_reading()
        return protocol

    # ---- the kernel

    def _send(self, segment: Segment) -> None:
        network = self._network
        self._outgoing.append(segment)
        if not self._held:
            lateness = network.lateness(segment) if segment and self.process.host == OUTSIDE else 0.0
            self._arrives_at = max(self._arrives_at, network.timeline.now + network.delay(self.link) + lateness)
            network.timeline.at(self._arrives_at, self._transmit)
            self._arrives_at += lateness  # the member must not learn at once that the client has given up

    @property
    def link(self) -> Link:
        return self.process.host, self.other.process.host

    @property
    def sending(self) -> bool:
        """Whether segments wait for a cut link."""
        return self._held

    def _transmit(self) -> None:
        network = self._network
        if self._held or not self._outgoing:
            return
        if network.passes(self.link):
            self.other._receive(self._outgoing.popleft())
        elif self.closed:
            self._outgoing.clear()
        else:
            self._held = True
            network.timeline.at(network.timeline.now + network.rng.uniform(0.4, 1.6) * RETRANSMIT, self._retransmit)

    def _retransmit(self) -> None:
        self._held = False
        for _ in range(len(self._outgoing)):
            self._transmit()

    def _receive(self, segment: Segment) -> None:
        if not self.closed:
            self._unread.append(segment)
            self.process.run(self._read)
        elif segment:
            self._send(None)

    def _read(self) -> None:
        while self._unread and self._reading and not self.closed and self.process.alive:
            segment = self._unread.popleft()
            if segment:
                self._protocol.data_received(segment)
            elif segment is None:
                self.lose(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))
            elif not self._protocol.eof_received():
                self.close()

    def lose(self, error: OSError | None) -> None:
        """Forget the connection. The other end gets no further segment."""
        if error is not None:
            self._outgoing.clear()
        if not self.closed:
            self.closed = True
            del self._network.ends[self]
            if self._protocol is not None:
                self._network.timeline.at(0.0, self._protocol.connection_lost, error, loop=self.process)

    # ---- the interfaces of a transport and of a socket

    def write(self, data: Any) -> None:
        if data and not self.closed and self.process.alive:
            self._send(bytes(data))

    def write_eof(self) -> None:
        if not self.closed:
            self._send(b"")

    def close(self) -> None:
        self.write_eof()
        self.lose(None)

    def abort(self) -> None:
        self.close()

    def is_closing(self) -> bool:
        return self.closed

    def pause_reading(self) -> None:
        self._reading = False

    def resume_reading(self) -> None:
        self._reading = True
        self.process.call_soon(self._read)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        host = {"sockname": self.link[0], "peername": self.link[1]}.get(name)
        return default if host is None else (ip_of(host), self.port)

    def can_write_eof(self) -> bool:
        return True

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Do nothing, because the buffer of the kernel has no limit."""

    def setblocking(self, _: bool) -> None:
        """Do nothing, because no call blocks."""


class Network:
    """All connections. `cuts` and `slow` have sets of directed links, and `off` has the machines without power."""

    def __init__(self, timeline: Timeline, rng: Random, delay_mean: float) -> None:
        self.timeline = timeline
        self.rng = rng
        self.listeners: dict[tuple[int, int], Listener] = {}
        self.ends: dict[End, None] = {}
        self.cuts: list[frozenset[Link]] = []
        self.slow: list[frozenset[Link]] = []
        self.off: set[int] = set()
        self.lateness: Callable[[bytes], float] = lambda _: 0.0
        """Draws the additional seconds for a request of a client."""
        self._delay_mean = delay_mean
        self._probe()

    def delay(self, link: Link) -> float:
        """Draw the seconds that a segment needs."""
        slow = self.slow and any(link in links for links in self.slow)
        return 0.0001 + self.rng.expovariate(1 / (0.15 if slow else self._delay_mean))

    def passes(self, link: Link) -> bool:
        return link[1] not in self.off and not (self.cuts and any(link in links for links in self.cuts))

    def _answers(self, link: Link) -> bool:
        return self.passes(link) and self.passes((link[1], link[0]))

    async def connect(self, process: Process, ip: str, port: int) -> End:
        """Open a connection. Raises ConnectionRefusedError. The caller needs a timeout."""
        link = (process.host, int(ip.rpartition(".")[2]))
        await asyncio.sleep(2 * self.delay(link))
        while not self._answers(link):
            await asyncio.sleep(1.0)  # TCP repeats a lost SYN after this time
        listener = self.listeners.get((link[1], port))
        if listener is None or not listener.open or not listener.process.alive:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        near, far = End(self, process, port), End(self, listener.process, port)
        near.other, far.other = far, near
        self.timeline.at(0.0, self._accepted, listener, far)
        return near

    @staticmethod
    def _accepted(listener: Listener, end: End) -> None:
        if listener.open:
            listener.arrived(end)
        else:
            end.abort()

    def of(self, host: int) -> list[End]:
        """Return the open ends on a machine."""
        return [end for end in self.ends if end.process.host == host]

    def _probe(self) -> None:
        """Break the connections between members that TCP_USER_TIMEOUT or the keepalive probes would break."""
        now = self.timeline.now
        for end in [end for end in self.ends if end.port == PEER_PORT]:
            if self._answers(end.link) and not end.other.closed:
                end.unanswered_since = None
            elif end.unanswered_since is None:
                end.unanswered_since = now
            elif now - end.unanswered_since >= _LIMITS.unacknowledged + (0 if end.sending else _LIMITS.idle):
                end.lose(TimeoutError(errno.ETIMEDOUT, "Connection timed out"))
        self.timeline.at(now + 0.5, self._probe)
