"""Finds the backends at which a slow upload occupies a worker. Responses and health checks show that.

All processes of a daemon share one cell for each slot. Any of them may write it, and the last observation wins.

Invariant: a cell names the address that it describes. So a backend never inherits the kind of its slot's last owner.
"""

from collections.abc import Iterable, MutableSequence
from enum import IntEnum
from itertools import islice
from typing import Final
from zlib import crc32

from balancer.protocols.http1.message import ResponseHead
from balancer.protocols.http1.response import names_gunicorn
from balancer.proxy.upstream.long_responses import is_live

# A backend that has kept a connection must close this many in a row, because all servers close some.
CLOSES_IN_A_ROW: Final = 20
POOL_SAMPLE: Final = 100  # so many backends stand for a larger pool, because each upload asks for its kind
_KIND_BITS: Final = 8


class Kind(IntEnum):
    """Each kind gets the buffering of the kinds before it, except that SILENTLY_CLOSING also gets that of chunks."""

    UNKNOWN = 0
    CONCURRENT = 1  # it keeps connections, so it can probably serve many at once
    SILENTLY_CLOSING = 2  # it closes each connection, although its responses promise to keep it, as those of uWSGI do
    CLOSING = 3  # it closes each connection, and says so
    GUNICORN = 4  # with threads or greenlets, or known only from a health check
    GUNICORN_SYNC = 5  # gunicorn that closes each connection


_KINDS: Final = tuple(Kind)


class KindCell:
    """The kind of the backend at `address`, which has the column `slot` of `cells`."""

    __slots__ = ("_cells", "_closes", "_last_close", "_needed_closes", "_slot", "_stamp")

    def __init__(self, cells: MutableSequence[int], slot: int, address: tuple[str, int, str]) -> None:
        self._cells = cells
        self._slot = slot
        self._stamp = crc32(ascii(tuple(address)).encode())
        self._closes = 0  # responses in a row that have closed their connections
        self._last_close = 0  # the number of the last of them
        self._needed_closes = 1  # how many more silent closes prove that the backend keeps no connection

    @property
    def kind(self) -> Kind:
        cell = self._cells[self._slot]
        stamp, kind = divmod(cell, 1 << _KIND_BITS)
        return _KINDS[kind] if stamp == self._stamp else Kind.UNKNOWN

    def _set(self, kind: Kind) -> None:
        self._cells[self._slot] = self._stamp << _KIND_BITS | kind

    def note_gunicorn(self) -> None:
        """A response names gunicorn, but does not show whether connections are kept."""
        self._set(max(self.kind, Kind.GUNICORN))

    def note_first_response(self, head: ResponseHead, number: int, *, could_keep: bool) -> None:
        """Learn from the first response on a connection. `number` counts all responses of the backend to this worker.
        `could_keep` means that the request gave the backend no reason to close.
        """
        is_gunicorn = names_gunicorn(head.raw)
        if head.keep_alive:
            if is_gunicorn or self.kind is not Kind.SILENTLY_CLOSING:
                self._set(Kind.GUNICORN if is_gunicorn else Kind.CONCURRENT)
        elif could_keep and head.status < 400 and not (head.length < 0 and is_live(head)):
            self._note_close(number, is_gunicorn=is_gunicorn)
        elif is_gunicorn:
            self.note_gunicorn()

    def note_silent_close(self) -> None:
        """The backend has closed a connection right after the first response, which had promised to keep it."""
        self._needed_closes -= 1
        if self._needed_closes <= 0 and self.kind in (Kind.CONCURRENT, Kind.CLOSING):
            self._set(Kind.SILENTLY_CLOSING)

    def note_kept(self) -> None:
        """A connection has carried a second response, or has stayed open for a while."""
        self._needed_closes = CLOSES_IN_A_ROW
        if self.kind is Kind.SILENTLY_CLOSING:
            self._set(Kind.CONCURRENT)

    def _note_close(self, number: int, *, is_gunicorn: bool) -> None:
        self._closes = self._closes + 1 if number == self._last_close + 1 else 1
        self._last_close = number
        if is_gunicorn:
            self._set(Kind.GUNICORN_SYNC)
        elif self.kind is Kind.SILENTLY_CLOSING:  # uWSGI's responses without a length show the close
            return
        elif self.kind is not Kind.CONCURRENT or self._closes >= CLOSES_IN_A_ROW:
            self._set(Kind.CLOSING)


def kind_of_pool(kinds: Iterable[Kind]) -> Kind:
    """Return the least known kind, because an upload is buffered before its backend is picked."""
    least = Kind.UNKNOWN
    for kind in islice(kinds, POOL_SAMPLE):
        if kind is Kind.CONCURRENT:
            return kind
        if kind is not Kind.UNKNOWN and (least is Kind.UNKNOWN or kind < least):
            least = kind
    return least
