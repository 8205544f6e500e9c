"""The methods of gRPC that a pool is known to answer with one response. Only their calls can show a hang.

Many servers send the head of a stream with its first message. Until then, a quiet subscription looks like a call at a
hanging backend, and its deadline like a timeout. A proxy has no schema, so it learns the difference from responses.
"""

from typing import Final

AT_ONCE: Final = 1.0  # seconds from the head to the end of a response that is no stream
METHODS_MAX: Final = 1000  # a backend may accept any path; large services have some hundred methods
NAME_MAX: Final = 300  # bytes


class UnaryMethods:
    """`has_calls` means that the pool has answered any call."""

    __slots__ = ("_known", "has_calls")

    def __init__(self) -> None:
        self._known: dict[bytes, None] = {}  # the oldest first
        self.has_calls = False

    def has(self, target: bytes) -> bool:
        return target in self._known

    def answered(self) -> None:
        self.has_calls = True

    def succeeded(self, target: bytes, seconds: float) -> None:
        """A call has ended with OK, `seconds` after its head."""
        known = self._known
        if seconds <= AT_ONCE and target not in known and len(target) <= NAME_MAX:
            known[target] = None
            if len(known) > METHODS_MAX:
                del known[next(iter(known))]
