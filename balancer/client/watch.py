"""Watches report all changes of some keys in order. Each change arrives exactly once, even if connections break.

After a lost connection, a watch continues after the last revision that it received. The cluster keeps changes until
they are compacted. If a member is silent, the watch tests it with a read from time to time. A member that does not
answer this read may be suspended or cut off. The watch then continues at another member.

Several members may share one address. Another member may then answer the read, which proves nothing about the silent
member. In this case the watch opens a second stream from the same revision, and keeps the stream that delivers the next
change.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import Self

from balancer.client.calls import Calls
from balancer.client.errors import CompactedError, NotReachedError, RefusedError, RestoredError
from balancer.client.json import WatchMessage, decoded, encoded, fields
from balancer.client.kv import RANGE
from balancer.client.watch_stream import ELSEWHERE, BrokenError, WatchStream
from balancer.cluster.store.errors import Code
from balancer.cluster.store.requests import RangeRequest, WatchCreateRequest, WatchFilter
from balancer.cluster.store.responses import CLOCK_REVISIONS, JUMP_LEAST, Event, RangeResponse, ResponseHeader
from balancer.transport.api.http_client import ExchangeError

IDLE = 10.0
"""Seconds of silence after which the watch checks whether the member still serves."""

SILENCE_MAX = 900.0
"""A silent stream that cannot be checked is trusted for this many seconds.

There are two ways to check a stream: ask its member directly, or open a second stream. This limit applies if the member
shares its address with others, and a compaction prevents a second stream.

