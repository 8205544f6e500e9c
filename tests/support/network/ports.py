"""Ports for programs that have to be told theirs: outside the range from which the kernel gives ports to others."""

import os
import socket
from collections import deque
from contextlib import suppress
from random import SystemRandom

# Linux gives clients 32,768 and up (ip_local_port_range). Runs of pytest at the same time need different ranges.
FIRST, LAST = map(int, os.environ.get("BALANCER_TEST_PORTS", "20000-32000").split("-"))
# A port is unbound until its program starts, and while it is down. So each process of pytest has ports of its own, and
# does not give one out again soon.
_PROCESS = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_OWN = range(FIRST + _PROCESS, LAST, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")))
_recent: deque[int] = deque(maxlen=len(_OWN) // 4)


def free_ports(count: int) -> list[int]:
    """Ports of 127.0.0.1 that nobody has. The other tests of this run get other ports."""
    found: set[int] = set()
    rng = SystemRandom()
    while len(found) < count:
        port = rng.choice(_OWN)
        if port not in _recent:
            with suppress(OSError), socket.create_server(("127.0.0.1", port)):
                found.add(port)
                _recent.append(port)
    return sorted(found)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
