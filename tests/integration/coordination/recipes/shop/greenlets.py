"""Under gevent, a loss hits only the greenlet of the block, whether that sleeps or computes."""

from gevent import monkey

monkey.patch_all()

import time  # noqa: E402

import gevent  # noqa: E402
from balancer_client import LockLostError, blocking, put  # noqa: E402

client = blocking.Coordination()


def request(name: str, seconds: float, *, computes: bool = False) -> str:
    try:
        with client.lock(name) as grant:
            if name != "kept":
                client.delete(grant.key)
            while computes:
                pass
            time.sleep(seconds)
    except LockLostError:
        time.sleep(0.2)
        return "lost"
    return "done"


def handle_loss() -> None:
    with client.lock("handles") as grant:
        try:
            client.delete(grant.key)
            grant.write(put("k", "v"))
        except LockLostError:
            time.sleep(0.3)
            raise KeyError from None


assert isinstance(gevent.wait([gevent.spawn(handle_loss)])[0].exception, KeyError)
requests = [
    gevent.spawn(request, "kept", 1),
    gevent.spawn(request, "sleeps", 600),
    gevent.spawn(request, "computes", 0, computes=True),
]
assert request("main", 600) == "lost"
assert [each.get() for each in requests] == ["done", "lost", "lost"]
