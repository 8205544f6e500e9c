"""Watches: each one delivers all changes from a revision on, in order, without gaps or repetitions (etcd's guarantees).

A watcher is *synced* if all its undelivered changes are in its queue. To publish a change, the hub only appends it to
the queue of each synced watcher of the key.

A queue is discarded if it grows too long, or if all queues together become too large. The watcher is then *behind*.
Such a watcher reads from the log of the store, like a watcher that starts in the past. So a slow client does not delay
writes, and needs only limited memory.

A client gets all events of a revision in one message, unless it asked for fragments. The events of a large deletion are
created in parts. The stream then serves only this watcher until the message is complete. Nothing comes between the
fragments of a message either, because etcd's Go client has one buffer for all watches of a stream.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator

import msgspec

from balancer.cluster.store.key_space import EVERYTHING_ON, KeySpace, bounds
from balancer.cluster.store.large_changes import LargeChanges
from balancer.cluster.store.requests import WatchCreateRequest, WatchFilter
from balancer.cluster.store.responses import Event, EventType, KeyValue, ResponseHeader, WatchPart, WatchResponse
from balancer.cluster.store.revision_log import Changes
from balancer.cluster.store.watch_index import WatchIndex

QUEUE_SIZE_MAX = 1024 * 1024
"""The maximum size of one watcher's queue, in bytes."""

HELD_MAX = 64 * 1024 * 1024
"""The maximum size of all watchers' queues together, in bytes. This is a quarter of the store's quota.

One stream may not hold more bytes than are still free. So some space is always left for clients that read their
responses, even if many other clients do not read.
"""

PLACE_COST = 200
"""The overhead of each revision in a queue, in bytes. It matters if thousands of clients watch a small key."""

ANSWER_REVISIONS_MAX = 1000
ANSWER_SIZE_MAX = 1024 * 1024
"""These two limits apply to each response to a watcher that is behind: the number of revisions, and the bytes.

A response with a single revision may have more bytes.
"""

SCAN_MAX = 2000
"""One call of `take` reads at most this many revisions for a watcher that is behind, in about a millisecond."""

PART_MAX = 256
"""One response has at most this many changes of a large deletion.

Creating and encoding them takes a few milliseconds.
"""

PUBLISHED_MAX = 2048
"""A large deletion adds at most this many changes to the queues, in total for all watchers.

Adding them takes a few milliseconds. Without this limit, a deletion of a million keys could block the member for
seconds, if many clients watch a few of these keys each.
"""

FRAGMENT_SIZE = 1536 * 1024
"""If the client asked for fragments, a response with more bytes than this is split.

The value is etcd's size limit for a request.
"""

WATCHERS_MAX = 20_000
"""The maximum number of watchers on one member.

If all of them watch the same key, a write to this key takes 2 us per watcher. For 20,000 watchers, this is 0.04 s,
which is less than an election timeout. JSON clients need one watcher for each of their connections, and they have at
most 4,096 connections.
"""

STREAM_WATCHERS_MAX = 4096
"""The maximum number of watchers in one stream. It keeps a single client from using up WATCHERS_MAX."""

UNREAD_MAX = 16
"""If this many finished responses wait for a client, the server stops reading that client's requests."""

NO_WATCHER = -1
EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
TOO_MANY = "etcdserver: too many requests"


class _Watcher:
    """One watch.

    A watcher that is behind has delivered all its changes before `next_revision`. A synced watcher has delivered or
    queued all published changes, and ignores changes before `next_revision`. If the revision `next_revision` is
    delivered in parts, `part` counts its changes that were delivered so far. It leaves out the keys that begin with
    `hidden`.
    """

    __slots__ = (
        "hidden",
        "idle",
        "next_revision",
        "number",
        "part",
        "queue",
        "queue_size",
        "reported",
        "request",
        "stream",
        "synced",
    )

    def __init__(
        self, stream: WatchStream, number: int, request: WatchCreateRequest, next_revision: int, hidden: bytes | None
    ) -> None:
        self.hidden = hidden
        self.stream = stream
        self.number = number
        self.request = request
        self.next_revision = next_revision
        self.part = 0
        self.synced = False
        self.queue: deque[tuple[int, list[KeyValue]]] = deque()
        self.queue_size = 0
        self.idle = True  # no events since the last call of `progress_due`
        self.reported = 0  # the revision in the last progress report

    def wants(self, kv: KeyValue) -> bool:
        if self.hides(kv):
            return False
        filters = self.request.filters
        return not filters or (WatchFilter.NOPUT if kv.version else WatchFilter.NODELETE) not in filters

    def hides(self, kv: KeyValue) -> bool:
        return self.hidden is not None and kv.key.startswith(self.hidden)

    def select(self, changes: LargeChanges) -> LargeChanges:
        """A large deletion is not visited key by key. So it can name hidden keys, but never their values."""
        return changes.wanted(self.wants) if self.request.filters or self.hidden else changes


