"""Our tool of `sys.monitoring`. It takes its id at the first loss, and has no events while no block is due.

Several threads change the events without a lock. Each due block adds its events again and again, which repairs
a lost change.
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
_STARTS = _EVENTS.PY_START | _EVENTS.PY_RESUME

type Callback = Callable[[CodeType, int], object]


class Monitor:
    """Calls `on_step` before each instruction of some functions, and `on_start` when any function starts or resumes."""

    def __init__(self, on_step: Callback, on_start: Callback) -> None:
        self.functions: dict[int, CodeType] = {}  # by id, because equal functions may differ
        self.every_step: set[int] = set()
        self._callbacks = {_EVENTS.INSTRUCTION: on_step, _EVENTS.PY_START: on_start, _EVENTS.PY_RESUME: on_start}

    @staticmethod
    def is_available() -> bool:
        return any(sys.monitoring.get_tool(tool) in (None, _NAME) for tool in _TOOLS)

    def add(self, code: CodeType, *, every_step: bool) -> None:
        """Without `every_step`, `on_step` may disable the instructions that it does not need."""
        if self._tool is None:
            return
        sys.monitoring.set_local_events(self._tool, code, _EVENTS.INSTRUCTION)
        self.functions[id(code)] = code
        if every_step:
            self.every_step.add(id(code))

    def add_starts(self, *, restart: bool) -> None:
        """`restart` enables the events that our callbacks have disabled.

        A change needs that too, because under `sys.settrace`, CPython 3.15 then drops the events of instructions.
        """
        if self._tool is not None and (restart or sys.monitoring.get_events(self._tool) != _STARTS):
            sys.monitoring.set_events(self._tool, _STARTS)
            sys.monitoring.restart_events()

    def clear(self) -> None:
        if self._tool is None:
            return
        sys.monitoring.set_events(self._tool, 0)
        self.every_step.clear()
        for key, code in self.functions.copy().items():
            self.functions.pop(key, None)
            sys.monitoring.set_local_events(self._tool, code, 0)

    @cached_property
    def _tool(self) -> int | None:
        for tool in _TOOLS:
            with suppress(ValueError):  # it is in use
                sys.monitoring.use_tool_id(tool, _NAME)
                for event, callback in self._callbacks.items():
                    sys.monitoring.register_callback(tool, event, callback)
                return tool
        return None
