"""Describes errors and stacks in texts of bounded size.

Invariant: a text keeps the user's own lines, however many frames of libraries follow them.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Mapping, Sequence
from traceback import FrameSummary

TEXT_MAX = 2000  # characters
_GAP = "  [...]\n"
_HERE = os.path.dirname(__file__)
_ADVICE = {  # by a part of Python's message
    "No module named": f"install it for {sys.executable}, or set `python.interpreter`; a package of your own needs an "
    "__init__.py",
    "no known parent package": "add an __init__.py to the folder",
    "'await' outside function": "write asyncio.get_event_loop().run_until_complete(...)",
    "event loop is already running": "create all asyncio clients and tasks inside this coroutine",
    "called from a running event loop": "create all asyncio clients and tasks inside one coroutine, and give it to "
    "asyncio.get_event_loop().run_until_complete(...)",
}


class Tracebacks:
    """`sources` are the user's modules. `place` names the function, for errors that have no line of the user."""

    def __init__(self, sources: Mapping[str, tuple[str, str]], place: str) -> None:
        self._sources = sources
        self._place = place

    def _own(self, frames: Sequence[FrameSummary]) -> list[FrameSummary]:
        paths = {path for path, _ in list(self._sources.values())}
        return [frame for frame in frames if frame.filename in paths]

    def place_of(self, error: BaseException) -> str:
        own = self._own(traceback.extract_tb(error.__traceback__))
        return f"{own[-1].filename}:{own[-1].lineno}" if own else self._place

    def summary(self, error: BaseException) -> str:
        message = "".join(traceback.format_exception_only(type(error), error)).strip()
        return _encodable(f"{self.place_of(error)}: {message}"[:TEXT_MAX])

    def of_import(self, error: BaseException) -> str:
        text = self.summary(error)
        if isinstance(error, SyntaxError) and error.filename:
            text = _encodable(f"{error.filename}:{error.lineno}: {type(error).__name__}: {error.msg}")
        return "; ".join([text, *(advice for sign, advice in _ADVICE.items() if sign in text)])

    def of_error(self, error: BaseException) -> str:
        described = traceback.TracebackException.from_exception(error)
        described.stack[:] = _without_ours(described.stack)
        if not described.stack:  # an invalid result
            return self.summary(error)
        return self._shortened("".join(part[: TEXT_MAX // 2] for part in described.format()), described.stack)

    def of_stack(self, frames: Sequence[FrameSummary]) -> str:
        frames = _without_ours(frames)
        return self._shortened("".join(traceback.format_list(frames)), frames)

    def _shortened(self, text: str, frames: Sequence[FrameSummary]) -> str:
        if len(text) > TEXT_MAX:
            kept = self._own(frames)[-3:] or frames[:1]
            start = "".join(part[: TEXT_MAX // 7].rstrip() + "\n" for part in traceback.format_list(kept)) + _GAP
            end = text[len(start) - TEXT_MAX :]
            text = start + (end.partition("\n")[2] or end)
        return _encodable(text)


def _without_ours(frames: Sequence[FrameSummary]) -> list[FrameSummary]:
    return [frame for frame in frames if os.path.dirname(frame.filename) != _HERE]


def _encodable(text: str) -> str:
    return text.encode(errors="replace").decode()
