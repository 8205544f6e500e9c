"""Specification, in Python, of the compiled readers for plain heads.

`balancer/protocols/http1/_plain_heads.c` must return the same as these functions for any bytes. They are written to be
read and are slower than the full parsers, so the product never runs them.
"""

import re
from typing import Final

from balancer.protocols.http1.message import CHUNKED, NO_BODY, PLAIN_LENGTH, TOKEN
from balancer.protocols.http1.plain_heads import PlainRequest, PlainResponse
from balancer.protocols.http1.proxy_fields import is_proxy_field

RESPONSE_FIELDS: Final = 200
"""As HEADER_COUNT of response.py."""

_request_line = re.compile(
    rb"(GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) (/(?:[!\"$&-\[\]-~]|%(?!00)[0-9A-Fa-f]{2})*) HTTP/1\.([01])"
).fullmatch
_status_line = re.compile(rb"HTTP/1\.1 ([2-5][0-9]{2}) [\t -~]*").fullmatch
_field_line = re.compile(rb"(" + TOKEN + rb"):([\t -~\x80-\xff]*)").fullmatch
_request_id = re.compile(rb"[A-Za-z0-9._:/+=\-]{1,128}").fullmatch

_WITHOUT_BODY: Final = frozenset((204, 304))
_OTHER_STATUS: Final = 205
_OTHER_FIELDS: Final = frozenset((b"upgrade", b"proxy-connection", b"x-accel-redirect", b"x-sendfile"))
_OTHER_REQUEST_FIELDS: Final = _OTHER_FIELDS | frozenset((b"transfer-encoding", b"expect", b"max-forwards"))
_LOGIN_FIELDS: Final = (b"authorization", b"proxy-authorization")
_login_scheme = re.compile(rb"[ \t]*(?:ntlm|nego)", re.IGNORECASE).match
_SINGLE: Final = frozenset((b"connection", b"keep-alive", b"content-length", b"transfer-encoding", b"te"))
_SINGLE_IN_REQUESTS: Final = _SINGLE | frozenset((b"host", b"x-request-id"))
_CUT: Final = (b"connection", b"keep-alive", b"transfer-encoding", b"te")

type _Line = tuple[bytes, bytes, int, int]
"""Name in lower case, text behind the colon, start (at the CRLF in front), end (at the CRLF behind)."""


def plain_request_twin(raw: bytes, uri_bytes: int, header_count: int) -> PlainRequest | None:
    """The head in `raw` if it is plain. O(head)."""
    first, fields = _lines(raw)
    start = _request_line(first)
    if start is None or fields is None or len(fields) > header_count:
        return None
    method, target, minor = start[1], start[2], int(start[3])
    if len(target) > uri_bytes:
        return None
    single: dict[bytes, _Line] = {}
    proxied = []
    for line in fields:
        name = line[0].replace(b"_", b"-")  # what a CGI environment makes of it
        if name in _OTHER_REQUEST_FIELDS:
            return None
        if is_proxy_field(name) or name in (b"via", b"cdn-loop"):
            if name != line[0]:
                return None
            proxied.append((name, line[2], line[3], line[1].strip(b" \t")))
        if line[0] in _LOGIN_FIELDS and _login_scheme(line[1]):
            return None
        if name in _SINGLE_IN_REQUESTS:
            if name in single or name != line[0]:
                return None
            single[name] = line
    host, request_id = (single[name][1].strip(b" \t") if name in single else b"" for name in (b"host", b"x-request-id"))
    length, keep_alive = _length(single), _keep_alive(single, minor)
    if not host or length is None or keep_alive is None:
        return None
    if b"x-request-id" in single and not _request_id(request_id):
        return None
    if b"te" in single and _usual_value(single[b"te"]) != b"trailers":
        return None
    te_trailers = b"te" in single and minor == 1
    return (
        len(first),
        method,
        target,
        minor,
        host,
        request_id,
        length,
        _cuts(single),
        keep_alive,
        te_trailers,
        proxied or None,
    )


def plain_response_twin(raw: bytes) -> PlainResponse | None:
    """The head in `raw` if it is plain, as a response to GET. O(head)."""
    first, fields = _lines(raw)
    start = _status_line(first)
    if start is None or fields is None or len(fields) > RESPONSE_FIELDS or int(start[1]) == _OTHER_STATUS:
        return None
    single: dict[bytes, _Line] = {}
    for line in fields:
        name = line[0]
        if name in _OTHER_FIELDS or name == b"te":
            return None
        if name in _SINGLE:
            if name in single:
                return None
            single[name] = line
    status, length, keep_alive = int(start[1]), _length(single), _keep_alive(single, 1)
    has_length = b"content-length" in single or b"transfer-encoding" in single
    if length is None or keep_alive is None or has_length == (status in _WITHOUT_BODY):
        return None
    return status, len(first), length, _cuts(single), any(line[0] == b"date" for line in fields), keep_alive


def _lines(raw: bytes) -> tuple[bytes, list[_Line] | None]:
    """The first line, and the field lines; None for these unless each is one and an empty line ends them."""
    first, *rest = raw.removesuffix(b"\r\n\r\n").split(b"\r\n")
    if not raw.endswith(b"\r\n\r\n"):
        return first, None
    fields = []
    start = len(first)
    for line in rest:
        match = _field_line(line)
        if match is None:
            return first, None
        end = start + 2 + len(line)
        fields.append((match[1].lower(), match[2], start, end))
        start = end
    return first, fields


def _usual_value(line: _Line) -> bytes | None:
    """The value in lower case if exactly one space is in front of it, and none behind; None if not."""
    text = line[1]
    return text[1:].lower() if text == b" " + text.strip(b" \t") else None


def _length(single: dict[bytes, _Line]) -> int | None:
    """The body's length if at most one line says it, as we would write it; None if not."""
    if b"transfer-encoding" in single:
        usual = _usual_value(single[b"transfer-encoding"]) == b"chunked"
        return CHUNKED if usual and b"content-length" not in single else None
    if b"content-length" not in single:
        return NO_BODY
    value = _usual_value(single[b"content-length"])
    return int(value) if value is not None and PLAIN_LENGTH.fullmatch(value) else None


def _keep_alive(single: dict[bytes, _Line], minor: int) -> bool | None:
    """Whether the connection stays open; None if Connection says anything else."""
    if b"connection" not in single:
        return minor == 1
    return {b"keep-alive": True, b"close": False}.get(_usual_value(single[b"connection"]) or b"")


def _cuts(single: dict[bytes, _Line]) -> list[tuple[int, int]]:
    """The lines that do not travel on, in order."""
    return sorted(single[name][2:] for name in _CUT if name in single)
