"""Pods and registered backends are replaced all the time, while slow reloads and upgrades run. No POST fails.

Pods cannot have loopback addresses, so the scene runs in a network of its own.
"""

import asyncio
import itertools
import subprocess
import sys
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from balancer.client import Coordination
from balancer.cluster.store.errors import CoordinationError
from tests.support.cluster.three_balancers import configuration
from tests.support.containers.kubernetes_api import ScriptedApi, pod, scripted_api, slice_of
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import by_request
from tests.support.daemons.upgrades import upgrade

CHANGE_EVERY = 0.7
PRE_STOP = 5.0  # a replaced backend still serves this long, as the manual advises
POOLS = ("pods", "registered")


async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError, EOFError):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")


async def roll(api: ScriptedApi, store: Coordination) -> None:
    old = None
    for number in itertools.count():
        host = f"192.0.2.{10 + number % 200}"
        new = await asyncio.start_server(answer, host, 8080)
        api.slices = [slice_of(pod(f"shop-{number}", host))]
        api.send("MODIFIED", api.slices[0])
        while True:
            with suppress(CoordinationError):  # an upgrade restarts the only member
                await store.put("/shop/one", f"{host}:8080")
                break
            await asyncio.sleep(0.1)
        if old is not None:
            asyncio.get_running_loop().call_later(PRE_STOP, old.close)
        old = new
        await asyncio.sleep(CHANGE_EVERY)


async def post(pool: str, held: asyncio.Event | None = None) -> int:
    """With `held`, the end of the head waits, so that the request stays with the worker that has accepted it."""
    reader, writer = await asyncio.open_connection("127.0.0.1", 8000)
    with closing(writer):
        writer.write(f"POST /{pool} HTTP/1.1\r\nhost: shop\r\ncontent-length: 0\r\n".encode())
        if held is not None:
            await held.wait()
        writer.write(b"\r\n")
        return int((await reader.readline()).split()[1])


async def keep_posting(statuses: Counter[tuple[str, int]]) -> None:
    for pool in itertools.cycle(POOLS):
        statuses[pool, await post(pool)] += 1
        await asyncio.sleep(0.05)


def site(api: ScriptedApi, folder: Path, prefix: str = "/shop/", **service: object) -> dict[str, Any]:
    kubernetes = {"service": "shop", "kubeconfig": str(api.kubeconfig), **service}
    member = configuration("n1", {"n1": 7001}, 2379, folder / "data")
    member["coordination"]["embedded"]["insecure"] = True  # `roll` has no credential
    return member | {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:8000", "timeouts": {"head": "4m"}}},
        "routes": [{"name": pool, "match": {"path": f"/{pool}"}, "pool": pool} for pool in POOLS],
        "pools": {
            "pods": {"backends_from": {"kubernetes": kubernetes}},
            "registered": {"backends_from": {"prefix": prefix}},
        },
    }


def operate(daemon: Daemon, api: ScriptedApi, folder: Path, rounds: int) -> None:
    daemon.write(site(api, folder, "/shpo/", service="shpo"))
    for text in (by_request(daemon).text, str(upgrade(daemon))):
        assert "pool pods would lose its backends: the Service prod/shpo does not exist" in text, text
        assert "pool registered would lose its backends" in text, text
    slow = site(api, folder) | {"dns": {"servers": ["127.0.0.1"]}}
    slow["pools"]["silent"] = {"backends": ["srv:_http._tcp.silent.test"]}
    for _ in range(rounds):
        daemon.write(slow)
        reloaded = by_request(daemon)
        assert reloaded.ok, reloaded.text
        daemon.write(site(api, folder))
        assert upgrade(daemon)[0] == 200


async def play(folder: Path, rounds: int) -> None:
    statuses, released = Counter[tuple[str, int]](), asyncio.Event()
    loop = asyncio.get_running_loop()
    silent_dns, _ = await loop.create_datagram_endpoint(asyncio.DatagramProtocol, ("127.0.0.1", 53))
    async with scripted_api(folder) as api, Coordination("http://127.0.0.1:2379") as store:
        with closing(silent_dns), await asyncio.to_thread(Daemon, site(api, folder), folder) as daemon:
            async with asyncio.TaskGroup() as tasks:
                rolling = tasks.create_task(roll(api, store))
                while {await post(pool) for pool in POOLS} != {200}:
                    await asyncio.sleep(0.1)
                posting = tasks.create_task(keep_posting(statuses))
                at_first_worker = [tasks.create_task(post(pool, released)) for pool in POOLS]
                await asyncio.to_thread(operate, daemon, api, folder, rounds)
                released.set()
                assert await asyncio.gather(*at_first_worker) == [200, 200]
                rolling.cancel()
                posting.cancel()
            assert set(statuses) == {(pool, 200) for pool in POOLS}, statuses


@pytest.mark.timeout(330)
@pytest.mark.real_part("unshare", "ip")
@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.full)])
def test_no_post_fails_while_backends_roll(tmp_path: Path, rounds: int) -> None:
    script = f'ip link set lo up && ip address add 192.0.2.1/24 dev lo && "$0" -m {__name__} "$1" {rounds}'
    namespaces = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
    subprocess.run([*namespaces, "sh", "-c", script, sys.executable, tmp_path], timeout=300, check=True)


if __name__ == "__main__":
    asyncio.run(play(Path(sys.argv[1]), int(sys.argv[2])))
