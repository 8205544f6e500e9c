"""A request body that stays in memory for a function, and then for retries until the response begins."""

from collections.abc import Callable
from typing import Final

from balancer.errors import FUNCTION_BUSY, ProtocolError

BUDGET: Final = 128 * 1024 * 1024  # bytes for one function in one worker: eight bodies of the largest size
SHARE: Final = 0.75


class Budget:
    """Room that clients share. Each gets at most SHARE of what the others leave, so one cannot shut out the rest."""

    def __init__(self, size: int) -> None:
        self._free = size
        self._taken: dict[str, int] = {}

    def take(self, client: str, size: int) -> bool:
        taken = self._taken.get(client, 0)
        if size and taken + size > SHARE * (taken + self._free):
            return False
        self._taken[client] = taken + size
        self._free -= size
        return True

    def give_back(self, client: str, size: int) -> None:
        self._free += size
        if rest := self._taken.pop(client, 0) - size:
            self._taken[client] = rest


class HeldBody:
    """`content` is empty until the body is complete. Only bytes that have arrived count, not an announced length."""

    def __init__(self, budget: Budget, client: str, on_complete: Callable[[], object]) -> None:
        self.content = b""
        self._arriving = bytearray()
        self._budget = budget
        self._client = client
        self._on_complete: Callable[[], object] | None = on_complete

    def add(self, content: bytes, last: bool) -> None:
        """Raises ProtocolError."""
        if not self._budget.take(self._client, len(content)):
            raise ProtocolError(FUNCTION_BUSY, "the memory for the bodies of this function is full")
        self._arriving += content
        if last and self._on_complete is not None:
            self.content = bytes(self._arriving)
            self._arriving.clear()
            self._on_complete()

    def release(self) -> None:
        self._budget.give_back(self._client, len(self.content) + len(self._arriving))
        self.content = b""
        self._arriving.clear()
        self._on_complete = None  # a reference cycle