class WatchHub:
    """All watches of a member. `revision` is the last revision that was published."""

    def __init__(self, space: KeySpace, *, queue_size_max: int = QUEUE_SIZE_MAX) -> None:
        self._space = space
        self._queue_size_max = queue_size_max
        self._synced: WatchIndex[_Watcher] = WatchIndex()
        self._streams: dict[WatchStream, None] = {}
        self._ready: dict[WatchStream, None] = {}
        self.revision = space.revision
        self.watchers = 0
        self.held = 0  # bytes in all queues

    def open(self) -> WatchStream:
        """Return a new stream of watches for a client. Close it when the client disconnects."""
        stream = WatchStream(self)
        self._streams[stream] = None
        return stream

    def publish(self, changes: Changes) -> None:
        """Publish the changes of an applied entry. Call this in the order of the log. O(changes x (watchers + 1))."""
        if isinstance(changes, LargeChanges):
            self._publish_large(changes)
            return
        if not changes:
            return
        self.revision = revision = changes[0].mod_revision
        wanted_by: dict[_Watcher, list[KeyValue]] = {}
        for kv in changes:
            for watcher in self._synced.watching(kv.key):
                if watcher.next_revision <= revision and watcher.wants(kv):
                    wanted_by.setdefault(watcher, []).append(kv)
        for watcher, wanted in wanted_by.items():
            self._enqueue(watcher, revision, wanted)

    def _publish_large(self, changes: LargeChanges) -> None:
        """Publish the changes of a large deletion. O(watchers).

        A watcher that needs only a few of the changes gets them in its queue. All other watchers read from the log, in
        parts. After PUBLISHED_MAX changes were queued in total, the remaining watchers read from the log as well.
        """
        self.revision = revision = changes.revision
        left = PUBLISHED_MAX
        for watcher in list(self._synced):
            if watcher.next_revision > revision:
                continue
            start, end = bounds(watcher.request.key, watcher.request.range_end)
            wanted = watcher.select(changes)
            count = wanted.count(start, end)
            if count > min(PART_MAX, left):
                watcher.next_revision = revision
                self._fall_behind(watcher)
            elif count:
                left -= count
                self._enqueue(watcher, revision, wanted.within(start, end, 0, count))

    def take_ready(self) -> list[WatchStream]:
        """Return the streams that may have a new response since the last call. The caller wakes their tasks."""
        ready = list(self._ready)
        self._ready.clear()
        return ready

    def restored(self, space: KeySpace) -> None:
        """After a snapshot has replaced the state, let all watches continue from the new log. O(watchers)."""
        self._space = space
        for stream in self._streams:
            for watcher in stream.watchers():
                if watcher.synced:
                    watcher.next_revision = max(watcher.next_revision, self.revision + 1)
                    self._fall_behind(watcher)
        self.revision = space.revision

    def _enqueue(self, watcher: _Watcher, revision: int, wanted: list[KeyValue]) -> None:
        size = _queued_size(wanted)
        left = HELD_MAX - self.held - size
        if watcher.queue_size + size > self._queue_size_max or watcher.stream.held + size > left:
            watcher.next_revision = revision
            self._fall_behind(watcher)
            return
        watcher.queue.append((revision, wanted))
        self._hold(watcher, size)
        self._schedule(watcher)

    def _fall_behind(self, watcher: _Watcher) -> None:
        """Discard the queue of a watcher, so that it reads the changes from the log instead.

        The caller has set `next_revision` to the first revision that is not in the queue.
        """
        if watcher.queue:
            watcher.next_revision = watcher.queue[0][0]
        watcher.queue.clear()
        self._hold(watcher, -watcher.queue_size)
        watcher.synced = False
        self._synced.remove(watcher, watcher.request.key, watcher.request.range_end)
        self._schedule(watcher)

    def _hold(self, watcher: _Watcher, more: int) -> None:
        watcher.queue_size += more
        watcher.stream.held += more
        self.held += more

    def _catch_up(self, watcher: _Watcher) -> None:
        watcher.synced = True
        self._synced.add(watcher, watcher.request.key, watcher.request.range_end)

    def _schedule(self, watcher: _Watcher) -> None:
        watcher.stream._schedule(watcher)
        self._ready[watcher.stream] = None

    def _wake(self, stream: WatchStream) -> None:
        self._ready[stream] = None


