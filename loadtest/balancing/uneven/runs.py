"""The runs of a measurement. In a run, one contestant serves one round of one workload, with backends of its own.

Several runs are in progress at the same time, up to a total rate of requests. Their order is shuffled in each round. So
a contestant has other neighbours in each round.
"""

import math
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from threading import Event

from balancer.diagnosis.simulation.load import Load
from loadtest.balancing.uneven.configurations import Commands, Setup, configure
from loadtest.balancing.uneven.contestants import CONTESTANTS
from loadtest.balancing.uneven.figures import Figures, figures_of
from loadtest.balancing.uneven.program import Plan, Ports, running_program
from loadtest.balancing.uneven.saturation import watch_busiest_thread
from loadtest.balancing.uneven.workloads import WORKLOADS
from loadtest.harness.processes import RunError, prefer, reserved_port, running, said, wait_listening
from loadtest.harness.proxies import OURS, announced_ports

WARM_UP_SECONDS = 3.0
LATE_P99_MAX, LATE_P999_MAX = 5.0, 10.0  # milliseconds; a later client would change the percentiles that gates compare
_TRIES = 3  # of a run that is disturbed again and again
_AT_ONCE_MAX = 16  # runs; each has up to six processes
_START_SECONDS = 60.0  # starts are slow on a busy machine


@dataclass(frozen=True, slots=True)
class Run:
    """One contestant in one round of one workload. `tries` counts the repetitions after a disturbance."""

    workload: str
    contestant: str
    round: int
    plan: Plan
    tries: int = 1

    @property
    def rate(self) -> float:
        """The requests per second for which the machine must have room: between the mean and the peak."""
        if WORKLOADS[self.workload].alone:
            return math.inf
        load = self.plan.load
        mean = sum((rate.end - rate.start) * rate.per_second for rate in load.rates) / load.duration
        return (mean + max(rate.per_second for rate in load.rates)) / 2


def is_disturbed(figures: Figures) -> bool:
    """True if the client was too late, because the machine was busy with something else."""
    return figures.late_p99 > LATE_P99_MAX or figures.late_p999 > LATE_P999_MAX


def shuffled_runs(loads: Mapping[str, Load], contestants: Mapping[str, Sequence[str]], rounds: int) -> list[Run]:
    """Plan all runs. Both mappings have the names of the workloads as keys.

    The contestants of a workload follow each other, so they find the machine in a similar state.
    """
    runs = []
    for number in range(rounds):
        random = Random(number)
        for workload in random.sample(list(loads), len(loads)):
            plan = Plan(loads[workload], seed=number, warm_up=WARM_UP_SECONDS)
            names = random.sample(contestants[workload], len(contestants[workload]))
            runs += [Run(workload, name, number, plan) for name in names]
    return runs


def measure_all(
    runs: Sequence[Run], program: Path, commands: Commands, rate_max: int, repeat_until: float = math.inf
) -> Iterator[tuple[Run, Figures]]:
    """Yield each run when it has ended. A disturbed run is yielded too, and then repeated. Raises RunError.

    No repetition begins after the monotonic time `repeat_until`.
    """
    waiting = list(runs)
    active: dict[Future[Figures], Run] = {}
    with ThreadPoolExecutor(_AT_ONCE_MAX) as threads:
        while waiting or active:
            room = rate_max - sum(run.rate for run in active.values())
            if not active or (waiting and waiting[0].rate <= room and len(active) < _AT_ONCE_MAX):
                run = waiting.pop(0)
                if run.tries == 1 or time.monotonic() < repeat_until:
                    active[threads.submit(measure, run, program, commands)] = run
                continue
            for ended in wait(active, return_when=FIRST_COMPLETED).done:
                run = active.pop(ended)
                try:
                    figures = ended.result()
                except RunError as why:
                    raise RunError(f"round {run.round + 1}, {run.workload}, {run.contestant}: {why}") from why
                if is_disturbed(figures) and run.tries < _TRIES:
                    waiting.append(replace(run, tries=run.tries + 1))
                yield run, figures


def measure(run: Run, program: Path, commands: Commands) -> Figures:
    """Start the backends and the contestant, play the load, and end them. Raises RunError."""
    contestant, load = CONTESTANTS[run.contestant], run.plan.load
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=program.parent)))
        free = tuple(stack.enter_context(reserved_port()) for _ in range(contestant.proxies + len(load.backends)))
        ports = Ports(free[: contestant.proxies], free[contestant.proxies :])
        started = stack.enter_context(running_program(program, run.plan, ports, folder))
        setups = [Setup(contestant, load, port, ports.backends, folder / str(port)) for port in ports.proxies]
        proxies = [stack.enter_context(_running_proxy(setup, commands)) for setup in setups]
        prefer(started.process.pid)
        done = Event()
        with ThreadPoolExecutor(1) as watcher:
            busy = watcher.submit(watch_busiest_thread, [proxy.pid for proxy in proxies], done)
            try:
                endings = started.play()
            finally:
                done.set()
        for setup, proxy in zip(setups, proxies, strict=True):
            if proxy.poll() is not None:
                raise RunError(f"the proxy has ended: {said(setup.folder)}")
    return replace(figures_of(load, started.arrivals, endings), busy=busy.result())


@contextmanager
def _running_proxy(setup: Setup, commands: Commands) -> Iterator[subprocess.Popen[bytes]]:
    setup.folder.mkdir()
    with running(configure(setup, commands), core=None, folder=setup.folder, stdout=subprocess.PIPE) as proxy:
        if setup.contestant.product == OURS:
            announced_ports(proxy, setup.folder, listeners=1)
        else:
            wait_listening(setup.port, proxy, setup.folder, _START_SECONDS)
        prefer(proxy.pid)
        yield proxy
