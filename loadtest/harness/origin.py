"""The origin: nginx on three ports, with files of known sizes and a count of what it served."""

import http.client
import json
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from loadtest.harness.processes import RunError, free_port, running, wait_listening
from loadtest.harness.templates import fill

FILES = {"/64": 64, "/10k": 10 * 1024, "/1m": 1024 * 1024}  # target -> bytes
CALL = "/bench.Echo/Say"
MESSAGE = b"\0\0\0\0\x40" + b"d" * 64  # of gRPC, in both directions
PAGE = json.dumps(  # 8 KB that compress like a real response
    [
        {"id": key, "name": f"item {number}", "price": key % 9973, "stock": True}
        for number, key in enumerate(Random(1).sample(range(10**6), 125))
    ]
).encode()
_SETTLE_SECONDS = 10.0


@dataclass(slots=True)
class Origin:
    """A running origin: its three service ports, the port of its counters, and three ports for gRPC."""

    ports: tuple[int, int, int]
    status_port: int
    grpc_ports: tuple[int, int, int]
    _asked: int = 0

    def values(self) -> dict[str, object]:
        """The names of its ports in configurations."""
        values: dict[str, object] = {f"PORT{number}": port for number, port in enumerate(self.ports, 1)}
        return values | {f"GRPC{number}": port for number, port in enumerate(self.grpc_ports, 1)}

    def served(self) -> int:
        """Requests received so far, without those that asked for this figure."""
        connection = http.client.HTTPConnection("127.0.0.1", self.status_port, timeout=10)
        try:
            connection.request("GET", "/status")
            text = connection.getresponse().read().decode("ascii")
        finally:
            connection.close()
        counts = re.search(r"\n\s*(\d+)\s+(\d+)\s+(\d+)\s*\n", text)
        if counts is None:
            raise ValueError(f"stub_status answered without three counts: {text!r}")
        self._asked += 1
        return int(counts[3]) - self._asked

    def settled(self) -> int:
        """`served`, once nothing else arrives any more: what a load left behind must not count for the next one."""
        deadline = time.monotonic() + _SETTLE_SECONDS
        before = self.served()
        while time.monotonic() < deadline:
            time.sleep(0.05)
            now = self.served()
            if now == before:
                return now
            before = now
        raise RunError(f"requests still reach the origin {_SETTLE_SECONDS:.0f} s after the load ended")


class Tally:
    """Compares the count of an origin with the requests that clients have completed."""

    def __init__(self, origin: Origin) -> None:
        self._origin = origin
        self._served = origin.settled()

    def expect(self, proxy: str, requests: int) -> None:
        """Raises RunError unless the origin got exactly so many requests since the last call."""
        before, self._served = self._served, self._origin.served()
        if self._served - before != requests:
            raise RunError(f"{proxy} had to forward {requests} requests, and the origin got {self._served - before}")

    def expect_no_more(self) -> None:
        """Raises RunError."""
        if late := self._origin.settled() - self._served:
            raise RunError(f"the origin got {late} requests after the load")


def nginx_user() -> str:
    """The `user` directive that lets nginx's worker read a private folder: none is due unless we are root."""
    return "user root;" if os.geteuid() == 0 else ""


@contextmanager
def running_origin(folder: Path, core: int | None) -> Iterator[Origin]:
    """Starts the origin on `core`, or on any if it is None; it is ended on leaving."""
    www = folder / "www"
    www.mkdir()
    for target, size in FILES.items():
        (www / target[1:]).write_bytes(b"d" * size)
    (www / "page").write_bytes(PAGE)
    (www / "message").write_bytes(MESSAGE)
    origin = Origin((free_port(), free_port(), free_port()), free_port(), (free_port(), free_port(), free_port()))
    values = origin.values() | {"STATUS": origin.status_port, "USER": nginx_user()}
    config = fill("harness/origin.conf", folder / "origin.conf", values)
    argv = ["nginx", "-p", str(folder), "-e", "stderr", "-c", str(config)]
    with running(argv, core=core, folder=folder, stdout=folder / "origin.out") as process:
        for port in (*origin.ports, origin.status_port):
            wait_listening(port, process, folder)
        yield origin
