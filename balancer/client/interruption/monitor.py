"""Our tool of `sys.monitoring`. It takes its id at the first loss, and has no events while no block is due.

Several threads change the events without a lock. Each due block repeats `update`, which repairs a lost change.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from types import CodeType

_NAME = "balancer.client"
_TOOLS = (4, 3, 5, 2, 1, 0)  # the first two are not reserved
_EVENTS = sys.monitoring.events
# Do not add RAISE: CPython 3.15 crashes if it is turned on while a greenlet is suspended that then gets an exception.
_EVERYWHERE = _EVENTS.PY_START | _EVENTS.PY_RESUME

type Callback = Callable[[CodeType, int], object]
type Functions = dict[int, CodeType]
"""By id, because equal functions may differ."""


class Monitor:
    """Calls `on_step` before each instruction of some functions, and `on_start` when any function starts or resumes."""

    def __init__(self, on_step: Callback, on_start: Callback) -> None:
        self.functions: Functions = {}
        self._callbacks = {_EVENTS.INSTRUCTION: on_step, _EVENTS.PY_START: on_start, _EVENTS.PY_RESUME: on_start}

    @staticmethod
    def is_available() -> bool:
        return any(sys.monitoring.get_tool(tool) in (None, _NAME) for tool in _TOOLS)

    def add(self, code: CodeType) -> None:
        if self._tool is not None:
            sys.monitoring.set_local_events(self._tool, code, _EVENTS.INSTRUCTION)
            self.functions[id(code)] = code

    def update(self, wanted: Functions, *, everywhere: bool) -> None:
        if self._tool is None:
            return
        for code in wanted.values():
            self.add(code)
        for key, code in self.functions.copy().items():
            if key not in wanted:
                self.functions.pop(key, None)
                sys.monitoring.set_local_events(self._tool, code, 0)
        sys.monitoring.set_events(self._tool, _EVERYWHERE if everywhere else 0)

    @cached_property
    def _tool(self) -> int | None:
        for tool in _TOOLS:
            with suppress(ValueError):  # it is in use
                sys.monitoring.use_tool_id(tool, _NAME)
                for event, callback in self._callbacks.items():
                    sys.monitoring.register_callback(tool, event, callback)
                return tool
        return None
