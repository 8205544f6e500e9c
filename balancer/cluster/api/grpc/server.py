"""Takes each gRPC call to its method. The paths are those of etcd, such as /etcdserverpb.KV/Put.

The first call loads protobuf in a thread. So a member without gRPC clients starts faster, and needs less memory.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from balancer.cluster.api.dispatcher import WAITING, Dispatcher
from balancer.cluster.api.grpc import health, streams
from balancer.cluster.api.grpc.call import Call
from balancer.cluster.api.grpc.codec import Codec
from balancer.cluster.api.grpc.connection import Calls, GrpcConnection
from balancer.cluster.api.grpc.long_answers import encode_long
from balancer.cluster.api.long_answers import is_long
from balancer.cluster.api.methods import Method
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import ANSWER_TOO_LARGE, TOO_MANY_REQUESTS
from balancer.protocols.http2 import session
from balancer.transport.api.grpc_refusal import RefusingProtocol
from balancer.transport.api.http_message import Client
from balancer.transport.api.http_rules import Http2Protocol

PACKAGES: Final = {
    **dict.fromkeys(("KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth"), "etcdserverpb"),
    "Lock": "v3lockpb",
    "Election": "v3electionpb",
    "Health": "grpc.health.v1",
}
"""The package of each service in etcd's .proto files."""

_HINTS: Final = {
    "/etcdserverpb.Maintenance/Snapshot": "; its backups have another format, use `balancer cluster snapshot save`",
}

type Handler = Callable[[Call], Awaitable[None]]


class GrpcApi:
    """`refused` gets the address of each client that is not served, and the reason."""

    def __init__(self, dispatcher: Dispatcher, refused: Callable[[str, str], None]) -> None:
        self._dispatcher = dispatcher
        self._calls = Calls(self._serve, dispatcher.budget, refused)
        self._handlers: dict[str, Handler] = {}
        self._loading: asyncio.Task[None] | None = None

    def open(self, transport: asyncio.Transport, client: Client, tasks: set[asyncio.Task[Any]]) -> Http2Protocol:
        if session.MISSING:
            self._calls.refused(client.address, f"it speaks gRPC, but {session.MISSING}")
            return RefusingProtocol(transport, f"this member has only etcd's JSON API, because {session.MISSING}")
        return GrpcConnection(self._calls, transport, client, tasks)

    async def _serve(self, call: Call) -> None:
        if not self._handlers:
            if self._loading is None or self._loading.done():  # if it is done, it has failed
                self._loading = asyncio.create_task(self._load())
            await asyncio.shield(self._loading)
        path = call.request.target
        handler = self._handlers.get(path)
        if handler is None:
            problem = f"{path} is not served by this balancer{_HINTS.get(path, '')}"
            raise CoordinationError(Code.UNIMPLEMENTED, problem)
        if _requires_leader(call):
            await self._dispatcher.leader.elected()
        await handler(call)

    async def _load(self) -> None:
        methods = {name: each for name, each in self._dispatcher.methods.items() if name.split("/")[0] in PACKAGES}
        kinds = [kind for method in methods.values() for kind in (method.kind, method.answer_kind)]
        codec = await asyncio.to_thread(Codec, [*kinds, *streams.KINDS, *health.KINDS])
        streaming, probes = streams.GrpcStreams(self._dispatcher, codec), health.GrpcHealth(codec)
        handlers: dict[str, Handler] = {
            **{name: partial(self._unary, codec, method) for name, method in methods.items()},
            "Watch/Watch": partial(self._stream, streaming.watch),
            "Lease/LeaseKeepAlive": partial(self._stream, streaming.keep_alive),
            "Election/Observe": partial(self._stream, streaming.observe),
            "Health/Check": probes.check,
            "Health/Watch": partial(self._stream, probes.watch),
        }
        self._handlers = {f"/{PACKAGES[name.split('/')[0]]}.{name}": handler for name, handler in handlers.items()}

    async def _stream(self, serve: Handler, call: Call) -> None:
        call.open_ended = True
        await (self._dispatcher.leader.wait(serve(call)) if _requires_leader(call) else serve(call))

    async def _unary(self, codec: Codec, method: Method, call: Call) -> None:
        call.open_ended = call.request.target.endswith(WAITING)
        asked = codec.decode(method.kind, await call.only_message())
        result = await self._dispatcher.call(method, call.request, asked)
        if method.encoding is not None and is_long(result):
            async with method.encoding:
                pieces = await encode_long(codec, result)
        else:
            pieces = [codec.encode(result)]
        if not call.send(pieces):
            raise (TOO_MANY_REQUESTS if method.is_repeatable(asked) else ANSWER_TOO_LARGE).error()


def _requires_leader(call: Call) -> bool:
    return call.request.headers.get("hasleader") == "true"
