"""Reaches its last line while a child still works under its lock. The argument is the cluster's URL."""

import asyncio
import atexit
import multiprocessing.util  # before the client, so that the client's exit handler runs first
import sys

fork = multiprocessing.get_context("fork")
parent_exits = fork.Event()
atexit.register(parent_exits.set)  # between those two handlers

from balancer.client import Coordination, blocking  # noqa: E402

lock = blocking.Coordination(sys.argv[1], timeout=60).lock("parent/own", ttl=600)


def work() -> None:
    assert parent_exits.wait(60)
    asyncio.run(Coordination(sys.argv[1], timeout=60).lock("parent/child", ttl=600).acquire())
    print(lock.locked())


if __name__ == "__main__":
    lock.acquire()
    fork.Process(target=work).start()
