"""What it costs to add or remove one backend, with 10 and with 1,000 pools.

Each pool has a route and three backends, and each daemon has one worker. One pool gets 100 requests and 20 changes per
second through the admin API. Each added backend has a new name. The cost is the CPU time of all processes, minus what
they need for the same time without changes. So it includes the later clean-up.

Gates: at most 3 times the cost with 1,000 pools, no failed request, and at most 2 MB more memory after the first round.
"""

import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from statistics import median

import click
import uvloop

from balancer.clock import cpu_time
from loadtest.daemon.reload import CHECKOUT, Backend, Daemon, ask, head_of, running, tasks
from loadtest.harness.processes import RunError, resident_bytes, tree

FEW, MANY = 10, 1000
RATE = 20
SECONDS = 15.0  # the daemon's longest regular work has this period
RATIO_GATE, GROWTH_GATE = 3.0, 2.0
_WARM_UP = 3.0
_REQUEST_EVERY = 0.01
_PER_CONNECTION = 100


@dataclass
class Result:
    """`costs` has the milliseconds per change in each round, and `memory` the megabytes after it."""

    costs: list[float] = field(default_factory=list)
    memory: list[float] = field(default_factory=list)
    changes: int = 0
    requests: int = 0
    failed: int = 0

    @property
    def growth(self) -> float:
        return self.memory[-1] - self.memory[0]

    def is_valid(self, seconds: float = SECONDS) -> bool:
        """Whether the run has nearly kept its rate, and other load has not hidden the cost."""
        return self.changes >= 0.9 * RATE * seconds * len(self.costs) and median(self.costs) > 0


def _file(folder: Path, pools: int, port: int) -> str:
    backends = ", ".join(f'{{name: {name}, address: "127.0.0.1:{port}"}}' for name in "abc")
    lines = [*head_of(folder, workers=1), "routes:"]
    lines += [f"  - {{name: r{n}, match: {{hosts: [h{n}.test]}}, pool: p{n}}}" for n in range(pools)]
    lines += ["pools:", *(f"  p{n}: {{backends: [{backends}]}}" for n in range(pools))]
    return "\n".join(lines) + "\n"


async def _client(daemon: Daemon, result: Result) -> None:
    while True:
        reader, writer = await asyncio.open_connection(*daemon.web)
        try:
            for _ in range(_PER_CONNECTION):
                result.requests += 1
                status, _ = await ask(reader, writer, b"GET / HTTP/1.1\r\nHost: h0.test\r\n\r\n")
                result.failed += status != 200
                await asyncio.sleep(_REQUEST_EVERY - time.monotonic() % _REQUEST_EVERY)
        except asyncio.IncompleteReadError, ConnectionError:
            result.failed += 1
        finally:
            writer.close()


async def _churn(daemon: Daemon, port: int, result: Result) -> None:
    began = time.monotonic()
    for number in count():
        name, path = f"new-{number // 2}", "/api/v1/pools/p0/backends"
        entry = json.dumps({"name": name, "address": f"127.0.0.1:{port}"})
        line, body = (f"DELETE {path}/{name}", "") if number % 2 else (f"POST {path}", entry)
        fields = f"{daemon.admin_headers}Content-Length: {len(body)}"
        reader, writer = await asyncio.open_connection(*daemon.admin)
        try:
            writer.write(f"{line} HTTP/1.1\r\n{fields}\r\nConnection: close\r\n\r\n{body}".encode())
            answer = await reader.read()
        finally:
            writer.close()
        if not answer.startswith(b"HTTP/1.1 2"):
            raise RunError(f"a change was refused: {answer[:1000]!r}")
        result.changes += 1
        await asyncio.sleep(began + result.changes / RATE - time.monotonic())


async def _cpu_during(daemon: Daemon, seconds: float) -> float:
    processes = list(tree(daemon.pid))
    before = sum(map(cpu_time, processes))
    await asyncio.sleep(seconds)
    return sum(map(cpu_time, processes)) - before


async def _rounds(daemon: Daemon, port: int, rounds: int, seconds: float) -> Result:
    result, measured = Result(), []
    async with tasks(_client(daemon, result)):
        await asyncio.sleep(_WARM_UP)
        usual = await _cpu_during(daemon, seconds)
        async with tasks(_churn(daemon, port, result)):
            for _ in range(rounds):
                before = result.changes
                used = await _cpu_during(daemon, seconds)
                measured.append((used, max(result.changes - before, 1)))
                result.memory.append(resident_bytes(daemon.pid) / 1e6)
        usual = min(usual, await _cpu_during(daemon, seconds))  # the first time may include work of the start
    result.costs = [1000 * (used - usual) / changes for used, changes in measured]
    return result


async def _measure(program: Sequence[str], rounds: int, seconds: float) -> dict[int, Result]:
    backend = Backend()
    server = await backend.start()
    with tempfile.TemporaryDirectory() as one, tempfile.TemporaryDirectory() as other:
        async with (
            running(Path(one), _file(Path(one), FEW, backend.port), program) as few,
            running(Path(other), _file(Path(other), MANY, backend.port), program) as many,
        ):
            results = await asyncio.gather(*(_rounds(each, backend.port, rounds, seconds) for each in (few, many)))
    server.close()
    return dict(zip((FEW, MANY), results, strict=True))


def measure(programs: Iterable[Sequence[str]], rounds: int, seconds: float = SECONDS) -> list[dict[int, Result]]:
    """Return each program's results by the number of pools. All daemons run at once, so other load hits all alike."""

    async def together() -> list[dict[int, Result]]:
        return await asyncio.gather(*(_measure(program, rounds, seconds) for program in programs))

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(together())


@click.command(help=__doc__)
@click.option("--rounds", default=4, type=click.IntRange(1), show_default=True, help="Rounds of 15 s with changes.")
def main(rounds: int) -> None:
    (results,) = measure([CHECKOUT], rounds)
    for pools, one in results.items():
        print(
            f"{pools:,} pools: {median(one.costs):.2f} ms for each of {one.changes:,} changes, {one.failed} of"
            f" {one.requests:,} requests failed, memory {' '.join(f'{each:.1f}' for each in one.memory)} MB"
        )
    if not all(one.is_valid() for one in results.values()):
        sys.exit(f"no verdict: under {RATE} changes per second, or a cost that is lost in noise; use a quiet machine")
    ratio = median(results[MANY].costs) / median(results[FEW].costs)
    met = ratio <= RATIO_GATE and all(not one.failed and one.growth <= GROWTH_GATE for one in results.values())
    print(f"ratio {ratio:.2f}; gates: {'met' if met else 'UNMET'}")
    sys.exit(0 if met else 1)
