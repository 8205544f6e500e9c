"""A fill is the permission to store one response. Other clients, in all workers, wait for this response.

Invariant: a fill writes only to its own region of the memory, and reports bytes only after it has written them. So a
worker that is killed leaves no entry with missing bytes.
"""

from typing import Final

from balancer.cache.store.entry import Entry, Name
from balancer.cache.store.index_link import IndexLink
from balancer.cache.store.messages import (
    ARRIVING,
    BROKEN,
    COMPLETE,
    TOO_LARGE_FOR,
    Found,
    GaveUp,
    Granted,
    Renewed,
    Wrote,
)

AHEAD_MAX: Final = 32 * 1024 * 1024
"""A worker may write this many bytes before the supervisor has made room for them. The supervisor usually makes room
within 1 ms, while a fast backend needs 30 ms to send this much.
"""


class Fill:
    """Send the request to the backend only after you have got this object. Then end it in one of these ways:

    - `begin`, `write` for each piece, and `finish`: the response is stored.
    - `renew`: the backend has confirmed an entry.
    - `pass_by`: the response may not be stored.
    - `give_up`, at any time: a waiting client gets the fill instead.

    After the end, all methods do nothing. If the URL is purged or invalidated during the fill, the methods work as
    usual, but the response is not stored.
    """

    __slots__ = ("_entry", "_granted", "_link", "_url_cell", "ended", "has_room", "largest", "name")

    def __init__(self, link: IndexLink, name: Name, url_cell: int, granted: Granted) -> None:
        self.largest: int = granted.largest  # the size of the largest body that is stored
        self.ended = False
        self.has_room = False  # whether the supervisor has made room for the whole body
        self._link = link
        self.name = name
        self._url_cell = url_cell
        self._granted = granted
        self._entry: Entry | None = None
        link.fills[granted.id] = self
        link.memory.hold(granted.slot, granted.id)

    @property
    def size(self) -> int:
        """The bytes of the body that are written."""
        return 0 if self._entry is None else self._entry.size

    @property
    def may_have_readers(self) -> bool:
        """Whether clients of other workers may be reading the body. That is possible only if the body's length is
        known.
        """
        return self._entry is not None and self._entry.length >= 0

    @property
    def vary_of_others(self) -> bytes:
        """The `vary` of the other responses for the key, or b"". A `begin` with another `vary` removes them."""
        return self.name[1] if self._granted.has_others else b""

    def begin(self, head: bytes, vary: bytes, variant: bytes, length: int) -> Entry | None:
        """Write the head. `length` is the size of the body, or -1. `vary` describes what the response depends on, and
        `variant` has the request's values for these fields. Both are b"" if the key has only one response.

        Returns the entry, from which the fill's own client can read. Returns None if the response cannot be stored, for
        example because it is too large. The fill has then ended.
        """
        if length > self.largest:
            self.pass_by(TOO_LARGE_FOR)
        elif not self._put(0, head):
            self.give_up(failed=False)
        if self.ended:
            return None
        granted = self._granted
        found = Found(0, granted.id, granted.slot, granted.stamp, granted.id, len(head), len(head), length, 0, ARRIVING)
        entry = self._entry = Entry(self._link.memory, (self.name[0], vary, variant), self._url_cell, found, head)
        self._report(entry, 0, ARRIVING)
        return entry

    def write(self, data: bytes | memoryview) -> bool:
        """Append `data` to the body. Returns False if there is no room: `data` is not stored, and the fill has ended.

        The entry is then BROKEN, but its readers are not notified. Their next `read` still returns the earlier bytes.
        So the fill's own client can read these bytes, and get `data` and the rest directly from the backend.
        """
        entry = self._entry
        if entry is None or self.ended:
            return False
        size = entry.size + len(data)
        if 0 <= entry.length < size or not self._put(len(entry.head) + entry.size, data):
            self._report(entry, entry.size, BROKEN)
            entry.state = BROKEN
            return False
        self._report(entry, size, ARRIVING)
        entry.grow(size, ARRIVING)
        return True

    def finish(self) -> None:
        """The whole body is written. If it is shorter than the `length` of `begin`, it is not stored."""
        entry = self._entry
        if entry is None or entry.length > entry.size:
            self.give_up()
        elif not self.ended:
            self._report(entry, entry.size, COMPLETE)
            entry.grow(entry.size, COMPLETE)

    def renew(self, entry: Entry, head: bytes) -> None:
        """Give `entry` a new head, and keep its body. Later look-ups return a new `Entry`, with the same `id`."""
        if self._put(0, head):
            self._end(Renewed(self._granted.id, entry.id, len(head)))
        else:
            self.give_up(failed=False)

    def pass_by(self, seconds: float = 60.0) -> None:
        """Call this instead of `begin`. The waiting clients continue without the cache. For the next `seconds`,
        requests for the key do not wait for a fill.
        """
        if not self.ended:
            self._link.pass_by(self.name[0], seconds)
            self._end(GaveUp(self._granted.id, False, seconds))

    def give_up(self, *, failed: bool = True) -> None:
        """Store nothing, and pass the fill on to a waiting client. `failed` means that the backend has failed."""
        entry = self._entry
        if not self.ended:
            self._end(GaveUp(self._granted.id, failed))
            if entry is not None:
                entry.grow(entry.size, BROKEN)

    def _put(self, start: int, data: bytes | memoryview) -> bool:
        link, granted = self._link, self._granted
        memory = link.memory
        if self.ended or granted.id in link.stopped:
            return False
        if not self.has_room:
            if link.ahead + len(data) > AHEAD_MAX:
                return False
            link.ahead += len(data)
        written = memory.write(granted.id, start, data)
        if memory.cells.bodies[granted.slot] != granted.id:  # the memory was freed, perhaps before this write
            memory.free(granted.id)
            return False
        return written

    def _report(self, entry: Entry, size: int, state: int) -> None:
        _, vary, variant = entry.name
        wrote = Wrote(entry.id, vary, variant, len(entry.head), entry.length, size, state)
        if state == ARRIVING:
            self._link.report_progress(wrote)
            return
        if size > self.largest:
            self._link.pass_by(self.name[0], TOO_LARGE_FOR)
        self._end(wrote)

    def _end(self, report: Wrote | Renewed | GaveUp) -> None:
        self.ended = True
        self._link.end_fill(report)
        self._link.memory.release(self._granted.slot, self._granted.id)
