"""Finds the backends at which a slow upload occupies a worker, and those that can read a chunked body. Responses,
health checks and `server_probes` show that.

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
    """The kinds from CLOSING on have few workers, and may give their application an empty body in place of chunks."""

    UNKNOWN = 0
    CONCURRENT = 1  # it promises to keep connections, as uWSGI also does
    KEEPING = 2  # it has answered two requests on one connection
    CLOSING = 3  # it closes each connection, and says so
    SILENTLY_CLOSING = 4  # it closes each connection, although its responses promise to keep it, as those of uWSGI do
    GUNICORN = 5  # any of its WSGI workers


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
        self._set(Kind.GUNICORN)

    def note_first_response(self, head: ResponseHead, number: int, *, could_keep: bool) -> None:
        """Learn from the first response on a connection. `number` counts all responses of the backend to this worker.
        `could_keep` means that the request gave the backend no reason to close.
        """
        if names_gunicorn(head.raw):
            self.note_gunicorn()
        elif head.keep_alive:
            if self.kind not in (Kind.SILENTLY_CLOSING, Kind.KEEPING):
                self._set(Kind.CONCURRENT)
        elif could_keep and head.status < 400 and not (head.length < 0 and is_live(head)):
            self._note_close(number)

    def note_silent_close(self) -> None:
        """The backend has closed a connection right after the first response, which had promised to keep it."""
        self._needed_closes -= 1
        if self.kind is Kind.KEEPING:  # another server may have taken the address
            self._set(Kind.CONCURRENT)
        if self._needed_closes <= 0 and self.kind in (Kind.CONCURRENT, Kind.CLOSING):
            self._set(Kind.SILENTLY_CLOSING)

    def note_kept(self) -> None:
        """A connection has carried a second response, or has stayed open for a while."""
        self._needed_closes = CLOSES_IN_A_ROW
        if self.kind is Kind.SILENTLY_CLOSING:
            self._set(Kind.CONCURRENT)

    def note_second_response(self) -> None:
        """Only this proves a kept connection, because uWSGI stays silent while its application cleans up."""
        if self.kind is not Kind.GUNICORN:
            self._set(Kind.KEEPING)

    def note_no_second_response(self) -> None:
        """The backend has answered a probe, but not twice on one connection."""
        if self.kind <= Kind.CONCURRENT:
            self._set(Kind.CLOSING)

    def _note_close(self, number: int) -> None:
        self._closes = self._closes + 1 if number == self._last_close + 1 else 1
        self._last_close = number
        if self.kind is Kind.SILENTLY_CLOSING:  # uWSGI's responses without a length show the close
            return
        is_concurrent = self.kind in (Kind.CONCURRENT, Kind.KEEPING)
        self._set(Kind.CONCURRENT if is_concurrent and self._closes < CLOSES_IN_A_ROW else Kind.CLOSING)


def kind_of_pool(kinds: Iterable[Kind]) -> Kind:
    """Return the least known kind, because an upload is buffered before its backend is picked."""
    least = Kind.UNKNOWN
    for kind in islice(kinds, POOL_SAMPLE):
        if kind is Kind.CONCURRENT or kind is Kind.KEEPING:
            return kind
        if kind is not Kind.UNKNOWN and (least is Kind.UNKNOWN or kind < least):
            least = kind
    return least


def can_read_chunks(kinds: Iterable[Kind]) -> bool:
    """Whether a pool with these kinds may get a body without a length. Probe first: a backend whose kind is still open
    after that does not answer, so the others speak for it.
    """
    return max(kinds, default=Kind.UNKNOWN) is Kind.KEEPING
