"""A worker's side of the store: it finds entries, and asks the supervisor for those that it does not know.

A `key` names the responses that can answer a request. If a key has several responses, `vary` says which parts of a
request select among them. A `variant` has the values of these parts in one request. A `url` is the name for
invalidations and purges. Several keys may have the same URL, but a key always has the same URL.

    vary = store.vary(key)
    entry = store.find(key, vary, variant_of(request, vary) if vary else b"")
    if entry is None or is_stale(entry):
        store.ask(key, url, waiter, rejected=entry)

Invariant: all clients of a worker that wait for the same entry share one question. Each waiter gets one answer.
"""

import asyncio
import itertools
import os
import socket
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Protocol

from balancer.cache.store.entry import Entry, Name
from balancer.cache.store.fill import Fill
from balancer.cache.store.index_link import IndexLink
from balancer.cache.store.memory import Memory
from balancer.cache.store.messages import ARRIVING, BROKEN, Alone, Ask, Drop, Found, Granted, Grew, Varies
from balancer.cache.store.remembered import ROOM_MAX, Remembered
from balancer.clock import monotonic

PATIENCE: Final = 5.0  # seconds; the default of nginx's proxy_cache_lock_age
_HINTS_MAX: Final = 20_000
"""A worker remembers each hint, such as `vary`, for at most this many keys. A forgotten key only costs one more message
to the supervisor.
"""
_ROUNDS_MAX: Final = 4
"""An entry can change before its waiting clients use it. The clients then ask again, at most this many times, and
finally bypass the cache.
"""
_SLICE: Final = 100  # waiters that are answered in one turn of the event loop; this takes a few milliseconds
_LOOK_EVERY: Final = 0.05  # seconds between checks while a worker stops; this is the most that the checks delay its end


class Waiter(Protocol):
    """A request that waits for the store. It gets one call of `found`, `fill` or `alone`, never inside `ask`."""

    def variant(self, vary: bytes) -> bytes:
        """Return the variant of the request. `vary` comes from a `Fill.begin`, and is never b""."""

    def found(self, entry: Entry) -> None:
        """Called with the entry. It is the latest version, but it may be stale, and its body may still be arriving."""

    def fill(self, fill: Fill) -> None:
        """This request must fetch the response."""

    def alone(self, failed: bool) -> None:
        """Go on without the store. `failed` means that three fills have failed while the request waited."""


class _Question:
    """The waiters for one entry, in the order of their arrival."""

    __slots__ = ("name", "patience", "rejected", "rounds", "url_cell", "waiters")

    def __init__(self, name: Name, url_cell: int, rejected: int, patience: float, rounds: int) -> None:
        self.name = name
        self.url_cell = url_cell
        self.rejected = rejected
        self.patience = patience
        self.rounds = rounds
        self.waiters: OrderedDict[Waiter, None] = OrderedDict()

    @property
    def subject(self) -> tuple[Name, int, bool]:
        """Questions with the same subject get the same answer."""
        return self.name, self.rejected, self.patience > 0


