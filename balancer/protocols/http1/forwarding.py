"""Builds the heads that the balancer sends on: without hop-by-hop fields, and with the fields that a proxy adds.

The order is fixed: parse the head, remove hop-by-hop fields and the fields that Connection lists, apply the configured
changes, and add our own fields. The configured changes can replace our fields (RFC 9110 sections 7.6 and 7.8, RFC
7239).
"""

import re
from collections.abc import Callable
from typing import Final

from balancer.protocols.http1.message import CHUNKED, PLAIN, RareFields, RequestHead, ResponseHead

Edit = Callable[[bytes], bytes]
RequestEdit = Callable[[bytes, bytes], tuple[bytes, bytes]]
"""Changes the client's field lines and our own field lines, and returns both."""

OF_BACKEND: Final = b"\0"
"""A placeholder for the name of the backend. `name_backend` replaces it when a backend is chosen.
No client and no configuration can set Host to this value. So a Host that the configuration sets is never replaced.
"""
_UNNAMED: Final = b"\r\nHost: " + OF_BACKEND
_ATTEMPT_LINE: Final = re.compile(rb"\r\nX-Balancer-Attempt:[^\r]*", re.IGNORECASE)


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


def request_head(head: RequestHead, target: bytes, host: bytes | None, ours: bytes, edit: RequestEdit | None) -> bytes:
    """Return the head to send upstream. `ours` are our own field lines, each preceded by CRLF. If `host` is None, the
    client's Host is sent. Call `name_backend` before sending if the client sent no Host (HTTP/1.0), or if `host` is
    OF_BACKEND.
    """
    raw = head.raw
    lines = remaining_lines(raw, head.line_end, head.cuts) if head.cuts else raw[head.line_end : -4]
    rare = head.rare
    if host is not None:
        lines = replace_host(lines, host)
    elif rare.host_from_target:
        lines = replace_host(lines, head.host_field)
    elif not head.host_field:
        lines = replace_host(lines, OF_BACKEND)
    if rare is not PLAIN:
        ours = _own_lines(head, rare) + ours
    if edit is not None:
        lines, ours = edit(lines, ours)
    return b"".join((head.method, b" ", target, b" HTTP/1.1", lines, ours, b"\r\n\r\n"))


def _own_lines(head: RequestHead, rare: RareFields) -> bytes:
    """Return the fields for framing and connection options that we send to the backend."""
    lines = b""
    if head.length == CHUNKED:
        lines = b"\r\nTransfer-Encoding: chunked"
    elif rare.rewritten_length:
        lines = b"\r\nContent-Length: %d" % head.length
    if rare.upgrade:
        lines += b"\r\nConnection: upgrade\r\nUpgrade: websocket"
    elif rare.te_trailers:
        lines += b"\r\nTE: trailers\r\nConnection: TE"
    if rare.max_forwards > 0:  # a request with 0 is not sent on
        lines += b"\r\nMax-Forwards: %d" % (rare.max_forwards - 1)
    return lines


def replace_host(lines: bytes, host: bytes) -> bytes:
    """Return `lines` with `host` in the Host line. If there is no Host line, one is added before all others."""
    at = lines.lower().find(b"\r\nhost:")
    if at < 0:
        return b"\r\nHost: " + host + lines
    end = lines.find(b"\r\n", at + 2)
    return lines[:at] + b"\r\nHost: " + host + (lines[end:] if end >= 0 else b"")


def name_backend(payload: bytes, host: bytes) -> bytes:
    """Return `payload` with the backend's name `host` in the Host field. `payload` is a head, and perhaps the beginning
    of a body. Only a Host with the value OF_BACKEND is replaced.
    """
    at = payload.find(_UNNAMED)
    if at < 0 or payload.find(b"\r\n\r\n", 0, at) >= 0:
        return payload
    return payload[:at] + b"\r\nHost: " + host + payload[at + len(_UNNAMED) :]


def host_of(payload: bytes) -> bytes:
    """Return the value of Host in the request `payload`, or b"" if there is none."""
    head = payload[: payload.find(b"\r\n\r\n") + 2]
    start = head.lower().find(b"\r\nhost:")
    return b"" if start < 0 else head[start + 7 : head.find(b"\r\n", start + 2)].strip(b" \t")


def numbered(payload: bytes, number: int) -> bytes:
    """Return the request `payload` with our field X-Balancer-Attempt, which has the `number` of the attempt. A field of
    this name from the client is removed.
    """
    head, _, body = payload.partition(b"\r\n\r\n")
    return _ATTEMPT_LINE.sub(b"", head) + b"\r\nX-Balancer-Attempt: %d\r\n\r\n" % number + body


def response_head(head: ResponseHead, minor: int, close: bool, date: bytes, edit: Edit | None) -> bytes:
    """Return the head to send downstream to a client of HTTP/1.`minor`. `date` is used if the backend sent no Date."""
    raw = head.raw
    lines = remaining_lines(raw, head.line_end, head.cuts) if head.cuts else raw[head.line_end : -4]
    if edit is not None:
        lines = edit(lines)
    extra = b""
    if head.status < 200:
        if head.upgrade and head.status == 101:
            extra = b"\r\nConnection: upgrade\r\nUpgrade: websocket"
        return b"".join((head.status_line, lines, extra, b"\r\n\r\n"))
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
    return b"".join((head.status_line, lines, extra, b"\r\n\r\n"))
