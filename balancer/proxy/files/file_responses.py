"""The responses for files: selects the compressed or plain form, the byte range and the header fields.

nginx sends the same fields in the same order. These functions only make the responses, and `Folder` sends them.
"""

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

from balancer.errors import COMPLETED, Outcome
from balancer.protocols.http1.answers import STATUS_LINE
from balancer.protocols.http1.conditions import SELECTING, Verdict, judge, range_is_current
from balancer.protocols.http1.field_lines import has_field
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.protocols.http1.ranges import Span, UnsatisfiableError, content_range, part_heads, requested
from balancer.proxy.files.disk.file_lookup import Found
from balancer.proxy.files.disk.precompressed import accepted
from balancer.proxy.files.disk.stored_file import JOINED_MAX, StoredFile

if TYPE_CHECKING:
    from random import Random

    from balancer.protocols.http1.forwarding import Edit

READING: Final = (b"GET", b"HEAD")  # the methods with which clients can read files
_ACCEPT_ENCODING: Final = re.compile(rb"\naccept-encoding:[ \t]*([^\r]*)", re.IGNORECASE)


class FileResponse(NamedTuple):
    """A response with a status of 200, 206 or 304. `parts` make up the body: literal bytes, and ranges of the file."""

    head: ResponseHead
    file: StoredFile
    parts: Sequence[bytes | Span]


class Refusal(NamedTuple):
    """A response without the file. `fields` are header fields, each with its CRLF."""

    status: int
    fields: bytes


class ReadyFile:
    """A complete response with status 200. It is sent many times, only with different dates."""

    __slots__ = ("_content", "before_date", "rest")

    outcome: ClassVar[Outcome] = COMPLETED
    status: ClassVar[int] = 200

    def __init__(self, before_date: bytes, content: bytes) -> None:
        self.before_date = before_date
        joined = len(content) <= JOINED_MAX
        self._content = content if joined else b""
        self.rest = b"" if joined else content

    def text(self, date: bytes, *, close: bool, head: bool) -> bytes:
        """Return the response as it is sent. `head` means that the request has the method HEAD."""
        if close:
            date += b"\r\nConnection: close"
        return b"".join((self.before_date, date, b"\r\n\r\n", b"" if head else self._content))


class ReadyForms:
    """The ready responses for one file. A file has several forms if there are precompressed copies of it.

    Each form in memory has a ready response. But the uncompressed form has none if the route may compress it on the
    fly. The responses fit only requests whose header changes are `edit`.
    """

    __slots__ = ("_found", "_replies")

    def __init__(self, found: Found, edit: Edit | None, *, is_filtered: bool) -> None:
        self._found = found
        self._replies = {
            file.coding: ReadyFile(_before_date(found, file, edit), file.content)
            for file in found.all_files()
            if file.content is not None and (file.coding or not is_filtered)
        }

    def reply(self, head: RequestHead) -> ReadyFile | None:
        """Return the response to a request, or None if no ready response fits."""
        if not takes_ready(head):
            return None
        return self._replies.get(form_for(head, self._found).coding if self._found.compressed else b"")


def takes_ready(head: RequestHead) -> bool:
    """Whether a request asks for a whole file, without conditions."""
    return head.method in READING and head.minor > 0 and not has_field(head.raw, SELECTING)


def _before_date(found: Found, file: StoredFile, edit: Edit | None) -> bytes:
    """`edit` are the header changes of the route."""
    lines = _lines(found, file)
    return STATUS_LINE[200] + (lines if edit is None else edit(lines))[2:] + b"\r\nDate: "


def form_for(head: RequestHead, found: Found) -> StoredFile:
    """Return the precompressed form of a file that the client prefers, or the file itself."""
    if found.compressed:
        field = _ACCEPT_ENCODING.search(head.raw)
        for coding in accepted(field[1]) if field else ():
            if coding in found.compressed:
                return found.compressed[coding]
    return found.file


def respond(head: RequestHead, found: Found, rng: Random, more: bytes = b"") -> FileResponse | Refusal:
    """Return the response to a GET or HEAD request for a file. `rng` generates the multipart boundary. `more` are
    additional field lines, each preceded by CRLF.
    """
    file = form_for(head, found)
    verdict = judge(head, file.etag, file.modified, reliable=file.reliable)
    if verdict is Verdict.FAILED:
        return Refusal(412, b"")
    if verdict is Verdict.NOT_MODIFIED:
        lines = file.date_line + _vary(found) + b"\r\nETag: " + file.etag + more
        return FileResponse(_head(304, lines, 0), file, ())
    spans: Sequence[Span] = ()
    if not file.coding and range_is_current(head, file.etag, file.modified, reliable=file.reliable):
        try:
            spans = requested(head, file.size)
        except UnsatisfiableError:
            return Refusal(416, b"Content-Range: bytes */%d\r\n" % file.size)
    status, size, lines = 200, file.size, _lines(found, file)
    parts: list[bytes | Span] = [(0, size)] if size else []
    if spans:
        status = 206
        size, parts, lines = _partial(found, file, spans, b"%020d" % rng.randrange(10**20))
    is_head = head.method == b"HEAD"
    return FileResponse(_head(status, lines + more, 0 if is_head else size), file, () if is_head else parts)


def _partial(
    found: Found, file: StoredFile, spans: Sequence[Span], boundary: bytes
) -> tuple[int, list[bytes | Span], bytes]:
    media_type, extra = found.media_type, b""
    size = sum(end - start for start, end in spans)
    parts: list[bytes | Span] = list(spans)
    if len(spans) == 1:
        extra = b"\r\nContent-Range: " + content_range(spans[0], file.size)
    else:
        heads, last = part_heads(spans, file.size, media_type, boundary)
        parts = [part for pair in zip(heads, spans, strict=True) for part in pair] + [last]
        size += sum(map(len, heads)) + len(last)
        media_type = b"multipart/byteranges; boundary=" + boundary
    return size, parts, _described(media_type, size, found, file) + extra


def _lines(found: Found, file: StoredFile) -> bytes:
    """Return the header lines of a response with the whole file, each with a CRLF before it."""
    last = b"\r\nContent-Encoding: " + file.coding if file.coding else b"\r\nAccept-Ranges: bytes"
    return _described(found.media_type, file.size, found, file) + last


def _described(media_type: bytes, size: int, found: Found, file: StoredFile) -> bytes:
    return b"\r\nContent-Type: %b\r\nContent-Length: %d%b%b\r\nETag: %b" % (
        media_type,
        size,
        file.date_line,
        _vary(found),
        file.etag,
    )


def _vary(found: Found) -> bytes:
    return b"\r\nVary: Accept-Encoding" if found.compressed else b""


def _head(status: int, lines: bytes, length: int) -> ResponseHead:
    """Return the head of a response. `length` is the size of the body."""
    line = STATUS_LINE[status][:-2]
    # `keep_alive` is false because there is no connection to a backend that could be used again.
    return ResponseHead(line + lines + b"\r\n\r\n", status, len(line), line, length=length, keep_alive=False)
