"""Readers, a writer that saves several values under each grant, and users of a semaphore, each in a thread."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress

from balancer_client import CoordinationError

from shop import catalog


def repeat(work: Callable[[], object]) -> None:
    while True:
        with suppress(CoordinationError):
            work()
        time.sleep(0.4)


if __name__ == "__main__":
    for work in (catalog.rebuild, *2 * [catalog.search], *4 * [catalog.thumbnail]):
        threading.Thread(target=repeat, args=[work]).start()
