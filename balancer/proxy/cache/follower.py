"""A client that reads a large body while the fetch of another client is still storing it.

That fetch may be slow, or may break off. The client then sends its own request, a `CatchUp`, and keeps reading from the
entry until its own response is ahead.

Invariant: the client changes to its own response only if that response begins with all bytes of the entry. So the body
that the client gets is one whole response, and never a mix of two versions.
"""

from typing import TYPE_CHECKING, Final

from balancer.cache.rules.storing import fields_of
from balancer.cache.store.entry import Entry
from balancer.cache.store.messages import ARRIVING, BROKEN
from balancer.clock import monotonic
from balancer.errors import COMPLETED, Outcome
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.cache.cached_response import response_of
from balancer.proxy.cache.entry_stream import EntryStream
from balancer.proxy.cache.fetch import Fetch
from balancer.proxy.exchange.exchange import Exchange

if TYPE_CHECKING:
    from balancer.proxy.cache.cached_route import CachedRoute
    from balancer.proxy.upstream.pool_plan import Destination

_OF_VERSION: Final = (b"etag", b"last-modified", b"content-encoding", b"content-type")


class Follower(EntryStream):
    """The whole body of an entry with a known length. From `deadline` on, the client does not wait for bytes without
    sending its own request.
    """

    __slots__ = ("_cache", "_catch_up", "_destination", "_has_asked", "_is_late", "_timer")

    def __init__(
        self, exchange: Exchange, entry: Entry, cache: CachedRoute, destination: Destination, deadline: float
    ) -> None:
        super().__init__(exchange, entry)
        self._cache = cache
        self._destination = destination
        self._catch_up: CatchUp | None = None  # set while its response is behind the entry
        self._has_asked = False
        self._is_late = False
        self._timer = exchange.server.deadlines.at(deadline, self._stop_waiting)

    def free(self) -> None:
        self._timer.cancel()
        catch_up, self._catch_up = self._catch_up, None
        if catch_up is not None:
            catch_up.leave(self.exchange)
        super().free()

    def _stop_waiting(self) -> None:
        self._is_late = True
        self.produce()

    def _has_no_data(self, state: int) -> None:
        if not self._has_asked and (state == BROKEN or (state == ARRIVING and self._is_late)):
            self._has_asked = True
            catch_up = self._catch_up = CatchUp(self.exchange, self._cache, self._destination, self, self._entry)
            catch_up.start(None, None)
        elif self._catch_up is None:
            super()._has_no_data(state)

    # Called by the `CatchUp`.

    def overtaken(self, fetch: Fetch) -> None:
        self._catch_up = None
        self.leave_entry()
        self.fetch_began(fetch)

    def catch_up_ended(self) -> None:
        self._catch_up = None
        self.produce()


class CatchUp(Fetch):
    """The request of a `Follower`. Its response is not stored. `_compared` bytes of its body equal those of `entry`."""

    __slots__ = ("_compared", "_entry", "_follower")

    def __init__(
        self, original: Exchange, cache: CachedRoute, destination: Destination, follower: Follower, entry: Entry
    ) -> None:
        super().__init__(original, cache, destination, entry.name[0], None)
        self._follower = follower
        self._entry = entry
        self._compared = 0

    def _decide(self, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> None:
        if self._is_same_version(head):
            self._accept(head, last, monotonic())
            self._add(content, ended=last)
        else:
            self.dispatch.drop_response(head.status, monotonic())
            self._finish(COMPLETED)

    def _is_same_version(self, head: ResponseHead) -> bool:
        stored, fields = response_of(self._entry).stored, fields_of(head.raw[head.line_end : -4])
        is_alike = self.destination is self._home and head.status == stored.status and head.length == self._entry.length
        return is_alike and all(fields.get(name, [b""])[0] == stored.field(name) for name in _OF_VERSION)

    def _add(self, content: bytes, *, ended: bool) -> None:
        if self._reader is None:
            known = self._entry.read(self._compared, self._compared + len(content))
            if known is None or not content.startswith(known) or self._follower.closed:
                self._cancel()
                return
            self._compared += len(known)
            content = content[len(known) :]
            if content:
                self._reader = self._follower
                self._follower.overtaken(self)
        if self._reader is not None:
            super()._add(content, ended=ended)
        elif ended:
            self._complete()

    def _finish(self, outcome: Outcome) -> None:
        super()._finish(outcome)
        self._follower.catch_up_ended()
