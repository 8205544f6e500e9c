"""A change on all workers in two phases. First, all workers prepare the change. Then they use the change, but only if
every worker has prepared it successfully.

Invariant: until the first Commit is sent, any failure leaves all workers with their present configuration. A failure
means that a worker refuses, dies or does not answer. After the first Commit, the change cannot be undone. If a worker
fails after that, the worker is killed, and its replacement starts with the new configuration.

A change of backends does not wait for every worker (`PoolCommits`).
"""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

from balancer.daemon.messages.worker import Abort, Commit, Message, Prepare, PreparePools
from balancer.daemon.processes.worker_process import BUILD_MAX, IDLE_MAX, RefusedError, WorkerError, WorkerProcess
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

COMMIT_TIMEOUT = 5.0
LAG_MAX = 0.5  # seconds for which a change of backends waits for a worker, once another one has prepared it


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


class PoolCommits:
    """The two phases for changes of backends, which a frozen or dead worker must not keep from the others.

    A worker that lags gets the same messages, and carries them out in order. It is killed if it then refuses one.
    """

    def __init__(self) -> None:
        self._pending: dict[asyncio.Task[None], WorkerProcess] = {}  # the unanswered commits

    async def prepare(self, workers: Sequence[WorkerProcess], plan: PreparePools) -> list[WorkerProcess]:
        """Return the workers that have prepared `plan` in time. After a RefusedError, all have discarded it."""
        tasks = await _staggered([worker.build(plan) for worker in workers])
        asking = dict(zip(tasks, workers, strict=True))
        if tasks:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if prompt := [task for task in tasks if asking[task] not in self._pending.values()]:
            await asyncio.wait(prompt, timeout=LAG_MAX)
        errors = {asking[task]: task.exception() for task in tasks if task.done()}
        for task in tasks:
            task.cancel()
        for error in filter(None, errors.values()):
            if isinstance(error, RefusedError) or not isinstance(error, WorkerError):
                abort(workers, plan)
                raise error
        return [worker for worker, error in errors.items() if error is None]

    async def commit(
        self, workers: Sequence[WorkerProcess], plan: PreparePools, prepared: Sequence[WorkerProcess]
    ) -> None:
        tasks = {asyncio.create_task(self._commit(worker, plan)): worker for worker in workers}
        self._pending.update(tasks)
        for task in tasks:
            task.add_done_callback(self._pending.pop)
        if prompt := [task for task in tasks if tasks[task] in prepared]:
            await asyncio.wait(prompt, timeout=LAG_MAX)

    @staticmethod
    async def _commit(worker: WorkerProcess, plan: PreparePools) -> None:
        try:
            await worker.request(Commit(plan.generation), timeout=BUILD_MAX)  # the pings find a frozen worker
        except WorkerError as error:
            if not worker.channel.closed:  # otherwise the worker has ended, which is logged elsewhere
                log.warning(events.WORKER_FAILED, worker=worker.slot, error=str(error))
                worker.kill()

    async def settled(self) -> None:
        """Wait until each worker uses the changes so far, or has ended."""
        if self._pending:
            await asyncio.wait(list(self._pending))


async def _staggered(requests: Sequence[Coroutine[Any, Any, Message]]) -> list[asyncio.Task[Message]]:
    """Start all requests, one in each turn of the event loop.

    Each request encodes the configuration, which takes time if it is large. If all requests started in the same turn,
    they would block the loop.
    """
    tasks = []
    for request in requests:
        tasks.append(asyncio.ensure_future(request))
        await asyncio.sleep(0)
    return tasks
