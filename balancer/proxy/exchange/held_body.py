"""A request body that stays in memory for a function, and then for retries until the response begins."""

from collections.abc import Callable
from typing import Final

from balancer.errors import FUNCTION_BUSY, ProtocolError

BUDGET: Final = 128 * 1024 * 1024  # bytes for one function in one worker: eight bodies of the largest size


class BodyBudget:
    """Counts bytes that have arrived. So a client cannot use up the budget by announcing large bodies."""

    def __init__(self) -> None:
        self._free = BUDGET

    def take(self, size: int) -> None:
        if size > self._free:
            raise ProtocolError(FUNCTION_BUSY, "the memory for the bodies of this function is full")
        self._free -= size

    def give_back(self, size: int) -> None:
        self._free += size


class HeldBody:
    """`content` is empty until the body is complete."""

    def __init__(self, budget: BodyBudget, on_complete: Callable[[], object]) -> None:
        self.content = b""
        self._arriving = bytearray()
        self._budget = budget
        self._on_complete: Callable[[], object] | None = on_complete

    def add(self, content: bytes, last: bool) -> None:
        """Raises ProtocolError."""
        self._budget.take(len(content))
        self._arriving += content
        if last and self._on_complete is not None:
            self.content = bytes(self._arriving)
            self._arriving.clear()
            self._on_complete()

    def release(self) -> None:
        self._budget.give_back(len(self.content) + len(self._arriving))
        self.content = b""
        self._arriving.clear()
        self._on_complete = None  # a reference cycle
