"""The UDP sockets on which one worker serves HTTP/3, with the certificates and limits of their listeners.

A released port begins no further handshakes, and closes after its last connection. If HTTP/3 was switched off, it
refuses them, and stays a little longer: Firefox reconnects over QUIC, and would wait 30 s for a silent port.

Invariant: each handshake asks for the listener's newest plan. So a reload that demands client certificates leaves no
way around them.
"""

import asyncio
import socket
from functools import partial
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from balancer.clock import monotonic
from balancer.errors import TLS_NO_SHARED_CIPHER
from balancer.proxy.downstream.handshake_failures import HandshakeFailures
from balancer.proxy.downstream.http3_connection import Http3Connection
from balancer.proxy.downstream.http3_transport import Http3Transport
from balancer.proxy.downstream.listeners import GREETING_SECONDS
from balancer.proxy.downstream.tcp_exchange import head_for
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.telemetry import metrics
from balancer.transport.quic.server import Limits, QuicServer, Receiver, certificates
from balancer.transport.sockets.socket_group import claim, index_of
from balancer.transport.sockets.socket_state import readable
from balancer.transport.tls.contexts import CertificateContext
from balancer.transport.tls.listener_context import ListenerContext
from balancer.transport.tls.session_tickets import TicketSecret

if TYPE_CHECKING:
    from balancer.proxy.downstream.connection_server import ConnectionServer
    from balancer.transport.quic._quic import Certificates, Connection

LOOK_EVERY: Final = 0.05  # seconds between two looks at a released port
SILENCE: Final = 3.0  # seconds without a packet after which a refusing port closes; a lost packet is repeated earlier
MOST_REFUSING: Final = 60.0  # seconds after the last connection, because the port of a busy site is never silent
IDLE_MARGIN: Final = 5.0  # seconds by which QUIC's silent timeout comes after ours, which tell the client
_RESULTS: Final = {  # the label for each field of `Counters`
    "accepted": "completed",
    "failed_handshakes": "failed",
    "timed_out_handshakes": "timed_out",
    "dropped_handshakes": "dropped",
    "retries": "retry",
}
# Loaded at the first handshake that needs them, since a listener may have a thousand. A renewal makes a new context.
_loaded: WeakKeyDictionary[CertificateContext, Certificates] = WeakKeyDictionary()


