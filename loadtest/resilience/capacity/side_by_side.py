"""Makes many runs at the same time, each in its own process. The runs need little CPU time, but their starts need much.

Invariant: only one run is starting at a time, and the runs under load have a higher priority than this one.
"""

import gc
import multiprocessing
import os
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess

from loadtest.harness.processes import RunError, prefer
from loadtest.resilience.capacity.conditions import Condition
from loadtest.resilience.capacity.proxies import Proxy
from loadtest.resilience.capacity.run import Run, measure

type Results = dict[str, dict[str, list[Run]]]
"""row -> proxy -> one run for each round, in the order of the rounds."""
REPEATS = 2  # of a disturbed run; on a machine that stays busy, more would not help
_FORK = multiprocessing.get_context("fork")  # a new interpreter for each run would cost more CPU time than its load


@dataclass(frozen=True, slots=True)
class Job:
    """A run that is due. The `seed` is the number of its round."""

    condition: Condition
    proxy: Proxy
    seed: int
    repeats_left: int = REPEATS


def run_all(
    conditions: Sequence[Condition], proxies: Sequence[Proxy], rounds: int, at_once: int, log: Callable[[str], object]
) -> Results:
    """Measure each row behind each proxy in each round. Raises RunError."""
    waiting = deque(
        Job(condition, proxy, seed)
        for condition in sorted(conditions, key=lambda one: -one.seconds)  # short runs fill the end
        for seed in range(1, rounds + 1)
        for proxy in proxies
        if proxy.can_run(condition)
    )
    ended: list[tuple[Job, Run]] = []
    active: dict[Connection, tuple[Job, BaseProcess]] = {}
    starting: Connection | None = None
    try:
        while waiting or active:
            if waiting and starting is None and len(active) < at_once:
                starting, sender = _FORK.Pipe(duplex=False)
                process: BaseProcess = _FORK.Process(target=_work, args=(waiting[0], sender))
                process.start()
                active[starting] = (waiting.popleft(), process)
                sender.close()
            ready = wait(list(active))
            for pipe in [one for one in active if one in ready]:
                job, process = active[pipe]
                run = _receive(pipe, job)
                if pipe is starting:
                    starting = None
                if run is None:
                    continue
                process.join()
                del active[pipe]
                log(_line(job, run))
                if run.disturbed and job.repeats_left:
                    waiting.appendleft(replace(job, repeats_left=job.repeats_left - 1))
                else:
                    ended.append((job, run))
    finally:
        for _, process in active.values():
            process.terminate()
        for _, process in active.values():
            process.join()
    results: Results = {condition.name: {} for condition in conditions}
    for job, run in sorted(ended, key=lambda each: each[0].seed):
        results[job.condition.name].setdefault(job.proxy.name, []).append(run)
    return results


def _work(job: Job, pipe: Connection) -> None:
    """Send None when the proxy is ready, and then the run or its error."""
    os.setsid()  # `prefer` raises the priority of a whole session
    # Queued requests provoke a full collection, whose pause alone makes a run disturbed. The process is short-lived.
    gc.disable()

    def on_ready() -> None:
        prefer(os.getpid())
        pipe.send(None)

    try:
        pipe.send(measure(job.condition, job.proxy, job.seed, on_ready))
    except RunError as why:
        pipe.send(why)
    except KeyboardInterrupt:  # the command raises it for SIGTERM; `measure` has ended the proxy
        pass


def _receive(pipe: Connection, job: Job) -> Run | None:
    try:
        message: Run | RunError | None = pipe.recv()
    except EOFError:
        message = RunError("the run ended without a result")
    if isinstance(message, RunError):
        raise RunError(f"{job.condition.name}, {job.proxy.name}: {message}")
    return message


def _line(job: Job, run: Run) -> str:
    note = "" if not run.disturbed else ", disturbed: repeated" if job.repeats_left else ", disturbed: marked"
    return (
        f"{job.condition.name}, {job.proxy.name}, round {job.seed}: {job.condition.figure.value} {run.count} of "
        f"{run.total}, lag {run.lag * 1000:.0f} ms{note}"
    )
