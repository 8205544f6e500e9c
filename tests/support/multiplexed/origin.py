"""The server of the multiplexed protocol. It answers nothing by itself: a test answers each `Call`."""

import asyncio

from tests.support.multiplexed.frames import Flow, Frame, Peer


class Call:
    """A request as the origin has received it. `trailers` is None until its end."""

    def __init__(self, peer: Peer, number: int, head: bytes) -> None:
        self.flow = Flow(peer, number)
        self.head = head
        self.method, self.target, _ = head.split(b" ", 2)
        self.body = bytearray()
        self.trailers: bytes | None = None
        self.was_reset = False
        self.reads = True

    def frame_received(self, kind: Frame, payload: bytes) -> None:
        if kind is Frame.DATA:
            self.body += payload
            self.flow.received(len(payload))
            if self.reads:
                self.flow.grant()
        elif kind is Frame.END:
            self.trailers = payload
        elif kind is Frame.WINDOW:
            self.flow.widen(payload)
        else:
            assert kind is Frame.RESET
            self.was_reset = True

    def read_on(self) -> None:
        self.reads = True
        self.flow.grant()

    def begin(self, content: bytes = b"") -> None:
        self.flow.send(Frame.HEAD, b"HTTP/1.1 200 OK\r\n\r\n")
        self.flow.put(content)

    def end(self, content: bytes = b"", trailers: bytes = b"") -> None:
        self.flow.put(content, trailers)

    def answer(self, body: bytes) -> None:
        """Send a small response in one frame."""
        self.flow.send(Frame.WHOLE, b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))

    def refuse(self) -> None:
        self.flow.send(Frame.REFUSED)


class _Connection(Peer):
    def __init__(self, origin: "MultiplexedOrigin") -> None:
        super().__init__()
        self._origin = origin
        self._calls: dict[int, Call] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._origin.connections.append(self)

    def frame_received(self, kind: Frame, number: int, payload: bytes) -> None:
        if kind is Frame.HEAD:
            self._calls[number] = call = Call(self, number, payload)
            self._origin.calls.append(call)
        else:
            self._calls[number].frame_received(kind, payload)


class MultiplexedOrigin:
    """`connections` and `calls` are all that it ever had, in the order of their arrival."""

    _server: asyncio.Server
    port: int

    def __init__(self) -> None:
        self.connections: list[Peer] = []
        self.calls: list[Call] = []

    async def start(self) -> None:
        self._server = await asyncio.get_running_loop().create_server(lambda: _Connection(self), "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    def cut(self) -> None:
        for connection in self.connections:
            connection.transport.abort()

    def close(self) -> None:
        self._server.close()
        self.cut()