class WatchStream:
    """The watches that share one stream of responses to a client.

    Call `take` while `ready` is true. Then wait until `WatchHub.take_ready` returns this stream.
    """

    def __init__(self, hub: WatchHub) -> None:
        self.held = 0  # the total size of the queues of this stream's watchers, in bytes
        self._hub = hub
        self._watchers: dict[int, _Watcher] = {}
        self._answers: deque[WatchResponse] = deque()  # finished responses; `take` returns these first
        self._fragments: deque[WatchResponse] = deque()  # the rest of a message; it precedes even `_answers`
        # Watchers with something to deliver. Each watcher is in this queue only once, so that it cannot starve the
        # others. Unlike a deque, an OrderedDict can remove a watcher without a search.
        self._scheduled: OrderedDict[_Watcher, None] = OrderedDict()
        self._unfinished: _Watcher | None = None  # the watcher whose message is only partly sent
        self._progress_wanted = False
        self._next_number = 0

    @property
    def ready(self) -> bool:
        """Whether `take` may have something to return."""
        return bool(self._fragments or self._answers or self._scheduled or self._progress_wanted)

    @property
    def congested(self) -> bool:
        """Whether the client sends requests without reading the responses. The server then reads no more requests."""
        return len(self._answers) >= UNREAD_MAX

    @property
    def reads_back(self) -> bool:
        """Whether the next `take` reads old revisions. Reading takes about a millisecond: let other tasks run first."""
        if self._fragments:
            return False
        if self._unfinished is not None:
            return True
        return not self._answers and bool(self._scheduled) and not next(iter(self._scheduled)).synced

    def watchers(self) -> Iterator[_Watcher]:
        return iter(self._watchers.values())

    # ---- requests of the client

    def create(self, request: WatchCreateRequest, hidden: bytes | None = None) -> None:
        """Create a watch, without the keys that begin with `hidden`. The response reports that, or why it was not."""
        if not request.key:
            request = msgspec.structs.replace(request, key=b"\0")
        if refused := self._refused(request):
            self._answer(WatchResponse(self._header(), NO_WATCHER, created=True, canceled=True, cancel_reason=refused))
            return
        number = request.watch_id or self._free_number()
        start = request.start_revision or self._hub.revision + 1
        watcher = self._watchers[number] = _Watcher(self, number, request, start, hidden)
        self._hub.watchers += 1
        self._answer(WatchResponse(self._header(), number, created=True))
        if start > self._hub.revision:
            self._hub._catch_up(watcher)
        else:
            self._hub._schedule(watcher)

    def cancel(self, watch_id: int, reason: str = "") -> None:
        """End a watch. No events follow the response. An unknown watch gets no response, as in etcd."""
        if watch_id in self._watchers:
            watcher = self._watchers[watch_id]
            ends_message = watcher is self._unfinished
            self._remove(watcher)
            self._answer(WatchResponse(self._header(), watch_id, canceled=True, cancel_reason=reason))
            if ends_message:  # first send the response that completes the partly sent message
                self._answers.rotate()

    def refuse(self, watch_id: int, reason: str) -> None:
        self._answer(WatchResponse(self._header(), watch_id, created=True, canceled=True, cancel_reason=reason))

    def request_progress(self) -> None:
        """Request a response with the current revision. It is sent after all pending events of this stream."""
        self._progress_wanted = True
        self._hub._wake(self)

    def progress_due(self, *, repeat: bool = False) -> None:
        """Report the current revision to idle watchers that asked for such reports.

        A watcher is idle if it had no events since the last call. It gets the same revision again only with `repeat`.
        A client that does not read gets no further reports.
        """
        if self.congested:
            return
        revision = self._hub.revision
        for watcher in self._watchers.values():
            if watcher.request.progress_notify:
                if watcher.idle and watcher.synced and not watcher.queue and (repeat or watcher.reported < revision):
                    watcher.reported = revision
                    self._answer(WatchResponse(self._header(), watcher.number))
                watcher.idle = True

    def close(self) -> None:
        """End all watches, because the client disconnected. O(watches)."""
        for watcher in list(self._watchers.values()):
            self._remove(watcher)
        self._fragments.clear()
        self._answers.clear()
        self._progress_wanted = False
        self._hub._streams.pop(self, None)
        self._hub._ready.pop(self, None)

    # ---- responses to the client

    def take(self) -> WatchResponse | None:
        """Return the next response, or None if there is none yet. Call this again while `ready` is true.

        A call does a limited amount of work and never waits. After a WatchPart, the next call continues its message.
        """
        if self._fragments:
            return self._fragments.popleft()
        if self._unfinished is not None:
            del self._scheduled[self._unfinished]
            return self._serve(self._unfinished)
        if self._answers:
            return self._answers.popleft()
        if self._scheduled:
            watcher, _ = self._scheduled.popitem(last=False)
            return self._serve(watcher)
        if self._progress_wanted:
            # No watcher has events left at this point. The reported revision must not overtake the events.
            self._progress_wanted = False
            return WatchResponse(self._header(), NO_WATCHER)
        return None

    def _serve(self, watcher: _Watcher) -> WatchResponse | None:
        hub = self._hub
        if watcher.synced:
            revision, changes = watcher.queue.popleft()
            hub._hold(watcher, -_queued_size(changes))
            if watcher.queue:
                self._schedule(watcher)
        else:
            compacted = hub._space.compacted
            if watcher.next_revision < compacted:
                self._remove(watcher)
                return WatchResponse(watch_id=watcher.number, canceled=True, compact_revision=compacted)
            changes = _read_on(watcher, hub._space, hub.revision)
            self._unfinished = watcher if watcher.part else None
            revision = watcher.next_revision if watcher.part else min(watcher.next_revision - 1, hub.revision)
            if watcher.next_revision > hub.revision:
                hub._catch_up(watcher)
            else:
                self._schedule(watcher)
            if not changes:
                return None
        watcher.idle = False
        return self._response(watcher, revision, changes)

    def _response(self, watcher: _Watcher, revision: int, changes: list[KeyValue]) -> WatchResponse:
        prev_kv = watcher.request.prev_kv
        events = [_event(self._hub._space, kv, prev_kv=prev_kv and not watcher.hides(kv)) for kv in changes]
        header = ResponseHeader(revision=revision)
        more = watcher.part > 0
        if not watcher.request.fragment:
            return (WatchPart if more else WatchResponse)(header, watcher.number, events=tuple(events))
        parts = list(_fragments(events))
        answers = [
            WatchResponse(header, watcher.number, fragment=more or part is not parts[-1], events=part) for part in parts
        ]
        self._fragments.extend(answers[1:])
        return answers[0]

    def _schedule(self, watcher: _Watcher) -> None:
        self._scheduled.setdefault(watcher)

    def _answer(self, response: WatchResponse) -> None:
        self._answers.append(response)
        self._hub._wake(self)

    def _header(self) -> ResponseHeader:
        return ResponseHeader(revision=self._hub.revision)

    def _refused(self, request: WatchCreateRequest) -> str:
        """Return why the watch cannot be created, or "" if it can."""
        if request.start_revision < 0:
            return COMPACTED
        if request.range_end and request.range_end != EVERYTHING_ON and request.range_end <= request.key:
            return EMPTY_RANGE
        if request.watch_id in self._watchers and request.watch_id:
            return DUPLICATE_ID
        full = len(self._watchers) >= STREAM_WATCHERS_MAX or self._hub.watchers >= WATCHERS_MAX
        return TOO_MANY if full else ""

    def _free_number(self) -> int:
        while self._next_number in self._watchers:
            self._next_number += 1
        self._next_number += 1
        return self._next_number - 1

    def _remove(self, watcher: _Watcher) -> None:
        del self._watchers[watcher.number]
        self._hub.watchers -= 1
        self._hub._hold(watcher, -watcher.queue_size)
        if watcher.synced:
            self._hub._synced.remove(watcher, watcher.request.key, watcher.request.range_end)
        self._scheduled.pop(watcher, None)
        if self._unfinished is watcher:
            self._unfinished = None


