"""Logs the error output of FastCGI scripts, such as PHP warnings."""

from balancer.balancing.backend import BackendState
from balancer.clock import monotonic
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

log = get_logger()

MESSAGE_BYTES = 2048  # bytes that are kept per request, the same limit as in nginx
LINES_PER_MINUTE = 20  # per backend and worker, which is at most 60 MB a day


class ScriptErrors:
    """The errors of the scripts at one backend."""

    __slots__ = ("_limit",)

    def __init__(self) -> None:
        self._limit = LineLimit(LINES_PER_MINUTE)

    def happened(self, backend: BackendState, request_id: bytes, message: bytes) -> None:
        """Log `message`, which has the errors of one request. Log the same message at most once a minute."""
        unlogged = self._limit.admit((backend.pool, backend.name, message), monotonic())
        if unlogged is not None:
            log.warning(
                events.SCRIPT_REPORTED_ERRORS,
                pool=backend.pool,
                backend=backend.name,
                request_id=request_id.decode("ascii", "backslashreplace"),
                message=message.decode("utf-8", "backslashreplace").strip(),
                unlogged=unlogged,
            )
