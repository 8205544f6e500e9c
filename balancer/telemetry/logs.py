"""Logs the daemon's events to standard error: as JSON for programs, or in colour for people at a terminal.

Each process calls `configure` once. In the daemon, the stream is a `QueuedStream`, so logging never waits. Requests are
not logged here, but in the access log.
"""

import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Literal, TextIO

from balancer.clock import wall
from balancer.telemetry import events
from balancer.telemetry.recent_events import RECENT, LoggedEvent, short_fields
from balancer.telemetry.standard_streams import QueuedStream

# Hide the package `rich` from structlog. structlog would import it for a traceback format that we do not use, and the
# import takes a third of a worker's start time. While `sys.modules["rich"]` is None, the import fails, and structlog
# works without rich.
_hidden = "rich" not in sys.modules and "structlog" not in sys.modules
if _hidden:
    sys.modules["rich"] = None  # type: ignore[assignment]
import structlog  # noqa: E402
from structlog.typing import EventDict, Processor, WrappedLogger  # noqa: E402

if _hidden:
    del sys.modules["rich"]

type Format = Literal["json", "console", "auto"]
_CUT = " [...] "
_FIELD_MIN = 100  # a field of this many characters is never shortened
LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40}


class _Threshold:
    """Drops events below the log level. The level can be changed at any time."""

    def __init__(self, level: str) -> None:
        self.set(level)

    def set(self, level: str) -> None:
        if level not in LEVELS:
            raise ValueError(f"unknown log level {level!r}; one of {', '.join(LEVELS)}")
        self.number = LEVELS[level]

    def __call__(self, logger: WrappedLogger, method: str, event: EventDict) -> EventDict:
        if LEVELS.get(method, 40) < self.number:
            raise structlog.DropEvent
        return event


def _remember(logger: WrappedLogger, method: str, event: EventDict) -> EventDict:
    """Store the event for the admin API, unless its level is debug.

    Tracebacks and the output of scripts are left out.
    """
    if method != "debug":
        left_out = ("event", "exc_info", "message" if event["event"] == events.SCRIPT_REPORTED_ERRORS else "")
        fields = short_fields({name: value for name, value in event.items() if name not in left_out})
        RECENT.add([LoggedEvent(wall(), method if method in LEVELS else "error", event["event"], fields)])
    return event


class _Constants:
    """Adds the fields of this process to every event, such as `worker`, and puts the most useful fields first."""

    def __init__(self, fields: dict[str, str | int]) -> None:
        self._fields = fields

    def __call__(self, logger: WrappedLogger, method: str, event: EventDict) -> EventDict:
        first = {key: event.pop(key) for key in ("time", "level", "event")}
        return {**first, **self._fields, **event}


class _Fitting:
    """Renders an event. If a line would have more than `line_max` bytes, the longest fields lose their middle.

    The lines of other processes could split a longer line, which would destroy both.
    """

    def __init__(self, render: Callable[[WrappedLogger, str, EventDict], Any], line_max: int) -> None:
        self._render = render
        self._line_max = line_max

    def __call__(self, logger: WrappedLogger, method: str, event: EventDict) -> str:
        while True:
            text: str = self._render(logger, method, dict(event))
            size = max(map(len, text.encode(errors="backslashreplace").split(b"\n"))) + 1
            if size <= self._line_max:
                return text
            name = max(event, key=lambda name: len(str(event[name])))
            length = len(str(event[name]))
            if length <= _FIELD_MIN or name == "exc_info":
                return text
            event[name] = _shortened(event[name], min(self._line_max / size, 0.9))


def _shortened(value: object, share: float) -> object:
    """Return about `share` of a list or a text. A text keeps more of its end, where a traceback has the error."""
    if isinstance(value, list | tuple):
        kept = int(len(value) * share) - 1
        return [*value[:kept], _CUT.strip()] if kept > 0 else [_shortened(" ".join(map(str, value)), share)]
    text = str(value)
    quarter = max(int(len(text) * share - len(_CUT)) // 4, 1)
    return text[:quarter] + _CUT + text[-3 * quarter :]


class _StreamWriter:
    """Writes one event in each call."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def msg(self, message: str) -> None:
        with suppress(OSError, ValueError):  # a `QueuedStream` never raises these; it counts its lost lines
            self._stream.write(message + "\n")
            self._stream.flush()

    debug = info = warning = error = critical = msg


class _LibraryHandler(logging.Handler):
    """Logs the messages of libraries as our events, for example asyncio's "exception was never retrieved"."""

    def emit(self, record: logging.LogRecord) -> None:
        level = "error" if record.levelno >= logging.ERROR else "warning"
        exc_info = record.exc_info if record.exc_info and record.exc_info[0] else None
        getattr(structlog.get_logger(), level)(
            events.LIBRARY_LOGGED, logger=record.name, message=record.getMessage(), exc_info=exc_info
        )


_threshold = _Threshold("info")


def get_logger() -> Any:
    """Return the logger of a module: `log.info(events.NAME, key=value)`. Only this package imports structlog."""
    return structlog.get_logger()


def configure(level: str, fmt: Format, stream: TextIO, **constants: str | int) -> None:
    """Log to `stream` from now on. The format `auto` means `console` if the stream is a terminal, and `json` otherwise.

    `constants` are fields that every event gets (`process="worker", worker=1`). Raises ValueError for an unknown level.
    """
    _threshold.set(level)
    terminal = stream.isatty()
    console = fmt == "console" or (fmt == "auto" and terminal)
    shared: list[Processor] = [
        _remember,
        _threshold,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True, key="time"),
        _Constants(constants),
    ]
    rendering: list[Processor]
    if console:
        rendering = [
            structlog.dev.ConsoleRenderer(
                colors=terminal,
                timestamp_key="time",
                pad_event_to=28,
                sort_keys=False,
                # The plain traceback does not contain local variables, because they could contain secrets.
                exception_formatter=structlog.dev.plain_traceback,
            )
        ]
    else:
        # If the stream can write UTF-8, names keep their letters, so that people can read them and search for them.
        in_ascii = (stream.encoding or "").lower() != "utf-8"
        renderer = structlog.processors.JSONRenderer(default=str, ensure_ascii=in_ascii)
        rendering = [structlog.processors.format_exc_info, renderer]
    if isinstance(stream, QueuedStream):
        stream.writer.recovered = _report_recovery
        if stream.line_max is not None:
            rendering[-1] = _Fitting(rendering[-1], stream.line_max)
    structlog.configure(
        processors=[*shared, *rendering],
        # Let all levels pass here, because structlog's own filter cannot be changed later. `_threshold` filters
        # instead.
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS["debug"]),
        logger_factory=lambda *_: _StreamWriter(stream),
        cache_logger_on_first_use=False,
    )
    logging.basicConfig(handlers=[_LibraryHandler()], level=logging.WARNING, force=True)
    logging.getLogger("balancer.client").setLevel(logging.ERROR)  # the daemon has its own events for lost leases


def _report_recovery(lost: int) -> None:
    get_logger().error(events.EVENT_LOG_RECOVERED, lost=lost)  # no log level may hide a gap in the log


def set_level(level: str) -> None:
    _threshold.set(level)
