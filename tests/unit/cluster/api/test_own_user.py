"""The balancer's own functions have a user only if the cluster has users, even if this changes during a call."""

import asyncio
from collections.abc import Callable

import msgspec

from balancer.cluster.store.command import ANYONE, Caller, Credential, Request
from balancer.cluster.store.requests import PutRequest, RangeRequest
from balancer.cluster.store.requests_of_users import (
    AddUser,
    AuthDisableRequest,
    AuthEnableRequest,
    AuthUserGrantRoleRequest,
    UserChange,
)
from balancer.cluster.store.users import OWN_USER, ROOT
from tests.support.etcd.etcd_memory_service import MemoryService

OWN = Caller(OWN_USER, credential=Credential.OWN_CONNECTION)


class Service(MemoryService):
    """A service that records the user of each command. It calls `before` once, before the next command of a client."""

    def __init__(self) -> None:
        super().__init__()
        self.users_of_commands: list[str] = []
        self.before: Callable[[], None] | None = None

    async def apply(self, request: Request, caller: Caller = ANYONE) -> msgspec.Struct:
        before, self.before = self.before, None
        if before is not None:
            before()
        self.users_of_commands.append(caller.user)
        return await super().apply(request, caller)

    def enable(self) -> None:
        self.change(AddUser(ROOT, "", True), AuthUserGrantRoleRequest(ROOT, ROOT), AuthEnableRequest())

    def disable(self) -> None:
        self.change(AuthDisableRequest())

    def change(self, *changes: UserChange) -> None:
        for change in changes:
            self._apply(change, Caller(ROOT))


def test_commands_name_the_internal_user_only_while_users_are_enabled() -> None:
    async def scenario() -> None:
        service = Service()
        write = PutRequest(b"/balancer/a", b"1")
        await service.put(write, OWN)
        service.before = service.enable  # users are enabled while the command is on its way
        await service.put(write, OWN)
        await service.put(write, OWN)
        service.before = service.disable
        await service.put(write, OWN)
        await service.put(write, OWN)
        assert service.users_of_commands == ["", "", OWN_USER, OWN_USER, OWN_USER, ""]
        (kv,) = service.machine.range(RangeRequest(write.key)).kvs
        assert kv.version == 5  # each write was applied once

    asyncio.run(scenario())
