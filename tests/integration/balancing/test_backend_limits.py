"""No backend ever has more requests at the same time than its `max_connections`, with any number of workers."""

import asyncio
import threading
from pathlib import Path

import pytest

from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import configuration, in_flight

pytestmark = pytest.mark.ci

WORK = 0.002  # seconds per request
CLOSES_AFTER = 25  # requests on a connection; the next request may already be on its way


class CountingServers:
    """Servers in a thread with its own loop. `most` has the highest number of simultaneous requests at each server."""

    def __init__(self, count: int) -> None:
        self.most = [0] * count
        self.ports: list[int] = []
        self._now = [0] * count
        self._started = threading.Event()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="counting-servers")

    def __enter__(self) -> CountingServers:
        self._thread.start()
        assert self._started.wait(60.0)
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        servers = [self._loop.run_until_complete(self._listen(number)) for number in range(len(self.most))]
        self.ports = [server.sockets[0].getsockname()[1] for server in servers]
        self._started.set()
        self._loop.run_forever()
        for task in asyncio.all_tasks(self._loop):
            task.cancel()
        self._loop.run_until_complete(asyncio.sleep(0.01))
        self._loop.close()

    async def _listen(self, number: int) -> asyncio.Server:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                for _ in range(CLOSES_AFTER):
                    await reader.readuntil(b"\r\n\r\n")
                    self._now[number] += 1
                    self.most[number] = max(self.most[number], self._now[number])
                    await asyncio.sleep(WORK)
                    self._now[number] -= 1
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            except OSError, asyncio.IncompleteReadError, asyncio.CancelledError:
                pass
            finally:
                writer.close()

        return await asyncio.start_server(serve, "127.0.0.1", 0, backlog=1000)


def test_several_workers_together_respect_the_limits_of_backends(tmp_path: Path) -> None:
    limits = [1, 1, 2]
    with CountingServers(len(limits)) as servers:
        backends = [
            {"address": f"127.0.0.1:{port}", "max_connections": limit}
            for port, limit in zip(servers.ports, limits, strict=True)
        ]
        pools = {"origins": {"strategy": "round_robin", "queue_timeout": "1h", "backends": backends}}
        with Daemon(configuration(workers=4, pools=pools), tmp_path) as daemon:
            with SteadyLoad(daemon.address("web"), clients=48, pause=0.0) as load:
                load.go_on(3000)
            assert load.kinds() == {}
            assert in_flight(daemon) == 0
    assert servers.most == limits
