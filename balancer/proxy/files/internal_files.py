"""Sends a file when a backend's response asks for it (`internal_files` of a route). So the application decides which
client may download a file, and the balancer sends the file.

The backend uses either X-Accel-Redirect with an internal URL path, as for nginx, or X-Sendfile with a file system path,
as for Apache and lighttpd. The file must be in one of the folders of the route.
"""

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from balancer.clock import monotonic
from balancer.config.schema.path_pattern import compile_path_pattern
from balancer.protocols.http1.dates import date_of
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import ResponseHead
from balancer.proxy.exchange import local_replies
from balancer.proxy.files.disk.file_cache import Entries, Entry, FileCache
from balancer.proxy.files.disk.file_lookup import Found, Lookup
from balancer.proxy.files.disk.stored_file import StoredFile
from balancer.proxy.files.file_responses import Refusal, respond
from balancer.proxy.files.file_stream import FileStream
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange

log: Final = get_logger()

LINES_PER_MINUTE: Final = 5  # per route
PATH_BYTES: Final = 300
_UNESCAPED: Final = "/!$&'()*+,;=:@"  # RFC 3986 section 3.3
_CONTENT_TYPE: Final = re.compile(rb"\r\ncontent-type:[ \t]*([^\r]*)", re.IGNORECASE)
# The fields that stay after X-Accel-Redirect. nginx keeps only the first four. Without the rest, browsers would refuse
# a download from another origin, or run scripts in an uploaded file, and caches would mix up users. Content-Type is
# kept as well, but `file_responses` writes that field.
_KEPT: Final = re.compile(
    rb"\r\n(?:set-cookie|content-disposition|cache-control|expires|vary|access-control-[a-z-]+|timing-allow-origin"
    rb"|cross-origin-[a-z-]+|content-security-policy(?:-report-only)?|x-content-type-options|x-frame-options"
    rb"|referrer-policy):[^\r]*",
    re.IGNORECASE,
)
_KEPT_IN_ERRORS: Final = re.compile(rb"\r\n(?:set-cookie|vary|access-control-[a-z-]+):[^\r]*", re.IGNORECASE)
# Apache keeps all fields except those that describe the body of the backend's response.
_DROPPED_BY_APACHE: Final = re.compile(
    rb"\r\n(?:content-(?:type|length|encoding|range)|accept-ranges|last-modified|etag|date"
    rb"|x-sendfile|x-accel-redirect):[^\r]*",
    re.IGNORECASE,
)
_LAST_MODIFIED: Final = re.compile(rb"\r\nlast-modified:[ \t]*([^\r]*)", re.IGNORECASE)
_ETAG: Final = re.compile(rb'\r\netag:[ \t]*((?:W/)?"[^"\r]*")', re.IGNORECASE)
# Some frameworks compute a tag from the empty body. With it, clients would keep an old version of the file for ever.
# These are the beginnings of MD5, SHA-1 and SHA-256 of nothing, and SHA-1 in Base64.
_OF_EMPTY_BODY: Final = re.compile(rb"d41d8cd98f00|da39a3ee5e6b|e3b0c44298fc|2jmj7l5rSw0y")


class _Place(NamedTuple):
    """A path below one of the folders. `internal` is the whole internal path, as patterns for paths see it."""

    internal: bytes
    lookup: Lookup
    entries: Entries
    path: bytes

    def cached(self, files: FileCache) -> Entry | None:
        """Return the entry, unless that needs a thread."""
        now = monotonic()
        entry = files.get(self.entries, self.path, now)
        if entry is None and (look := self.lookup.find_cached(self.path, files.private)) is not None:
            return files.offer(self.entries, self.path, look, now)
        return entry


class InternalFiles:
    """The folders of one route. `_folders` has their internal paths without a slash at the end, the longest first."""

    __slots__ = ("_denied", "_folders", "_limit")

    def __init__(self, folders: Mapping[str, str], denied: Sequence[str], *, world_readable: bool = False) -> None:
        self._denied = [compile_path_pattern(pattern) for pattern in denied]
        paths = sorted(folders, key=len, reverse=True)
        lookup = partial(Lookup, index=(), scripts=False, exact=True, world_readable=world_readable)
        self._folders: list[tuple[bytes, Lookup, Entries]] = [
            (unquote_to_bytes(path).rstrip(b"/"), lookup(folders[path]), {}) for path in paths
        ]
        self._limit = LineLimit(LINES_PER_MINUTE)

    def send(self, exchange: Exchange, head: ResponseHead) -> None:
        """Answer with the file that is named in `head`. The attempt at the backend has ended."""
        wanted = _Wanted(exchange, head, self._limit)
        places = [place for name in wanted.readings() if (place := self._place_of(name, by_place=wanted.by_place))]
        if not places:
            wanted.refuse("a backend asks the balancer to send it, but it is in no folder of internal_files")
            return
        if any(denies(place.internal) for denies in self._denied for place in places):
            wanted.refuse("a backend asks the balancer to send it, but internal_deny forbids this", 403)
            return
        entry = places[0].cached(exchange.server.files)
        if entry is not None and (len(places) == 1 or isinstance(entry.result, Found)):
            wanted.answer(entry)
        else:
            exchange.prepare(wanted.load(places))

    def _place_of(self, name: bytes, *, by_place: bool) -> _Place | None:
        for prefix, lookup, entries in self._folders:
            start = lookup.root.rstrip(b"/") if by_place else prefix
            if name.startswith(start + b"/") and b"/../" not in name + b"/":
                path = name[len(start) :]
                internal = quote(posixpath.normpath(prefix + b"/" + path.lstrip(b"/")), safe=_UNESCAPED)
                return _Place(internal.encode("ascii"), lookup, entries, path)
        return None


