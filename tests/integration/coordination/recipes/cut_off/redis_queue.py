"""A leader that has waited in BLPOP leaves the next job to its successor."""

import os

from balancer_client import LockLostError, blocking
from redis import Redis

from cut_off.leader import NAME, TERMS, note

queue = Redis("127.0.0.1", int(os.environ["REDIS_PORT"]), socket_timeout=None)
try:
    with blocking.Coordination().election(NAME, **TERMS):
        while True:
            note()
            queue.blpop(["jobs"])
except LockLostError:
    queue.rpush("jobs", "invoice")
    assert queue.llen("jobs") == 1
    note("stopped")
