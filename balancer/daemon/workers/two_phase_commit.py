"""A change on all workers in two phases. First, all workers prepare the change. Then they use the change, but only if
every worker has prepared it successfully.

Invariant: until the first Commit is sent, any failure leaves all workers with their present configuration. A failure
means that a worker refuses, dies or does not answer. After the first Commit, the change cannot be undone. If a worker
fails after that, the worker is killed, and its replacement starts with the new configuration.
"""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

from balancer.daemon.workers.messages import Abort, Commit, Message, Prepare, PreparePools
from balancer.daemon.workers.worker_process import IDLE_MAX, RefusedError, WorkerError, WorkerProcess
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

COMMIT_TIMEOUT = 5.0


async def prepare(
    workers: Sequence[WorkerProcess], plan: Prepare | PreparePools, *, idle: float = IDLE_MAX
) -> tuple[list[str], bool]:
    """Let all workers build `plan`. As soon as one worker fails, all workers discard the plan. Returns:

    - the reasons why the plan cannot be used, or an empty list if all workers have built it,
    - whether another attempt may succeed. This is true if the only failures were workers that died or did not answer.
    """
    asking = await _staggered([worker.build(plan, idle=idle) for worker in workers])
    problems: list[str] = []
    refused = False
    if asking:
        done, late = await asyncio.wait(asking, return_when=asyncio.FIRST_EXCEPTION)
        for task in late:
            task.cancel()
        for error in [task.exception() for task in asking if task in done]:
            if isinstance(error, RefusedError):
                refused = True
                problems += [problem for problem in error.problems if problem not in problems]
            elif isinstance(error, WorkerError):
                problems.append(f"{error}; try again")
            elif error is not None:
                raise error
    if not problems:
        problems = [f"worker {worker.slot} ended; try again" for worker in workers if not worker.alive]
    if problems:
        abort(workers, plan)
    return problems, bool(problems) and not refused


def abort(workers: Sequence[WorkerProcess], plan: Prepare | PreparePools) -> None:
    for worker in workers:
        if worker.alive:
            worker.send(Abort(plan.generation))


async def commit(
    workers: Sequence[WorkerProcess], plan: Prepare | PreparePools, *, timeout: float = COMMIT_TIMEOUT
) -> None:
    """Make all workers use the prepared plan. Kill a worker that fails, or it would keep the old configuration."""

    async def one(worker: WorkerProcess) -> None:
        try:
            await worker.request(Commit(plan.generation), timeout=timeout)
        except WorkerError as error:
            log.warning(events.WORKER_FAILED, worker=worker.slot, error=str(error))
            worker.kill()

    await asyncio.gather(*(one(worker) for worker in workers))


async def _staggered(requests: Sequence[Coroutine[Any, Any, Message]]) -> list["asyncio.Task[Message]"]:
    """Start all requests, one in each turn of the event loop.

    Each request encodes the configuration, which takes time if it is large. If all requests started in the same turn,
    they would block the loop.
    """
    tasks = []
    for request in requests:
        tasks.append(asyncio.ensure_future(request))
        await asyncio.sleep(0)
    return tasks
