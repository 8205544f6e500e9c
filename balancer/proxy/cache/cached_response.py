"""The data that a worker keeps in memory for one cache entry: the parsed head, compressed bodies, and ready responses.

Invariant: nothing here depends on one client. The store counts the size of this data, and drops the data together with
the entry.
"""

import re
import struct
from typing import TYPE_CHECKING, Final

from balancer.cache.rules import cache_status
from balancer.cache.rules.stored import Stored, unpacked
from balancer.cache.store.entry import Entry
from balancer.cache.store.messages import COMPLETE
from balancer.protocols.http1.forwarding import response_head
from balancer.protocols.http1.message import UNTIL_CLOSE, ResponseHead
from balancer.proxy.cache.ready_hit import ReadyHit

if TYPE_CHECKING:
    from balancer.protocols.compression.codings import Coding
    from balancer.proxy.exchange.encoded_response import ResponseEncoding
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.worker_context import WorkerContext

COMPRESSED_MAX: Final = 2 * 1024 * 1024
"""The largest body whose compressed form is kept. This is enough for the scripts of most sites. The event loop reads
such a body in one piece.
"""
ONLY_FOR_CACHE: Final = re.compile(rb"\r\nx-accel-expires:[^\r]*", re.IGNORECASE)
"""Clients do not get this field. A stored head keeps it, because it still applies after a 304."""
_TIME: Final = struct.Struct("d")


def packed(stored: Stored, received: float) -> bytes:
    """Return the head in the form in which the store keeps it. `received` is the time at which the backend's head
    arrived.
    """
    return _TIME.pack(received) + stored.packed()


def response_of(entry: Entry) -> CachedResponse:
    if entry.ready is None:
        entry.keep(CachedResponse(entry.head))
    response: CachedResponse = entry.ready
    return response


def head_of(status_line: bytes, lines: bytes, size: int) -> ResponseHead:
    """Return the head for a body of `size` bytes, or of unknown size if `size` is negative. `lines` must include a
    Date.
    """
    status = int(status_line[9:12])
    lines = ONLY_FOR_CACHE.sub(b"", lines)
    if size >= 0 and status != 204 and status != 304:
        lines += b"\r\nContent-Length: %d" % size
    raw, length = status_line + lines + b"\r\n\r\n", size if size >= 0 else UNTIL_CLOSE
    # `keep_alive` is false because there is no connection to a backend that could be used again.
    return ResponseHead(raw, status, len(status_line), status_line, length=length, has_date=True, keep_alive=False)


def hit_lines(stored: Stored, now: float) -> bytes:
    return age_line(stored, now) + cache_status.hit(stored, now)


def age_line(stored: Stored, now: float) -> bytes:
    return b"\r\nAge: %d" % stored.age(now)


class CachedResponse:
    """One entry in one worker. `received` is the time at which its head arrived from the backend."""

    __slots__ = ("_age", "_charged", "_compressed", "_plan", "_ready", "received", "stored")

    def __init__(self, head: bytes) -> None:
        self.received: float = _TIME.unpack_from(head)[0]
        self.stored = unpacked(head[_TIME.size :])
        self._compressed: dict[bytes, bytes | None] = {}  # by coding; None while the body is being compressed
        self._ready: dict[bytes, ReadyHit] = {}  # by the coding that the client prefers
        self._age = 0  # the Age in the ready responses
        self._plan: object = None  # identifies the route plan that the ready responses were made for
        self._charged = 0  # the bytes that the store counts for the ready responses

    def ready(
        self, exchange: Exchange, entry: Entry, plan: object, encoding: ResponseEncoding | None, now: float
    ) -> ReadyHit | None:
        """Return the whole response, or None if its body is not in this worker's memory. Call this only for status 200,
        and only if all requests with this `plan` have the same header changes.
        """
        age = self.stored.age(now)
        if age != self._age or plan is not self._plan:
            self._age, self._plan = age, plan
            self._ready.clear()
        name = b"" if encoding is None else encoding.preferred_by(exchange.head)
        ready = self._ready.get(name)
        if ready is None:
            ready = self._make_ready(exchange, entry, encoding, now)
            if ready is not None:
                self._ready[name] = ready
                size = sum([len(each.whole) for each in self._ready.values()])
                exchange.server.cache.charge(entry, max(size - self._charged, 0))
                self._charged = max(size, self._charged)
        return ready

    def _make_ready(
        self, exchange: Exchange, entry: Entry, encoding: ResponseEncoding | None, now: float
    ) -> ReadyHit | None:
        stored, body, edit = self.stored, entry.content, exchange.edits.edit_response
        head = head_of(stored.status_line, stored.lines + hit_lines(stored, now), entry.length)
        encoded = None if encoding is None else encoding.response_for(exchange.head.with_method(b"GET"), head, edit)
        if encoded is not None and encoded.coding is not None:
            body = self.compressed(exchange.server, entry, encoded.coding)
        if body is None:
            return None
        if encoded is not None:
            head, edit = encoded.head(len(body)), None
        return ReadyHit(response_head(head, 1, False, b"", edit), body)

    def compressed(self, server: WorkerContext, entry: Entry, coding: Coding) -> bytes | None:
        """Return the body with this coding. If the result is None, the caller must compress the body itself."""
        if coding.name not in self._compressed and entry.state == COMPLETE and entry.size <= COMPRESSED_MAX:
            self._compressed[coding.name] = None
            body = entry.read(0, entry.size)
            if body is not None:
                job = Compression(server, entry, coding, body)
                if server.encoding_turns.take(len(body)):
                    job.encoded(job.encode())
                else:
                    server.encoding_turns.later(job, len(body))
        return self._compressed.get(coding.name)

    def keep(self, name: bytes, compressed: bytes) -> None:
        self._compressed[name] = compressed


class Compression:
    """Compresses the body of an entry once, for all later hits. This is a `Piece` for `EncodingTurns`."""

    __slots__ = ("_body", "_coding", "_entry", "_server")

    def __init__(self, server: WorkerContext, entry: Entry, coding: Coding, body: bytes) -> None:
        self._server = server
        self._entry = entry
        self._coding = coding
        self._body = body

    @property
    def wanted(self) -> bool:
        return self._entry.is_current()

    def encode(self) -> bytes:
        return self._coding.encode(self._body)

    def encoded(self, out: bytes) -> None:
        response_of(self._entry).keep(self._coding.name, out)
        self._server.cache.charge(self._entry, len(out))

    def spoiled(self) -> None:
        """Called when the compression has failed. Each hit then compresses the body for its own client."""
