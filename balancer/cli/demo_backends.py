"""Small backends in one process, for `balancer demo`: `python -m balancer.cli.demo_backends red green:9002`.

A backend without a port gets a free one. The backends listen on loopback. When all are ready, the process prints their
ports as one JSON object. It then serves until SIGTERM or SIGINT.
"""

import asyncio
import functools
import json
import signal
import sys

import httptools

_SLOW_SECONDS = 1.0
_ECHO_BYTES = 16 * 1024  # an answer is cut to this length, because it may repeat long header fields


class DemoBackend(asyncio.Protocol):
    """One connection to a backend. The path `/` answers with the backend's name. `/headers` adds the head of the
    request, and `/slow` waits a second before it answers.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._parser = httptools.HttpRequestParser(self)
        self._transport: asyncio.Transport | None = None
        self._later: asyncio.TimerHandle | None = None
        self._target = b""
        self._fields: list[tuple[bytes, bytes]] = []
        self._body_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keeps the transport for the answers."""
        if isinstance(transport, asyncio.Transport):
            self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancels an answer that is scheduled but not sent yet."""
        self._transport = None
        if self._later is not None:
            self._later.cancel()

    def data_received(self, data: bytes) -> None:
        """Parses the request. A connection that does not speak HTTP is closed."""
        try:
            self._parser.feed_data(data)
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            if self._transport is not None:
                self._transport.close()

    def on_message_begin(self) -> None:
        """Called when a new request begins."""
        self._target = b""
        self._fields = []
        self._body_bytes = 0

    def on_url(self, url: bytes) -> None:
        """Called for each part of the request target."""
        self._target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Called for each header field."""
        self._fields.append((name, value))

    def on_body(self, body: bytes) -> None:
        """Counts the bytes of the body, and drops them."""
        self._body_bytes += len(body)

    def on_message_complete(self) -> None:
        """Answers the request. No other request can arrive before the answer, because the balancer does not pipeline
        requests.
        """
        if self._target.partition(b"?")[0] == b"/slow":
            self._later = asyncio.get_running_loop().call_later(_SLOW_SECONDS, self._answer)
        else:
            self._answer()

    def _answer(self) -> None:
        if self._transport is None:
            return
        lines = [f"hello from {self._name}".encode()]
        if self._body_bytes:
            lines.append(b"your body had %d bytes" % self._body_bytes)
        if self._target.partition(b"?")[0] == b"/headers":
            method = self._parser.get_method()
            lines.append(b"%s %s" % (method, self._target))
            lines += [b"%s: %s" % field for field in self._fields]
        body = b"\n".join(lines)[:_ECHO_BYTES] + b"\n"
        head = (
            b"HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n"
            b"X-Backend: %s\r\nContent-Length: %d\r\n\r\n" % (self._name.encode(), len(body))
        )
        self._transport.write(head if self._parser.get_method() == b"HEAD" else head + body)


async def serve(backends: list[str]) -> None:
    """Serves one backend per NAME or NAME:PORT until a signal arrives."""
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, ended.set)
    servers = {}
    for backend in backends:
        name, _, port = backend.partition(":")
        servers[name] = await loop.create_server(functools.partial(DemoBackend, name), "127.0.0.1", int(port or 0))
    print(json.dumps({name: server.sockets[0].getsockname()[1] for name, server in servers.items()}), flush=True)
    await ended.wait()
    for server in servers.values():
        server.close()


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1:]))
