"""Sends the traces of all workers to the collector, in batches, as OTLP/HTTP.

Invariant: if the collector is slow or dead, traces are lost, but nothing else suffers. The queue has a limit, and an
event counts each lost trace.
"""

import asyncio
import contextlib
import re
import socket
from collections import Counter, deque
from random import Random
from urllib.parse import urlsplit

import msgspec

from balancer import __version__
from balancer.backoff import exponential
from balancer.client.http import Server
from balancer.client.tls import Tls
from balancer.clock import monotonic, wall
from balancer.config.model import Tracing
from balancer.daemon.secret_files import read_named
from balancer.protocols.http1.dates import retry_after_seconds
from balancer.telemetry import events
from balancer.telemetry.line_limit import MINUTE
from balancer.telemetry.logs import get_logger
from balancer.telemetry.request_record import Recorded, RequestRecord
from balancer.telemetry.spans import export_request
from balancer.transport.api.http_client import HttpClientError, Response
from balancer.transport.scheduling.races import until_set

log = get_logger()

QUEUE_MAX = 10_000  # in requests; at 100 traces per second, this covers a collector outage of over a minute
BATCH_MAX = 200  # in requests; the supervisor is blocked while it encodes the spans of a batch
BATCHES_MAX = 10  # pause after this many batches, so that the supervisor has time for other tasks under heavy traffic
TIMEOUT = 10.0  # seconds for one batch
PAUSE = 1.0  # seconds between two checks of the queue; workers report at the same interval
PAUSE_MAX = 30.0  # each failure doubles the pause, up to this number of seconds
RETRY_AFTER_MAX = 600.0  # seconds; a wrong Retry-After must not end the export for days
LAST_TIMEOUT = 2.0  # at a stop, the daemon waits this many seconds for the collector
_RETRYABLE = (429, 502, 503, 504)  # the only statuses after which OTLP allows another attempt
_MESSAGE_MAX = 200  # an event shows at most this many characters of the collector's message
_HTML = re.compile(rb"(\xef\xbb\xbf)?\s*<")
_WRONG_ADDRESS = "`tracing.collector` must be the OTLP/HTTP address, without a login page in front of it"

# The reasons why traces are lost.
WORKER_LIMIT, QUEUE_FULL, REFUSED, STOPPED = "worker_limit", "queue_full", "refused", "stopped"


class _Rejected(msgspec.Struct, rename="camel"):
    rejected_spans: int = 0
    error_message: str = ""


class _Answer(msgspec.Struct, rename="camel"):
    """The answer to a batch: an ExportTraceServiceResponse, or a Status with a `message`."""

    partial_success: _Rejected | None = None
    message: str = ""


class _Collector:
    def __init__(self, settings: Tracing) -> None:
        self.settings = settings
        url = urlsplit(settings.collector)
        self.server = Server(f"{url.scheme}://{url.netloc}", Tls(ca=settings.ca, read=read_named))
        self.backoff_until = 0.0  # the end of the pause that the collector has asked for
        self._path = url.path
        self._headers = tuple(settings.headers.items())
        if "user-agent" not in map(str.lower, settings.headers):
            self._headers += (("user-agent", f"balancer/{__version__}"),)

    async def send(self, batch: list[RequestRecord]) -> Response:
        """Send one batch to the collector. Raises HttpClientError."""
        body = export_request(batch, self.settings.service_name, socket.gethostname())
        return await self.server.exchange(self._path, body, timeout=TIMEOUT, headers=self._headers)