def _read_on(watcher: _Watcher, space: KeySpace, last: int) -> list[KeyValue]:
    """Return the next changes for a watcher that is behind, in whole revisions. Advance `next_revision`."""
    key, range_end = watcher.request.key, watcher.request.range_end
    start, end = bounds(key, range_end)
    if range_end:
        for changes in space.log.between(watcher.next_revision, watcher.next_revision + 1):
            if isinstance(changes, LargeChanges):
                return _read_part(watcher, changes)
            if watcher.part:  # the watcher had read a part of these changes before a snapshot made them a tuple
                return _read_part(watcher, LargeChanges(watcher.next_revision, changes))
    found: list[KeyValue] = []
    revisions = size = 0
    if range_end:
        entries = space.log.between(watcher.next_revision, min(watcher.next_revision + SCAN_MAX, last + 1))
        read_to = min(watcher.next_revision + SCAN_MAX - 1, last)
    else:
        entries, read_to = space.changes_of(key, watcher.next_revision, last, ANSWER_REVISIONS_MAX)
    for changes in entries:
        if isinstance(changes, LargeChanges):
            read_to = changes.revision - 1  # leave these changes for the next response
            break
        wanted = [kv for kv in changes if start <= kv.key and (end is None or kv.key < end) and watcher.wants(kv)]
        if not wanted:
            continue
        more = sum(map(_size, wanted))
        if found and (revisions >= ANSWER_REVISIONS_MAX or size + more > ANSWER_SIZE_MAX):
            read_to = changes[0].mod_revision - 1
            break
        found += wanted
        revisions += 1
        size += more
    watcher.next_revision = max(watcher.next_revision, read_to + 1)
    return found


