"""The load program: it plays the clients and the backends of a described load around one contestant.

The program is written in C (`load_program/`), because Python would send many requests too late. It shares no code with
`balancer simulate`, except for the reader of the file. The same load and seed always give the same plan.
"""

import math
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import NamedTuple

from balancer.diagnosis.simulation.load import Backend, Load, Rate, Route
from loadtest.harness.open_loop import compile_program
from loadtest.harness.processes import RunError, running, said

PATIENCE = 10.0  # seconds after which a client leaves if the load has no deadline
_STATES = ("up", "paused", "down")  # in the order of `State` in backends.c
_NEVER, _NO_LIMIT = 2**63 - 1, 2**31 - 1


class Arrival(NamedTuple):
    """A planned request. `at` is negative in the warm-up. `score` is its work, in standard deviations."""

    at: float
    route: Route
    score: float


class Ending(NamedTuple):
    """How a request ended. Both times are seconds since its planned time.

    `status` is below 100 if there was no response. `backend` is the index of the first backend that got it, or -1.
    """

    late: float
    took: float
    status: int
    attempts: int
    backend: int


@dataclass(frozen=True, slots=True)
class Plan:
    """What all proxies get in one round of a workload."""

    load: Load
    seed: int
    warm_up: float

    def arrivals(self) -> list[Arrival]:
        """Draw the requests. The warm-up has the first rate of the load."""
        random, routes, arrivals = Random(self.seed), self.load.routes, []
        shares = [route.share for route in routes]
        for rate in (Rate(-self.warm_up, 0.0, self.load.rates[0].per_second), *self.load.rates):
            at = rate.start
            while rate.per_second and (at := at + random.expovariate(rate.per_second)) < rate.end:
                route = random.choices(routes, shares)[0] if len(routes) > 1 else routes[0]
                arrivals.append(Arrival(at, route, random.gauss()))
        return arrivals


@dataclass(frozen=True, slots=True)
class Ports:
    """The ports of one run. The proxies get the requests in turn. The backends are in the order of the load."""

    proxies: tuple[int, ...]
    backends: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class RunningProgram:
    """A load program whose backends listen. Its clients have not begun yet."""

    process: subprocess.Popen[bytes]
    folder: Path
    arrivals: Sequence[Arrival]

    def play(self) -> list[Ending]:
        """Send all requests, and return how each one ended. Raises RunError."""
        self.process.send_signal(signal.SIGUSR1)
        output, _ = self.process.communicate()  # the program ends at the deadline of its last request
        if self.process.returncode != 0:
            raise RunError(f"the load program failed: {said(self.folder)}")
        numbers = map(int, output.split())
        return [Ending(late / 1e9, took / 1e9, *rest) for late, took, *rest in zip(*[numbers] * 5, strict=True)]


def compile_load_program(folder: Path) -> Path:
    """Compile the program into `folder`. Raises RunError."""
    return compile_program(sorted(Path(__file__).with_name("load_program").glob("*.c")), folder / "load_program")


@contextmanager
def running_program(program: Path, plan: Plan, ports: Ports, folder: Path) -> Iterator[RunningProgram]:
    """Start the program, and wait until its backends listen. Raises RunError."""
    arrivals = plan.arrivals()
    lines = [f"{len(ports.proxies)} {_nanoseconds(plan.load.deadline or PATIENCE)} {len(arrivals)}"]
    lines += map(str, ports.proxies)
    lines += (f"{_nanoseconds(at)} {route.name} {route.cost} {score:.4f}" for at, route, score in arrivals)
    lines.append(f"{plan.seed} {len(ports.backends)}")
    for backend, port in zip(plan.load.backends, ports.backends, strict=True):
        lines += (f"{port} {len(backend.phases)}", *_phases(backend))
    (folder / "plan").write_text("\n".join(lines), encoding="utf-8")
    with running([str(program), "plan"], core=None, folder=folder, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        if process.stdout.readline() != b"listening\n":
            raise RunError(f"the load program did not start: {said(folder)}")
        yield RunningProgram(process, folder, arrivals)


def _phases(backend: Backend) -> Iterator[str]:
    """The first phase also lasts through the warm-up."""
    ends = [*(phase.start for phase in backend.phases[1:]), math.inf]
    for phase, end in zip(backend.phases, ends, strict=True):
        work = f"{_nanoseconds(phase.time.median)} {phase.time.sigma} {phase.fails}"
        slots = _NO_LIMIT if phase.slots is None else phase.slots
        yield f"{_nanoseconds(end)} {work} {slots} {_STATES.index(phase.state)}"


def _nanoseconds(seconds: float) -> int:
    return _NEVER if seconds == math.inf else round(seconds * 1e9)
