"""Chooses the entries that leave a full store, by S3-FIFO (Yang and others, SOSP 2023).

A new entry waits in a small queue. If it had a hit there, it moves to the main queue. Otherwise it leaves, and only the
hash of its name is remembered. If the entry is soon stored again, it enters the main queue at once. In the main queue,
each hit lets an entry stay for one more pass through the queue, up to three passes.

Invariant: while the small queue exceeds its share of the store, only its entries are evicted. So a sweep over many URLs
does not push out the entries that are used often.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Final

from balancer.cache.store.record import Record

_SMALL_SHARE: Final = 0.1
_LOOKS_MAX: Final = 1000
"""A search skips at most this many entries with hits, and then evicts the next entry in any case. So a search takes at
most 1 ms.
"""


class Eviction:
    """The two queues. `uses` has the recent hits of each slot. `cost` is the sum of the costs of all entries."""

    def __init__(self, uses: memoryview) -> None:
        self.cost = 0
        self._uses = uses
        self._small: OrderedDict[int, Record] = OrderedDict()
        self._main: OrderedDict[int, Record] = OrderedDict()
        self._small_cost = 0
        self._left: OrderedDict[int, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._small) + len(self._main)

    def __iter__(self) -> Iterator[Record]:
        yield from self._main.values()
        yield from self._small.values()

    def __contains__(self, record: Record) -> bool:
        return record.id in (self._main if record.proven else self._small)

    def add(self, record: Record) -> None:
        """Add an entry. Its cost must not change until it is removed."""
        if self._left.pop(_name(record), False) is None:
            record.proven = True
        (self._main if record.proven else self._small)[record.id] = record
        self.cost += record.cost
        self._small_cost += 0 if record.proven else record.cost

    def remove(self, record: Record) -> None:
        del (self._main if record.proven else self._small)[record.id]
        self.cost -= record.cost
        self._small_cost -= 0 if record.proven else record.cost

    def victim(self) -> Record:
        """Return the entry that should leave next. The caller must remove it. There must be an entry."""
        looks = 0
        while True:
            in_small = self._small_cost > _SMALL_SHARE * self.cost or not self._main
            record = next(iter((self._small if in_small else self._main).values()))
            uses, looks = self._uses[record.slot], looks + 1
            if not uses or looks > _LOOKS_MAX:
                break
            self.remove(record)
            self._uses[record.slot], record.proven = uses - 1, True
            self.add(record)
        if in_small:
            self._left[_name(record)] = None
            while len(self._left) > len(self):
                self._left.popitem(last=False)
        return record


def _name(record: Record) -> int:
    return hash((record.key, record.variant))
