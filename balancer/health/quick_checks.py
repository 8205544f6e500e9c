"""Limits the quick health checks of servers that do not respond.

Invariant: only one slot checks a server quickly, however many pools name that server.
"""

from collections.abc import Hashable
from typing import Final

SERVERS_MAX: Final = 200  # at one check per second, that is as much work as the regular checks of 1,000 backends


class QuickChecks:
    def __init__(self) -> None:
        self._slots: dict[Hashable, dict[int, None]] = {}  # by server; its first slot makes the quick checks

    def join(self, server: Hashable, slot: int) -> bool:
        """The check of `slot` got no response. Return whether its next check is a quick one."""
        if server not in self._slots and len(self._slots) >= SERVERS_MAX:
            return False
        slots = self._slots.setdefault(server, {})
        slots[slot] = None
        return slot == next(iter(slots))

    def end(self, server: Hashable, slot: int) -> list[int]:
        """`slot` needs no quick checks. Return the slots that have relied on them, and should be checked now."""
        if slot not in self._slots.get(server, ()):
            return []
        return [other for other in self._slots.pop(server) if other != slot]
