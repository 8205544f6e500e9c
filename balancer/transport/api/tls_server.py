"""Accepts the connections of a small HTTP server with TLS, and also connections without TLS if the settings allow them.

A stranger is a client that has not finished its handshake. A stranger that sends nothing costs a file descriptor and a
task. So the number of strangers is limited, and each stranger has HANDSHAKE_TIMEOUT seconds for each step of its
handshake. Time in which a stranger waits for the server does not count.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Final

import msgspec

from balancer.transport.api.connection_names import plain_ip
from balancer.transport.scheduling.client_time import UNLIMITED, answering_within
from balancer.transport.sockets.acceptor import Acceptor, accept_socket
from balancer.transport.sockets.last_answer import send_last
from balancer.transport.sockets.socket_state import hung_up
from balancer.transport.tls.handshake_queue import TlsHandshakeQueue
from balancer.transport.tls.listener_context import HandshakeError

HANDSHAKE_TIMEOUT: Final = 10.0  # seconds for each of three steps: the first byte, the whole ClientHello, the rest
# The limit for clients that have not finished their handshake. Above it, the oldest such client is disconnected, so
# these clients cannot lock others out. After a restart, all clients of a cluster member may connect at once: up to
# 4,096.
STRANGERS_MAX: Final = 4096
# The limit for handshakes in progress. They may all need the CPU in the same turn of the event loop, 3 ms each with
# OpenSSL 3.0. A cluster member whose loop is blocked for 100 ms may lose its leadership.
AT_ONCE: Final = 8
SLOW: Final = 0.25  # after this many seconds, a handshake stops counting towards AT_ONCE, so that the next can begin
CLOSE_TIMEOUT: Final = 30.0  # seconds for the client to receive the rest of the last answer and to close its side

_HANDSHAKE: Final = b"\x16"  # the first byte of a TLS handshake (RFC 8446 section 5.1); HTTP begins with a letter
_RECORD_HEAD: Final = 5  # bytes before the content of a TLS record; the last two are the length of the content
# The answer to a plain HTTP request when TLS is required. etcd sends the same answer, so clients may know it.
_NOT_TLS: Final = (
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n\r\n"
    b"Client sent an HTTP request to an HTTPS server.\n"
)


class ServerTls(msgspec.Struct, frozen=True):
    """The TLS settings of a server. `context` returns the context for the next connection. `refused` is called with the
    address of each refused client, and the reason. `not_tls` is the answer to a client that does not use required TLS.
    `except_local` exempts clients on this machine from `required`. `opened` gets each new connection with TLS.
    """

    context: Callable[[], ssl.SSLContext]
    required: bool
    refused: Callable[[str, str], None]
    not_tls: bytes = _NOT_TLS
    except_local: bool = False
    opened: Callable[[asyncio.Transport], object] | None = None


class TlsServer:
    """Accepts connections on a listening socket, and closes it at the end. `create()` returns the protocol object for a
    connection.
    """

    def __init__(self, sock: socket.socket, create: Callable[[], asyncio.Protocol], tls: ServerTls) -> None:
        self._loop = asyncio.get_running_loop()
        self._create = create
        self._tls = tls
        self._queue = TlsHandshakeQueue()
        self._places = asyncio.Semaphore(AT_ONCE)
        # The clients that have not finished their handshake, in the order in which they connected.
        self._strangers: dict[asyncio.Task[None], None] = {}
        self._is_accepting = True
        sock.setblocking(False)
        accept = partial(accept_socket, sock, self._accepted)
        self._server = Acceptor(sock, accept, lambda error: tls.refused("", str(error)))

    def stop_accepting(self) -> None:
        if self._is_accepting:
            self._is_accepting = False
            self._server.close()

    def close(self) -> None:
        """Stop accepting, and disconnect all clients that are in their handshake."""
        self.stop_accepting()
        for task in list(self._strangers):
            task.cancel()

    async def wait_for_strangers(self, timeout: float) -> None:
        if self._strangers:
            await asyncio.wait(list(self._strangers), timeout=timeout)

    def _accepted(self, connection: socket.socket) -> None:
        if len(self._strangers) >= STRANGERS_MAX:
            oldest = next(iter(self._strangers))
            self._over(oldest)
            oldest.cancel()
        task = self._loop.create_task(self._begin(connection))
        self._strangers[task] = None
        task.add_done_callback(self._over)

    def _over(self, task: asyncio.Task[None]) -> None:
        self._strangers.pop(task, None)

    async def _begin(self, connection: socket.socket) -> None:
        """Wait for the first bytes of a client, and then serve or refuse it."""
        try:
            first = await self._queue.first_bytes(connection, HANDSHAKE_TIMEOUT)
            if first.startswith(_HANDSHAKE):
                await self._receive_hello(connection, first)
                async with self._place():
                    # The client may have given up already, if its connection waited in the kernel while this server was
                    # starting.
                    if hung_up(connection.fileno(), half_close=False):
                        connection.close()
                    else:
                        await self._shake(connection)
            elif not first:
                connection.close()
            elif self._tls.required and not (self._tls.except_local and _is_local(connection)):
                self._tls.refused(_address(connection), "it does not use TLS")
                await send_last(connection, self._tls.not_tls)
                connection.close()
            else:
                await self._loop.connect_accepted_socket(self._create, connection)
        except OSError:
            connection.close()  # the client has closed the connection, or did not send data in time
        except asyncio.CancelledError:
            connection.close()
            raise

    async def _receive_hello(self, connection: socket.socket, first: bytes) -> None:
        """Wait until the first record of a handshake has arrived. Until then, the client does not count in AT_ONCE."""
        try:
            if len(first) < _RECORD_HEAD:
                first = await self._received(connection, _RECORD_HEAD)
            await self._received(connection, _RECORD_HEAD + int.from_bytes(first[3:_RECORD_HEAD], "big"))
        finally:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)

    async def _received(self, connection: socket.socket, size: int) -> bytes:
        """Wait until `size` bytes have arrived, or the client closes the connection. Return its first bytes."""
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
        return await self._queue.first_bytes(connection, HANDSHAKE_TIMEOUT)

    @contextlib.asynccontextmanager
    async def _place(self) -> AsyncIterator[None]:
        """Wait until another handshake may begin. The handshake then counts in AT_ONCE, for at most SLOW seconds."""
        await self._places.acquire()
        taken = True

        def leave() -> None:
            nonlocal taken
            if taken:
                taken = False
                self._places.release()

        timer = self._loop.call_later(SLOW, leave)
        try:
            yield
        finally:
            timer.cancel()
            leave()

    async def _shake(self, connection: socket.socket) -> None:
        address, context = _address(connection), self._tls.context()
        with connection.dup() as kept:
            try:
                async with answering_within(kept.fileno, HANDSHAKE_TIMEOUT, lambda: self._queue.busy):
                    transport, _ = await self._loop.connect_accepted_socket(
                        self._create,
                        connection,
                        ssl=context,
                        ssl_handshake_timeout=UNLIMITED,
                        ssl_shutdown_timeout=CLOSE_TIMEOUT,
                    )
                if self._tls.opened is not None:
                    self._tls.opened(transport)
            except HandshakeError as error:
                self._tls.refused(address, _reason(error.cause))
                await send_last(kept, error.alert)
            except TimeoutError:
                self._tls.refused(address, f"its handshake took more than {HANDSHAKE_TIMEOUT:.0f} s")
            except OSError:
                self._tls.refused(address, "it closed the connection during its handshake")


def _address(connection: socket.socket) -> str:
    with contextlib.suppress(OSError):
        name = connection.getpeername()
        if isinstance(name, tuple):
            return str(name[0])
    return ""


def _is_local(connection: socket.socket) -> bool:
    """A program that connects to an address of its own machine gets that address as its source."""
    client = connection.getpeername()[0]
    return client == connection.getsockname()[0] or plain_ip(client).is_loopback


def _reason(error: ssl.SSLError) -> str:
    """Return why a handshake failed, as the rest of a sentence. The caller adds the client's address in front."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    reason = error.reason or str(error)
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return "it has no certificate"
    if reason == "UNSUPPORTED_PROTOCOL":
        return "it does not support TLS 1.2 or 1.3"
    _, is_alert, alert = reason.partition("ALERT_")
    if is_alert:
        return f"it refused the certificate of this member: {alert.lower().replace('_', ' ')}"
    return f"its handshake failed: {reason.lower().replace('_', ' ')}"
