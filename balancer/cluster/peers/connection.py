"""One TCP connection between two members, in either direction: first the handshake, then frames.

It uses only callbacks (asyncio.Protocol), without a task, future or timer per frame.
"""

import asyncio
import contextlib
import enum
import os
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, cast

from balancer.clock import wall
from balancer.cluster.peers.certificate_checks import explained, fault_of, is_alert
from balancer.cluster.peers.frames import FRAME_MAX, FrameError, FrameReader, frame_bytes
from balancer.cluster.peers.hello import HELLO_MAX, Channel, Handshake, HelloError, refusal
from balancer.cluster.peers.peer_account import account_at
from balancer.errors import BalancerError
from balancer.transport.tls.token_tls import PeerTls, TokenTls
from balancer.transport.tls.x509 import read_der

_TLS: Final = b"\x16\x03"
"""The first bytes of a TLS handshake (RFC 8446 section 5.1)."""


@dataclass(frozen=True, slots=True)
class PeerLimits:
    """Limits in bytes and seconds. The defaults suit local and long-distance networks. Tests use shorter times."""

    frame: int = FRAME_MAX
    # Connections whose peers have not proven their identity yet.
    pending: int = 64
    # Time in which a peer must prove its identity, including TLS.
    hello: float = 5.0
    # Time to open a connection. TCP repeats a lost SYN after one second.
    connect: float = 2.0
    # Bytes of the frames that wait for one peer. This is enough for all unanswered Appends that a leader may send
    # (cluster/engine/limits.py), and for one more Append.
    queue_bytes: int = 12 * 1024 * 1024
    queue_count: int = 10_000
    # Bytes that are passed to the kernel at a time.
    write: int = 256 * 1024
    # If the peer's machine acknowledges nothing for this time, the connection is closed.
    unacknowledged: float = 3.0
    # After this many seconds without traffic, the kernel probes the peer's machine. It repeats the probe at this
    # interval.
    idle: int = 3
    backoff_first: float = 0.05
    backoff_max: float = 2.0
    # Time to connect to a member, ask it a question and get the Answer.
    ask: float = 2.0


class End(enum.Enum):
    """The cause for the end of a connection."""

    CLOSED = enum.auto()  # this member no longer needed the connection
    LOST = enum.auto()  # the peer or the network closed the connection
    BROKEN = enum.auto()  # the peer sent invalid data, or did not send the expected data in time
    REFUSED = enum.auto()  # this member refused the peer, for example because it is not the expected member
    REFUSED_BY_PEER = enum.auto()


@dataclass(frozen=True, slots=True)
class Ending:
    """Why a connection ended. If `early` is set, the reason is normal during the first start of a member."""

    kind: End
    reason: str
    early: bool = False


class PeerError(BalancerError):
    """Another member cannot be reached, or one side has refused the connection. `ending` has the reason."""

    def __init__(self, ending: Ending) -> None:
        super().__init__(ending.reason)
        self.ending = ending


