"""Answers requests with the files of a folder.

A file in the worker's or the kernel's cache is sent at once. For every other path, the request waits for a thread.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

from balancer.clock import monotonic
from balancer.config.model import FilesAction
from balancer.protocols.http1.target import normalise_path
from balancer.proxy.exchange.encoded_response import ResponseEncoding
from balancer.proxy.exchange.grpc_adapter import CallFilter
from balancer.proxy.files.disk.file_cache import Entries, Entry
from balancer.proxy.files.disk.file_lookup import Found, Look, Lookup, Nothing, Script
from balancer.proxy.files.file_responses import READING, ReadyFile, ReadyForms, Refusal, respond, takes_ready
from balancer.proxy.files.file_stream import FileStream
from balancer.proxy.files.folder_listing import FolderListing
from balancer.proxy.files.guarded_files import GuardedScripts, below_root, guarded_path, pass_guards, pass_on
from balancer.proxy.upstream.request import ScriptFile
from balancer.routing.file_guards import FileGuards
from balancer.telemetry import events
from balancer.telemetry.line_limit import LineLimit
from balancer.telemetry.logs import get_logger

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.route_plan import RoutePlan
    from balancer.proxy.upstream.pool_plan import Destination

log = get_logger()

LINES_PER_MINUTE: Final = 5  # per folder
PATH_BYTES: Final = 300
FALLBACK: Final = b""  # the key of the fallback file in the cache; the keys of requests begin with a slash
_READING_OR_POST: Final[tuple[bytes, ...]] = (*READING, b"POST")
_WITHOUT_INDEX: Final = (Nothing.FORBIDDEN, Nothing.BARE_FOLDER)


def _is_filtered(route: RoutePlan, found: Found) -> bool:
    """Compression leaves most images alone. The header changes of the route can give a file another type."""
    chain = route.filter
    if isinstance(chain, CallFilter):  # a request for a file is never a call
        chain = chain.inner
    if not isinstance(chain, ResponseEncoding):
        return chain is not None
    lines = b"\r\nContent-Type: " + found.media_type
    edit = route.edits.edit_response
    return chain.covers_type(lines if edit is None else edit(lines))


def _has_route_edits(exchange: Exchange) -> bool:
    """Whether the response gets just those header changes of its route that need no values of a request."""
    return exchange.route is not None and exchange.edits.edit_response is exchange.route.edits.edit_response


def _name(exchange: Exchange, path: bytes) -> bytes:
    """Return what to look up for a request with this path."""
    assert exchange.route is not None
    if exchange.route.rewrite is None:
        return unquote_to_bytes(path) if b"%" in path else path
    below = below_root(exchange)
    # If only the prefix was requested, a slash must be added, because relative links on the index page need it.
    return b"" if below == b"/" and not path.endswith(b"/") else below


class Folder:
    """The folder of one route. `php` runs its PHP scripts. Requests that match no file go to `otherwise`.

    `fallback_root` is a Folder of its own. It returns the requests that it cannot answer to `first`.
    """

    __slots__ = (
        "_entries",
        "_fallback",
        "_first",
        "_guards",
        "_limit",
        "_listing",
        "_lookup",
        "_otherwise",
        "_php",
        "_second",
        "_sendfile",
        "_through_cache",
    )

    def __init__(
        self,
        action: FilesAction,
        php: Destination | None,
        otherwise: Destination | None,
        through_cache: Callable[[Exchange, Destination], None] | None = None,
        guards: FileGuards | None = None,
        *,
        first: Folder | None = None,
        world_readable: bool = False,
    ) -> None:
        self._first: Folder | None = first
        self._second: Folder | None = None
        if action.fallback_root is not None:
            second = FilesAction(root=action.fallback_root, index=(), links=action.links, sendfile=action.sendfile)
            self._second = Folder(second, None, None, None, guards, first=self, world_readable=world_readable)
        self._guards = guards
        self._lookup = Lookup(
            action.root,
            action.index,
            action.default_extension,
            scripts=php is not None,
            by_owner=action.links == "owner",
            world_readable=world_readable,
        )
        self._listing = None if action.listing is None else FolderListing(action.listing, self._lookup)
        self._php = php
        self._sendfile = action.sendfile
        self._through_cache = through_cache
        self._otherwise = otherwise
        fallback = action.fallback_file
        self._fallback = None if fallback is None else unquote_to_bytes(normalise_path(fallback.encode("utf-8")))
        self._limit = LineLimit(LINES_PER_MINUTE)
        self._entries: Entries = {}  # by the path of the request, in its normal form

    def begin(self, exchange: Exchange) -> None:
        """Answer a request, or send it to a pool. Raises ProtocolError."""
        head = exchange.head
        # The cache key of a file is its normalised path. In nearly all requests, the target is exactly this path,
        # without a query. If a gate has changed the headers for this request, skip the prepared responses, which do not
        # contain the gate's changes.
        entry = self._entries.get(head.target) if _has_route_edits(exchange) else None
        if entry is not None and entry.ready is not None and entry.is_fresh(exchange.started):
            reply = entry.ready.reply(head)
            if reply is not None:
                exchange.reply_at_once(reply)
                return
        is_normal = exchange.server.files.stubs.has(self._lookup.mount, head.target)
        path = head.target if is_normal else head.path_with_parameters
        if path not in self._entries and self._send_stub(exchange, path):
            return
        entry = exchange.server.files.get(self._entries, path, exchange.started)
        if entry is not None:
            self._answer(exchange, entry)
        elif b"%2F" in path and not self._may_name_script(exchange, path):
            self._answer(exchange, Entry(self._entries, path, Look(Nothing.MISSING, (), path), exchange.started))
        else:
            self._search(exchange, path, _name(exchange, path))

    def _may_name_script(self, exchange: Exchange, path: bytes) -> bool:
        return self._php is not None and b".php" in _name(exchange, path)

    def _send_stub(self, exchange: Exchange, path: bytes) -> bool:
        """Answer without a lookup, if the file has a stub."""
        files = exchange.server.files
        if not files.passes_over() or not _has_route_edits(exchange) or not takes_ready(exchange.head):
            return False
        parts = files.stubs.read(self._lookup.mount, path, files.private)
        if parts is not None:
            exchange.reply_at_once(ReadyFile(parts[0], parts[1]))
        return parts is not None

    def _search(self, exchange: Exchange, key: bytes, name: bytes) -> None:
        """Look for the file `name`, and answer the request."""
        assert exchange.route is not None
        # The cache uses the path of the request. So after a rewrite, a result is valid only for this whole path.
        covered = None if exchange.route.rewrite is None else key
        files = exchange.server.files
        look = self._lookup.find_cached(name, files.private)
        if look is None:
            exchange.prepare(self._load(exchange, key, partial(self._find, name, covered)))
        else:
            self._answer_new(exchange, key, files.offer(self._entries, key, look.covering(covered), exchange.started))

    def _find(self, name: bytes, covered: bytes | None) -> Look:
        return self._lookup.find(name).covering(covered)

    async def _load(self, exchange: Exchange, key: bytes, find: Callable[[], Look]) -> Callable[[], None]:
        """Look for a file, and return the function that then answers the request."""
        try:
            entry = await exchange.server.files.load(self._entries, key, find)
        except OSError as error:
            self._log(key, str(error))
            return partial(exchange.reply_with, 500)
        return partial(self._answer_new, exchange, key, entry)

    def _answer_new(self, exchange: Exchange, key: bytes, entry: Entry) -> None:
        if entry.problem:
            self._log(key, entry.problem)
        self._answer(exchange, entry, last=key == FALLBACK)

    def _log(self, key: bytes, detail: str) -> None:
        unlogged = self._limit.admit(key, monotonic())
        if unlogged is not None:
            path = (key or b"fallback_file")[:PATH_BYTES].decode("ascii", "backslashreplace")
            log.warning(events.FILE_NOT_SENT, path=path, detail=detail, unlogged=unlogged)

    def _answer(self, exchange: Exchange, entry: Entry, *, last: bool = False) -> None:
        """Answer a request with the file or script in `entry`. `last` means that this is the fallback file."""
        result = entry.result
        if not isinstance(result, Script) and b"%2F" in entry.key:  # no name of a file contains a slash
            result = Nothing.MISSING
            entry = Entry(self._entries, entry.key, Look(result, (), entry.key), exchange.started)
        reads = exchange.head.method in READING
        if self._guards is not None and self._takes_detour(exchange, entry, self._guards):
            return
        if isinstance(result, Script):
            self._run(exchange, result)
        elif isinstance(result, Found) and reads:
            self._send(exchange, entry, result)
        elif result is Nothing.FOLDER and reads:
            self._add_slash(exchange)
        elif self._listing is not None and result in _WITHOUT_INDEX and reads and not (last or entry.problem):
            # With a problem, the folder or its index cannot be read. Such an index may be meant to hide the names.
            if exchange.head.path_with_parameters.endswith(b"/"):
                exchange.prepare(self._list(exchange, self._listing))
            else:
                self._add_slash(exchange)
        elif self._second is not None and isinstance(result, Nothing) and not last:
            self._second.begin(exchange)
        elif self._first is not None:
            self._first.answer_without_file(exchange, result if isinstance(result, Found) else Nothing.MISSING, last)
        else:
            self.answer_without_file(exchange, result, last)

    def answer_without_file(self, exchange: Exchange, result: Found | Nothing, last: bool) -> None:
        if self._fallback is not None and isinstance(result, Nothing) and not last:
            self._fall_back(exchange, self._fallback)
        elif self._otherwise is not None:
            self._pass_on(exchange, self._otherwise)
        else:
            self._refuse(exchange, result)

    def _takes_detour(self, exchange: Exchange, entry: Entry, guards: FileGuards) -> bool:
        """Return False if the file in `entry` can have no guards that the request has not passed."""
        result = entry.result
        # As in nginx, a POST for a folder needs the guards of its index, although the pool answers it.
        is_post = exchange.head.method == b"POST" and entry.key != FALLBACK
        if isinstance(result, Script) or (isinstance(result, Found) and (is_post or exchange.head.method in READING)):
            file = result.path
        else:
            return False
        assert exchange.route is not None
        # Only a file without further guards has `ready`. After a rewrite, the fallback's path depends on the request.
        if entry.ready is not None and (entry.key != FALLBACK or exchange.route.rewrite is None):
            return False
        if entry.key != FALLBACK and file == _name(exchange, entry.key):
            return False
        path = guarded_path(exchange, guards, file)
        if not path:
            return False
        is_fallback = entry.key == FALLBACK or file == self._fallback
        is_fallback = is_fallback or (self._otherwise is not None and file == self._otherwise.pool.index_script)
        pass_guards(exchange, guards, path, partial(self._answer_guarded, exchange, entry), is_fallback=is_fallback)
        return True

    def _answer_guarded(self, exchange: Exchange, entry: Entry) -> None:
        """Such a file gets no prepared response, because `begin` would send that to everybody."""
        result = entry.result
        if isinstance(result, Script):
            self._run(exchange, result)
        elif isinstance(result, Found) and exchange.head.method not in READING:
            self.answer_without_file(exchange, result, True)
        elif isinstance(result, Found) and entry.descriptors:  # the cache may have closed it while a guard waited
            exchange.prepare(self._open_again(exchange, result.path))
        elif isinstance(result, Found):
            self._stream(exchange, result)

    async def _open_again(self, exchange: Exchange, file: bytes) -> Callable[[], None]:
        key = b"?" + file  # no request has such a path
        try:
            entry = await exchange.server.files.load(self._entries, key, partial(self._find, file, key))
        except OSError as error:
            self._log(file, str(error))
            return partial(exchange.reply_with, 500)
        result = entry.result
        if isinstance(result, Found) and result.path == file:
            return partial(self._stream, exchange, result)
        return partial(exchange.reply_with, 404)

    async def _list(self, exchange: Exchange, listing: FolderListing) -> Callable[[], None]:
        try:
            entry = await listing.load(exchange, below_root(exchange).rstrip(b"/") + b"/")
        except OSError as error:
            self._log(exchange.head.path_with_parameters, str(error))
            return partial(exchange.reply_with, 500)
        return partial(listing.send, exchange, entry)

    def _fall_back(self, exchange: Exchange, path: bytes) -> None:
        entry = exchange.server.files.get(self._entries, FALLBACK, exchange.started)
        if entry is not None:
            self._answer(exchange, entry, last=True)
        else:
            self._search(exchange, FALLBACK, path)

    def _refuse(self, exchange: Exchange, result: Found | Nothing) -> None:
        """Answer a request that neither a file nor a pool can serve. nginx answers with the same status."""
        if isinstance(result, Found) or exchange.head.method not in _READING_OR_POST:
            exchange.reply_with(405, b"Allow: GET, HEAD\r\n")
        elif result in (Nothing.FOLDER, Nothing.BARE_FOLDER):
            self._add_slash(exchange)
        else:
            exchange.reply_with(403 if result is Nothing.FORBIDDEN else 404)

    def _add_slash(self, exchange: Exchange) -> None:
        """Redirect to the same path with a slash at its end. Relative links on the page of a folder need this slash."""
        head = exchange.head
        query = b"?" + head.query if head.query else b""
        exchange.reply_with(301, b"Location: " + head.path_with_parameters + b"/" + query + b"\r\n")

    def _run(self, exchange: Exchange, script: Script) -> None:
        assert self._php is not None
        exchange.run_script(ScriptFile(self._lookup.root, script.path, script.path_info))
        pass_on(exchange, self._php, self._through_cache)

    def _send(self, exchange: Exchange, entry: Entry, found: Found) -> None:
        head = exchange.head
        is_first = entry.ready is None
        if is_first:
            route = exchange.route
            assert route is not None
            entry.keep(ReadyForms(found, route.edits.edit_response, is_filtered=_is_filtered(route, found)))
        # `begin` did not find this entry, because the target has a query or escapes.
        reply = entry.ready.reply(head) if _has_route_edits(exchange) else None
        if reply is not None:
            if is_first and entry.key != FALLBACK:
                exchange.server.files.stubs.add(self._lookup.mount, entry.key, entry.facts, reply.before_date)
            exchange.reply_at_once(reply)
            return
        self._stream(exchange, found)

    def _stream(self, exchange: Exchange, found: Found) -> None:
        response = respond(exchange.head, found, exchange.server.rng)
        if isinstance(response, Refusal):
            exchange.reply_with(response.status, response.fields)
        else:
            exchange.answer(FileStream(exchange.server.wheel, exchange.server.files.threads, response, self._sendfile))

    def _pass_on(self, exchange: Exchange, destination: Destination) -> None:
        if self._guards is not None and destination.pool.is_fastcgi:
            GuardedScripts(self._guards, self._through_cache).send(exchange, destination)
        else:
            pass_on(exchange, destination, self._through_cache)
