"""Accepts connections from members, and from new members that ask for our identity. Refuses all other clients.

Connections without a proven identity are cheap: there are at most 64 of them, each for at most 5 s and 4 KiB. If
another one arrives, the oldest one is closed, so strangers that hold connections open cannot keep members out. A
connection that only asks a question counts towards this limit until it has its answer.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial

from balancer.cluster.engine.log_entry import NodeId
from balancer.cluster.peers.certificate_checks import explained, is_alert
from balancer.cluster.peers.connection import End, Ending, PeerConnection, PeerLimits
from balancer.cluster.peers.first_bytes import begins_with_tls
from balancer.cluster.peers.frames import Answer, Ask, decoder, encode
from balancer.cluster.peers.hello import Handshake, PeerIdentity
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.sockets.last_answer import send_last
from balancer.transport.sockets.socket_state import hung_up
from balancer.transport.tls.handshake_queue import TlsHandshakeQueue
from balancer.transport.tls.listener_context import HandshakeError
from balancer.transport.tls.token_tls import PeerTls, TokenTls

log = get_logger()

_ACCEPTS_PER_TURN = 16
_ACCEPT_PAUSE = 0.1  # seconds to wait if there are no free file descriptors
_QUIET = 60.0  # seconds in which the same problem with the same machine is logged only once
_QUIET_MAX = 256

_decode_ask = decoder(Ask)


class PeerListener:
    """Takes over a listening socket and accepts its connections. It starts at once and needs a running event loop.

    `on_link(peer, up)` reports that a member connected or disconnected. If `on_payload(sender, payload)` raises
    FrameError, the connection ends with the error's message as the reason.
    """

    def __init__(
        self,
        sock: socket.socket,
        limits: PeerLimits,
        tls: PeerTls | None,
        *,
        handshake: Callable[[], Handshake],
        on_link: Callable[[PeerIdentity, bool], None],
        on_payload: Callable[[NodeId, bytes], None],
        on_ask: Callable[[Ask], Answer],
    ) -> None:
        self.refused = 0
        self._loop = asyncio.get_running_loop()
        self._sock = sock
        self._limits = limits
        self._tls = tls
        self._turns = TlsHandshakeQueue()  # keeps many TLS handshakes of strangers from delaying the heartbeats
        self._handshake = handshake
        self._on_link = on_link
        self._on_payload = on_payload
        self._on_ask = on_ask
        self._pending: dict[PeerConnection, asyncio.Task[None]] = {}  # in the order of their arrival
        self._tasks: set[asyncio.Task[None]] = set()
        self._links: dict[NodeId, PeerConnection] = {}
        self._logged: dict[tuple[str, str], float] = {}
        self._retry: asyncio.TimerHandle | None = None
        self._closed = False
        sock.setblocking(False)
        self._loop.add_reader(sock.fileno(), self._acceptable)

    @property
    def pending(self) -> int:
        """The number of connections that have not proven their identity, or that only ask a question."""
        return len(self._pending)

    def end_links(self, reason: str) -> None:
        for connection in list(self._links.values()):
            connection.end(End.CLOSED, reason)

    def ip_of(self, node_id: NodeId) -> str:
        """Return the IP address from which this member is connected, or ""."""
        connection = self._links.get(node_id)
        return "" if connection is None else connection.ip

    def end_link(self, node_id: NodeId, objection: Callable[[PeerIdentity], str]) -> None:
        """End the connection from this member if `objection` returns a reason."""
        connection = self._links.get(node_id)
        peer = None if connection is None else connection.handshake.peer
        if connection is not None and peer is not None and (reason := objection(peer)):
            connection.end(End.REFUSED, reason)

    async def close(self) -> None:
        """Close all connections and stop listening. No callbacks follow."""
        if self._closed:
            return
        self._closed = True
        self._loop.remove_reader(self._sock.fileno())
        self._sock.close()
        if self._retry is not None:
            self._retry.cancel()
        self.end_links("closed")
        for connection in list(self._pending):
            connection.end(End.CLOSED, "closed")
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _acceptable(self) -> None:
        for _ in range(_ACCEPTS_PER_TURN):
            try:
                accepted, address = self._sock.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            # There are no free descriptors or no memory: connections wait in the kernel's queue for a while.
            except OSError:
                self._loop.remove_reader(self._sock.fileno())
                self._retry = self._loop.call_later(_ACCEPT_PAUSE, self._accept_again)
                return
            accepted.setblocking(False)
            self._take(accepted, str(address[0]))

    def _accept_again(self) -> None:
        self._loop.add_reader(self._sock.fileno(), self._acceptable)

    def _take(self, accepted: socket.socket, host: str) -> None:
        if len(self._pending) >= self._limits.pending:
            oldest = next(iter(self._pending))
            oldest.end(End.BROKEN, f"more than {self._limits.pending} connections have not proven their identity")
        connection = PeerConnection(
            self._handshake(),
            self._limits,
            opened=self._opened,
            received=self._received,
            ended=partial(self._ended, host),
        )
        connection.tls = self._tls
        task = self._loop.create_task(self._attach(connection, accepted))
        self._pending[connection] = task
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _attach(self, connection: PeerConnection, accepted: socket.socket) -> None:
        """Begin the handshake, with TLS if the other side uses TLS. The `hello` timeout limits this task."""
        kept: socket.socket | None = None
        try:
            if self._tls is None or not await begins_with_tls(accepted, 2 * self._limits.hello):
                await self._loop.connect_accepted_socket(lambda: connection, accepted)
                return
            await self._turns.first_bytes(accepted, 2 * self._limits.hello)
            if hung_up(accepted.fileno(), half_close=False):
                # The kernel accepted the connection while this member was starting, and the other member has given up.
                raise ConnectionResetError("it hung up before the handshake")
            # uvloop and asyncio close the connection after a failed TLS handshake, and do not send OpenSSL's alert.
            kept = accepted.dup()
            await self._loop.connect_accepted_socket(
                lambda: connection, accepted, ssl=self._tls.for_members(), ssl_shutdown_timeout=self._limits.hello
            )
        except HandshakeError as error:
            accepted.close()
            if kept is not None:
                await send_last(kept, error.alert)
            kind = End.REFUSED_BY_PEER if is_alert(error.cause) else End.REFUSED
            connection.end(kind, explained(error.cause, "the connecting member", self._tls))
        except (OSError, asyncio.CancelledError) as error:
            accepted.close()
            if kept is None:
                connection.end(End.LOST, f"the connection broke: {error}")
            else:
                reason = "it closed the connection when TLS began; perhaps it refuses the certificate of this member"
                if isinstance(self._tls, TokenTls):
                    reason = (
                        "it closed the connection when TLS began; perhaps it has another cluster token than this "
                        f"member, whose fingerprint is {self._tls.fingerprints}"
                    )
                connection.end(End.BROKEN, reason)
        finally:
            if kept is not None:
                kept.close()

    def _opened(self, connection: PeerConnection) -> None:
        peer = connection.handshake.peer
        if peer is None or connection.handshake.purpose == "ask":
            return
        self._pending.pop(connection, None)
        before = self._links.get(peer.node_id)
        if before is not None:  # the old connection is half open: the peer has forgotten it
            before.end(End.CLOSED, "a newer connection replaced it")
        elif len(self._links) >= self._limits.pending:
            connection.end(End.BROKEN, f"{len(self._links)} members are connected already")
            return
        self._links[peer.node_id] = connection
        self._on_link(peer, True)

    def _received(self, connection: PeerConnection, payload: bytes) -> None:
        peer = connection.handshake.peer
        if peer is None:
            return
        if connection.handshake.purpose == "link":
            self._on_payload(peer.node_id, payload)
            return
        connection.send(encode(self._on_ask(_decode_ask(payload))))
        connection.end(End.CLOSED, "answered", flush=True)

    def _ended(self, host: str, connection: PeerConnection, ending: Ending) -> None:
        task = self._pending.pop(connection, None)
        if task is not None and not task.done() and not connection.made:
            task.cancel()  # the TLS handshake is still in progress
        peer = connection.handshake.peer
        if peer is not None and self._links.get(peer.node_id) is connection:
            del self._links[peer.node_id]
            self._on_link(peer, False)
        if self._closed or ending.kind in (End.CLOSED, End.LOST):
            return  # log nothing: the connection ended normally, or our own link to the member logs the loss
        self.refused += ending.kind is not End.BROKEN or task is not None
        name = peer.name if peer is not None else "unknown"
        if connection.handshake.accepted or self._is_news(host, ending.reason):
            address = connection.address or host
            if ending.kind is End.BROKEN:
                log.warning(events.PEER_LOST, peer=name, address=address, reason=ending.reason)
            else:
                by = "us" if ending.kind is End.REFUSED else "peer"
                write = log.info if ending.early else log.error
                write(events.PEER_REFUSED, peer=name, address=address, reason=ending.reason, refused_by=by)

    def _is_news(self, host: str, reason: str) -> bool:
        """Whether to log `reason` for the machine `host`.

        The same problem with a machine is logged once per minute, so that strangers cannot fill the log.
        """
        now = self._loop.time()
        if len(self._logged) >= _QUIET_MAX:
            self._logged = {key: until for key, until in self._logged.items() if until > now}
        if self._logged.get((host, reason), 0.0) > now or len(self._logged) >= _QUIET_MAX:
            return False
        self._logged[host, reason] = now + _QUIET
        return True
