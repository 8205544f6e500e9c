"""Logs the output of a function's process: one event for each line, or for each record of `logging`.

Invariant: each text is logged, or counted in `unlogged` within a second.
"""

import asyncio
import fcntl
import os
from collections import Counter
from collections.abc import Iterator

from balancer.clock import monotonic
from balancer.daemon.functions.program.streams import BREAK, RECORD
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()

EVENTS_PER_MINUTE = 6000  # clients must not fill the disk; each level has its own count, so chatter hides no error
TEXT_MAX = 1800  # bytes in one event; with its escapes, it must fit into one write to a pipe
LINE_MAX = 1 << 20  # bytes that wait for the end of their line
_READ_MAX = 4096  # bytes, so that a flood of short lines does not delay the supervisor
_LEVELS = {f"{RECORD}{digit}": level for digit, level in enumerate(("debug", "info", "warning", "error"), start=1)}


class Output:
    """Reads the pipe `descriptor` until `close`."""

    def __init__(self, label: str, descriptor: int) -> None:
        self._label = label
        self._descriptor = descriptor
        self._unfinished = b""
        self._minute_began = monotonic()
        self._logged = Counter[str]()  # in this minute, by level
        self._unlogged = 0
        self._loop = asyncio.get_running_loop()
        os.set_blocking(descriptor, False)
        self._loop.add_reader(descriptor, self._read, _READ_MAX)

    def close(self) -> None:
        self._read(fcntl.fcntl(self._descriptor, fcntl.F_GETPIPE_SZ))
        self._loop.remove_reader(self._descriptor)
        self._log_line(self._unfinished)
        self._report_unlogged()

    def _read(self, size: int) -> None:
        try:
            data = os.read(self._descriptor, size)
        except BlockingIOError:
            return
        if not data:
            self._loop.remove_reader(self._descriptor)
        data = data.replace(RECORD.encode(), f"\n{RECORD}".encode())  # a record can follow half a line
        lines = (self._unfinished + data).split(b"\n")
        self._unfinished = lines.pop() if len(lines[-1]) < LINE_MAX else b""
        for line in filter(None, lines):
            self._log_line(line)

    def _log_line(self, line: bytes) -> None:
        text = line.decode(errors="replace")
        level = "info"
        if text[:2] in _LEVELS:
            level = _LEVELS[text[:2]]
            text = text[2:].replace(BREAK, "\n")
        if monotonic() - self._minute_began >= 60:
            self._minute_began = monotonic()
            self._logged.clear()
        for piece in _pieces(text.rstrip()):
            if self._logged[level] < EVENTS_PER_MINUTE:
                self._logged[level] += 1
                getattr(log, level)(events.FUNCTION_PRINTED, function=self._label, text=piece, unlogged=0)
                continue
            if not self._unlogged:
                self._loop.call_later(1, self._report_unlogged)
            self._unlogged += 1

    def _report_unlogged(self) -> None:
        if self._unlogged:
            text = f"(left out: more than {EVENTS_PER_MINUTE:,} texts of one level in a minute)"
            log.warning(events.FUNCTION_PRINTED, function=self._label, text=text, unlogged=self._unlogged)
            self._unlogged = 0


def _pieces(text: str) -> Iterator[str]:
    """Cut a long text, if possible after a line."""
    start = 0
    while start < len(text):
        piece = text[start : start + TEXT_MAX].encode()[:TEXT_MAX].decode(errors="ignore")
        if start + len(piece) < len(text) and "\n" in piece:
            piece = piece[: piece.rindex("\n") + 1]
        yield piece
        start += len(piece)
