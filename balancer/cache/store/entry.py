"""One stored response, as a worker reads it. Its body may still be arriving.

Invariant: `read` returns the bytes that the fill has written, or None. It never returns other bytes.
"""

from collections.abc import Callable
from typing import Any, Final

from balancer.cache.store.cells import USES_MAX
from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import ARRIVING, COMPLETE, Found

IN_WORKER_MAX: Final = 256 * 1024
"""A worker keeps its own copy of bodies up to this size. A copy of a larger body would gain little, because sending it
takes several writes anyway.
"""

type Name = tuple[bytes, bytes, bytes]
"""The key, the `vary` and the variant of an entry."""


class Entry:
    """A head and a body. The store treats both as opaque bytes.

    `size` bytes of the body can be read. `length` is the size of the whole body, or -1 while that is unknown. `state`
    is ARRIVING, COMPLETE or BROKEN. `content` is the whole body if it is complete and small, else None. An entry with
    `content` needs neither `hold` nor `read`.

    `ready` belongs to the caller. It is for data that this worker makes from the entry, such as the parsed head or a
    compressed body. `Store.charge` counts its size.
    """

    __slots__ = (
        *("_body_at", "_memory", "_readers", "_slot", "_stamp", "_stamps", "_url_cell", "_uses", "_versions"),
        *("content", "cost", "head", "id", "length", "name", "ready", "size", "state", "used", "version"),
    )

    def __init__(self, memory: Memory, name: Name, url_cell: int, found: Found, head: bytes) -> None:
        self.name = name
        self.head = head
        self.id: int = found.id  # stays the same if the entry gets a new head
        self.version: int = found.version
        self.length: int = found.length
        self.size: int = found.size
        self.state: int = found.state
        self.content: bytes | None = None
        self.ready: Any = None
        self.cost = 0  # the bytes that `Remembered` counts for this entry
        self.used = False  # whether the entry had a hit since `Remembered` last considered removing it
        self._memory = memory
        self._versions, self._stamps, self._uses = memory.cells.versions, memory.cells.stamps, memory.cells.uses
        self._slot: int = found.slot
        self._stamp: int = found.stamp
        self._body_at: int = found.body_at
        self._url_cell = url_cell
        self._readers: dict[Callable[[], None], None] = {}

    def keep(self, ready: Any) -> None:
        self.ready = ready

    def is_current(self) -> bool:
        """Whether new requests may use the entry: it was not replaced, evicted, purged or invalidated."""
        return self._versions[self._slot] == self.version and self._stamps[self._url_cell] == self._stamp

    def count_use(self) -> None:
        self.used = True
        uses = self._uses[self._slot]
        if uses < USES_MAX:
            self._uses[self._slot] = uses + 1

    def hold(self, changed: Callable[[], None]) -> None:
        """Keep the body readable until `release`, even if the entry is replaced, evicted or purged. The body is lost
        only if the store has no other way to stay within its size limit.

        `changed` is called whenever `size` or `state` has changed. Each reader needs its own `changed`.
        """
        if not self._readers:
            self._memory.hold(self._slot, self.id)
        self._readers[changed] = None

    def release(self, changed: Callable[[], None]) -> None:
        """End a hold. Does nothing if it has already ended."""
        if changed in self._readers:
            del self._readers[changed]
            if not self._readers:
                self._memory.release(self._slot, self.id)

    def read(self, start: int, stop: int) -> bytes | None:
        """Return the bytes of the body from `start` to `stop`, but not beyond `size`.

        Returns None if the body is lost. The caller must then abort its response.
        """
        if self.content is not None:
            return self.content[start:stop]
        data = self._memory.read(self.id, self._body_at + start, max(min(stop, self.size) - start, 0))
        return data if self._memory.cells.bodies[self._slot] == self.id else None

    # ---- for the store

    def copy_if_small(self) -> None:
        if self.state == COMPLETE and self.size <= IN_WORKER_MAX:
            self.content = self.read(0, self.size)

    def grow(self, size: int, state: int) -> None:
        if self.state != ARRIVING:
            return
        self.size, self.state = size, state
        if state == COMPLETE:
            self.length = size
        for changed in list(self._readers):
            if changed in self._readers:
                changed()
