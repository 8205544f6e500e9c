"""Both clocks of this machine at one moment."""

import secrets
from functools import cache
from pathlib import Path

import msgspec

from balancer.clock import monotonic, wall


class Reading(msgspec.Struct, frozen=True):
    """Values of `monotonic` can be compared only within one `boot`."""

    monotonic: float = 0.0
    wall: float = 0.0
    boot: str = ""

    @property
    def offset(self) -> float:
        """It changes only when the wall clock is set."""
        return self.wall - self.monotonic

    def was_set_since(self, earlier: Reading) -> bool:
        return abs(self.offset - earlier.offset) > 0.5  # a process can be paused between its two readings


def read_clocks() -> Reading:
    return Reading(monotonic(), wall(), boot_id())


@cache
def boot_id() -> str:
    """If /proc hides the id, each start of a process counts as a reboot."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text("ascii").strip()
    except OSError:
        return secrets.token_hex(8)
