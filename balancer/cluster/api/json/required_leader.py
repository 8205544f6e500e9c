"""The header `grpc-metadata-hasleader: true`, with which a client asks for an error if the member has no leader.

A member without a leader learns of no changes, so its streams would stay silent. As in etcd, such a member refuses new
calls at once. It ends open streams only after a few seconds, so that they survive a normal election.

Invariant: a stream ends only between two messages.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from typing import Final, TypeVar

import msgspec

from balancer.cluster.api.json.errors import error_answer, error_piece, stream_error_answer
from balancer.cluster.api.json.methods import Route
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import NO_LEADER
from balancer.transport.api.http_server import Request, Response

LOOK_EVERY: Final = 1.0
LOOKS_MAX: Final = 3  # streams end if this many checks in a row find no leader; etcd's defaults give the same time

T = TypeVar("T")


def requires_leader(request: Request) -> bool:
    return request.headers.get("grpc-metadata-hasleader") == "true"


class RequiredLeader:
    """Serves the requests that have the header. It checks the leader regularly only while a stream waits."""

    def __init__(self, service: CoordinationService) -> None:
        self._service = service
        self._waiting: set[asyncio.Timeout] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._misses = 0

    async def call(self, route: Route, request: Request) -> Response:
        return await route(request) if self._service.has_leader else error_answer(*NO_LEADER)

    async def stream(self, route: Route, request: Request) -> Response:
        if not self._service.has_leader:
            return stream_error_answer(NO_LEADER.error())
        try:
            response = await self.wait(route(request))
        except CoordinationError as error:
            return stream_error_answer(error)
        if isinstance(response.body, bytes | tuple):
            return response
        return msgspec.structs.replace(response, body=_Pieces(response.body, self))

    async def wait(self, work: Awaitable[T]) -> T:
        """Return the result of `work`. Cancel it and raise CoordinationError if the member stays without a leader."""
        if self._timer is None:
            self._misses = 0
            self._look_later()
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._waiting.add(limit)
                return await work
        except TimeoutError:
            if not limit.expired():
                raise
            raise NO_LEADER.error() from None
        finally:
            self._waiting.discard(limit)

    def _look_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(LOOK_EVERY, self._look)

    def _look(self) -> None:
        self._misses = 0 if self._service.has_leader else self._misses + 1
        if self._misses >= LOOKS_MAX:
            while self._waiting:
                self._waiting.pop().reschedule(0)
        self._timer = None
        if self._waiting:
            self._look_later()


class _Pieces:
    """The body of a stream that requires a leader. If the leader is lost, the error is its last piece."""

    def __init__(self, pieces: AsyncIterator[bytes], leader: RequiredLeader) -> None:
        self._pieces = pieces
        self._leader = leader
        self._whole = True  # whether the last piece completed a message
        self._over = False

    def __aiter__(self) -> "_Pieces":
        return self

    async def __anext__(self) -> bytes:
        if self._over:
            raise StopAsyncIteration
        try:
            piece = await (self._leader.wait(anext(self._pieces)) if self._whole else anext(self._pieces))
        except CoordinationError as error:
            self._over = True
            return error_piece(error)
        self._whole = piece.endswith(b"\n")
        return piece

    async def aclose(self) -> None:
        if close := getattr(self._pieces, "aclose", None):
            await close()
