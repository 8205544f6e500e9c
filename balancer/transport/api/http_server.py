"""A small, strict HTTP/1.1 server for our own APIs: the admin address and the coordination API.

It never carries traffic. Each wait has a deadline, and everything that clients can make grow has a limit. The constants
of this module are the default values.

Each connection has one protocol object, which reads requests. Each request has one task, which runs the handler and
sends the answer.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from balancer.clock import DateField
from balancer.transport.api.http_connection import FIRST_REQUEST, Connection
from balancer.transport.api.http_message import (
    HEAD_MAX,
    BodyStream,
    RefusedError,
    Request,
    Response,
    error_response,
    refusal_response,
)
from balancer.transport.api.http_rules import Budget, Handler, OpenHttp2, Rules
from balancer.transport.api.tls_server import ServerTls, TlsServer

__all__ = [
    "BACKLOG",
    "BODY_MAX",
    "HEAD_MAX",
    "BodyStream",
    "Budget",
    "Handler",
    "HttpServer",
    "Request",
    "Response",
    "error_response",
]

BODY_MAX = 1024 * 1024  # bytes; enough for one change of the configuration
CONNECTIONS_MAX = 64  # the maximum number of connections; this is enough for people, probes and monitoring
HEAD_TIMEOUT = 10.0  # seconds for a client to send a whole request head
BODY_TIMEOUT = 30.0  # seconds for a client to send a whole body, if the body is not streamed
KEEPALIVE_TIMEOUT = 75.0  # seconds that a connection may be idle before the next request
SEND_TIMEOUT = 30.0  # seconds for the client to accept one piece of an answer
CLOSE_GRACE = 1.0  # when the server closes, answers in progress have this many seconds to end
LINGER = 1.0  # before the connection is closed, the client has this many seconds to receive the last answer
VANISHED = 60  # seconds until TCP notices that the client's machine does not answer any more
BACKLOG = 1024  # if many connections arrive at once, this many can wait until they are accepted
_DRAIN_POLL = 0.03  # seconds


def _nothing_streamed(request: Request) -> bool:
    return False


class HttpServer:
    """An HTTP server for `handler`. If the handler fails, the client gets 500, and the loop's exception handler is
    called.

    - `streamed`: whether the handler starts after the head and reads the body from `Request.stream`.
    - `cancel_when_gone`: whether to cancel the handler when the client closes the connection. A half-close also counts.
    - `refusal`: returns the response to a request that is refused before a handler is called.
    - `budget`: the memory for large bodies of requests, and for large answers that clients have not read yet. If a
      request or its answer does not fit, the request is refused with 429. But if the handler may have changed
      something, the connection is closed instead.
    - `http2`: takes over the connections of clients that speak HTTP/2. Without it, these clients get 400.
    """

    def __init__(
        self,
        handler: Handler,
        *,
        connections_max: int = CONNECTIONS_MAX,
        keepalive_timeout: float = KEEPALIVE_TIMEOUT,
        body_max: int = BODY_MAX,
        streamed: Callable[[Request], bool] = _nothing_streamed,
        cancel_when_gone: bool = False,
        refusal: Callable[[int, str], Response] = refusal_response,
        budget: Budget | None = None,
        http2: OpenHttp2 | None = None,
    ) -> None:
        self.rules = Rules(
            handler=handler,
            streamed=streamed,
            refusal=refusal,
            budget=budget or Budget(),
            cancel_when_gone=cancel_when_gone,
            body_max=body_max,
            keepalive_timeout=keepalive_timeout,
            head_timeout=HEAD_TIMEOUT,
            body_timeout=BODY_TIMEOUT,
            send_timeout=SEND_TIMEOUT,
            linger=LINGER,
            http2=http2,
        )
        self.date = DateField()
        self.tasks: set[asyncio.Task[Any]] = set()  # requests that are being answered
        self._connections_max = connections_max
        self._connections: set[Connection] = set()
        # Connections that are refused because there are too many. There are at most `_connections_max` of them.
        self._refused: set[Connection] = set()
        self._servers: list[asyncio.Server] = []
        self._tls_servers: list[TlsServer] = []
        self._emptied: asyncio.Event | None = None  # created by `close`, and set when no connection is left

    async def start(self, sock: socket.socket, tls: ServerTls | None = None) -> None:
        """Accept connections from `sock`, a bound TCP or Unix socket. From now on, the server owns the socket."""
        loop = asyncio.get_running_loop()
        if sock.family != socket.AF_UNIX:
            # Accepted connections inherit these options. They detect a client that vanishes without a FIN while it
            # waits for a stream. Otherwise its connection would stay open for ever.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, VANISHED // 2)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, VANISHED // 6)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
        if tls is not None:
            sock.listen(BACKLOG)
            self._tls_servers.append(TlsServer(sock, lambda: Connection(self, loop), tls))
            return
        connection = partial(Connection, self, loop)
        if sock.family == socket.AF_UNIX:  # a successor may still need the file
            server = await loop.create_unix_server(connection, sock=sock, backlog=BACKLOG, cleanup_socket=False)
        else:
            server = await loop.create_server(connection, sock=sock, backlog=BACKLOG)
        self._servers.append(server)

    async def attach(self, sock: socket.socket) -> None:
        """Serve a connection that is already open. From now on, the server owns `sock`."""
        loop = asyncio.get_running_loop()
        await loop.connect_accepted_socket(lambda: Connection(self, loop), sock)

    def stop_accepting(self) -> None:
        """Close the listening sockets of this process. Open connections are still served."""
        while self._servers:
            self._servers.pop().close()
        for server in self._tls_servers:
            server.stop_accepting()

    async def drain(self, open_ended: Callable[[Request], bool]) -> None:
        """Stop accepting, send clients away, and wait for the running requests that are not `open_ended`.

        The caller limits the time, and then calls `close`.
        """
        self.stop_accepting()
        while sum(connection.drain(open_ended) for connection in list(self._connections)):
            await asyncio.sleep(_DRAIN_POLL)

    def end_soon(self) -> None:
        """Stop accepting. Close idle connections, and the others after their answers."""
        self.stop_accepting()
        for connection in list(self._connections):
            connection.end_soon()

    async def close(self, grace: float = CLOSE_GRACE) -> None:
        """Stop accepting and close idle connections. Answers in progress have `grace` seconds."""
        self.end_soon()
        for server in self._tls_servers:
            await server.wait_for_strangers(min(grace, FIRST_REQUEST))
            server.close()
        self._emptied = asyncio.Event()
        self.end_soon()
        if self._connections:
            try:
                async with asyncio.timeout(grace):
                    await self._emptied.wait()
            except TimeoutError:
                pass  # the remaining connections are aborted below
        for connection in [*self._connections, *self._refused]:
            connection.abort()
        tasks = list(self.tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def admit(self, connection: Connection) -> None:
        """Serve a new connection. At the connection limit, answer 503 instead. If too many such refusals are in
        progress, abort the connection.
        """
        if len(self._connections) < self._connections_max:
            self._connections.add(connection)
        elif len(self._refused) < self._connections_max:
            self._refused.add(connection)
            connection.refuse(RefusedError(503, f"more than {self._connections_max} connections"))
        else:
            connection.abort()

    def forget(self, connection: Connection) -> None:
        self._connections.discard(connection)
        self._refused.discard(connection)
        if self._emptied is not None and not self._connections:
            self._emptied.set()
