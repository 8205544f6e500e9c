"""A real member that is alone: `async with MemberEtcd(folder) as etcd: etcd.url ...`."""

import asyncio
import socket
from pathlib import Path
from types import TracebackType
from typing import Self

from balancer.cluster.api.passwords import Passwords
from balancer.cluster.member.member import MemberSettings, RunningMember
from tests.support.cluster.admin_token import NoTokenNeeded
from tests.support.cluster.engines import chosen_engine
from tests.support.etcd.etcd_http import EtcdHttp
from tests.support.etcd.etcd_streams import PROGRESS_SECONDS

START_SECONDS = 100.0


class MemberEtcd:
    """Serves at `url` when the block is entered: it has elected itself."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._over = asyncio.Event()
        self._running: asyncio.Task[int] | None = None
        self.url = ""

    async def __aenter__(self) -> Self:
        peer, client = (socket.create_server(("127.0.0.1", 0)) for _ in range(2))
        self.url = f"http://127.0.0.1:{client.getsockname()[1]}"
        address = f"127.0.0.1:{peer.getsockname()[1]}"
        data = str(self._folder / "member")
        settings = MemberSettings(name="n1", members={"n1": address}, data_dir=data, engine=chosen_engine())
        member = RunningMember(settings, peer, client)
        member.admin_token = NoTokenNeeded(lambda: member.service)
        self._running = asyncio.create_task(member.run(self._over))
        http = EtcdHttp(self.url)
        async with asyncio.timeout(START_SECONDS):
            while (await http.call("/health", method="GET")).status != 200:
                await asyncio.sleep(0.02)
        await http.close()
        assert member.service is not None
        member.service.progress_interval = PROGRESS_SECONDS
        member.service.users.passwords = Passwords(cost=4)  # the usual cost takes 50 ms for each password
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._running is not None
        self._over.set()
        await self._running
