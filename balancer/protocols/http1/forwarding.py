"""Builds the heads that the balancer sends on: without hop-by-hop fields, and with the fields that a proxy adds.

The order is fixed: parse the head, remove hop-by-hop fields and the fields that Connection lists, apply the configured
changes, and add our own fields. The configured changes can replace our fields (RFC 9110 sections 7.6 and 7.8, RFC
7239).
"""

from collections.abc import Callable
from typing import Final

from balancer.protocols.http1.field_lines import field_values
from balancer.protocols.http1.message import WEBSOCKET, ResponseHead

type Edit = Callable[[bytes], bytes]
type RequestEdit = Callable[[bytes, bytes], tuple[bytes, bytes]]
"""Changes the client's field lines and our own field lines, and returns both."""

OF_BACKEND: Final = b"\0"
"""A placeholder for the name of the backend. It is replaced when a backend is chosen.
No client and no configuration can set Host to this value. So a Host that the configuration sets is never replaced.
"""


def remaining_lines(raw: bytes, line_end: int, cuts: list[tuple[int, int]]) -> bytes:
    """Return the field lines of a head without the `cuts`. Each line has a CRLF before it, and none after it."""
    if not cuts:
        return raw[line_end:-4]
    if len(cuts) == 1:
        start, end = cuts[0]
        return raw[line_end:start] + raw[end:-4]
    pieces = []
    position = line_end
    for start, end in cuts:
        pieces.append(raw[position:start])
        position = end
    pieces.append(raw[position:-4])
    return b"".join(pieces)


def replace_host(lines: bytes, host: bytes) -> bytes:
    """Return `lines` with `host` in the Host line. If there is no Host line, one is added before all others."""
    at = lines.lower().find(b"\r\nhost:")
    if at < 0:
        return b"\r\nHost: " + host + lines
    end = lines.find(b"\r\n", at + 2)
    return lines[:at] + b"\r\nHost: " + host + (lines[end:] if end >= 0 else b"")


def response_head(
    head: ResponseHead, minor: int, close: bool, date: bytes, edit: Edit | None, *, body: bytes = b""
) -> bytes:
    """Return the head to send downstream to a client of HTTP/1.`minor`, followed by `body`. `date` is used if the
    backend sent no Date.
    """
    raw = head.raw
    lines = remaining_lines(raw, head.line_end, head.cuts) if head.cuts else raw[head.line_end : -4]
    if edit is not None:
        lines = edit(lines)
    extra = b""
    if head.status < 200:
        if head.upgrade and head.status == 101:
            # Clients of other protocols may compare the spelling.
            protocol = WEBSOCKET if head.upgrade == WEBSOCKET else field_values(raw, b"upgrade")[-1]
            extra = b"\r\nConnection: upgrade\r\nUpgrade: " + protocol
        return b"%b%b%b\r\n\r\n%b" % (head.status_line, lines, extra, body)
    if head.length < 0:  # CHUNKED or UNTIL_CLOSE
        if minor:
            extra = b"\r\nTransfer-Encoding: chunked"
    elif head.rewritten_length:
        extra = b"\r\nContent-Length: %d" % head.length
    if not head.has_date:
        extra += b"\r\nDate: " + date
    if close:
        extra += b"\r\nConnection: close"
    elif not minor:
        extra += b"\r\nConnection: keep-alive"  # Without this, an HTTP/1.0 client does not keep its connection.
    return b"%b%b%b\r\n\r\n%b" % (head.status_line, lines, extra, body)
