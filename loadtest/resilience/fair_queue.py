"""Whether the queue of a pool is fair, keeps its order over all workers, and stays useful under overload.

Each part starts a daemon with 4 workers, in front of two backends that have 4 places in all. Without a PART, all
three run.

`fair`: a request takes 0.1 s, and the pool has `fair_by: "{client}"`. One client always has 500 requests open, and 20
others send one request per second. Their times are compared with a run in which the one client has a single request.

`order`: the same clients without `fair_by`. A request overtakes another one if it was sent later, and reaches a
backend earlier.

`overload`: a request takes 10 ms. Clients send three times as many as the backends can serve, and leave after 0.2 s.
"""

import asyncio
import contextlib
import math
import sys
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate
from pathlib import Path
from random import Random
from statistics import fmean, quantiles
from time import monotonic

import click
import uvloop

from loadtest.harness.processes import come_first
from tests.support.daemons.daemon import Daemon

WORKERS, BACKENDS, PLACES = 4, 2, 2
GREEDY, MODEST = 500, 20
WORK, SHORT_WORK, PATIENCE = 0.1, 0.01, 0.2  # seconds
WARM_UP = 2.0  # seconds that do not count
RATIO_MAX = 1.5
OVERTAKING_MAX = 0.05  # seconds
GOODPUT_MIN = 0.8  # of the capacity; the backends wait while the balancer passes a response and the next request
PARTS = ("fair", "order", "overload")


@dataclass
class Scene:
    """The clients and backends of one run. `sent` has the time of each request, and `served` the numbers of the
    requests in the order in which backends got them.
    """

    work: float
    address: tuple[str, int] = ("", 0)
    sent: list[float] = field(default_factory=list)
    served: list[int] = field(default_factory=list)

    async def serve(
        self, places: asyncio.Semaphore, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Be a backend. It also finishes requests whose clients have left."""
        endings = asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError  # the run may end, too
        with contextlib.closing(writer), contextlib.suppress(*endings):
            while not writer.is_closing():
                head = await reader.readuntil(b"\r\n\r\n")
                self.served.append(int(head.split(b" ")[1][1:]))
                async with places:
                    await asyncio.sleep(self.work)
                if not writer.is_closing():
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async def ask(self, client: int) -> float:
        """Send a request from the address of this client. Return the seconds until a good response, or math.inf."""
        reader, writer = await asyncio.open_connection(*self.address, local_addr=(f"127.0.1.{client + 1}", 0))
        with contextlib.closing(writer):
            began = monotonic()
            writer.write(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % len(self.sent))
            self.sent.append(began)
            head = await reader.readuntil(b"\r\n\r\n")
        return monotonic() - began if head.startswith(b"HTTP/1.1 200") else math.inf

    async def ask_at(self, when: float, client: int, patience: float | None = None) -> float:
        await asyncio.sleep(when - monotonic())
        try:
            return await asyncio.wait_for(self.ask(client), patience)
        except TimeoutError:
            return math.inf

    async def ask_always(self) -> None:
        while True:
            await self.ask(MODEST)

    def overtaking(self) -> float:
        """Return the longest time by which a request was sent later than a request that it has overtaken."""
        times = [self.sent[number] for number in self.served]
        return max(latest - time for latest, time in zip(accumulate(times, max), times, strict=True))


@contextlib.asynccontextmanager
async def running(work: float, settings: dict[str, str]) -> AsyncIterator[Scene]:
    """Start the backends, and a daemon whose pool has these settings."""
    scene = Scene(work)
    async with contextlib.AsyncExitStack() as stack:
        backends = []
        for places in [asyncio.Semaphore(PLACES) for _ in range(BACKENDS)]:
            server = await asyncio.start_server(partial(scene.serve, places), "127.0.0.1", 0)
            stack.callback(server.close)
            backends.append({"address": f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "max_connections": PLACES})
        configuration = {
            "workers": WORKERS,
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"backends": backends, **settings}},
        }
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        scene.address = stack.enter_context(await asyncio.to_thread(Daemon, configuration, folder)).address("web")
        yield scene


async def beside_one_client(scene: Scene, requests: int, seconds: int) -> list[float]:
    """Return the response times of the modest clients, while one other client has this number of requests open."""
    rng, began = Random(1), monotonic() + WARM_UP
    greedy = [asyncio.create_task(scene.ask_always()) for _ in range(requests)]
    moments = [(began + second + rng.random(), client) for second in range(seconds) for client in range(MODEST)]
    times = await asyncio.gather(*(scene.ask_at(when, client) for when, client in moments))
    for task in greedy:
        task.cancel()
    return times


async def fair(seconds: int) -> bool:
    """Print the times of the modest clients. Return whether they are within the limit."""
    print(
        "| Requests of the one client | Others: mean | p50 | p95 | Requests served per second |\n|---|---|---|---|---|"
    )
    rows = []
    for requests in (1, GREEDY):
        async with running(WORK, {"fair_by": "{client}", "queue_timeout": "1m"}) as scene:
            began = monotonic()
            times = await beside_one_client(scene, requests, seconds)
            rate = len(scene.served) / (monotonic() - began)
        cuts = quantiles(times, n=20)
        rows.append((fmean(times), cuts[9], cuts[18]))
        print(f"| {requests} | {' | '.join(f'{each * 1000:.0f} ms' for each in rows[-1])} | {rate:.1f} |")
    ratios = [many / one for one, many in zip(*rows, strict=True)]
    print(f"| ratio | {' | '.join(f'{each:.2f}' for each in ratios)} | |")
    return max(ratios) <= RATIO_MAX


async def order(seconds: int) -> bool:
    """Print how well the order of arrival was kept. Return whether this is within the limit."""
    async with running(WORK, {"queue_timeout": "1m"}) as scene:
        times = await beside_one_client(scene, GREEDY, seconds)
    print(f"Without fair_by, the others needed {fmean(times):.1f} s on average.")
    print(f"Of {len(scene.served):,} requests, none overtook another by more than {scene.overtaking() * 1000:.1f} ms.")
    return scene.overtaking() <= OVERTAKING_MAX


async def overload(seconds: int) -> bool:
    """Print how many requests were answered in time. Return whether this is near the capacity."""
    capacity, rng = BACKENDS * PLACES / SHORT_WORK, Random(1)
    async with running(SHORT_WORK, {}) as scene:
        gaps = (rng.expovariate(3 * capacity) for _ in range(round(3 * capacity * seconds)))
        moments = list(accumulate(gaps, initial=monotonic() + WARM_UP))
        times = await asyncio.gather(*(scene.ask_at(when, rng.randrange(MODEST), PATIENCE) for when in moments))
    goodput = sum(time < math.inf for time in times) / (moments[-1] - moments[0])
    print(f"Of {3 * capacity:,.0f} requests per second, {goodput:.0f} were answered in time. Capacity: {capacity:.0f}.")
    return goodput >= GOODPUT_MIN * capacity


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(PARTS), metavar="[PART]...")
@click.option("--seconds", default=20, type=click.IntRange(1, 60), show_default=True, help="Length of a run.")
@click.option("--gate", is_flag=True, help="Exit with 1 if a limit is exceeded.")
def main(names: tuple[str, ...], seconds: int, gate: bool) -> None:
    if not come_first():
        print("Only root can give the programs real-time priority. Without it, other programs change the results.")
    parts = dict(zip(PARTS, (fair, order, overload), strict=True))
    missed = [name for name in names or PARTS if not uvloop.run(parts[name](seconds))]
    if missed:
        print(f"Beyond the limit: {', '.join(missed)}")
    sys.exit(int(gate and bool(missed)))
