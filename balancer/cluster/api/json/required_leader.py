"""Serves requests with the header `grpc-metadata-hasleader: true`, which fail at a member without a leader.

Invariant: a stream ends only between two messages.
"""

from collections.abc import AsyncIterator

import msgspec

from balancer.cluster.api.json.errors import error_answer, error_piece, stream_error_answer
from balancer.cluster.api.json.methods import Route
from balancer.cluster.api.required_leader import RequiredLeader
from balancer.cluster.store.errors import CoordinationError
from balancer.transport.api.http_server import Request, Response


def requires_leader(request: Request) -> bool:
    return request.headers.get("grpc-metadata-hasleader") == "true"


async def call_with_leader(leader: RequiredLeader, route: Route, request: Request) -> Response:
    try:
        leader.check()
    except CoordinationError as error:
        return error_answer(error.code, error.message)
    return await route(request)


async def stream_with_leader(leader: RequiredLeader, route: Route, request: Request) -> Response:
    try:
        leader.check()
        response = await leader.wait(route(request))
    except CoordinationError as error:
        return stream_error_answer(error)
    if isinstance(response.body, bytes | tuple):
        return response
    return msgspec.structs.replace(response, body=_Pieces(response.body, leader))


class _Pieces:
    """The body of a stream that requires a leader. If the leader is lost, the error is its last piece."""

    def __init__(self, pieces: AsyncIterator[bytes], leader: RequiredLeader) -> None:
        self._pieces = pieces
        self._leader = leader
        self._whole = True  # whether the last piece completed a message
        self._over = False

    def __aiter__(self) -> _Pieces:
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