class Http3Port:
    def __init__(self, server: ConnectionServer, listener: str, sock: socket.socket, secret: bytes) -> None:
        """Raises OSError."""
        claim(sock)
        self._server = server
        self._listener = listener
        self._sock = sock
        self._failures = HandshakeFailures(server.registry, server.recorder)
        self._tickets = b""
        self._has_news = partial(readable, sock.fileno())
        self._quic = QuicServer(
            server.loop,
            sock.fileno(),
            index=index_of(sock),
            secret=secret,
            limits=Limits(),
            choose=self._choose,
            admit=self._admit,
        )
        self._counted = self._quic.counters()

    @property
    def is_greeting(self) -> bool:
        return self._quic.counters().handshakes > 0

    def refresh(self, tickets: bytes) -> None:
        """Follow the configuration, and the secret of session tickets."""
        if tickets != self._tickets:
            self._tickets = tickets
            self._quic.set_ticket_secret(tickets + self._listener.encode())
        plan = self._plan()
        self._quic.refuse(plan is None)
        if plan is not None and plan.http3 is not None:
            timeouts = plan.timeouts
            limits = Limits(
                max_streams=plan.http3.max_streams,
                head_bytes=plan.head_bytes,
                header_count=plan.limits.header_count,
                handshake_seconds=timeouts.head,
                idle_seconds=max(timeouts.keepalive_idle, timeouts.send) + IDLE_MARGIN,
            )
            self._quic.configure(limits)

    def count(self) -> None:
        before, now = self._counted, self._quic.counters()
        self._counted = now
        if now == before:
            return
        cells, name = self._server.registry.cells, self._listener
        cells(metrics.BYTES, name, "in")[0] += now.bytes_in - before.bytes_in
        for field, result in _RESULTS.items():
            cells(metrics.HTTP3_HANDSHAKES, name, result)[0] += getattr(now, field) - getattr(before, field)

    async def drain(self) -> None:
        await asyncio.sleep(LOOK_EVERY)  # first packets may still wait in the socket
        self._quic.accept(False)
        while self.is_greeting or self._quic.counters().connections:
            await asyncio.sleep(LOOK_EVERY)
        if self._plan() is None and self._quic.counters().accepted:
            await self._wait_for_silence()

    async def _wait_for_silence(self) -> None:
        """Firefox needs one refusal for each waiting request, and asks for about one per second."""
        deadline = monotonic() + MOST_REFUSING
        while monotonic() < deadline:
            packets = self._quic.counters().packets_in
            await asyncio.sleep(SILENCE)
            if self._quic.counters().packets_in == packets:
                return

    def close(self) -> None:
        self.count()
        self._quic.close()
        self._sock.close()

    def _plan(self) -> ListenerPlan | None:
        server = self._server
        plan = server.snapshot.listeners.get(self._listener) or server.retired.plan(self._listener, tls=True)
        return None if plan is None or plan.http3 is None else plan

    def _choose(self, name: str) -> Certificates | None:
        plan, name = self._plan(), name.removesuffix(".")
        if plan is None or not name.isascii():
            return None
        if plan.passthrough is not None and plan.passthrough.find(head_for(name), "") is not None:
            return None
        assert isinstance(plan.tls, ListenerContext)
        context = plan.tls.certificates.context_for(name)
        assert isinstance(context, CertificateContext)
        if context.pairs and context not in _loaded:
            pairs = sorted(context.pairs, key=lambda pair: pair.chain[0].key_type == "RSA")  # RSA is the slowest
            try:
                _loaded[context] = certificates((b"".join(one.pem for one in pair.chain), pair.key) for pair in pairs)
            except ValueError as error:
                detail = f"HTTP/3 cannot use the certificate for {name!r}: {error}"
                self._failures.happened(plan.name, "-", TLS_NO_SHARED_CIPHER, detail)
        return _loaded.get(context)

    def _admit(self, quic: Connection) -> Receiver | None:
        """Rates count only now, because anybody can begin a handshake in the name of another address."""
        plan, server = self._plan(), self._server
        if plan is None:
            return None
        if plan.connection_limits and not server.may_open(plan, quic.peer[0], monotonic()):
            server.registry.cells(metrics.LIMIT_REJECTIONS, "connection_rate")[0] += 1
            return None
        transport = Http3Transport(quic, self._quic, self._has_news)
        connection = Http3Connection(server, plan, transport)
        connection.connection_made(transport)
        return connection.events_received


class Http3Ports:
    def __init__(self, server: ConnectionServer, tickets: TicketSecret) -> None:
        self._server = server
        self._tickets = tickets
        self._ports: dict[int, Http3Port] = {}
        self._draining: dict[int, asyncio.Task[None]] = {}

    def listen(self, key: int, listener: str, sock: socket.socket, secret: bytes) -> None:
        """Raises OSError."""
        self._ports[key] = Http3Port(self._server, listener, sock, secret)
        self.refresh()

    def refresh(self) -> None:
        for port in self._ports.values():
            port.refresh(self._tickets.value)

    def count(self) -> None:
        for port in self._ports.values():
            port.count()

    def release(self, key: int) -> None:
        if key in self._ports and key not in self._draining:
            self._draining[key] = self._server.loop.create_task(self._drain(key))

    async def _drain(self, key: int) -> None:
        await self._ports[key].drain()
        del self._draining[key]
        self._ports.pop(key).close()

    async def release_all(self) -> None:
        """Wait for the open handshakes, so that a stopping worker still serves these clients."""
        for key in self._ports:
            self.release(key)
        until = monotonic() + GREETING_SECONDS
        while self._ports and monotonic() < until:
            await asyncio.sleep(2 * LOOK_EVERY)
            if not any(port.is_greeting for port in self._ports.values()):
                return

    def close(self) -> None:
        while self._draining:
            self._draining.popitem()[1].cancel()
        while self._ports:
            self._ports.popitem()[1].close()
