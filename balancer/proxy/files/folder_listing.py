"""Answers a request for a folder without an index with a listing.

Pages are kept in the cache of files until its next check. So all clients that ask within that second share one scan.
"""

import asyncio
import re
from functools import partial
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

from balancer.clock import monotonic
from balancer.config.model.files import Listing
from balancer.protocols.http1.answers import prefers_json
from balancer.proxy.files.disk.file_cache import Entries, Entry
from balancer.proxy.files.disk.file_lookup import Found, Lookup
from balancer.proxy.files.disk.listing_pages import Pages, Wanted
from balancer.proxy.files.file_responses import Refusal, respond
from balancer.proxy.files.file_stream import FileStream

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

_ACCEPT: Final = re.compile(rb"\naccept:[ \t]*([^\r]*)", re.IGNORECASE)
_AFTER: Final = re.compile(rb"(?:\A|&)after=([^&]*)")


class FolderListing:
    """The listings of one route."""

    __slots__ = ("_entries", "_format", "_pages")

    def __init__(self, settings: Listing, lookup: Lookup) -> None:
        self._format = settings.format
        self._pages = Pages(lookup, settings.hide)
        self._entries: Entries = {}

    async def load(self, exchange: "Exchange", path: bytes) -> Entry:
        """Return the page that a request wants of the folder at `path` below the root. Raises OSError."""
        head, files = exchange.head, exchange.server.files
        after = _AFTER.search(head.query)
        as_json = self._format == "json" or (self._format == "auto" and prefers_json(_ACCEPT.findall(head.raw)))
        wanted = Wanted(head.path_with_parameters, path, unquote_to_bytes(after[1]) if after else b"", as_json)
        key = b"\0".join((b"%d" % as_json, wanted.shown, wanted.path, wanted.after))
        if (entry := self._kept(key)) is not None:
            return entry
        await files.scans.acquire()
        if (entry := self._kept(key)) is not None:
            files.scans.release()
            return entry
        # The scan goes on if the client leaves. It must count until its end, or leaving clients could fill all threads.
        scan = files.load(self._entries, key, partial(self._pages.make, wanted, files.private))
        scan.add_done_callback(lambda _: files.scans.release())
        return await asyncio.shield(scan)

    def _kept(self, key: bytes) -> Entry | None:
        entry = self._entries.get(key)
        return entry if entry is not None and entry.is_fresh(monotonic()) else None

    def send(self, exchange: "Exchange", entry: Entry) -> None:
        page = entry.result
        if not isinstance(page, Found):
            exchange.reply_with(404)
            return
        more = page.fields + (b"\r\nVary: Accept" if self._format == "auto" else b"")
        response = respond(exchange.head, page, exchange.server.rng, more)
        if isinstance(response, Refusal):
            exchange.reply_with(response.status, response.fields)
        else:
            exchange.answer(FileStream(exchange.server.wheel, exchange.server.files.threads, response))
