"""The request with which the cache fetches or validates a response, and the result of a 304 (RFC 9111 section 4.3)."""

from typing import Final

from balancer.cache.rules.stored import Stored
from balancer.cache.rules.storing import fields_of
from balancer.protocols.http1.field_lines import field_names, without_fields
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import ResponseHead

_OF_CLIENT: Final = field_names(("if-none-match", "if-modified-since", "if-range", "range"))
# These fields describe the bytes of the stored body, which a 304 does not change.
_OF_BODY: Final = field_names(("content-length", "content-encoding", "content-range", "etag"))


def fill_lines(lines: bytes, stored: Stored | None) -> bytes:
    """Return the field lines of a request without its conditions and its range.

    If the stale response `stored` has a validator, the backend may answer with 304.
    """
    lines = without_fields(lines, _OF_CLIENT)
    if stored is None or not stored.has_validator:
        return lines
    # If there is an ETag, do not send the date. Some backends would answer 304 for a matching date, even if the ETag
    # differs.
    tag = stored.field(b"etag")
    return lines + (
        b"\r\nIf-None-Match: " + tag if tag else b"\r\nIf-Modified-Since: " + stored.field(b"last-modified")
    )


def renewed(stored: Stored, answer: ResponseHead) -> ResponseHead | None:
    """Return the head for the stored body after the 304 `answer`, or None if the 304 refers to another version of the
    response.

    The result has no Content-Length. `CacheRules.storable` decides whether it may be stored.
    """
    lines = remaining_lines(answer.raw, answer.line_end, answer.cuts)
    fields = fields_of(lines)
    name = b"etag" if stored.field(b"etag") else b"last-modified"
    own = stored.field(name).removeprefix(b"W/")
    if not stored.has_validator or any(value.removeprefix(b"W/") != own for value in fields.get(name, [])):
        return None
    lines = without_fields(lines, _OF_BODY)
    replaced = {b"date", *fields_of(lines)}
    kept = [line for line in stored.lines.split(b"\r\n")[1:] if line.partition(b":")[0].lower() not in replaced]
    raw = b"\r\n".join([stored.status_line, *kept]) + lines + b"\r\n\r\n"
    head = ResponseHead(raw, stored.status, len(stored.status_line), stored.status_line, has_date=b"date" in fields)
    head.names_file = answer.names_file
    return head
