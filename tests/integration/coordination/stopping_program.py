"""Closes its client in or outside a handler of SIGTERM, while it holds a lock. The argument is the URL."""

import logging
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import Queue

from balancer.client import ClosedError, LockLostError, blocking

observer = blocking.Coordination(sys.argv[1], timeout=60).lock("l")


def new_client() -> blocking.Coordination:
    def stop(*_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        client.close()

    client = blocking.Coordination(sys.argv[1], timeout=60)
    signal.signal(signal.SIGTERM, stop)
    return client


def work(grant: blocking.Grant) -> None:
    with logging.lastResort.lock:  # the signal interrupts a log line
        signal.raise_signal(signal.SIGTERM)
    assert grant.lost.is_set()
    assert observer.holder().token == grant.token


def as_leader() -> None:
    with suppress(ClosedError):
        new_client().election("l").run(work, ttl=600)


def in_a_block() -> None:
    with suppress(LockLostError), new_client().lock("l", ttl=600) as grant:
        work(grant)


def after_acquire() -> None:
    lock = new_client().lock("l", ttl=600)
    work(lock.acquire())
    with suppress(LockLostError):
        lock.release()


def outside_the_handler() -> None:
    client = new_client()
    grant = client.lock("l", ttl=600).acquire()
    client.close()
    assert observer.holder().token == grant.token
    grant.give_up()


def as_leader_in_a_thread() -> None:
    terms: Queue[blocking.Leadership] = Queue()

    def lead(leadership: blocking.Leadership) -> None:
        terms.put(leadership)
        terms.join()

    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(new_client().election("l").run, lead, ttl=600)
        try:
            work(terms.get())
        finally:
            terms.task_done()
    assert isinstance(running.exception(), ClosedError)


if __name__ == "__main__":
    for hold in (
        as_leader,
        in_a_block,
        after_acquire,
        outside_the_handler,
        as_leader_in_a_thread,
    ):
        hold()
        assert not observer.locked(), hold
    work(new_client().lock("l", ttl=600).acquire())  # the end of the program releases this one