class Store:
    """Until `open` is called, the store finds nothing and needs no memory."""

    def __init__(self) -> None:
        self._link: IndexLink | None = None
        self._remembered = Remembered()
        self._entries = self._remembered.entries
        self._varies: OrderedDict[int, bytes] = OrderedDict()  # by the hash of the key
        self._passing: OrderedDict[int, float] = OrderedDict()  # the end of each `pass_by`, by the hash of the key
        self._unstored: OrderedDict[int, int] = OrderedDict()  # see `count_unstored`, by the hash of the key
        self._open: dict[tuple[Name, int, bool], _Question] = {}  # the questions that further waiters may join
        self._asked: dict[int, _Question] = {}
        self._waiting: dict[Waiter, _Question] = {}
        self._arriving: dict[int, Entry] = {}
        self._numbers = itertools.count(1)

    def open(self, memory: Memory, sock: socket.socket) -> None:
        """Use this memory, and the index at the other end of `sock`. The store is closed when the index closes it."""
        self.close()
        self._link = IndexLink(memory, sock, self._answered, self._silent, self.pass_by)

    def close(self) -> None:
        if self._link is not None:
            self._link.close()

    async def finish(self, is_late: Callable[[], bool]) -> None:
        """Wait until no client of another worker depends on this worker, or until `is_late()`."""
        while self._link is not None and self._link.is_needed and not is_late():
            await asyncio.sleep(_LOOK_EVERY)

    def resize(self, size: int) -> None:
        """Adapt the worker's own copies to a store of `size` bytes."""
        self._remembered.room = min(size // 8, ROOM_MAX)

    def vary(self, key: bytes) -> bytes:
        """Return the `vary` that this worker last saw for `key`, or b""."""
        return self._varies.get(hash(key), b"")

    def find(self, key: bytes, vary: bytes, variant: bytes) -> Entry | None:
        """Return a complete and current entry that this worker has used before. If the result is None, call `ask`."""
        entry = self._entries.get((key, vary, variant))
        if entry is None:
            return None
        if entry.is_current():
            entry.count_use()
            return entry
        self._remembered.remove(entry.name)
        return None

    def ask(
        self,
        key: bytes,
        url: bytes,
        waiter: Waiter,
        *,
        rejected: Entry | None = None,
        patience: float = PATIENCE,
        background: bool = False,
    ) -> bool:
        """Ask for an entry other than `rejected`. Returns False if the waiter will not be called back, and must
        continue without the cache.

        If another request is filling the entry, the waiter waits. If that fill makes no progress for `patience`
        seconds, one waiter starts another fill. With a `patience` of 0, the waiter never waits for another request,
        so `pass_by` does not apply to it.
        With `background`, the result is also False if this worker already waits for the entry. So many hits on a stale
        entry cause only one refresh.
        """
        if self._link is None or not self._link.usable or (patience and self.is_passed_by(key)):
            return False
        name, version = self._name(key, waiter), 0 if rejected is None else rejected.version
        if background and (name, version, True) in self._open:
            return False
        self._join(waiter, _Question(name, self._link.memory.url_cell(url), version, patience, 0))
        return True

    def cancel(self, waiter: Waiter) -> None:
        """Remove the waiter, so that it gets no call. Does nothing if it is not waiting."""
        question = self._waiting.pop(waiter, None)
        if question is not None:
            del question.waiters[waiter]

    def is_awaited(self, fill: Fill) -> bool:
        """Whether other clients of this worker depend on `fill`: they wait for it, and have no stale entry to use."""
        question = self._open.get((fill.name, 0, True))
        return question is not None and bool(question.waiters)

    def charge(self, entry: Entry, size: int) -> None:
        """Count `size` further bytes that the caller keeps in `entry.ready`."""
        self._remembered.charge(entry, size)

    def invalidate(self, url: bytes) -> None:
        """End all entries and fills of `url`. When this returns, no worker uses them for a new request."""
        if self._link is not None:
            memory = self._link.memory
            memory.cells.stamps[memory.url_cell(url)] = int.from_bytes(os.urandom(4), "little")

    def drop(self, entry: Entry) -> None:
        """Remove one entry. Other workers may still use it for a short time."""
        self._remembered.remove(entry.name)
        if self._link is not None:
            self._link.report(Drop(entry.id, entry.version))

    def pass_by(self, key: bytes, seconds: float) -> None:
        """For `seconds`, let `ask` return False for `key` in this worker. With 0, `ask` works normally again."""
        _note(self._passing, hash(key), monotonic() + seconds)

    def is_passed_by(self, key: bytes) -> bool:
        return self._passing.get(hash(key), 0.0) > monotonic()

    def unstored(self, key: bytes) -> int:
        return self._unstored.get(hash(key), 0)

    def count_unstored(self, key: bytes, count: int) -> None:
        """Note that this worker could not store the last `count` responses for `key`."""
        _note(self._unstored, hash(key), count)

    # ---- questions

    def _name(self, key: bytes, waiter: Waiter) -> Name:
        vary = self.vary(key)
        return key, vary, waiter.variant(vary) if vary else b""

    def _join(self, waiter: Waiter, new: _Question) -> None:
        """Add `waiter` to the open question that equals `new`. If there is none, send `new`."""
        assert self._link is not None
        question = self._open.setdefault(new.subject, new)
        question.waiters[waiter] = None
        self._waiting[waiter] = question
        if question is new:
            self._send(self._link, new, 0)

    def _send(self, link: IndexLink, question: _Question, failures: int) -> None:
        number = next(self._numbers)
        self._asked[number] = question
        link.waiting = len(self._asked)
        key, vary, variant = question.name
        link.report(Ask(number, key, question.url_cell, vary, variant, question.rejected, question.patience, failures))

    def _answered(self, answer: object) -> None:
        link = self._link
        assert link is not None
        if isinstance(answer, Grew):
            entry = self._arriving.get(answer.id) if answer.state == ARRIVING else self._arriving.pop(answer.id, None)
            if entry is not None:
                entry.grow(answer.size, answer.state)
            return
        assert isinstance(answer, Found | Granted | Varies | Alone)
        question = self._asked.pop(answer.number)
        link.waiting = len(self._asked)
        if isinstance(answer, Granted):
            self._grant(link, question, answer)
            return
        self._shut(question)
        key = question.name[0]
        if isinstance(answer, Found):
            self._hand_out(question, self._load(link.memory, question, answer))
        elif isinstance(answer, Varies):
            _note(self._varies, hash(key), answer.vary)
            self._hand_out(question, None)
        else:
            if answer.pass_for:
                self.pass_by(key, answer.pass_for)
            self._dismiss(question, answer.failed)

    def _shut(self, question: _Question) -> None:
        if self._open.get(question.subject) is question:
            del self._open[question.subject]

    def _grant(self, link: IndexLink, question: _Question, granted: Granted) -> None:
        fill = Fill(link, question.name, question.url_cell, granted)
        first = self._take(question) if question.waiters else None
        if question.waiters:
            self._send(link, question, granted.failures)
        else:
            self._shut(question)
        if first is None:
            fill.give_up(failed=False)
        else:
            first.fill(fill)

    def _load(self, memory: Memory, question: _Question, found: Found) -> Entry | None:
        """Return the entry, or None if it has changed since the supervisor's answer."""
        entry = self._arriving.get(found.id) or self._entries.get(question.name)
        if entry is not None and entry.version == found.version:
            return entry
        head = memory.read(found.version, 0, found.head_size)
        entry = Entry(memory, question.name, question.url_cell, found, head)
        entry.copy_if_small()
        if not entry.is_current():
            return None
        if entry.state == ARRIVING:
            self._arriving[entry.id] = entry
        else:
            self._remembered.add(entry)
        return entry

    def _hand_out(self, question: _Question, entry: Entry | None) -> None:
        """Give the entry to the waiters. If the entry is None or outdated, the waiters ask again."""
        for _ in range(_SLICE):
            if not question.waiters:
                return
            waiter = self._take(question)
            if entry is not None and entry.state != BROKEN and entry.is_current():
                entry.count_use()
                waiter.found(entry)
            elif question.rounds < _ROUNDS_MAX and self._link is not None and self._link.usable:
                name = self._name(question.name[0], waiter)
                rounds = question.rounds + 1
                self._join(waiter, _Question(name, question.url_cell, question.rejected, question.patience, rounds))
            else:
                waiter.alone(False)
        asyncio.get_running_loop().call_soon(self._hand_out, question, entry)

    def _dismiss(self, question: _Question, failed: bool) -> None:
        for _ in range(_SLICE):
            if not question.waiters:
                return
            self._take(question).alone(failed)
        asyncio.get_running_loop().call_soon(self._dismiss, question, failed)

    def _take(self, question: _Question) -> Waiter:
        waiter, _ = question.waiters.popitem(last=False)
        del self._waiting[waiter]
        return waiter

    def _silent(self) -> None:
        """Let all waiters continue without the cache, because the supervisor is late or gone."""
        questions, self._open = self._open, {}
        for question in questions.values():
            asyncio.get_running_loop().call_soon(self._dismiss, question, False)
        if self._link is not None and self._link.closed:
            self._link = None
            self._asked.clear()
            self._remembered.clear()
            arriving, self._arriving = self._arriving, {}
            for entry in arriving.values():
                entry.grow(entry.size, BROKEN)


def _note[T](hints: OrderedDict[int, T], key: int, value: T) -> None:
    hints[key] = value
    hints.move_to_end(key)
    if len(hints) > _HINTS_MAX:
        hints.popitem(last=False)
