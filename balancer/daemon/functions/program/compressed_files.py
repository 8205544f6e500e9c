"""Closes the compressed files that Python would leave incomplete at the exit. Only closing writes their end.

Python closes a file when nothing refers to it any more. That never happens to one that a remaining thread can reach,
and too late to that of a logger. All other files stay open here, because objects may write to them at their own end.
"""

from __future__ import annotations

import gc
import logging
import sys
import threading
from collections.abc import Iterable
from types import ModuleType
from typing import Any

from . import streams

_CLASSES = (("gzip", "GzipFile"), ("bz2", "BZ2File"), ("lzma", "LZMAFile"), ("compression.zstd", "ZstdFile"))


def close_held() -> None:
    """Call this after the user's `atexit` handlers."""
    files = _open_files()
    if not files:
        return
    held = _reachable([*_of_other_threads(), *(each for each in gc.get_objects() if _is_a(each, (logging.Handler,)))])
    _close([file for file in files if id(file) in held])


def close_all() -> None:
    """Call this before `os._exit`, which ends no object."""
    _close(_open_files())


def _is_a(thing: object, kinds: tuple[type, ...]) -> bool:
    """`isinstance` would ask a lazy proxy for its `__class__`, and so run the user's code."""
    return issubclass(type(thing), kinds)


def _open_files() -> list[Any]:
    found = [getattr(sys.modules.get(module), name, None) for module, name in _CLASSES]
    kinds = tuple(kind for kind in found if isinstance(kind, type))
    return [each for each in gc.get_objects() if _is_a(each, kinds) and _is_writable(each)] if kinds else []


def _is_writable(file: Any) -> bool:
    try:
        return not file.closed and bool(file.writable())
    except (AttributeError, ValueError):  # its constructor has failed
        return False


def _of_other_threads() -> list[object]:
    held: list[object] = []
    for thread, newest in sys._current_frames().items():
        frame: Any = None if thread == threading.get_ident() else newest
        while frame is not None:
            held += [frame.f_globals, *frame.f_locals.values()]
            frame = frame.f_back
    return held


def _reachable(roots: Iterable[object]) -> set[int]:
    """Return ids. Python empties each module at the exit, so modules hold nothing. O(objects)."""
    seen: set[int] = set()
    pending = list(roots)
    while pending:
        thing = pending.pop()
        if id(thing) not in seen and not _is_a(thing, (ModuleType,)):
            seen.add(id(thing))
            pending += gc.get_referents(thing)
    return seen


def _close(files: list[Any]) -> None:
    if not files:
        return
    logging.shutdown()  # handlers may still have records
    streams.flush_files()
    for file in files:
        try:
            file.close()
        except (OSError, ValueError) as error:
            streams.write_record(logging.ERROR, f"{file!r} was not closed: {error}")
    streams.flush_files()  # those that the user has opened, and passed to a compressor
