"""The method that sends a backup of the replicated state as the body of its answer.

The method does not use etcd's path `maintenance/snapshot`, because clients expect an etcd database there. If a backup
cannot be completed, the server closes the connection without the last chunk. So the client notices that the backup is
incomplete.
"""

from collections.abc import AsyncGenerator
from typing import Final

from balancer.cluster.api.callers import Access, Callers
from balancer.cluster.api.json.errors import error_answer
from balancer.cluster.api.json.methods import Route
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.store.command import ANYONE
from balancer.cluster.store.errors import CoordinationError
from balancer.transport.api.http_server import Request, Response

BINARY: Final = "application/octet-stream"


class _Body:
    """The parts of a backup. `first` was already taken from `parts`.

    This is a class instead of a generator, because an unstarted generator would not close `parts`.
    """

    def __init__(self, first: bytes, parts: AsyncGenerator[bytes]) -> None:
        self._first: bytes | None = first
        self._parts = parts

    def __aiter__(self) -> _Body:
        return self

    async def __anext__(self) -> bytes:
        if self._first is not None:
            first, self._first = self._first, None
            return first
        return await anext(self._parts)

    async def aclose(self) -> None:
        await self._parts.aclose()


def backup_route(service: CoordinationService, callers: Callers) -> Route:
    """Return the route for backups. A backup contains all keys, so the call is for administrators, and is logged."""

    async def answer(request: Request) -> Response:
        caller = ANYONE
        try:
            caller = await callers.of(request, Access.ADMIN)
            await callers.check(caller, Access.ADMIN)
            parts = service.backup(caller)
            first = await anext(parts)
        except CoordinationError as error:
            callers.refused(request, error, caller.user)
            return error_answer(error.code, error.message)
        callers.administered(request, caller, None)
        return Response(200, _Body(first, parts), BINARY)

    return answer
