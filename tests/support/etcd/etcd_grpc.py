"""A gRPC server over a `MemoryService`, and a client that controls each frame. Messages are those of aetcd."""

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.events
import h2.exceptions

from balancer.cluster.api.grpc.server import GrpcApi
from balancer.cluster.api.json.gateway import Gateway
from tests.support.etcd.etcd_memory_service import MemoryService

DEADLINE = 60.0


def framed(message: Any) -> bytes:
    data = message if isinstance(message, bytes) else message.SerializeToString()
    return struct.pack(">BI", 0, len(data)) + data


class RawCall:
    """One stream. `status` is None while it is open. A reset without a status gives (-1, the code)."""

    def __init__(self, client: RawClient, number: int) -> None:
        self.number = number
        self.status: tuple[int, str] | None = None
        self.messages: deque[bytes] = deque()
        self.rest = bytearray()
        self.reading = True  # whether the server gets new credit for this stream
        self._client = client

    async def write(self, data: bytes, *, end: bool = False) -> None:
        """Send bytes as flow control allows, until the call ends."""
        wire = self._client.wire
        while self.status is None:
            size = min(wire.local_flow_control_window(self.number), wire.max_outbound_frame_size, len(data))
            if data and not size:
                await self._client.until(lambda: self.status or wire.local_flow_control_window(self.number))
                continue
            wire.send_data(self.number, data[:size], end_stream=end and size == len(data))
            self._client.flush()
            if not (data := data[size:]):
                return

    async def send(self, message: Any, *, end: bool = False) -> None:
        await self.write(framed(message), end=end)

    async def next(self, kind: Any) -> Any:
        await self._client.until(lambda: self.messages or self.status)
        assert self.messages, self.status
        return kind.FromString(self.messages.popleft())

    async def end(self) -> tuple[int, str]:
        await self._client.until(lambda: self.status)
        assert self.status is not None
        return self.status

    def cancel(self) -> None:
        self._client.wire.reset_stream(self.number, 8)
        self._client.flush()


class RawClient(asyncio.Protocol):
    def __init__(self) -> None:
        self.wire = h2.connection.H2Connection(h2.config.H2Configuration(validate_outbound_headers=False))
        self.closed = False
        self.goaway: int | None = None
        self._calls: dict[int, RawCall] = {}
        self._changed = asyncio.Event()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self.wire.initiate_connection()
        self.wire.increment_flow_control_window(1 << 30)
        self.flush()

    def connection_lost(self, error: Exception | None) -> None:
        self.closed = True
        self._changed.set()

    def flush(self) -> None:
        if (data := self.wire.data_to_send()) and not self.closed:
            self.transport.write(data)

    def data_received(self, data: bytes) -> None:
        for event in self.wire.receive_data(data):
            if isinstance(event, h2.events.ConnectionTerminated):
                self.goaway = event.error_code
            elif (call := self._calls.get(getattr(event, "stream_id", 0))) is not None:
                self._apply(call, event)
        self.flush()
        self._changed.set()

    def _apply(self, call: RawCall, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.DataReceived) and event.data:
            call.rest += event.data
            while len(call.rest) >= 5 and len(call.rest) >= (end := 5 + int.from_bytes(call.rest[1:5])):
                call.messages.append(bytes(call.rest[5:end]))
                del call.rest[:end]
            if call.reading:
                with suppress(h2.exceptions.ProtocolError, KeyError):  # the same read has closed the stream
                    self.wire.increment_flow_control_window(len(event.data), call.number)
        elif isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
            fields = {bytes(name).decode(): bytes(value).decode() for name, value in event.headers}
            if "grpc-status" in fields:
                call.status = int(fields["grpc-status"]), unquote(fields.get("grpc-message", ""))
            elif fields[":status"] != "200":
                call.status = int(fields[":status"]), ""
        elif isinstance(event, h2.events.StreamReset) and call.status is None:
            call.status = -1, str(int(event.error_code))

    async def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            assert not self.closed, "the server has closed the connection"
            self._changed.clear()
            await self._changed.wait()

    def begin(self, method: str, fields: Mapping[str, str] | None = None) -> RawCall:
        """`method` is a path, or a name such as KV/Put."""
        path = method if method.startswith("/") else f"/etcdserverpb.{method}"
        head = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "any.name"}
        head |= {"content-type": "application/grpc", **(fields or {})}
        number = self.wire.get_next_available_stream_id()
        self.wire.send_headers(number, list(head.items()))
        self.flush()
        call = self._calls[number] = RawCall(self, number)
        return call

    async def call(self, method: str, message: Any, fields: Mapping[str, str] | None = None) -> RawCall:
        """Make a call with one message, and wait for its end."""
        call = self.begin(method, fields)
        await call.send(message, end=True)
        await call.end()
        return call


class GrpcMember(MemoryService):
    """Create it inside the event loop. `refusals` has the reasons of refused connections."""

    leader_known = True

    def __init__(self) -> None:
        super().__init__()
        self.refusals: list[str] = []
        self.clients: list[RawClient] = []
        gateway = Gateway(self)
        self.budget = gateway.dispatcher.budget
        self.api = GrpcApi(gateway.dispatcher, lambda _, reason: self.refusals.append(reason))
        self.server = gateway.server(http2=self.api.open)

    @property
    def has_leader(self) -> bool:
        return self.leader_known

    async def connect(self) -> RawClient:
        ours, theirs = socket.socketpair()
        await self.server.attach(theirs)
        _, client = await asyncio.get_running_loop().create_unix_connection(RawClient, sock=ours)
        self.clients.append(client)
        return client


def run(scenario: Callable[[GrpcMember, RawClient], Awaitable[None]]) -> None:
    """Run a scenario. It fails if the server reports an error, or keeps memory or watches after its end."""

    async def guarded() -> None:
        errors: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        member = GrpcMember()
        try:
            async with asyncio.timeout(DEADLINE):
                await scenario(member, await member.connect())
        finally:
            await member.server.close(grace=0)
            for client in member.clients:
                client.transport.abort()
            await asyncio.sleep(0)
        assert (errors, member.budget.held, member.hub.watchers) == ([], 0, 0)

    asyncio.run(guarded())