class _Wanted:
    """The file that a backend asks us to send. If `by_place` is true, `name` is a file system path, and not an internal
    path.
    """

    __slots__ = ("_exchange", "_limit", "_lines", "by_place", "name")

    def __init__(self, exchange: Exchange, head: ResponseHead, limit: LineLimit) -> None:
        self._exchange = exchange
        self._limit = limit
        self._lines = remaining_lines(head.raw, head.line_end, head.cuts)
        self.by_place, value = head.named_file()
        self.name = value if self.by_place else unquote_to_bytes(value.partition(b"?")[0])

    def readings(self) -> Iterator[bytes]:
        """Yield the names that the backend may mean, the likeliest first. Rack and Flask write X-Sendfile as it is on
        the disk, and applications for lighttpd escape it.
        """
        yield self.name
        if self.by_place and (unescaped := unquote_to_bytes(self.name)) != self.name:
            yield unescaped

    async def load(self, places: Sequence[_Place]) -> Callable[[], None]:
        """Look for the first file that exists, and return the function that then answers the request."""
        files = self._exchange.server.files
        try:
            for _, lookup, entries, path in places:
                known = files.get(entries, path, monotonic())
                entry = known or await files.load(entries, path, partial(lookup.find, path))
                if isinstance(entry.result, Found) or entry.problem:
                    break
        except OSError as error:
            return partial(self.refuse, str(error), 500)
        return partial(self.answer, entry)

    def answer(self, entry: Entry) -> None:
        exchange, found, lines = self._exchange, entry.result, self._lines
        if not isinstance(found, Found):
            self.refuse(entry.problem or "a backend asks the balancer to send it, but there is no such file")
            return
        media_type = _CONTENT_TYPE.search(lines)
        if media_type is not None and media_type[1]:
            found = Found(found.file, media_type[1], found.compressed)
        kept = _DROPPED_BY_APACHE.sub(b"", lines) if self.by_place else b"".join(_KEPT.findall(lines))
        file = found.file
        if self.by_place:
            found = Found(_with_validators(file, lines), found.media_type, found.compressed)
        response = respond(exchange.head, found, exchange.server.rng, kept)
        if isinstance(response, Refusal):
            self._reply(response.status, response.fields)
        else:
            response = response._replace(file=file)  # the original counts the users of the descriptor
            exchange.answer(FileStream(exchange.server.wheel, exchange.server.files.threads, response))

    def refuse(self, detail: str, status: int = 404) -> None:
        """Log why the file is not sent, and answer with an error."""
        unlogged = self._limit.admit(self.name, monotonic())
        if unlogged is not None:
            path = self.name[:PATH_BYTES].decode("utf-8", "backslashreplace")
            log.warning(events.FILE_NOT_SENT, path=path, detail=detail, unlogged=unlogged)
        self._reply(status, b"")

    def _reply(self, status: int, fields: bytes) -> None:
        """Send an error with the backend's cookies and CORS fields. Drop the backend's caching headers, which are meant
        for the file.
        """
        kept = b"".join(line[2:] + b"\r\n" for line in _KEPT_IN_ERRORS.findall(self._lines))
        self._exchange.send_reply(local_replies.with_status(self._exchange, status, fields + kept))


def _with_validators(file: StoredFile, lines: bytes) -> StoredFile:
    """Return a copy of `file` with the ETag and Last-Modified in the backend's `lines`, as Apache uses them."""
    if (tag := _ETAG.search(lines)) and not _OF_EMPTY_BODY.search(tag[1]):
        file = replace(file, etag=tag[1])
    if (modified := date_of(_LAST_MODIFIED.findall(lines))) is not None:
        file = replace(file, modified_ns=modified * 10**9, reliable=True)
    return file
