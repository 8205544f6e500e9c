"""The entries of the store and the memory that they need. This is decision code: `free` does the only I/O.

A record is either stored or busy. New requests can find a stored record, and the eviction can remove it. A busy record
is being filled, or it has left the store while clients still read it.

Invariant: `used` is the memory of all records. It can exceed `size` only temporarily: after `size` was lowered, until
`shrink` is done.
"""

from collections.abc import Callable, Collection
from typing import Final

from balancer.cache.store.cells import PLACES, SLOTS, Cells
from balancer.cache.store.eviction import Eviction
from balancer.cache.store.record import Record

VARIANTS_MAX: Final = 32
"""The most entries for one key. This is enough for several languages with several encodings each."""
_BUSY_SHARE: Final = 0.75
"""Fills get no more room once busy records use this share of the size. The rest is a reserve for bytes that workers
have already written. So a full store usually refuses new responses instead of aborting downloads.
"""


class Space:
    """`free(place)` returns the memory of a place. `stored` has the entries by key and variant, the oldest first."""

    def __init__(self, cells: Cells, free: Callable[[int], None], size: int) -> None:
        self.size = size
        self.used = 0
        self.evictions = 0
        self.last_id = 0
        self.stored: dict[bytes, dict[bytes, Record]] = {}
        self.busy: dict[int, Record] = {}
        self.queues = Eviction(cells.uses)
        self._cells = cells
        self._free = free
        self._retired: dict[int, Record] = {}  # removed records that clients are still reading
        self._by_id: dict[int, Record] = {}
        self._places: set[int] = set()
        self._free_slots: set[int] = set()
        self._slots = 0  # the first slot that was never used

    def take_evictions(self) -> int:
        """Return the number of evictions since the last call."""
        count, self.evictions = self.evictions, 0
        return count

    def get(self, number: int) -> Record | None:
        return self._by_id.get(number)

    def variants(self, key: bytes) -> Collection[Record]:
        return list(self.stored.get(key, {}).values())

    def is_invalidated(self, record: Record) -> bool:
        return self._cells.stamps[record.url_cell] != record.stamp

    def is_current(self, record: Record) -> bool:
        return self._cells.versions[record.slot] == record.version and not self.is_invalidated(record)

    def new(self, key: bytes, vary: bytes, variant: bytes, url_cell: int, now: float) -> Record | None:
        """Return a busy record for a new fill, or None if there is no room."""
        self.last_id += 1
        while self.last_id % PLACES in self._places:
            self.last_id += 1
        record = Record(self.last_id, 0, key, vary, variant, url_cell, self._cells.stamps[url_cell], self.last_id)
        record.cost = record.cost_with(0)
        if len(self._by_id) == SLOTS and self.queues:
            self._evict(now)
        if len(self._by_id) == SLOTS or not self._admits(record.cost, now):
            return None
        record.slot = self._free_slots.pop() if self._free_slots else self._slots
        self._enter(record)
        self._cells.uses[record.slot] = self._cells.holds[record.slot] = 0
        self._cells.bodies[record.slot] = record.id
        return record

    def inherit(self, record: Record, *, stored: bool, now: float) -> None:
        """Add a record of the previous supervisor. Call `shrink` after the last one."""
        self._free_slots.update(range(self._slots, record.slot))
        self._free_slots.discard(record.slot)
        self._enter(record)
        if stored:
            self.store(record, now)
        else:
            self.retire(record, now)

    def reserve(self, record: Record, size: int, now: float) -> bool:
        """Make room for `size` bytes of a busy record's body. Returns False if there is none."""
        more = record.cost_with(size) - record.cost
        if more > 0 and not self._admits(more, now):
            return False
        self.count(record, size)
        return True

    def count(self, record: Record, size: int) -> None:
        """Count `size` bytes for a busy record's body, even if there is no room. Call `shrink` afterwards."""
        cost = record.cost_with(size)
        self.used += cost - record.cost
        record.cost = cost

    def note_use(self, record: Record) -> None:
        """Protect an entry from the next eviction, so that it still exists when the answer reaches the worker."""
        self._cells.uses[record.slot] = self._cells.uses[record.slot] or 1

    def publish(self, record: Record) -> None:
        """Let workers use the record for new requests."""
        self._cells.versions[record.slot] = record.version

    def store(self, record: Record, now: float) -> None:
        """Make a busy record an entry. It replaces any old entry of the same variant, and inherits the hit count of
        that entry.
        """
        variants, uses = self.stored.get(record.key, {}), self._cells.uses
        before = variants.get(record.variant)
        if before is not None:
            record.proven, uses[record.slot] = before.proven, max(uses[before.slot], uses[record.slot])
            self.retire(before, now)
        elif len(variants) == VARIANTS_MAX:
            self.evictions += 1
            self.retire(min(variants.values(), key=lambda each: uses[each.slot]), now)
        del self.busy[record.id]
        self.stored.setdefault(record.key, {})[record.variant] = record
        self.queues.add(record)
        self.publish(record)

    def renew(self, record: Record, head: Record) -> None:
        """Move the new head from the busy record `head` to the entry `record`, and remove `head`. Call `shrink`
        afterwards.
        """
        before = record.version
        self._leave(head)
        self.queues.remove(record)
        record.version, record.head_size = head.id, head.head_size
        self.count(record, record.size)
        self.queues.add(record)
        self.publish(record)
        if before != record.id:
            self._free_place(before)

    def withdraw(self, record: Record) -> None:
        """Hide the record from new requests. It then counts as busy."""
        self._cells.versions[record.slot] = 0
        if record in self.queues:
            self.queues.remove(record)
            del self.stored[record.key][record.variant]
            if not self.stored[record.key]:
                del self.stored[record.key]
            self.busy[record.id] = record

    def retire(self, record: Record, now: float) -> None:
        """Withdraw the record, and free its memory when no worker holds it."""
        self.withdraw(record)
        if self._cells.is_held(record.slot, now):
            self._retired[record.id] = record
        else:
            self.discard(record)

    def discard(self, record: Record) -> None:
        """Free the memory of a busy record now. Clients that are reading it get incomplete responses."""
        self._leave(record)
        for place in {record.id, record.version}:
            self._free_place(place)

    def tidy(self, now: float) -> None:
        """Free the retired records that no worker holds any more. O(retired records)."""
        for record in [each for each in self._retired.values() if not self._cells.is_held(each.slot, now)]:
            self.discard(record)

    def shrink(self, now: float) -> Record | None:
        """Free some memory, to get closer to `size`. If only busy records are left, return a record that the caller
        must discard.
        """
        if self.queues:
            self._evict(now)
            return None
        self.tidy(now)
        return max(self.busy.values(), key=lambda each: each.cost) if self.used > self.size else None

    def _admits(self, more: int, now: float) -> bool:
        # This loop frees only as much as the caller needs. After `size` was lowered, `shrink` does the rest in steps.
        goal = max(self.size, self.used) - more
        while self.used - self.queues.cost + more <= _BUSY_SHARE * self.size:
            if self.used <= goal:
                return True
            self._evict(now)
        return False

    def _evict(self, now: float) -> None:
        self.evictions += 1
        self.retire(self.queues.victim(), now)

    def _enter(self, record: Record) -> None:
        self._slots = max(self._slots, record.slot + 1)
        self._places.update((record.id % PLACES, record.version % PLACES))
        self._by_id[record.id] = self.busy[record.id] = record
        self.used += record.cost

    def _leave(self, record: Record) -> None:
        self._cells.versions[record.slot] = self._cells.bodies[record.slot] = 0
        del self._by_id[record.id], self.busy[record.id]
        self._retired.pop(record.id, None)
        self._free_slots.add(record.slot)
        self.used -= record.cost

    def _free_place(self, place: int) -> None:
        self._places.remove(place % PLACES)
        self._free(place)
