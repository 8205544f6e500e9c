"""The warning for operators who want to stop a backend, while workers of a lost supervisor may still use it."""

from typing import Final

from balancer.clock import wall
from balancer.telemetry import events
from balancer.telemetry.recent_events import RECENT

_WARNED_FOR: Final = 600.0  # seconds; by then, only very long downloads are left


def orphan_notes() -> list[str]:
    if not RECENT.since(wall() - _WARNED_FOR, events.SUPERVISOR_REPLACED):
        return []
    return ["the supervisor was just replaced; older downloads and WebSockets may still be open, and are not counted"]
