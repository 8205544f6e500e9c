"""One access log of a worker. The event loop formats each line, and a `LogWriter` writes it. Events report what happens
to the file.

Invariant: the event loop never waits for the log.
"""

from balancer.clock import monotonic
from balancer.telemetry import events
from balancer.telemetry.log_writer import PATIENCE, LogWriter, OnDrop
from balancer.telemetry.logs import get_logger

# The size of the queue. It holds several seconds of lines on a busy worker, and needs no more memory than one large
# request.
QUEUE_BYTES = 4 * 1024 * 1024
# Lines are collected for this number of seconds before they are written. So the writer wakes up at most 50 times a
# second.
GATHER = 0.02
_INHERITED = {"stdout": 1, "/dev/stderr": 2}
_log = get_logger()


class AccessLog(LogWriter):
    """The access log at `path`, which is "stdout" or a file. Call all methods from the event loop's thread.

    `others` has all access logs of this worker, by path. `on_drop` is called for lines that were lost. The constructor
    waits at most `patience` seconds for the file, and raises OSError if a `required` file cannot be opened.
    """

    def __init__(
        self,
        path: str,
        on_drop: OnDrop,
        *,
        queue_bytes: int = QUEUE_BYTES,
        patience: float = PATIENCE,
        required: bool = True,
    ) -> None:
        self.others: dict[str, AccessLog] = {}
        self._path = path
        target = _INHERITED.get(path, path)
        super().__init__(target, on_drop, name="access-log", queue_bytes=queue_bytes, gather=GATHER)
        self.wait_open(monotonic() + patience, required=required)

    def _on_failure(self, error: OSError) -> None:
        _log.error(events.ACCESS_LOG_WRITE_FAILED, path=self._path, error=str(error))

    def _on_recovery(self, lost: int) -> None:
        _log.info(events.ACCESS_LOG_WRITE_RECOVERED, path=self._path, lost=lost)

    def _on_reopen(self, error: OSError | None) -> None:
        if error is None:
            _log.info(events.ACCESS_LOG_REOPENED, path=self._path)
        else:
            _log.error(events.ACCESS_LOG_REOPEN_FAILED, path=self._path, error=str(error))
