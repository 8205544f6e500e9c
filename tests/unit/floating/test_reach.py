"""Which pools count as lost."""

import asyncio
import socket
from pathlib import Path
from zlib import crc32

from balancer.floating.reach import ReachFinder
from balancer.floating.rules import Reach


def test_only_suspect_pools_are_tested_and_a_lost_one_until_it_accepts(tmp_path: Path) -> None:
    servers = {name: [("", 0, str(tmp_path / name))] for name in ("cut", "broken", "unused", "of_peer")}
    failing = {"cut", "broken"}
    finder = ReachFinder(lambda: servers, lambda: failing)

    def listening(name: str) -> socket.socket:
        return socket.create_server(str(tmp_path / name), family=socket.AF_UNIX)

    with listening("broken"), listening("of_peer"):
        asyncio.run(finder.look({crc32(b"of_peer")}))
        assert (finder.reach.lost, finder.reach.reached) == ({crc32(b"cut")}, {crc32(b"of_peer")})
    failing.clear()  # as at a standby, which has no traffic
    asyncio.run(finder.look(()))
    assert finder.reach.lost == {crc32(b"cut")}
    with listening("cut"):
        asyncio.run(finder.look(()))
    assert not finder.reach.lost
    asyncio.run(finder.look(()))
    assert finder.reach == Reach(finder.reach.pools)
