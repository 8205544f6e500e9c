"""The exception handler of the event loop in supervisors and workers: logs and counts what `containment` reports.

`balancer status` takes its problems from the logged events.
"""

import asyncio
import os
from collections.abc import Callable
from typing import Any, NoReturn

from balancer.clock import monotonic
from balancer.daemon.processes.exit_codes import CRASHED
from balancer.telemetry import events, standard_streams
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger
from balancer.transport.scheduling.containment import FAILED_TASK, IS_VITAL
from balancer.transport.sockets.loop_transports import report_loop_error

log = get_logger()

_LINES_PER_MINUTE = 100  # more than there are tasks


class TaskFailures:
    """`count` gets the name of each task that fails. With `callbacks`, timers and admin requests count too."""

    def __init__(self, count: Callable[[str], None], *, callbacks: bool = False) -> None:
        self._count = count
        self._callbacks = callbacks
        self._limit = LineLimit(_LINES_PER_MINUTE)

    def __call__(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if context.get(IS_VITAL):
            crash(context["exception"])
        elif FAILED_TASK in context:
            self._record(context[FAILED_TASK], context["exception"])
        elif self._callbacks and "exception" in context and ("handle" in context or "task" in context):
            self._record("callback", context["exception"])
        else:
            report_loop_error(loop, context)

    def _record(self, name: str, error: BaseException) -> None:
        cause = error
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        kind = type(cause).__name__  # the message may quote a secret, and the status has more readers than the log
        unlogged = self._limit.admit((name, kind), monotonic())
        if unlogged is not None:
            log.error(events.TASK_FAILED, task=name, error=kind, unlogged=unlogged, exc_info=error)
        self._count(name)


def crash(error: BaseException) -> NoReturn:
    """End the supervisor as a kill does. Its workers, sockets and files stay for its replacement."""
    try:
        log.error(events.DAEMON_CRASHED, exc_info=error)
        standard_streams.flush()
    finally:
        os._exit(CRASHED)
