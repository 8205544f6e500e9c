"""Connects the package `floating` with the parts of a supervisor. Only a daemon with `floating_address` imports it."""

import asyncio
import os
import socket
import subprocess
from collections.abc import Iterator

from msgspec.structs import asdict

from balancer import python_process
from balancer.admin.status import FAILING
from balancer.credentials.cluster_token import Purpose
from balancer.daemon.admin.admin_view import AdminView
from balancer.daemon.health.standings import Standings
from balancer.daemon.part import Parts, Stage, Task
from balancer.daemon.privileges.privileges import as_starter
from balancer.daemon.workers.worker_slots import Workers
from balancer.fleet.parts import ClusterParts
from balancer.floating.address import Daemon, FloatingAddress
from balancer.floating.messages import Settings
from balancer.floating.reach import Server
from balancer.transport.ipc.message_channel import ChannelError

_PING_WITHIN = 1.0


def add_floating_address(
    parts: Parts, view: AdminView, workers: Workers, standings: Standings, cluster: ClusterParts
) -> FloatingAddress:
    section, embedded, member = view.config.floating_address, cluster.link.member_settings, cluster.link.member
    assert section is not None and embedded is not None and member is not None, "validation"  # noqa: PT018

    def members() -> Iterator[str]:
        known = embedded.members | ({} if member.report is None else member.report.addresses)
        return (address for name, address in known.items() if name != embedded.name)

    def servers() -> dict[str, list[Server]]:
        found: dict[str, list[Server]] = {pool.name: [] for pool in view.config.pools}
        for backend in view.backends():
            found.setdefault(backend.pool, []).append(backend.address)
        return found

    def works(slot: int) -> bool:
        standing = standings.standing(slot)
        return standing is not None and not standing.fails_checks and standings.health(slot) != FAILING

    def failing_pools() -> set[str]:
        troubled = standings.troubled_pools()
        backends = view.backends() if troubled else ()
        return troubled - {each.pool for each in backends if each.pool in troubled and works(each.slot)}

    async def in_flight() -> int:
        try:
            pongs = await asyncio.gather(*(child.ping(_PING_WITHIN) for child in workers.ready()))
        except ChannelError:  # a worker has ended or hangs, and waiting would not help its requests
            return 0
        return sum(pong.in_flight for pong in pongs)

    daemon = Daemon(
        config=lambda: view.config,
        is_ready=lambda: view.draining or view.why_not_ready() is None,  # a stop chooses its own moment to move
        workers=lambda: [child.pid for child in workers.ready()],
        in_flight=in_flight,
        keys=lambda: () if cluster.token.in_file is None else cluster.token.in_file.keys(Purpose.FLOATING),
        members=members,
        servers=servers,
        failing_pools=failing_pools,
    )
    settings = Settings(
        **asdict(section),
        name=embedded.name,
        bind=(embedded.peer.host, embedded.peer.port),
        uid=os.getuid(),
        keeper=os.getppid(),
    )
    address = FloatingAddress(settings, daemon, _spawn, view.counted)
    tasks = Task(Stage.ALWAYS, "floating address", address.run), Task(Stage.SERVING, "floating address", address.begin)
    parts.include(*tasks, problems=address.problems, paths=address.paths)
    return address


def _spawn(command: list[str], channel: socket.socket) -> subprocess.Popen[bytes]:
    """The real user id changes too. Otherwise Linux would treat the start like that of a set-user-ID program."""
    with as_starter():
        return subprocess.Popen(
            command,
            stdin=channel.fileno(),
            stdout=subprocess.DEVNULL,
            env=python_process.environ(),
            user=os.geteuid(),
            start_new_session=True,
        )
