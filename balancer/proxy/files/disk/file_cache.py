"""The files that a worker keeps in memory.

A file in memory can be older than the file on the disk, but only for a short time. Once per second, a thread looks at
all files that were used in the last minute. If a file has changed, the next request reads it again. So a change is
visible after about a second. If the thread is late, for example because a disk does not answer, the cache does not use
files whose last check is more than FRESH_SECONDS ago.

All methods run in the event loop. Only `find` and `changed` of the module `lookup` run in threads.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from balancer.clock import monotonic
from balancer.proxy.files.disk.evicted_contents import EVICTED
from balancer.proxy.files.disk.file_lookup import Fact, Found, Look, Nothing, Result, changed, find_public
from balancer.proxy.files.disk.listing_pages import LargePages
from balancer.proxy.files.disk.private_files import PrivateFiles
from balancer.proxy.files.disk.stored_file import IN_MEMORY_MAX
from balancer.proxy.files.disk.stubs import COPIED_MAX, Stubs
from balancer.proxy.files.disk.threads import FileThreads

CHECK_SECONDS: Final = 1.0
FRESH_SECONDS: Final = 5.0
IDLE_CHECKS: Final = 60
"""An entry is dropped if it stays unused for this many checks, because each check of a file costs 2 to 5 us."""
BYTES_MAX: Final = 64 * 1024 * 1024
"""The maximum size of the entries and stubs per worker. This is enough for the scripts, styles and small images of
several sites. The system keeps other files in its own cache.
"""
ENTRIES_MAX: Final = 8192
"""The maximum number of entries per worker. A check of all entries takes about 30 ms in its thread."""
DESCRIPTORS_MAX: Final = 64
"""The maximum number of large files that are kept open. A worker reserves 256 descriptors for everything except
connections. Sending a file needs at most one more descriptor, the same as a request to a backend.
"""
SCANS_MAX: Final = 2
"""The maximum number of folders that a worker reads for listings at the same time. The other threads stay free for
files.
"""
ADMITTED_ONE_IN: Final = 128
"""A full cache admits only one in this many small results that needed no thread. Replacing an entry costs several
times as much as using a stub, and a popular file still gets in soon.
"""
_OVERHEAD: Final = 1024  # bytes of an entry without its key and its content
_OUTDATED: Final = float("-inf")  # the time `fresh_until` of an entry that must not be used any more


class Entry:
    """The result of the search for one path. In `ready`, the user of the cache can store what it has computed from the
    result.

    `fresh_until` is the time until which the entry may be used without a check. `idle` counts the checks since the
    entry was last used. `problem` explains why a file that exists is not sent. `absent` means that nothing exists at
    this path, so nothing exists below it either.
    """

    __slots__ = (
        "absent",
        "descriptors",
        "facts",
        "fresh_until",
        "idle",
        "key",
        "owner",
        "problem",
        "ready",
        "result",
        "size",
    )

    def __init__(self, owner: Entries, path: bytes, look: Look, now: float) -> None:
        self.owner = owner
        # `covered` is percent-decoded, but `path` is not. So use `covered` as the key only if it is literally a prefix
        # of `path`.
        self.key = key = look.covered if path.startswith(look.covered + b"/") else path
        self.result: Result = look.result
        self.facts: Sequence[Fact] = look.facts
        self.problem = look.problem
        self.absent = look.result is Nothing.MISSING and any(state is None for _, state in look.facts)
        self.fresh_until = now + FRESH_SECONDS
        self.idle = 0
        self.ready: Any = None
        self.size = _OVERHEAD + len(key)
        self.descriptors = 0
        if isinstance(look.result, Found):
            for file in look.result.all_files():
                self.size += len(file.content or b"")
                self.descriptors += int(file.descriptor >= 0)

    def is_fresh(self, now: float) -> bool:
        """Whether the entry may be used without a check. Call this at each use, because it resets `idle`."""
        self.idle = 0
        return self.fresh_until > now

    def keep(self, ready: object) -> None:
        self.ready = ready


type Entries = dict[bytes, Entry]
"""The entries of one folder, by path."""


class _Search:
    """A lookup in a thread."""

    def __init__(self, entries: Entries, path: bytes, find: Callable[[], Look], private: PrivateFiles) -> None:
        self.entries = entries
        self.path = path
        self.private = private
        self.began = monotonic()
        self._find = find

    def run(self) -> Look:
        return find_public(self._find, self.private)


def _is_shared(result: Result) -> bool:
    """Without an entry, each slow client of a large file would hold its own content or descriptor."""
    return isinstance(result, Found) and any(file.size > COPIED_MAX for file in result.all_files())


class FileCache:
    """The entries of all folders. Each folder has a dictionary of its own, which only this class changes."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.threads = FileThreads(loop)
        self.scans = asyncio.Semaphore(SCANS_MAX)
        self.large_pages = LargePages()
        self.stubs = Stubs()
        self._loop = loop
        self.private = PrivateFiles()
        self._all: OrderedDict[Entry, None] = OrderedDict()  # in the order in which they were added or kept
        self._size = 0
        self._descriptors = 0
        self._waiting: dict[tuple[int, bytes], list[asyncio.Future[Entry]]] = {}
        self._checking = False
        self._passed_over = 0

    def withhold(self, paths: Sequence[str]) -> None:
        """Never send the files at `paths` (see PrivateFiles). Cached paths are looked up again."""
        self.stubs.clear()  # each reload calls this method, and its routes cannot use the old stubs
        if self.private.paths != tuple(paths):
            self.private = PrivateFiles(paths)
            for entry in self._all:
                entry.fresh_until = _OUTDATED

    def get(self, entries: Entries, path: bytes, now: float) -> Entry | None:
        """Return the entry for `path`. If a parent folder of `path` is known to be missing, return the entry of that
        folder. Return None if there is no entry, or if the entry must be checked first.
        """
        entry = entries.get(path)
        if entry is None:
            end = path.find(b"/", 1)
            while end > 0:
                entry = entries.get(path[:end])
                if entry is not None and entry.absent:
                    break
                entry = None
                end = path.find(b"/", end + 1)
        return entry if entry is not None and entry.is_fresh(now) else None

    def offer(self, entries: Entries, path: bytes, look: Look, now: float) -> Entry:
        """Return an entry for a result of `Lookup.find_cached`. The cache may keep it."""
        entry = Entry(entries, path, look, now)
        if _is_shared(look.result) or not self.passes_over():
            self._add(entry)
        return entry

    def passes_over(self) -> bool:
        """Whether a small file gets no entry this time. A turn to be admitted lasts until an entry is added."""
        self._passed_over += 1
        is_full = self._size + self.stubs.size + COPIED_MAX > BYTES_MAX or len(self._all) >= ENTRIES_MAX
        return is_full and self._passed_over < ADMITTED_ONE_IN

    def load(self, entries: Entries, path: bytes, find: Callable[[], Look]) -> asyncio.Future[Entry]:
        """Return a new entry for `path`. `find` runs in a thread, once for all requests that wait for the same path.
        `find` may raise OSError.
        """
        key = id(entries), path
        waiting = self._waiting.get(key)
        if waiting is None:
            waiting = self._waiting[key] = []
            search = _Search(entries, path, find, self.private)
            self.threads.run(search.run, partial(self._found, search), id(entries))
        # Each client gets its own future. So if one client leaves, the others still get the result.
        mine: asyncio.Future[Entry] = self._loop.create_future()
        waiting.append(mine)
        return mine

    def _found(self, search: _Search, look: Look | None, error: OSError | None) -> None:
        waiting = [each for each in self._waiting.pop((id(search.entries), search.path)) if not each.done()]
        if look is None:
            for each in waiting:
                each.set_exception(error or OSError("no result"))
            return
        entry = Entry(search.entries, search.path, look, search.began if search.private is self.private else _OUTDATED)
        self._add(entry)
        for each in waiting:
            each.set_result(entry)

    def _add(self, entry: Entry) -> None:
        known = entry.owner.get(entry.key)
        if known is not None:
            self._drop(known)
        entry.owner[entry.key] = entry
        self._all[entry] = None
        if self._passed_over >= ADMITTED_ONE_IN:
            self._passed_over = 0
        self._size += entry.size
        self._descriptors += entry.descriptors
        if isinstance(entry.result, Found):
            for file in entry.result.all_files():
                self.threads.hold(file)
        self._make_room(entry)
        if not self._checking:
            self._checking = True
            self._loop.call_later(CHECK_SECONDS, self._begin_check)

    def _make_room(self, added: Entry) -> None:
        """Drop entries until the cache is within its limits. Recently used entries are kept longer."""
        room = BYTES_MAX - self.stubs.size
        while self._size > room or len(self._all) > ENTRIES_MAX or self._descriptors > DESCRIPTORS_MAX:
            oldest = next(iter(self._all))
            if oldest is added and len(self._all) == 1:
                return
            if oldest.idle and oldest is not added:
                self._drop(oldest)
            else:
                oldest.idle += 1
                self._all.move_to_end(oldest)

    def _drop(self, entry: Entry) -> None:
        if entry not in self._all:
            return
        del self._all[entry]
        del entry.owner[entry.key]
        self._size -= entry.size
        self._descriptors -= entry.descriptors
        if isinstance(entry.result, Found):
            for file in entry.result.all_files():
                self.threads.release(file)
                if file.content is not None and COPIED_MAX < file.size <= IN_MEMORY_MAX:  # `LargePages` has larger ones
                    EVICTED.add(file.content)

    # Freshness.

    def _begin_check(self) -> None:
        for entry in [entry for entry in self._all if entry.idle >= IDLE_CHECKS]:
            self._drop(entry)
        EVICTED.sweep()
        if not self._all and not EVICTED.size:
            self._checking = False
            self.stubs.clear()
            return
        now = monotonic()
        entries = list(self._all)
        looks = [entry.facts for entry in entries]
        self.threads.run(partial(changed, looks, self.private), partial(self._end_check, entries, now), id(self))

    def _end_check(self, entries: Sequence[Entry], now: float, wrong: Sequence[int] | None, _: OSError | None) -> None:
        for position in wrong or ():
            self._drop(entries[position])
        for entry in entries:
            if entry.fresh_until != _OUTDATED:
                entry.fresh_until = now + FRESH_SECONDS
            entry.idle += 1
        self._loop.call_later(CHECK_SECONDS, self._begin_check)
