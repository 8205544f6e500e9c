"""The commands `balancer cluster ...`, with the code of the command line and a new client for each call.

Each answer about a member goes to the laws. A command that fails is repeated, until the step has no time left.
"""

import asyncio
import inspect
import io
from contextlib import suppress
from typing import TYPE_CHECKING

import click

from balancer.cli.cluster import members as cluster_members
from balancer.cli.cluster.status import examine
from balancer.client.errors import Code, CoordinationError, OutcomeUnknownError
from tests.simulation.operations.laws import Role
from tests.simulation.operations.machine import Machine
from tests.support.cluster.admin_token import find_admin_token

if TYPE_CHECKING:
    from tests.simulation.operations.world import World

_ROLES: dict[str, Role] = {"add": "learner", "promote": "voter", "remove": "absent"}


class BackupFile(io.BytesIO):
    name = "cluster.backup"


class Commands:
    def __init__(self, world: World) -> None:
        self._world = world

    async def status(self, at: Machine | None = None) -> int:
        """Return the exit status of `status`, with the address of one member or of some."""
        world = self._world
        async with world.client([at] if at else self._some()) as client:
            status: int = (await examine(client)).exit_status
        world.note(f"status: exit status {status}")
        return status

    async def until_healthy(self) -> None:
        while await self.status():
            await self._think()

    async def change(self, command: str, machine: Machine) -> None:
        """Run `members add`, `promote` or `remove`, until an answer states that the member has its new role."""
        world, name, role = self._world, machine.name, _ROLES[command]
        doubtful = False
        while True:
            before = world.laws.requested(name, role)
            try:
                await self._members(command, machine)
            except OutcomeUnknownError as error:
                world.note(f"{command}: outcome unknown", detail=error)
                doubtful = True
            except (CoordinationError, click.ClickException) as error:
                if doubtful and _is_done(command, error):
                    world.note(f"{command}: found done", detail=error)
                    world.laws.answered(name, {role}, str(error))
                    return
                world.note(f"{command}: refused", detail=error)
                world.laws.answered(name, before, str(error))
            else:
                world.note(f"{command}: confirmed", machine)
                world.laws.answered(name, {role}, f"{command} was confirmed")
                return
            await self._think()

    async def remove_if_present(self, machine: Machine) -> None:
        """For an automatic membership, which may evict the member first."""
        while self._world.laws.role(machine.name) != "absent":
            with suppress(CoordinationError, click.ClickException):
                await self._members("remove", machine)
            await self._think()

    async def transfer(self, machine: Machine) -> None:
        """Try once to make a member the leader."""
        try:
            await self._members("transfer", machine)
            self._world.note("transfer: confirmed", machine)
        except (CoordinationError, click.ClickException) as error:
            self._world.note("transfer: failed", detail=error)

    async def save(self) -> bytes:
        """Return the file of `snapshot save`."""
        while True:
            try:
                async with self._world.client(self._some(), admin_token=find_admin_token) as client:
                    return b"".join([part async for part in client.backup()])
            except CoordinationError as error:
                self._world.note("save: failed", detail=error)
            await self._think()

    async def _members(self, command: str, machine: Machine) -> None:
        self._world.tell(f"members {command} {machine.name}")
        run = inspect.unwrap(getattr(cluster_members, command).callback)
        arguments = ((f"http://{machine.address}",), False) if command == "add" else (machine.name,)
        async with self._world.client(self._some(), admin_token=find_admin_token) as client:
            await run(client, *arguments)

    def _some(self) -> list[Machine]:
        """Return one member, or all of them."""
        members = self._world.members
        return members if self._world.rng.random() < 0.5 else [self._world.rng.choice(members)]

    async def _think(self) -> None:
        await asyncio.sleep(self._world.rng.choice((0.2, 0.5, 1.5)))


def _is_done(command: str, error: Exception) -> bool:
    """Whether a refusal states that an earlier call has made the change."""
    if command == "add":
        return "has that name or address" in str(error) or "belongs to cluster" in str(error)
    if command == "promote":
        return "already has a vote" in str(error) or "can only promote a learner" in str(error)
    return "there is no member" in str(error) or getattr(error, "code", None) is Code.NOT_FOUND
