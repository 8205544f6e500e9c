"""The cluster member that a balancer runs with `coordination.embedded`: its start, its end, and its admin paths.

The admin token is the credential for this member, also after a rotation.
"""

import asyncio
from typing import Final

from balancer.admin import member_credential
from balancer.admin.api import json_response, reading
from balancer.admin.changes import RefusedChangeError
from balancer.admin.member_credential import MemberCredential
from balancer.admin.tokens import TokenSource
from balancer.cluster.procedures import CONFIRM_PATH
from balancer.config.model import Config
from balancer.daemon.handover import successor_member
from balancer.daemon.member_process import early_member, own_address
from balancer.daemon.member_process.member_process import MemberProcess
from balancer.daemon.part import Part, Stage, task
from balancer.daemon.starting.opened import Opened
from balancer.fleet.token_watch import TokenWatch
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.api.http_server import Request, Response
from balancer.transport.scheduling.containment import keep_running
from balancer.transport.scheduling.ticks import sleep_about

_LOOK_EVERY: Final = 1.0  # seconds; the member's report wakes the supervisor as often


class OwnMember(Part):
    """`process` is None without an embedded cluster. `bind` is as in `MemberProcess`."""

    def __init__(
        self,
        config: Config,
        counted: Aggregate,
        opened: Opened,
        tokens: TokenSource,
        cluster_token: TokenWatch,
        *,
        bind: bool,
    ) -> None:
        self._config = config
        self._opened = opened
        self._tokens = tokens
        self._running: asyncio.Task[None] | None = None
        self.paths = {successor_member.PATH: reading(self._state), successor_member.STOP_PATH: {"POST": self._stop}}
        self.process: MemberProcess | None = None
        if config.coordination is None or config.coordination.embedded is None:
            return
        from balancer.daemon.member_process.member_upgrade import MemberUpgrade  # now, before its file can be replaced

        self.process = MemberProcess(
            config.coordination.embedded,
            config.log,
            counted,
            hosts=config.admin.hosts,
            # After a crash, the earlier member may still hold the addresses.
            may_wait=bool(config.listeners) or opened.runtime.after_crash,
            bind=bind,
            early=opened.member,
            records=tuple(str(path.absolute()) for path in opened.state.member_data_dir.places),
            token=cluster_token,
            served=self._save_for_next_start,
        )
        self._orders = self.process.orders
        self._upgrade = MemberUpgrade(self.process)
        self.paths[member_credential.PATH] = reading(self._credential)
        self.paths[CONFIRM_PATH] = {"POST": self.process.confirmations.handle}

    def start(self) -> None:
        """Call this when the member of no other daemon runs."""
        if self.process is not None:
            self._running = asyncio.create_task(keep_running("member", self.process.run))
        else:
            self._opened.state.member_data_dir.save(None)

    async def end(self, *, passes_vote: bool = False) -> None:
        if self.process is not None:
            await self.process.stop(passes_vote=passes_vote)
            self.process.close()
        if self._running is not None:
            self._running.cancel()

    def _save_for_next_start(self) -> None:
        orders = self._orders
        early_member.save(self._config, self._opened.source, orders)
        own_address.save(orders.cluster)
        self._opened.state.member_data_dir.save(f"{orders.cluster.data_dir}\n".encode())

    @task(Stage.IN_CHARGE, "member")
    async def follow_admin_token(self) -> None:
        while self.process is not None:
            await self._tell_token(self.process)
            await sleep_about(_LOOK_EVERY)

    async def _tell_token(self, process: MemberProcess) -> str:
        tokens = await self._tokens.current()
        token = tokens.full or tokens.generated or ""  # an empty token matches nothing
        _, admin_url = self._opened.admin.announced[0]
        process.set_admin(token, admin_url, tokens.others)
        return token

    async def _credential(self, request: Request) -> Response:
        assert self.process is not None, "the path exists only with a member"
        return json_response(MemberCredential(await self._tell_token(self.process), *self.process.client_address))

    async def _state(self, request: Request) -> Response:
        state = successor_member.MemberState("none") if self.process is None else await self._upgrade.state()
        return json_response(state)

    async def _stop(self, request: Request) -> Response:
        if self.process is None:
            raise RefusedChangeError("this balancer runs no member, because it has no `coordination.embedded`")
        await self._upgrade.stop()
        return await self._state(request)