def _read_part(watcher: _Watcher, changes: LargeChanges) -> list[KeyValue]:
    """Return the next changes of a large deletion. `next_revision` stays the same until all parts were read."""
    start, end = bounds(watcher.request.key, watcher.request.range_end)
    wanted = watcher.select(changes)
    found = wanted.within(start, end, watcher.part, PART_MAX)
    watcher.part += PART_MAX
    if watcher.part >= wanted.count(start, end):
        watcher.part = 0
        watcher.next_revision = changes.revision + 1
    return found


def _event(space: KeySpace, kv: KeyValue, *, prev_kv: bool) -> Event:
    kind = EventType.PUT if kv.version else EventType.DELETE
    if not prev_kv or kv.create_revision == kv.mod_revision:
        return Event(kind, kv)
    before = kv.mod_revision - 1
    return Event(kind, kv, space.get_at(kv.key, before) if before >= space.compacted else None)


def _fragments(events: list[Event]) -> Iterator[tuple[Event, ...]]:
    """Split the events of a response into parts of about FRAGMENT_SIZE bytes. A single event is never split."""
    held: list[Event] = []
    held_size = 0
    for event in events:
        size = _size(event.kv) + (0 if event.prev_kv is None else _size(event.prev_kv))
        if held and held_size + size > FRAGMENT_SIZE:
            yield tuple(held)
            held, held_size = [], 0
        held.append(event)
        held_size += size
    yield tuple(held)


def _size(kv: KeyValue) -> int:
    return len(kv.key) + len(kv.value) + 64  # 64 bytes for the numeric fields


def _queued_size(changes: list[KeyValue]) -> int:
    return PLACE_COST + sum(map(_size, changes))
