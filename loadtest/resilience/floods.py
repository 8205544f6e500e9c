"""How much other clients notice of a client that floods the balancer over HTTP/2.

The balancer has one core and one worker. Other clients send a request every few milliseconds, over HTTP/1.1 and HTTP/2.
In each round their latency is measured without and with the flood. Without it, the hostile clients keep their core busy
all the same, since the other clients and the backend use it, too. The limits: a p99 of 3 times the normal one, 256 MiB
for all processes of the balancer together, and no failed request.

Other programs on the machine change the latencies much. So the output also has the processor time that the worker used
during a request, without and with the flood (p99).
"""

import multiprocessing
import os
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from loadtest.harness.load import LOAD_CORE, PROXY_CORE
from loadtest.harness.origin import running_origin
from loadtest.harness.processes import RunError, cpu_seconds, tree
from loadtest.resilience.flood_clients import FLOODS, attack
from tests.support.clients.frame_client import FrameClient
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Talk, request

SLOWER = 3.0
MEMORY = 256 * 1024 * 1024
SECONDS = 2.0  # with and without the flood, in each round
PAUSE = 0.002  # seconds between two requests
ATTACKERS = 2


class Neighbours:
    """Two clients that take turns: one of HTTP/1.1, and one of HTTP/2.

    `waited` are the seconds of processor time that the worker used during each request. Other programs on the machine
    do not change them.
    """

    def __init__(self, address: tuple[str, int], worker: int) -> None:
        self._clock = (~worker << 3) | 2  # the processor time of another process, see clock_getcpuclockid(3)
        self.waited: list[float] = []
        self._plain = Talk(socket.create_connection(address), 10.0)
        self._client = FrameClient(Talk(socket.create_connection(address), 10.0))
        self._stream = -1

    def latencies(self, seconds: float) -> list[float]:
        """Send requests for `seconds`. Returns the duration of each request in seconds."""
        took: list[float] = []
        self.waited = []
        until = time.perf_counter() + seconds
        while (start := time.perf_counter()) < until:
            used = time.clock_gettime(self._clock)
            if len(took) % 2:
                self._stream += 2
                status = self._client.ask(self._stream, "/64")[0]
            else:
                status = self._plain.send(request("/64")).response().status
            if status != 200:
                raise RunError(f"a request of another client was answered with {status}")
            took.append(time.perf_counter() - start)
            self.waited.append(time.clock_gettime(self._clock) - used)
            time.sleep(PAUSE)
        return took


def p99(took: list[float]) -> float:
    """The latency that 99 % of the requests do not exceed."""
    return sorted(took)[int(len(took) * 0.99)]


def most_memory(root: int) -> int:
    """The most memory that each process had since `forget_memory`, added up."""
    total = 0
    for pid in tree(root):
        for line in Path(f"/proc/{pid}/status").read_text(encoding="ascii").splitlines():
            if line.startswith("VmHWM:"):
                total += int(line.split()[1]) * 1024
    return total


def forget_memory(root: int) -> None:
    """Let `most_memory` begin again."""
    for pid in tree(root):
        Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")


def _attacker(name: str, address: tuple[str, int]) -> None:
    """Flood the balancer, or only use processor time if `name` is empty."""
    os.sched_setaffinity(0, {LOAD_CORE})
    os.nice(20)  # the clients whose latency is measured share this core
    while not name:
        pass
    attack(name, lambda: Talk(socket.create_connection(address), 10.0))


@contextmanager
def attackers(name: str, address: tuple[str, int]) -> Iterator[None]:
    """Hostile clients, which are ended on leaving."""
    processes = [multiprocessing.Process(target=_attacker, args=(name, address)) for _ in range(ATTACKERS)]
    for process in processes:
        process.start()
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.join()


def measure(name: str, daemon: Daemon, rounds: int) -> bool:
    """Measure one flood, and print the result. Returns whether it is within the limits."""
    address = daemon.address("web")
    neighbours = Neighbours(address, next(iter(daemon.workers().values())))
    neighbours.latencies(0.5)
    forget_memory(daemon.process.pid)
    normal: list[float] = []
    flooded: list[float] = []
    waited: list[float] = []
    waits: list[float] = []
    used = 0.0
    for _ in range(rounds):
        with attackers("", address):
            normal += neighbours.latencies(SECONDS)
        waited += neighbours.waited
        with attackers(name, address):
            before = cpu_seconds(daemon.process.pid)
            flooded += neighbours.latencies(SECONDS)
            used += cpu_seconds(daemon.process.pid) - before
        waits += neighbours.waited
        neighbours.latencies(0.3)
    memory = most_memory(daemon.process.pid)
    ratio = p99(flooded) / p99(normal)
    met = ratio <= SLOWER and memory <= MEMORY
    print(
        f"{name:20} p99 {p99(normal) * 1000:6.1f} ms, with the flood {p99(flooded) * 1000:6.1f} ms: {ratio:5.2f} x;"
        f" processor {p99(waited) * 1000:.1f} and {p99(waits) * 1000:.1f} ms;"
        f" {memory / 2**20:4.0f} MiB; {used / rounds / SECONDS:4.0%} of the core{'' if met else '  UNMET'}",
        flush=True,
    )
    return met


def _floods(_context: click.Context, _parameter: click.Parameter, text: str | None) -> list[str]:
    names = list(FLOODS) if text is None else text.split(",")
    for name in names:
        if name not in FLOODS:
            raise click.BadParameter(f"{name!r} is not one of {', '.join(FLOODS)}")
    return names


@click.command(help=__doc__)
@click.option("--flood", "names", callback=_floods, help=f"Only these, comma-separated: {', '.join(FLOODS)}.")
@click.option("--rounds", default=3, type=click.IntRange(1), show_default=True, help="Runs of each case.")
def main(names: list[str], rounds: int) -> None:
    with tempfile.TemporaryDirectory() as name, running_origin(Path(name), LOAD_CORE) as origin:
        folder = Path(name)
        backends = [f"127.0.0.1:{port}" for port in origin.ports]
        configuration = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0", "http2": True}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"backends": backends}},
        }
        os.sched_setaffinity(0, {LOAD_CORE})
        with Daemon(configuration, folder, launcher=("taskset", "-c", str(PROXY_CORE))) as daemon:
            met = [measure(flood, daemon, rounds) for flood in names]
            if daemon.events("worker.ended"):
                print("a worker has ended  UNMET")
                met.append(False)
    sys.exit(0 if all(met) else 1)
