"""Each proxy gets each overload, with two gunicorns of its own. All sites run at the same time.

Invariant: all proxies get the same requests. A page counts if it reaches its visitor during the overload.
"""

import asyncio
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

import uvloop

from loadtest.harness.origin import nginx_user
from loadtest.harness.processes import RunError, reserved_port, running, wait_listening
from loadtest.harness.proxies import OURS, PEERS, announced_ports
from loadtest.harness.templates import fill

BACKENDS = 2
PROCESSES = 2  # of each gunicorn
PAGE_SECONDS = 0.5  # the mean; a page takes half as long to one and a half times as long
CAPACITY = BACKENDS * PROCESSES / PAGE_SECONDS
SECONDS = 300
WARM_UP = 10  # seconds at half of the capacity
WORKERS = {OURS: 1, f"{OURS}, 4 workers": 4}
CONTESTANTS = (*WORKERS, *PEERS)
_START_SECONDS = 60


class Overload(NamedTuple):
    factor: float  # of the capacity
    patience: float  # seconds after which a visitor leaves

    def __str__(self) -> str:
        return f"{self.factor:g} times the capacity, visitors wait {self.patience:g} s"


OVERLOADS = tuple(Overload(factor, patience) for factor in (1.5, 3) for patience in (10, 30))


class Served(NamedTuple):
    pages: int
    median_seconds: float


def measure(
    balancer: Sequence[str], programs: Mapping[str, str], overloads: Sequence[Overload], seconds: float, seed: int
) -> dict[tuple[Overload, str], Served]:
    """`programs` has the paths of gunicorn and the peers. Raises RunError."""
    with ExitStack() as stack:
        ports = {
            (overload, name): _start_site(stack, name, balancer, programs)
            for overload in overloads
            for name in CONTESTANTS
        }

        async def visit_all() -> list[Served]:
            visits = [visit(port, overload, seconds, seed) for (overload, _), port in ports.items()]
            return await asyncio.gather(*visits)

        return dict(zip(ports, uvloop.run(visit_all()), strict=True))


def _start_site(stack: ExitStack, name: str, balancer: Sequence[str], programs: Mapping[str, str]) -> int:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="busy-site-")))
    backends = [start_gunicorn(stack, programs["gunicorn"], folder) for _ in range(BACKENDS)]
    return start_proxy(stack, name, balancer, programs, folder=folder, backends=backends)


def start_proxy(
    stack: ExitStack,
    name: str,
    balancer: Sequence[str],
    programs: Mapping[str, str],
    *,
    folder: Path,
    backends: Sequence[str],
) -> int:
    """Return its port."""
    port = stack.enter_context(reserved_port())
    values: dict[str, object] = {"PORT": port, "FOLDER": folder}
    if name in WORKERS:
        values |= {"WORKERS": WORKERS[name], "BACKENDS": ", ".join(f'"{each}"' for each in backends)}
        argv = [*balancer, "run", str(fill("peers/busy_balancer.yaml", folder / "balancer.yaml", values))]
    elif name == "nginx":
        values |= {"USER": nginx_user(), "STRATEGY": "", "MORE": ""}
        values["SERVERS"] = " ".join(f"server {each};" for each in backends)
        config = fill("peers/capacity_nginx.conf", folder / "nginx.conf", values)
        argv = [programs[name], "-p", str(folder), "-e", "stderr", "-c", str(config)]
    else:
        values |= {"SERVERTIMEOUT": 60, "STRATEGY": "roundrobin", "MORE": "option httpchk GET /health"}
        values["SERVERS"] = "\n  ".join(f"server s{number} {each} check" for number, each in enumerate(backends))
        argv = [programs[name], "-db", "-f", str(fill("peers/capacity_haproxy.conf", folder / "haproxy.cfg", values))]
    process = stack.enter_context(running(argv, core=None, folder=folder, stdout=subprocess.PIPE))
    if name in WORKERS:
        announced_ports(process, folder, listeners=1)
    else:
        wait_listening(port, process, folder, _START_SECONDS)
    return port


def start_gunicorn(stack: ExitStack, program: str, folder: Path, *options: str) -> str:
    """Return its address."""
    port = stack.enter_context(reserved_port())
    address = f"127.0.0.1:{port}"
    argv = [program, "--bind", address, "--workers", str(PROCESSES), "--graceful-timeout", "0", "--no-control-socket"]
    argv += [*options, "--pythonpath", str(Path(__file__).parent), "application"]
    process = stack.enter_context(running(argv, core=None, folder=folder, stdout=subprocess.DEVNULL))
    wait_listening(port, process, folder, _START_SECONDS)
    return address


def requests(overload: Overload, seconds: float, seed: int) -> Iterator[tuple[float, float]]:
    """Yield the time of each request, and the seconds of its work. The overload begins at the time 0."""
    rng = Random(seed)
    time = -float(min(WARM_UP, seconds))
    while time < seconds:
        yield time, PAGE_SECONDS * rng.uniform(0.5, 1.5)
        factor = 0.5 if time < 0 else overload.factor
        time += rng.expovariate(factor * CAPACITY)


async def visit(port: int, overload: Overload, seconds: float, seed: int) -> Served:
    loop = asyncio.get_running_loop()
    begins = loop.time() + min(WARM_UP, seconds)
    durations = []

    async def count_page(work: float) -> None:
        asked = loop.time()
        if await is_served(port, work, overload.patience) and loop.time() >= begins:
            durations.append(loop.time() - asked)

    with suppress(TimeoutError):  # the overload is over
        async with asyncio.timeout_at(begins + seconds), asyncio.TaskGroup() as visitors:
            for time, work in requests(overload, seconds, seed):
                await asyncio.sleep(begins + time - loop.time())
                visitors.create_task(count_page(work))
    if not durations:
        raise RunError(f"the proxy at port {port} has served no page")
    return Served(len(durations), median(durations))


async def is_served(port: int, work: float, patience: float) -> bool:
    try:
        async with asyncio.timeout(patience):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                writer.write(b"GET /page?%.3f HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n" % work)
                response = await reader.read()
    except TimeoutError, ConnectionError:
        return False
    return response.startswith(b"HTTP/1.1 200 ") and response.endswith(b"ok")
