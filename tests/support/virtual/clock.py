"""An event loop on a virtual clock, and the replacement of the product's clocks.

Invariant: time passes only while no callback is ready and no socket has an event. So a result never depends on the
speed of the machine. This needs sockets that deliver at once, as socket pairs do.
"""

import asyncio
import selectors
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any

import pytest

from balancer.transport.scheduling.timers import SLOT

TURN = 1e-6  # seconds that each turn of the loop takes, so that no duration is zero
START = 1000.0  # the product reads a time of 0 as "never"


def on_time(seconds: float) -> object:
    """Equals a time at which a timeout of `seconds` may end: never early, and at most one slot of the wheel late."""
    late = SLOT + 0.002
    return pytest.approx(seconds + late / 2, abs=late / 2 + 0.001)


class _Selector(selectors.DefaultSelector):
    def __init__(self, idle: Callable[[float | None], None]) -> None:
        super().__init__()
        self._idle = idle
        self.skips_poll = False

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self.skips_poll:
            self.skips_poll = False
            return []
        events = super().select(0)
        self._idle(0.0 if events else timeout)
        return events


class SteppedLoop(asyncio.SelectorEventLoop):
    """Runs only within `run_until`. An exception of a callback or a task fails the test there."""

    def __init__(self) -> None:
        self.now = START
        self.paused = False
        self.errors: list[BaseException] = []
        self._condition: Callable[[], object] = bool
        self._limit = START
        self._events = _Selector(self._pass_time)
        super().__init__(self._events)
        self.set_exception_handler(
            lambda _, context: self.errors.append(context.get("exception") or AssertionError(context["message"]))
        )

    def time(self) -> float:
        return self.now

    def run_until(self, condition: Callable[[], object], seconds: float) -> bool:
        """Run until the loop is idle and `condition` holds, but at most for `seconds`. Return whether it holds."""
        self._condition, self._limit = condition, self.now + seconds
        self.run_forever()
        if self.errors:
            raise self.errors.pop(0)
        return bool(condition())

    def settle(self) -> None:
        """Do all that is due now, unless the loop is running or paused."""
        if not self.is_running() and not self.paused:
            self.run_until(bool, 0.0)

    def jump(self, seconds: float) -> None:
        """Let time pass without running. As in uvloop, the timers that are due then run before any socket is read."""
        self.now += seconds
        self._events.skips_poll = True
        self.settle()

    def _pass_time(self, timeout: float | None) -> None:
        if timeout == 0:
            self.now += TURN
        elif self.errors or self.now >= self._limit or self._condition():
            self.stop()
        else:
            self.now = self._limit if timeout is None else min(self.now + timeout, self._limit)

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        """Call `func` in the loop, because virtual time would not wait for a thread."""

        async def call() -> Any:
            return func(*args)

        return self.create_task(call())


@lru_cache(maxsize=8)
def _namespaces_with(name: str, packages: tuple[str, ...], _imports: object) -> list[dict[str, object]]:
    """The search takes longer than many tests. So it is repeated only if `_imports` has changed."""
    modules = [module for module_name, module in list(sys.modules.items()) if module_name.startswith(packages)]
    # The module of an outdated extension is None.
    return [vars(module) for module in modules if module and name in vars(module)]


@contextmanager
def replaced_everywhere(
    name: str, real: object, fake: object, packages: tuple[str, ...] = ("balancer.",)
) -> Iterator[None]:
    """Replace the global `name` in each module of `packages` where it is `real`."""

    def swap(old: object, new: object) -> None:
        for namespace in _namespaces_with(name, packages, (len(sys.modules), next(reversed(sys.modules)))):
            if namespace[name] is old:
                namespace[name] = new

    swap(real, fake)
    try:
        yield
    finally:
        swap(fake, real)  # also in modules that were imported meanwhile
