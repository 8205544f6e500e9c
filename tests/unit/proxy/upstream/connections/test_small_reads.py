"""A worker reads small parts from a backend while the client reads nothing."""

import asyncio
import socket
from types import SimpleNamespace

import pytest
import uvloop

from balancer.proxy.upstream.connections.small_reads import SMALL
from balancer.proxy.upstream.connections.upstream import Upstream
from balancer.proxy.upstream.stream import ResponseReceiver
from tests.support.running.polling import until

SENT = b"x" * (4 * SMALL)


class Reader(Upstream):
    """Keeps the sizes of the parts that it reads. `pauses` means that the client reads nothing."""

    def __init__(self, *, pauses: bool) -> None:
        super().__init__(SimpleNamespace(tls=None, wheel=SimpleNamespace(forget=lambda _: None)), 0.0)  # type: ignore[arg-type]
        self.receiver = ResponseReceiver()
        self.sizes: list[int] = []
        self.pauses = pauses

    def data_received(self, data: bytes) -> None:
        self.sizes.append(len(data))
        if self.pauses:
            self.pause()

    def connection_lost(self, exc: Exception | None) -> None:
        pass


@pytest.mark.parametrize("pauses", [False, True])
def test_a_large_read_follows_the_first_small_read(pauses: bool) -> None:
    async def main() -> None:
        ours, backend = socket.socketpair()
        ours.setblocking(False)
        with backend:
            reader = Reader(pauses=pauses)
            transport, _ = await asyncio.get_running_loop().create_unix_connection(lambda: reader, sock=ours)
            reader.read_small_parts()
            backend.sendall(SENT)
            async with asyncio.timeout(30):
                await until(lambda: reader.sizes, pause=0)
                if pauses:
                    for _ in range(10):
                        await asyncio.sleep(0)
                    assert reader.sizes == [SMALL]
                    reader.resume()
                await until(lambda: len(reader.sizes) >= 2, pause=0)
            assert reader.sizes == [SMALL, len(SENT) - SMALL]
            transport.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main())
