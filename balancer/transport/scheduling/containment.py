"""The one policy for internal errors in the daemon's tasks and reports.

- `keep_running`: a long-lived task is started again, with a backoff.
- `contained`: a step that nothing depends on, such as one report, is left out.
- `vital`: going on could leave a wrong state, so the process ends and is replaced.

Invariant: each error goes to the exception handler of the event loop. In the daemon, `TaskFailures` logs and counts it
there. In tests, it fails the test.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from balancer.backoff import Backoff

# Keys in the context of the exception handler.
FAILED_TASK: Final = "failed_task"
IS_VITAL: Final = "is_vital"

# Pauses before a restart, in seconds. Failover depends on some tasks, so they stay short.
FIRST_PAUSE: Final = 0.1
LONGEST_PAUSE: Final = 10.0
STABLE_AFTER: Final = 60.0  # seconds of work after which the backoff begins again

type Work = Callable[[], Awaitable[object]]


@contextmanager
def contained(name: str) -> Iterator[None]:
    """Report an error of the block, and go on behind it. `name` becomes a label, so it must be a constant."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - it is reported
        report_failure(name, error)


@contextmanager
def vital(name: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        report_failure(name, error, is_vital=True)
        raise


async def keep_running[*Arguments, Result](
    name: str, work: Callable[[*Arguments], Awaitable[Result]], *arguments: *Arguments
) -> Result:
    """Call `work` until it returns. Each call must take up what an interrupted one has left."""
    now = asyncio.get_running_loop().time
    backoff = Backoff(FIRST_PAUSE, LONGEST_PAUSE)
    while True:
        began = now()
        try:
            # In a task of its own, because a failed TaskGroup can leave its task marked as cancelling.
            return await asyncio.ensure_future(work(*arguments))
        except asyncio.CancelledError as error:
            if _is_cancelling():
                raise
            report_failure(name, error)  # the work has awaited something that was cancelled
        except Exception as error:
            report_failure(name, error)
            if _is_cancelling():
                raise asyncio.CancelledError from error
        if now() - began >= STABLE_AFTER:
            backoff.reset()
        await asyncio.sleep(backoff.next_pause())


def _is_cancelling() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


async def keep_all_running(works: Mapping[str, Work]) -> None:
    """Like `keep_running`, with a task for each name. An error of one does not disturb the others."""
    async with asyncio.TaskGroup() as tasks:
        for name, work in works.items():
            tasks.create_task(keep_running(name, work))


def report_failure(name: str, error: BaseException, *, is_vital: bool = False) -> None:
    context = {"message": f"{name} failed", "exception": error, FAILED_TASK: name, IS_VITAL: is_vital}
    asyncio.get_running_loop().call_exception_handler(context)
