"""Passes `balancer cluster confirm-move` to the member process, whose own API may not serve yet."""

import asyncio
from collections.abc import Callable

import msgspec

from balancer.admin.api import json_response
from balancer.admin.changes import RefusedChangeError
from balancer.cluster.procedures import CONFIRMED_WITHIN
from balancer.fleet.member.messages import MemberConfirm
from balancer.transport.api.http_server import Request, Response


class MoveConfirmations:
    def __init__(self, send: Callable[[MemberConfirm], None]) -> None:
        self._send = send
        self._answer: asyncio.Future[str] | None = None

    async def handle(self, request: Request) -> Response:
        try:
            addresses = msgspec.json.decode(request.body, type=tuple[str, ...])
        except msgspec.MsgspecError as error:
            raise RefusedChangeError(f"the body must be a list of addresses: {error}") from None
        if self._answer is not None:
            raise RefusedChangeError("another confirmation is under way")
        self._answer = asyncio.get_running_loop().create_future()
        try:
            self._send(MemberConfirm(addresses))
            problem = await asyncio.wait_for(self._answer, 1.5 * CONFIRMED_WITHIN)
        except TimeoutError:
            problem = "the member of this balancer does not answer; see `balancer status`"
        finally:
            self._answer = None
        if problem:
            raise RefusedChangeError(problem)
        return json_response(addresses)

    def answered(self, problem: str) -> None:
        if self._answer is not None and not self._answer.done():
            self._answer.set_result(problem)
