"""Whether retries make an overload worse.

Clients send slightly more requests than three backends can process, and a share of the processed requests fails. Two
daemons with two workers get this load at the same time: one has the default settings, the other one `retry: off`.

A backend processes a fixed number of requests at a time, and has a short queue. It answers all others with 503 at once,
as application servers do. The time at which a response is due is calculated, so that other load on the machine does not
change the capacity.
"""

import asyncio
import socket
import struct
import sys
import tempfile
from collections import Counter, deque
from contextlib import ExitStack
from dataclasses import dataclass
from heapq import heapreplace
from pathlib import Path
from random import Random
from statistics import fmean, median
from typing import cast

import click
import uvloop

from loadtest.harness.processes import come_first
from loadtest.resilience.steady.load import OK, Load, Size
from tests.support.daemons.daemon import Daemon
from tests.support.origins.faulty_origin import body_of

BACKENDS = 3
AT_ONCE, QUEUE = 4, 4
CAPACITY = 100  # requests per second that a backend processes
RATE = 330  # requests per second of the clients: 10 % more than three backends can process
ATTEMPTS_MAX = 1.2  # per request
GOOD_MIN = 0.97  # the last third of the time, compared with the first third
CHANCE = 0.99  # the run with `retry: off` has other random failures, so equal results differ by up to 1 %
LATE = 0.02  # seconds
_STEP = 5  # seconds per row of the table
_RESET = struct.pack("ii", 1, 0)  # for SO_LINGER: close with RST


class Backend:
    """A backend in this process. `attempts` are the times at which requests arrived."""

    def __init__(self, capacity: int, failing: float, seed: int) -> None:
        self.attempts: list[float] = []
        self.port = 0
        self._takes = AT_ONCE / capacity if capacity else 0.0
        self._failing = failing
        self._rng = Random(seed)
        self._free_at = [0.0] * AT_ONCE  # a heap: when each place is free again
        self._queue: deque[float] = deque()  # when each waiting request gets a place

    async def start(self) -> asyncio.Server:
        """Listen on a free port."""
        server = await asyncio.get_running_loop().create_server(lambda: _Connection(self), "127.0.0.1", 0)
        self.port = server.sockets[0].getsockname()[1]
        return server

    def accept(self, now: float) -> tuple[float, str]:
        """Return when and how a request ends that arrives now."""
        self.attempts.append(now)
        while self._queue and self._queue[0] <= now:
            self._queue.popleft()
        if not self._takes or len(self._queue) == QUEUE:
            return now, "503"
        start = max(now, self._free_at[0])
        if start > now:
            self._queue.append(start)
        heapreplace(self._free_at, start + self._takes)
        kind = self._rng.choice(("reset", "503")) if self._rng.random() < self._failing else OK
        return start + self._takes, kind


class _Connection(asyncio.Protocol):
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._loop = asyncio.get_running_loop()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's do not inherit from it

    def data_received(self, data: bytes) -> None:
        end, kind = self._backend.accept(self._loop.time())
        number = data.split(b" ", 2)[1].rpartition(b"/")[2].decode("ascii")
        self._loop.call_at(end, self._answer, kind, body_of(number))

    def _answer(self, kind: str, body: bytes) -> None:
        if self._transport.is_closing():
            return
        if kind == "reset":
            self._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            self._transport.abort()
        else:
            self._transport.write(b"HTTP/1.1 %s -\r\nContent-Length: %d\r\n\r\n" % (kind.encode(), len(body)) + body)


@dataclass(frozen=True, slots=True)
class Run:
    """What happened in each second. `good` counts the requests of that second that got a good response."""

    requests: list[int]
    attempts: list[int]
    good: list[int]
    ejections: int
    late: float  # the share of the requests that the client sent more than LATE seconds late

    @property
    def ratio(self) -> float:
        """Attempts per request."""
        return sum(self.attempts) / sum(self.requests)


