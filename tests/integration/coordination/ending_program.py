"""Ends normally while it holds locks in many ways. The argument is the cluster's URL."""

import asyncio
import atexit
import multiprocessing
import sys
import threading
from queue import Queue

grants = []
atexit.register(lambda: print(*{grant.why for grant in grants}))  # this runs after the handlers of the client

from balancer.client import Coordination, blocking  # noqa: E402

client = blocking.Coordination(sys.argv[1], timeout=60)


def token_of(lock: blocking.Lock) -> int:
    with lock as grant:
        return grant.token


def lead(leadership: blocking.Leadership) -> None:
    terms.put(leadership)
    leadership.lost.wait()


if __name__ == "__main__":
    fork = multiprocessing.get_context("fork")
    with fork.Pool(2) as pool:
        assert len(set(pool.map(token_of, 4 * [client.lock("ending/pool")]))) == 4
    child = fork.Process(target=client.lock("ending/child", ttl=600).acquire)
    child.start()
    child.join()
    grants.append(client.lock("ending/blocking", ttl=600).acquire())
    grants.append(asyncio.run(Coordination(sys.argv[1], timeout=60).lock("ending/asyncio", ttl=600).acquire()))
    terms: Queue[blocking.Leadership] = Queue()
    for _ in range(2):
        threading.Thread(target=lambda: client.election("ending/leader").run(lead, ttl=600), daemon=True).start()
    grants.append(terms.get())
    assert all(grant.held for grant in grants)
