"""The connection from this member to one peer. It stays open as long as the peer belongs to the cluster.

Invariant: if the queue is full or the link is down, a new frame is dropped and counted. The engine repeats
important messages, and old messages are useless. So a slow peer delays only its own frames.
"""

import asyncio
import contextlib
import ssl
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from random import Random

from balancer.backoff import Backoff
from balancer.cluster.peers.certificate_checks import explained, is_alert, is_of_unknown_ca
from balancer.cluster.peers.connection import End, Ending, PeerConnection, PeerError, PeerLimits
from balancer.cluster.peers.frames import Member, frame_bytes
from balancer.cluster.peers.hello import Handshake
from balancer.cluster.peers.names import connect_by_name, is_name
from balancer.config.schema.addresses import split_port
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.tls.token_tls import Offer, PeerTls, TokenTls

log = get_logger()

REASONS_KEPT = 16
"""How many logged reasons of one outage are remembered. A dead machine alternates between two or three."""


@dataclass(slots=True)
class PeerCounters:
    """Counters for one peer since the start. They count frames, but not handshakes."""

    sent: int = 0
    sent_bytes: int = 0
    received: int = 0
    received_bytes: int = 0
    dropped: int = 0
    connects: int = 0
    refused: int = 0


@dataclass(frozen=True, slots=True)
class Dialing:
    """Settings that all links of a member share. `handshake(member)` creates a handshake that expects this member."""

    handshake: Callable[[Member], Handshake]
    limits: PeerLimits
    rng: Random
    tls: PeerTls | None
    # Called when the link has frames that must be written at the end of this iteration of the event loop.
    unsent: Callable[[PeerLink], None]
    changed: Callable[[Member, bool], None]  # called when the link goes up or down
    seen_at: Mapping[str, str]  # see `dial`


class PeerLink:
    """The link to `member`, from `start` to `close`. `up` means that the peer has accepted us and receives frames."""

    def __init__(self, member: Member, dialing: Dialing, counters: PeerCounters) -> None:
        self.member = member
        self.counters = counters
        self._dialing = dialing
        self._limits = dialing.limits
        self._connection: PeerConnection | None = None
        self._frames: deque[bytes] = deque()
        self._queued = 0
        self._task: asyncio.Task[None] | None = None
        self._hurry = asyncio.Event()
        self._logged: deque[str] = deque(maxlen=REASONS_KEPT)
        self._since = 0.0
        self._closed = False

    @property
    def up(self) -> bool:
        """Whether a frame that is sent now will be transmitted."""
        return self._connection is not None

    @property
    def queued(self) -> int:
        """The number of bytes that wait for the peer. The transport may hold one more write or one more frame."""
        return self._queued

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._keep_up())

    def hurry(self) -> None:
        """Connect at once instead of waiting, because the peer has just shown that it is alive."""
        self._hurry.set()

    def close(self) -> asyncio.Task[None] | None:
        """Close the link. No callbacks follow. Returns the link's task, which is cancelled but may still run."""
        self._closed = True
        if self._connection is not None:
            self._connection.end(End.CLOSED, "closed")
        if self._task is not None:
            self._task.cancel()
        return self._task

    # ---- frames

    def send(self, payload: bytes) -> None:
        """Queue a payload, which is written at the end of this iteration of the event loop. O(bytes).

        If the link is down or the queue is full, the payload is dropped and counted.
        """
        connection = self._connection
        limits = self._limits
        if (
            connection is None
            or self._queued + len(payload) > limits.queue_bytes
            or len(self._frames) >= limits.queue_count
            or len(payload) > limits.frame
        ):
            self.counters.dropped += 1
            return
        frame = frame_bytes(payload, connection.handshake.outgoing)
        if not self._frames:
            self._dialing.unsent(self)
        self._frames.append(frame)
        self._queued += len(frame)

    def flush(self) -> None:
        """Write the queued frames as far as the transport accepts them, usually in one write."""
        connection = self._connection
        while self._frames and connection is not None and not connection.paused and not connection.closed:
            size, count = 0, 0
            for frame in self._frames:
                size += len(frame)
                count += 1
                if size >= self._limits.write:
                    break
            if count == 1:
                data = self._frames.popleft()
            else:
                data = b"".join([self._frames.popleft() for _ in range(count)])
            self._queued -= size
            self.counters.sent += count
            self.counters.sent_bytes += size
            connection.write(data)

    # ---- connecting

    async def _keep_up(self) -> None:
        limits = self._limits
        clock = asyncio.get_running_loop().time
        backoff = Backoff(limits.backoff_first, limits.backoff_max, jitter=self._dialing.rng)
        while not self._closed:
            self._hurry.clear()
            self._since = clock()
            self._log_ending(await self._connect())
            if clock() - self._since >= limits.backoff_max:  # the link worked for a while, so this is a new problem
                backoff.reset()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(backoff.next_pause()):
                    await self._hurry.wait()

    async def _connect(self) -> Ending:
        over: asyncio.Future[Ending] = asyncio.get_running_loop().create_future()

        def ended(connection: PeerConnection, ending: Ending) -> None:
            if self._connection is connection:
                self._down()
            if not over.done():
                over.set_result(ending)

        def make() -> PeerConnection:
            handshake = self._dialing.handshake(self.member)
            return PeerConnection(handshake, self._limits, opened=self._opened, received=_unexpected, ended=ended)

        try:
            address, dialing = self.member.address, self._dialing
            connection = await dial(address, make, self._limits, dialing.tls, dialing.seen_at.get(address, ""))
        except PeerError as error:
            return error.ending
        try:
            return await over
        finally:
            connection.end(End.CLOSED, "closed")

    def _opened(self, connection: PeerConnection) -> None:
        if self._closed:
            connection.end(End.CLOSED, "closed")
            return
        self._connection = connection
        self._since = asyncio.get_running_loop().time()
        connection.resumed = self.flush
        self.counters.connects += 1
        self._logged.clear()
        log.info(events.PEER_CONNECTED, peer=self.member.name, address=self.member.address)
        self._dialing.changed(self.member, True)

    def _down(self) -> None:
        self._connection = None
        self.counters.dropped += len(self._frames)
        self._frames.clear()
        self._queued = 0
        if not self._closed:
            self._dialing.changed(self.member, False)

    def _log_ending(self, ending: Ending) -> None:
        """Log the end of a connection, unless this outage has had the same reason before."""
        refused = ending.kind in (End.REFUSED, End.REFUSED_BY_PEER)
        self.counters.refused += refused
        if ending.reason in self._logged:
            return
        self._logged.append(ending.reason)
        name, address = self.member.name, self.member.address
        if refused:
            by = "us" if ending.kind is End.REFUSED else "peer"
            write = log.info if ending.early else log.error
            write(events.PEER_REFUSED, peer=name, address=address, reason=ending.reason, refused_by=by)
        else:
            log.warning(events.PEER_LOST, peer=name, address=address, reason=ending.reason)