async def _run(retry: str, seconds: int, capacity: int, failing: float, folder: Path) -> Run:
    backends = [Backend(capacity, failing, seed) for seed in range(BACKENDS)]
    servers = [await backend.start() for backend in backends]
    addresses = ", ".join(f'"127.0.0.1:{backend.port}"' for backend in backends)
    configuration = (
        "workers: 2\nlisteners: {web: {bind: 127.0.0.1:0}}\nroutes: [{name: all, pool: web}]\n"
        f"pools: {{web: {{backends: [{addresses}]{retry}}}}}\n"
    )
    folder.mkdir()
    with ExitStack() as stack:
        daemon = stack.enter_context(await asyncio.to_thread(Daemon, configuration, folder))
        load = Load(daemon.address("web"), Size(gets=RATE * seconds, posts=0, seconds=seconds), seed=0)
        results = await load.run()
        ejections = len(daemon.events("backend.ejected"))
    for server in servers:
        server.close()

    def by_second(times: list[float]) -> list[int]:
        counts = Counter(min(int(at - load.began), seconds - 1) for at in times)
        return [counts[second] for second in range(seconds)]

    return Run(
        by_second([one.sent for one in results]),
        by_second([at for backend in backends for at in backend.attempts]),
        by_second([one.sent for one in results if not one.failed]),
        ejections,
        sum(one.sent - load.began - (one.request.number - 1) / RATE > LATE for one in results) / len(results),
    )


async def measure(seconds: int, capacity: int, failing: float, folder: Path) -> tuple[Run, Run]:
    """Run both daemons. The first result is that of the default settings."""
    settings = (("default", ""), ("off", ", retry: off"))
    default, off = await asyncio.gather(
        *(_run(retry, seconds, capacity, failing, folder / name) for name, retry in settings)
    )
    return default, off


def problems(default: Run, off: Run) -> list[str]:
    """Return which limits are exceeded."""
    third = max(len(default.good) // 3, 1)
    first, last = median(default.good[:third]), median(default.good[-third:])
    mean, without = fmean(default.good), fmean(off.good)
    found = []
    if default.ratio > ATTEMPTS_MAX:
        found.append(f"{default.ratio:.3f} attempts per request, and at most {ATTEMPTS_MAX:.2f} are allowed")
    if last < GOOD_MIN * first:
        found.append(f"the good responses fell from {first:g} to {last:g} per second")
    if mean < CHANCE * without:
        found.append(f"{mean:.1f} good responses per second, but {without:.1f} with `retry: off`")
    return found


def show(default: Run, off: Run) -> None:
    """Print a row for every _STEP seconds, and one for the whole time."""
    print("| Seconds | Requests | Attempts | Attempts / requests | Good responses/s | The same with `retry: off` |")
    print("|---|---|---|---|---|---|")
    seconds = len(default.good)
    for start, end in [*((at, min(at + _STEP, seconds)) for at in range(0, seconds, _STEP)), (0, seconds)]:
        requests, attempts = sum(default.requests[start:end]), sum(default.attempts[start:end])
        good = " | ".join(f"{fmean(run.good[start:end]):.1f}" for run in (default, off))
        print(f"| {start} - {end} | {requests} | {attempts} | {attempts / max(requests, 1):.3f} | {good} |")
    for name, run in (("Default settings", default), ("`retry: off`", off)):
        print(f"{name}: {run.ratio:.3f} attempts per request, {run.ejections} ejections")
    late = max(default.late, off.late)
    if late > 0.01:
        print(f"The client could not keep its rate: it sent {late:.0%} of the requests over {LATE * 1000:g} ms late.")


@click.command(help=__doc__)
@click.option("--seconds", default=60, type=click.IntRange(1), show_default=True, help="Length of the run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
@click.option(
    "--failing",
    default=10,
    type=click.FloatRange(0, 100),
    show_default=True,
    help="Percent of the processed requests that fail.",
)
@click.option(
    "--capacity",
    default=CAPACITY,
    type=click.IntRange(0),
    show_default=True,
    help="Requests per second of a backend. With 0, it refuses all.",
)
def main(seconds: int, gate: bool, failing: float, capacity: int) -> None:
    if not come_first():
        print("Only root can give the programs real-time priority. Without it, other programs change the results.")
    with tempfile.TemporaryDirectory() as folder, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runs = runner.run(measure(seconds, capacity, failing / 100, Path(folder)))
    show(*runs)
    found = problems(*runs)
    print("\n".join(f"UNMET: {problem}" for problem in found) or "All limits are met.")
    sys.exit(1 if found and gate else 0)