class PeerConnection(asyncio.Protocol):
    """A connection that calls `opened` after the handshake, `received` for each payload, and `ended` once at the end.

    The time limit for the handshake starts when this object is created, and includes TLS. If the connection only asks a
    question, the answer must also arrive within this time limit. If `received` raises FrameError, the connection ends
    with the error's message as the reason. Any other exception is a fault of this program. It also ends the connection,
    and is passed on to the event loop's exception handler.
    """

    def __init__(
        self,
        handshake: Handshake,
        limits: PeerLimits,
        *,
        opened: Callable[[PeerConnection], None],
        received: Callable[[PeerConnection, bytes], None],
        ended: Callable[[PeerConnection, Ending], None],
    ) -> None:
        self.handshake = handshake
        self.limits = limits
        self.paused = False
        self.closed = False
        self.made = False  # whether the transport exists
        self.address = ""
        self.ip = ""  # of the other end
        self.resumed: Callable[[], None] | None = None
        self.tls: PeerTls | None = None  # set before the transport is made
        self.bytes_in = 0
        self._opened = opened
        self._received = received
        self._ended = ended
        self._reader = FrameReader(HELLO_MAX)
        self._transport: asyncio.Transport | None = None
        self._deadline = asyncio.get_running_loop().call_later(limits.hello, self._too_late)

    # ---- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.made = True
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.ip = peer[0].removeprefix("::ffff:")
            self.address = f"[{peer[0]}]:{peer[1]}" if ":" in peer[0] else f"{peer[0]}:{peer[1]}"
        if self.closed:  # closed during the TLS handshake
            self._transport.abort()
            return
        self.handshake.channel = _channel_of(self._transport, accepted=not self.handshake.initiator)
        if isinstance(self.tls, TokenTls) and self.tls.admit(self._transport):
            self.handshake.rely_on_token()
        _tune(transport.get_extra_info("socket"), self.limits)
        self._transport.set_write_buffer_limits(high=self.limits.write)
        if self.handshake.initiator:
            self._transport.write(self.handshake.begin())

    def data_received(self, data: bytes) -> None:
        self.bytes_in += len(data)
        if self.closed:
            return
        reader = self._reader
        reader.feed(data)
        try:
            while not self.closed and (payload := reader.take()) is not None:
                if self.handshake.accepted:
                    self._received(self, payload)
                else:
                    self._shake(payload)
        except FrameError as error:
            if self.bytes_in == len(data) and data.startswith(_TLS):
                self.end(End.BROKEN, "it uses TLS, but this member has no `token_file` or `tls` in its configuration")
            else:
                self.end(End.BROKEN, str(error))
        except Exception:
            self.end(End.BROKEN, "handling a frame failed")
            raise

    def eof_received(self) -> bool:
        self.end(End.LOST, "it hung up within a frame" if self._reader.held else "it hung up")
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if isinstance(exc, ssl.SSLError) and is_alert(exc) and not self.handshake.accepted:
            self.end(End.REFUSED_BY_PEER, explained(exc, "the other member", self.tls))
        else:
            self.end(End.LOST, f"the connection broke: {exc}" if exc else "it hung up")

    def pause_writing(self) -> None:
        self.paused = True

    def resume_writing(self) -> None:
        self.paused = False
        if self.resumed is not None:
            self.resumed()

    # ---- called by the owner

    def write(self, data: bytes) -> None:
        if self._transport is not None and not self.closed:
            self._transport.write(data)

    def send(self, payload: bytes) -> None:
        """Sign one payload if the members share a secret, and write it as a frame."""
        if not self.closed:
            self.write(frame_bytes(payload, self.handshake.outgoing))

    def end(self, kind: End, reason: str, *, flush: bool = False) -> None:
        """Close the connection for this reason. Later calls do nothing. With `flush`, written data is still sent."""
        if self.closed:
            return
        self.closed = True
        self._deadline.cancel()
        if self._transport is not None:
            if flush:
                self._transport.close()
            else:
                self._transport.abort()
        self._ended(self, Ending(kind, reason, self.handshake.is_early(reason)))

    def discard(self) -> None:
        """Close a connection that could not be opened. No callbacks follow."""
        self.closed = True
        self._deadline.cancel()

    def refuse(self, reason: str) -> None:
        self.write(refusal(reason))
        self.end(End.REFUSED, reason, flush=True)

    def _too_late(self) -> None:
        what = "question or answer" if self.handshake.accepted else "handshake"
        self.end(End.BROKEN, f"no {what} within {self.limits.hello:g} s")

    def _shake(self, payload: bytes) -> None:
        if self.bytes_in > HELLO_MAX:
            self.end(End.BROKEN, f"more than {HELLO_MAX} bytes before it was accepted")
            return
        try:
            reply = self.handshake.take(payload)
        except HelloError as error:
            if error.by_peer:
                self.end(End.REFUSED_BY_PEER, error.reason)
            else:
                self.refuse(error.reason)
            return
        if self.handshake.accepted and self._end_if_stranger():
            return
        self.write(reply)
        if self.handshake.accepted:
            if self.handshake.purpose == "link":
                self._deadline.cancel()
            self._reader.seal = self.handshake.incoming
            self._reader.limit = self.limits.frame
            self._opened(self)

    def _end_if_stranger(self) -> bool:
        """Without a secret or TLS, only its account shows that a program on this machine is a member."""
        handshake, transport = self.handshake, self._transport
        if handshake.secret or handshake.channel.encrypted or not handshake.channel.local:
            return False
        if transport is None or not isinstance(peer := transport.get_extra_info("peername"), tuple):
            return False
        try:
            account = account_at(peer, transport.get_extra_info("sockname"))
        except OSError as error:
            self.refuse(f"members need a peer_secret_file here, because their accounts are unknown: {error.strerror}")
            return True
        if account is None:
            self.end(End.LOST, "it hung up")
        elif account not in (0, os.geteuid()):
            self.refuse("members that run as different accounts need a peer_secret_file")
        return self.closed


def _channel_of(transport: asyncio.Transport, *, accepted: bool) -> Channel:
    """Describe the connection for its handshake. Reads the certificate of a connecting member, which takes 0.1 ms."""
    peer = transport.get_extra_info("peername")
    local = not isinstance(peer, tuple) or _is_loopback(peer[0])
    encryption = transport.get_extra_info("ssl_object")
    if encryption is None or not accepted:
        return Channel(encryption is not None, local)
    try:
        certificate = read_der(encryption.getpeercert(True) or b"")
    except ValueError as error:
        return Channel(True, local, None, str(error))
    return Channel(True, local, certificate, fault_of(certificate, wall()))


def _is_loopback(host: str) -> bool:
    address = ip_address(host.partition("%")[0])
    # A socket for IPv6 shows clients that use IPv4 as ::ffff:127.0.0.1.
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def _tune(sock: socket.socket | None, limits: PeerLimits) -> None:
    """Send small frames at once, and notice a broken network within seconds. By default, TCP needs minutes for this."""
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    with contextlib.suppress(OSError):  # the socket may be closed already
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(limits.unacknowledged * 1000))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, limits.idle)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, limits.idle)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
