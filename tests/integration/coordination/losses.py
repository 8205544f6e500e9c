"""A loss at a chosen moment, for the blocking client."""

import threading
import time

from balancer.client import blocking


def expire(grant: blocking.Grant) -> None:
    """Let the deadline of a grant pass now, so that no gentle phase is left."""

    def pass_deadline() -> None:
        lease._extend(time.monotonic() - lease.ttl + lease.margin)
        is_done.set()

    lease = grant._grant._lease
    is_done = threading.Event()
    lease._loop.call_soon_threadsafe(pass_deadline)
    is_done.wait()
