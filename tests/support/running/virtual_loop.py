"""Event loops whose time passes only when nothing else is to be done, so timers are exact on a busy machine too."""

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any

_TURN = 1e-4  # seconds that a turn of a busy `IdleTimeLoop` takes


class _Selector(selectors.PollSelector):
    """Does not wait: it lets the time pass that would have been waited."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise RuntimeError("everybody waits, and nothing will ever happen")
        self.now += max(0.0, timeout)
        return super().select(0)


class VirtualLoop(asyncio.SelectorEventLoop):
    """Time begins at 0. Not for sockets: they do not count as something to be done."""

    def __init__(self) -> None:
        self.selector = _Selector()
        super().__init__(self.selector)

    def time(self) -> float:
        return self.selector.now


def run_virtually[T](scenario: Coroutine[Any, Any, T]) -> T:
    """Run to its end, as asyncio.run does."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(scenario)


class _WaitingSelector(selectors.DefaultSelector):
    """Really waits, but counts the time only if nothing happened in it."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 1000.0  # the product reads a time of 0 as "never"

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(timeout)
        self.now += _TURN if events or not timeout else timeout
        return events


class IdleTimeLoop(asyncio.SelectorEventLoop):
    """For real sockets with both ends in this loop. A stall of the process takes no time, so it causes no timeout."""

    def __init__(self) -> None:
        self.selector = _WaitingSelector()
        super().__init__(self.selector)

    def time(self) -> float:
        return self.selector.now


def run_without_stalls[T](scenario: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=IdleTimeLoop) as runner:
        return runner.run(scenario)


def loop_time() -> float:
    return asyncio.get_running_loop().time()
