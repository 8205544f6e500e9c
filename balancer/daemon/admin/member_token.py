"""Makes the admin token the credential for the balancer's member, and follows its rotation."""

from typing import TYPE_CHECKING

from balancer.admin import member_credential
from balancer.admin.api import Paths, json_response, reading
from balancer.admin.member_credential import MemberCredential
from balancer.admin.tokens import TokenSource
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.ticks import sleep_about

if TYPE_CHECKING:
    from balancer.daemon.member_process.member_process import MemberProcess

_LOOK_EVERY = 1.0  # seconds; the member's report wakes the supervisor as often


class MemberToken:
    def __init__(self, member: MemberProcess, tokens: TokenSource, admin_url: str) -> None:
        self._member = member
        self._tokens = tokens
        self._admin_url = admin_url
        self.paths: Paths = {member_credential.PATH: reading(self._credential)}

    async def run(self) -> None:
        while True:
            await self._tell_member()
            await sleep_about(_LOOK_EVERY)

    async def _tell_member(self) -> str:
        tokens = await self._tokens.current()
        token = tokens.full or tokens.generated or ""  # an empty token matches nothing
        self._member.set_admin(token, self._admin_url, tokens.others)
        return token

    async def _credential(self, request: Request) -> Response:
        return json_response(MemberCredential(await self._tell_member(), *self._member.client_address))