Every member reports its progress at least every 10 minutes (etcd's --watch-progress-notify-interval).
"""

_DENIED = ("PermissionDenied", "Unauthenticated", "auth store is old")


class Watch:
    """The events of some keys: `async with client.watch(...) as watch: async for event in watch: ...`.

    The iteration does not end by itself. If no member can be reached, the watch waits until a member answers. With
    `resume=False` the iteration ends when the connection breaks. This suits callers that then read the keys again.
    `seen` is a revision that the store has already reached. If the store later reports a lower revision, the store was
    restored from a backup.

    Entering the block raises NotReachedError and RefusedError. Iterating raises CompactedError, RestoredError, and
    RefusedError if the cluster refuses the watch. Cancelling an iteration loses no event.
    """

    def __init__(
        self,
        calls: Calls,
        request: WatchCreateRequest,
        *,
        idle: float = IDLE,
        resume: bool = True,
        seen: int = 0,
    ) -> None:
        self._calls = calls
        self._request = request
        self._idle = idle
        self._resume = resume
        self._next = request.start_revision  # 0 means "from now on", until the server reports its revision
        self._delivered = max(0, request.start_revision - 1)
        self._seen = seen  # the highest revision that the store has reached
        self._cluster_id = 0
        self._events: deque[Event] = deque()
        self._batch = 0  # the revision of the last event in `_events`
        self._streams: list[WatchStream] = []  # all streams start at the same revision

    @property
    def revision(self) -> int:
        """The caller has received all changes up to this revision. A later watch can start at this revision + 1."""
        return self._delivered

    def ends_revision(self, event: Event) -> bool:
        """Whether `event`, which the iteration has just returned, is the last one of its revision."""
        return not self._events or self._events[0].kv.mod_revision > event.kv.mod_revision

    def _take_arrived(self) -> list[Event]:
        """Return the events that the iteration would return without waiting, and count them as delivered."""
        events = [*self._events]
        if events:
            self._events.clear()
            self._delivered = self._batch
        return events

    async def __aenter__(self) -> Self:
        attempt = 0
        while not self._streams:
            try:
                self._streams = [await self._begin()]
            except BrokenError as error:
                attempt += 1
                if attempt > 2 * len(self._calls.endpoints.servers):
                    raise NotReachedError(f"no member started the watch: {error}") from None
                await self._calls.endpoints.pause(attempt)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        attempt = 0
        while not self._events:
            try:
                if not self._streams:
                    self._streams = [await self._begin()]
                else:
                    await self._receive()
                    attempt = 0
            except BrokenError, NotReachedError:
                await self._close()
                if not self._resume:
                    raise StopAsyncIteration from None
                attempt += 1
                await self._calls.endpoints.pause(attempt)
        event = self._events.popleft()
        if not self._events:
            self._delivered = self._batch
        return event

    async def _begin(self) -> WatchStream:
        wanted = {"progress_notify": True, "fragment": True, "start_revision": self._next}
        stream, message = await WatchStream.begin(self._calls, fields(self._request) | wanted)
        try:
            self._check_cluster(stream, message)
            if message.canceled:
                await self._canceled(stream, message)
            await self._check_history(message.header)
        except BaseException:
            await stream.close()
            raise
        if not self._next:
            self._next = message.header.revision + 1
            self._delivered = message.header.revision
        return stream

    async def _close(self) -> None:
        while self._streams:
            await self._streams.pop().close()

    async def _receive(self) -> None:
        stream, message = await self._message()
        if message.canceled:
            await self._canceled(stream, message)
        self._seen = max(self._seen, message.header.revision)
        events = stream.whole(message)
        # Up to etcd 3.6.1, a member that received a snapshot also sends changes from before the requested revision.
        news = [event for event in events if event.kv.mod_revision >= self._next]
        if news:
            self._events.extend(news)
            self._batch = news[-1].kv.mod_revision
            self._next = self._batch + 1
            others = [other for other in self._streams if other is not stream]
            self._streams = [stream]
            for other in others:
                await other.close()
        # A progress report: there were no changes up to this revision.
        elif not message.events and message.header.revision >= self._next:
            self._next = message.header.revision + 1
            self._delivered = message.header.revision

    async def _message(self) -> tuple[WatchStream, WatchMessage]:
        while True:
            try:
                async with asyncio.timeout(self._idle):
                    if len(self._streams) > 1:
                        await self._until_one_has_a_message()
                    stream = self._streams[0]
                    return stream, await stream.next()
            except TimeoutError:
                await self._probe()

    async def _until_one_has_a_message(self) -> None:
        """Wait until a stream has a message, and move that stream to the front.

        Close broken streams, but keep at least one.
        """
        while len(self._streams) > 1:
            done, _ = await asyncio.wait(
                [stream.reading() for stream in self._streams], return_when=asyncio.FIRST_COMPLETED
            )
            self._streams.sort(key=lambda stream: stream.reading() not in done)
            first = self._streams[0]
            if not isinstance(first.reading().exception(), BrokenError):
                return
            await self._streams.pop(0).close()

    async def _probe(self) -> None:
        """Check whether the member of the stream can still do a linearizable read, which needs a majority."""
        server, seen = self._streams[0].server, self._seen
        look = encoded(fields(self._look()))
        endpoints = self._calls.endpoints
        try:
            answer = decoded(await endpoints.ask_one(server, RANGE, look, timeout=endpoints.timeout), RangeResponse)
        except (ExchangeError, NotReachedError) as error:
            self._streams[0].avoid()
            raise BrokenError(str(error)) from None
        except RefusedError as error:
            if error.code not in ELSEWHERE:  # the read was refused, but even a refusal shows that the member answers
                return
            self._streams[0].avoid()
            raise BrokenError(str(error)) from None
        if 0 < answer.header.revision < seen:
            raise RestoredError(seen, answer.header.revision)
        if answer.header.member_id not in {0, *(stream.member for stream in self._streams)}:
            await self._begin_another()

    async def _begin_another(self) -> None:
        """Open a second stream, but keep the silent stream. This is for a member that cannot be asked directly."""
        silent = self._streams[0]
        while len(self._streams) > 1:
            await self._streams.pop().close()
        try:
            self._streams.append(await self._begin())
        except BrokenError, NotReachedError:
            return  # the next check tries this again
        except RestoredError:
            raise
        except CompactedError:
            # If the silent stream still works, it has missed nothing. We cannot check whether it works, so trust it for
            # SILENCE_MAX seconds.
            if asyncio.get_running_loop().time() - silent.last_received > SILENCE_MAX:
                raise

    async def _check_history(self, header: ResponseHeader) -> None:
        """Check that the store has reached the highest revision that this watch has seen.

        A single member may lag behind, but the revision of the whole cluster never goes back. If it has gone back, this
        raises RestoredError.
        """
        seen = self._seen
        if header.revision < seen:
            header = (await self._calls.read(RANGE, self._look(), RangeResponse)).header
        if header.revision < seen:
            raise RestoredError(seen, header.revision)
        self._seen = header.revision

    def _check_cluster(self, stream: WatchStream, message: WatchMessage) -> None:
        """Refuse a stream from another cluster: its revisions have nothing to do with ours.

        Raises RestoredError if the other cluster was restored from a backup of our cluster, and RefusedError otherwise.
        """
        found, revision = message.header.cluster_id, message.header.revision
        if self._cluster_id and found != self._cluster_id:
            # This watch may have seen revisions after the backup, so the difference may be less than the jump.
            least_jump = 1 if revision in CLOCK_REVISIONS else JUMP_LEAST // 2
            if revision >= self._seen + least_jump:
                raise RestoredError(self._seen, revision)
            raise RefusedError(
                Code.FAILED_PRECONDITION,
                f"{stream.server.url} belongs to another cluster than the server at which the watch began",
            )
        self._cluster_id = found

    async def _canceled(self, stream: WatchStream, message: WatchMessage) -> None:
        """Raise the right exception after the member has ended the watch."""
        if message.compact_revision or "compacted" in message.cancel_reason:
            raise CompactedError(message.compact_revision)
        if any(word in message.cancel_reason for word in _DENIED):
            # A member also gives this reason if the token has expired. In that case, this read fetches a new token. The
            # read raises RefusedError if the user really lacks the rights.
            await self._calls.read(RANGE, self._look(), RangeResponse)
        stream.avoid()  # this member may have reached its limit of watches
        raise BrokenError(message.cancel_reason.rpartition(" desc = ")[2] or "the member ended the watch")

    def _look(self) -> RangeRequest:
        """Build a small read that needs the same rights as the watch. Its answer contains the store's revision."""
        return RangeRequest(self._request.key, self._request.range_end, limit=1, keys_only=True)


def create_request(
    key: bytes,
    range_end: bytes = b"",
    *,
    start_revision: int = 0,
    prev_kv: bool = False,
    filters: Iterable[WatchFilter] = (),
) -> WatchCreateRequest:
    return WatchCreateRequest(key, range_end, start_revision, True, tuple(filters), prev_kv)
