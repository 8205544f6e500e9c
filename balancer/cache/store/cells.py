"""The tables of numbers in the shared memory of the cache. With them, a hit needs no message.

Each entry has a slot, which is its position in the first four tables:

- `versions`: the version of the entry while new requests may use it, else 0. Only the supervisor writes it.
- `bodies`: the id of the entry while its bytes exist, else 0. Only the supervisor writes it.
- `uses`: the recent hits, up to USES_MAX. Workers raise the number, and the eviction lowers it.
- `holds`: a hold protects an entry while a worker reads it. The worker must keep renewing this time, so the holds of a
  killed worker expire.

`stamps` has one number for each hash of a URL. An entry is valid only as long as this number has not changed since its
fill began. So any worker can invalidate a URL at once: it writes a new random number.

Invariant: no cell needs a lock. If two workers write at once, `uses` or `holds` can lose a change, which at worst ends
an entry early. In `stamps`, it does not matter which write wins, because any new number invalidates the URL.
"""

from typing import Final

PLACES: Final = 1 << 30
"""The number of places (regions for one response) in the file. A free place is reused only after this many further
fills.
"""
SLOTS: Final = 1 << 22
"""The maximum number of entries. The smallest entry counts as 7 KiB, so this is enough for 28 GiB."""
_STAMPS: Final = 1 << 20
"""The number of stamps. An invalidation also removes other URLs with the same hash. That affects one URL in
a million.
"""
SIZE: Final = 25 * SLOTS + 4 * _STAMPS  # bytes; only the pages in use need memory
USES_MAX: Final = 3
HOLD_LASTS: Final = 7  # seconds; the supervisor kills a hanging worker sooner than this
_SEVERAL: Final = 0  # marks an entry with several holders; a single holder is marked by its worker's random id


class Cells:
    """The tables in `memory`, which has SIZE bytes. All times are seconds on the monotonic clock."""

    __slots__ = ("bodies", "holds", "stamps", "uses", "versions")

    def __init__(self, memory: memoryview) -> None:
        self.versions = memory[: 8 * SLOTS].cast("q")
        self.bodies = memory[8 * SLOTS : 16 * SLOTS].cast("q")
        self.holds = memory[16 * SLOTS : 24 * SLOTS].cast("q")  # high 32 bits: end time; low 32 bits: holder
        self.uses = memory[24 * SLOTS : 25 * SLOTS]
        self.stamps = memory[25 * SLOTS :].cast("I")

    def is_held(self, slot: int, now: float) -> bool:
        return self.holds[slot] >> 32 > now

    def hold(self, slot: int, entry: int, holder: int, now: float) -> None:
        if self.bodies[slot] == entry:
            alone = not self.is_held(slot, now) or self.holds[slot] & 0xFFFF_FFFF == holder
            self.holds[slot] = int(now + HOLD_LASTS) << 32 | (holder if alone else _SEVERAL)

    def release(self, slot: int, entry: int, holder: int) -> None:
        """End the hold of a worker. If several workers share the hold, it stays until it expires."""
        if self.bodies[slot] == entry and self.holds[slot] & 0xFFFF_FFFF == holder:
            self.holds[slot] = 0
