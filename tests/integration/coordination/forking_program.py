"""Forks while its clients have sessions, connections, locks and a registration. The argument is the cluster's URL."""

import asyncio
import gc
import multiprocessing
import os
import socket
import sys
import threading
import time
from contextlib import suppress

from balancer.client import Coordination, Grant, blocking, resolver

URL = sys.argv[1]
client = blocking.Coordination(URL)
async_client = Coordination(URL)


def is_connected() -> bool:
    for descriptor in range(3, 100):
        with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
            if isinstance(copy.getpeername(), tuple):
                return True
    return False


def fork_in_blocking_code() -> None:
    """The children leave all blocks of their parent, and run its exit handlers."""
    client.put("forks/parent", "")
    with client, client.register("service", "10.0.0.5:80"), client.lock("parent") as grant:
        for number in range(2):
            if os.fork() == 0:
                assert not grant.held
                assert not is_connected()
                with client.lock("child"):
                    client.put(f"forks/{number}", "")
                gc.collect()
                sys.exit()
        assert [os.wait()[1], os.wait()[1]] == [0, 0]
        assert client.get_prefix("forks/").count == 3
        assert client.get("service").version == 1
        assert client.txn([grant.guard]).succeeded


async def child(inherited: Grant) -> None:
    assert not inherited.held
    await inherited.give_up()
    async with async_client, async_client.lock("child"):
        await async_client.put(f"async-forks/{os.getpid()}", "")
    gc.collect()


async def fork_in_a_loop() -> None:
    fork = multiprocessing.get_context("fork")
    await async_client.put("async-forks/parent", "")
    async with async_client.lock("parent") as grant:
        children = [fork.Process(target=lambda: asyncio.run(child(grant))) for _ in range(2)]
        for process in children:
            process.start()
        for process in children:
            await asyncio.to_thread(process.join)
        assert (await async_client.get_prefix("async-forks/")).count == 3
        assert (await async_client.txn([grant.guard])).succeeded


def fork_during_a_lookup() -> None:
    looking_up = threading.Event()

    def getaddrinfo(*_: object, **__: object) -> list[object]:
        looking_up.set()
        while not resolver._fork_gate._lock.locked():
            time.sleep(0.001)
        looking_up.clear()
        return []

    socket.getaddrinfo = getaddrinfo
    resolver._SETUP_SECONDS = 100.0
    threading.Thread(target=lambda: asyncio.run(resolver.resolve("localhost", 1)), daemon=True).start()
    looking_up.wait()
    if os.fork() == 0:
        os._exit(looking_up.is_set())
    assert os.wait()[1] == 0


if __name__ == "__main__":
    fork_in_blocking_code()
    asyncio.run(fork_in_a_loop())
    fork_during_a_lookup()