class TraceExport:
    """The queue of traces. It stays empty while tracing is off."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._collector: _Collector | None = None
        self._authorities: bytes | None = None
        self._queue: deque[RequestRecord] = deque()
        self._changed = asyncio.Event()  # set when the settings change
        self._sending = asyncio.Lock()
        self._failing = False
        self._lost = Counter[str]()  # the number of traces lost since the last log event, by reason
        self._next_event = self._next_warning = 0.0

    def configure(self, settings: Tracing | None, authorities: bytes | None = None) -> None:
        """Use these settings from now on. Queued traces go to the new collector.

        `authorities` is the digest of the system's certificate authorities.
        """
        old = self._collector
        if settings == (None if old is None else old.settings) and authorities == self._authorities:
            return
        self._authorities = authorities
        if old is not None:
            old.server.retire()
        self._collector = None if settings is None else _Collector(settings)
        self._failing = False
        self._changed.set()

    def add(self, recorded: Recorded) -> None:
        """Add the traces from the report of a worker to the queue."""
        if self._collector is not None:
            self._lost[WORKER_LIMIT] += recorded.untraced
            self._queue.extend(each for each in recorded.requests if each.trace is not None)
            while len(self._queue) > QUEUE_MAX:
                self._queue.popleft()
                self._lost[QUEUE_FULL] += 1

    async def run(self) -> None:
        failures = 0
        while True:
            pause = None
            if self._collector is not None:
                pause = exponential(PAUSE, PAUSE_MAX, failures) * self._rng.uniform(0.8, 1.2)
            if await until_set(self._changed, pause):
                failures = 0
            self._changed.clear()
            is_sent = await self._send_batches(BATCHES_MAX)
            failures = 0 if is_sent else failures + 1
            self._log_losses()

    async def finish(self) -> None:
        """Send the last traces before the daemon ends."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_TIMEOUT):
                await self._send_batches(QUEUE_MAX)
        self._lost[STOPPED] += len(self._queue)
        self._queue.clear()
        self._next_event = 0.0
        self._log_losses()
        if self._collector is not None:
            self._collector.server.close()

    async def _send_batches(self, most: int) -> bool:
        """Send at most `most` batches. Return False if the collector needs a pause."""
        async with self._sending:
            for _ in range(most):
                if self._collector is None:  # a reload has switched tracing off
                    self._queue.clear()
                if self._collector is None or not self._queue or monotonic() < self._collector.backoff_until:
                    break
                batch = [self._queue.popleft() for _ in range(min(BATCH_MAX, len(self._queue)))]
                done = False
                try:
                    done = await self._send(self._collector, batch)
                finally:
                    if not done:
                        self._queue.extendleft(reversed(batch))
                if not done:
                    return False
            return True

    async def _send(self, collector: _Collector, batch: list[RequestRecord]) -> bool:
        """Send one batch. Return False if it must be sent again."""
        try:
            response = await collector.send(batch)
        except HttpClientError as error:
            self._note(collector, str(error))
            return False
        answer = _read(response.body)
        rejected = answer.partial_success or _Rejected()
        if not 200 <= response.status < 300:
            self._note(collector, f"the collector answers {response.status} {answer.message[:_MESSAGE_MAX]}".rstrip())
            if response.status in _RETRYABLE:
                asked = retry_after_seconds(response.retry_after, wall())
                collector.backoff_until = monotonic() + min(asked, RETRY_AFTER_MAX)
                return False
            self._lost[REFUSED] += len(batch)
        elif _HTML.match(response.body):
            self._note(collector, f"the answer is a web page; {_WRONG_ADDRESS}")
            self._lost[REFUSED] += len(batch)
        elif rejected.rejected_spans > 0:
            self._note(collector, f"the collector rejects spans: {rejected.error_message[:_MESSAGE_MAX]}")
            # Each rejected span affects at most one trace.
            self._lost[REFUSED] += min(rejected.rejected_spans, len(batch))
        else:
            self._note(collector, "")
            if rejected.error_message:
                self._warn(collector, rejected.error_message[:_MESSAGE_MAX])
        return True

    def _warn(self, collector: _Collector, message: str) -> None:
        """Log a warning that came with an accepted batch. A collector may repeat it for each batch."""
        now = monotonic()
        if now >= self._next_warning:
            log.warning(events.TRACE_COLLECTOR_WARNS, collector=collector.settings.collector, message=message)
            self._next_warning = now + MINUTE

    def _note(self, collector: _Collector, error: str) -> None:
        """Log when the export begins to fail, and when it works again."""
        if error and not self._failing:
            log.warning(events.TRACE_EXPORT_FAILED, collector=collector.settings.collector, error=error)
        elif self._failing and not error:
            log.info(events.TRACE_EXPORT_RECOVERED, collector=collector.settings.collector)
        self._failing = bool(error)

    def _log_losses(self) -> None:
        now = monotonic()
        if self._lost.total() and now >= self._next_event:
            for reason, count in (+self._lost).items():
                log.warning(events.TRACES_LOST, reason=reason, count=count)
            self._lost.clear()
            self._next_event = now + MINUTE


def _read(body: bytes) -> _Answer:
    try:
        return msgspec.json.decode(body, type=_Answer, strict=False)  # 64-bit numbers arrive as strings
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return _Answer()  # some collectors answer with plain text or with nothing
