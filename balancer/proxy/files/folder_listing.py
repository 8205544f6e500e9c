"""Answers a request for a folder without an index with a listing.

Pages are kept in the cache of files until its next check. Clients that ask during a scan or until then share it.
"""

import asyncio
import re
from functools import partial
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.config.model.files import Listing
from balancer.protocols.http1.answers import prefers_json
from balancer.proxy.files.disk.file_cache import Entries, Entry, FileCache
from balancer.proxy.files.disk.file_lookup import Found, Lookup, Nothing
from balancer.proxy.files.disk.listing_pages import Pages, Wanted
from balancer.proxy.files.file_responses import Refusal, respond
from balancer.proxy.files.file_stream import FileStream

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

_ACCEPT: Final = re.compile(rb"\naccept:[ \t]*([^\r]*)", re.IGNORECASE)


def _wants_json(accept: list[bytes]) -> bool:
    """pip prefers its own type that ends in +json. It can read our HTML, but not our JSON."""
    types = b",".join(accept).lower()
    return prefers_json(accept) and (b"application/json" in types or b"text/html" not in types)


class FolderListing:
    """The listings of one route."""

    __slots__ = ("_entries", "_format", "_pages", "_scans")

    def __init__(self, settings: Listing, lookup: Lookup) -> None:
        self._format = settings.format
        self._pages = Pages(lookup, settings.hide)
        self._entries: Entries = {}
        self._scans: dict[bytes, asyncio.Future[Entry]] = {}

    async def load(self, exchange: Exchange, path: bytes) -> Entry:
        """Return the page that a request wants of the folder at `path` below the root. Raises OSError."""
        head, files = exchange.head, exchange.server.files
        as_json = self._format == "json" or (self._format == "auto" and _wants_json(_ACCEPT.findall(head.raw)))
        wanted = Wanted(head.path_with_parameters, path, as_json)
        key = b"\0".join((b"%d" % as_json, wanted.shown, wanted.path))
        asked = monotonic()
        known = self._known(key, asked)
        if known is None:
            await files.scans.acquire()
            known = self._known(key, asked)
            if known is None:
                known = self._scan(files, key, wanted)
            else:
                files.scans.release()
        return known if isinstance(known, Entry) else await asyncio.shield(known)

    def _known(self, key: bytes, asked: float) -> Entry | asyncio.Future[Entry] | None:
        entry = self._entries.get(key)
        return entry if entry is not None and entry.is_fresh(asked) else self._scans.get(key)

    def _scan(self, files: FileCache, key: bytes, wanted: Wanted) -> asyncio.Future[Entry]:
        """A scan goes on if its client leaves. It counts until its end, or leaving clients could fill all threads."""

        def ended(_: object) -> None:
            del self._scans[key]
            files.scans.release()

        make = partial(self._pages.make, wanted, files.private, files.large_pages)
        scan = self._scans[key] = files.load(self._entries, key, make)
        scan.add_done_callback(ended)
        return scan

    def send(self, exchange: Exchange, entry: Entry) -> None:
        page = entry.result
        if not isinstance(page, Found):
            exchange.reply_with(403 if page is Nothing.FORBIDDEN else 404)
            return
        more = b"\r\nVary: Accept" if self._format == "auto" else b""
        response = respond(exchange.head, page, exchange.server.rng, more)
        if isinstance(response, Refusal):
            exchange.reply_with(response.status, response.fields)
        else:
            exchange.answer(FileStream(exchange.server.wheel, exchange.server.files.threads, response))