def _unexpected(connection: PeerConnection, payload: bytes) -> None:
    connection.end(End.BROKEN, f"{len(payload)} bytes arrived on a connection that is only for sending")


class _NoTlsError(PeerError):
    """The other member closed the connection when TLS began."""


class _UnknownCaError(PeerError):
    """The other member lacks the cluster token or the CA that was offered."""


async def dial(
    address: str,
    make: Callable[[], PeerConnection],
    limits: PeerLimits,
    tls: PeerTls | None,
    seen_at: str = "",
) -> PeerConnection:
    """Connect to `host:port`, with TLS if `tls` is set. `seen_at` is as in names.py. Raises PeerError.

    A member without `tls` closes the connection when TLS begins. If TLS is not required, connect to it again without
    TLS. If the certificate of the other member is wrong, there is no connection without TLS.
    """
    open_with = partial(_open, address, make, limits, seen_at=seen_at)
    if tls is not None:
        try:
            *first, last = tls.offers() if isinstance(tls, TokenTls) else [Offer(tls.to_members())]
            for offer in first:
                with suppress(_UnknownCaError):
                    return await open_with(tls, offer)
            return await open_with(tls, last)
        except _NoTlsError:
            if tls.required:
                raise
    return await open_with(None, None)


async def _open(
    address: str,
    make: Callable[[], PeerConnection],
    limits: PeerLimits,
    tls: PeerTls | None,
    offer: Offer | None,
    *,
    seen_at: str,
) -> PeerConnection:
    context, server_name = offer or (None, None)
    made: list[PeerConnection] = []

    def begin() -> PeerConnection:
        made.append(make())
        made[0].tls = tls
        return made[0]

    try:
        host, port = split_port(address, "10.0.0.1:7001", zero=False)
        async with asyncio.timeout(limits.connect):
            loop = asyncio.get_running_loop()
            if is_name(host):
                sock = await connect_by_name(host, port, seen_at)
                name = (server_name or host) if context else None
                _, connection = await loop.create_connection(begin, sock=sock, ssl=context, server_hostname=name)
            else:
                _, connection = await loop.create_connection(
                    begin, host, port, ssl=context, server_hostname=server_name
                )
        made.clear()
    except TimeoutError:
        raise PeerError(Ending(End.LOST, f"no connection within {limits.connect:g} s")) from None
    except ssl.SSLError as error:
        kind = End.REFUSED_BY_PEER if is_alert(error) else End.REFUSED
        failure = _UnknownCaError if is_of_unknown_ca(error) else PeerError
        raise failure(Ending(kind, explained(error, "the other member", tls))) from None
    except (OSError, ValueError) as error:
        if context is not None and isinstance(error, ConnectionResetError | BrokenPipeError):
            key = "token_file" if isinstance(tls, TokenTls) else "tls"
            reason = f"it closed the connection when TLS began; check whether it has `{key}` in its configuration"
            raise _NoTlsError(Ending(End.LOST, reason)) from None
        raise PeerError(Ending(End.LOST, getattr(error, "strerror", None) or str(error))) from None
    finally:
        for unused in made:
            unused.discard()
    return connection
