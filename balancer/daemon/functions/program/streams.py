"""The output of the process. Standard output and error are one pipe, which `../output.py` reads line by line.

A record of `logging` is one line in that pipe: RECORD, a digit for its level, and its text with BREAK for line breaks.
"""

from __future__ import annotations

import gc
import io
import logging
import sys
from contextlib import suppress
from typing import Any, cast

RECORD = "\x1e"
BREAK = "\x1f"


def write_record(level: int, text: str) -> None:
    digit = min(max(level // 10, 1), 4)
    line = text.replace("\n", BREAK)
    with suppress(OSError, ValueError):  # the user's code has closed the stream
        cast(io.TextIOWrapper, sys.__stderr__).write(f"{RECORD}{digit}{line}\n")


def prepare() -> None:
    stream = sys.stdout = cast(io.TextIOWrapper, sys.stderr)
    # One write for each line, also with PYTHONUNBUFFERED. Otherwise threads would mix their lines.
    stream.reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True, write_through=False)
    emit_plainly = logging.StreamHandler.emit

    def emit(handler: logging.StreamHandler[Any], record: logging.LogRecord) -> None:
        if handler.stream is not stream:
            emit_plainly(handler, record)
            return
        try:
            write_record(record.levelno, handler.format(record))
        except Exception:  # noqa: BLE001 - as each handler of `logging` does
            handler.handleError(record)

    # A handler of our own at the root would make the user's `logging.basicConfig` do nothing.
    logging.StreamHandler.emit = emit  # type: ignore[assignment, method-assign]


def _gzip_class() -> Any:
    """Return None if the user's code has not imported the library, or has a module of its own with that name."""
    return getattr(sys.modules.get("gzip"), "GzipFile", None)


def let_gzip_files_close() -> None:
    """In Python 3.15, their finalizer first imports `warnings`. That fails at the exit, so the file stays incomplete.

    The inherited finalizer only closes. Closing the files here would be too early for objects that write at their end.
    """
    gzip_class = _gzip_class()
    if gzip_class is not None and "__del__" in vars(gzip_class):
        del gzip_class.__del__


def flush_files() -> None:
    """Python itself does not flush a file that a remaining thread can still reach."""
    kinds = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom, _gzip_class())
    for file in gc.get_objects():
        if type(file) in kinds:
            try:
                with suppress(ValueError):  # closed or detached
                    if file.writable():
                        file.flush()
            except OSError as error:
                write_record(logging.ERROR, f"{file!r} was not flushed: {error}")
