"""The balancer's own responses. They are short, and repeat nothing from the request but its validated id.

Invariant: Content-Length is always correct. Only `fields`, `body` and `request_id` add variable text to a response.
"""

import re
from collections.abc import Sequence
from typing import Final

JSON: Final = b"application/json"
REASONS: Final[dict[int, bytes]] = {
    100: b"Continue",
    101: b"Switching Protocols",
    102: b"Processing",
    103: b"Early Hints",
    104: b"Upload Resumption Supported",
    200: b"OK",
    201: b"Created",
    202: b"Accepted",
    203: b"Non-Authoritative Information",
    204: b"No Content",
    205: b"Reset Content",
    206: b"Partial Content",
    207: b"Multi-Status",
    208: b"Already Reported",
    226: b"IM Used",
    300: b"Multiple Choices",
    301: b"Moved Permanently",
    302: b"Found",
    303: b"See Other",
    304: b"Not Modified",
    305: b"Use Proxy",
    307: b"Temporary Redirect",
    308: b"Permanent Redirect",
    400: b"Bad Request",
    401: b"Unauthorized",
    402: b"Payment Required",
    403: b"Forbidden",
    404: b"Not Found",
    405: b"Method Not Allowed",
    406: b"Not Acceptable",
    407: b"Proxy Authentication Required",
    408: b"Request Timeout",
    409: b"Conflict",
    410: b"Gone",
    411: b"Length Required",
    412: b"Precondition Failed",
    413: b"Content Too Large",
    414: b"URI Too Long",
    415: b"Unsupported Media Type",
    416: b"Range Not Satisfiable",
    417: b"Expectation Failed",
    421: b"Misdirected Request",
    422: b"Unprocessable Content",
    423: b"Locked",
    424: b"Failed Dependency",
    425: b"Too Early",
    426: b"Upgrade Required",
    428: b"Precondition Required",
    429: b"Too Many Requests",
    431: b"Request Header Fields Too Large",
    451: b"Unavailable For Legal Reasons",
    500: b"Internal Server Error",
    501: b"Not Implemented",
    502: b"Bad Gateway",
    503: b"Service Unavailable",
    504: b"Gateway Timeout",
    505: b"HTTP Version Not Supported",
    506: b"Variant Also Negotiates",
    507: b"Insufficient Storage",
    508: b"Loop Detected",
    510: b"Not Extended",
    511: b"Network Authentication Required",
}
"""All registered status codes and their phrases (IANA, HTTP Status Codes), except 306 and 418, which are reserved."""

STATUS_LINE: Final[dict[int, bytes]] = {
    status: b"HTTP/1.1 %d %b\r\n" % (status, reason) for status, reason in REASONS.items()
}


def answer(
    status: int,
    *,
    json: bool = False,
    close: bool = False,
    head: bool = False,
    date: bytes = b"",
    fields: bytes = b"",
    body: bytes | None = None,
    content_type: bytes = b"text/plain; charset=utf-8",
    request_id: bytes = b"",
) -> bytes:
    """Return a whole final response, with head and body in one piece.

    - Without `body`, the body is the status in words, and `request_id`, which needs no escaping. `json` makes it JSON.
    - `head` means that this is the answer to a HEAD request. It has a Content-Length but no body (RFC 9110 section
      9.3.2).
    - Responses with 204 and 304 have no body, and no fields that describe a body (sections 8.6, 15.3.5 and 15.4.5). The
      body of a response with 205 is empty (section 15.3.6).
    - `fields` are further lines, each with CRLF at its end. `date` is the value of Date.
    - `content_type` is b"" if there is no Content-Type, or if it is among the `fields`.
    - A status without a registered phrase gets an empty phrase.
    """
    lines = [STATUS_LINE.get(status) or b"HTTP/1.1 %d \r\n" % status]
    if date:
        lines.append(b"Date: %b\r\n" % date)
    if status in (204, 304):
        body = b""
    else:
        if status == 205:
            body = b""
        elif body is None:
            body, content_type = _default_body(status, request_id, json=json, content_type=content_type)
        if body and content_type:
            lines.append(b"Content-Type: %b\r\n" % content_type)
        lines.append(b"Content-Length: %d\r\n" % len(body))
    if close:
        lines.append(b"Connection: close\r\n")
    lines.append(fields)
    lines.append(b"\r\n")
    if not head:
        lines.append(body)
    return b"".join(lines)


def _default_body(status: int, request_id: bytes, *, json: bool, content_type: bytes) -> tuple[bytes, bytes]:
    if json:
        return json_error(status, request_id), JSON
    known = b"Request ID: %b\n" % request_id if request_id else b""
    return b"%d %b\n%b" % (status, REASONS.get(status, b"Unknown"), known), content_type


def json_error(status: int, request_id: bytes = b"") -> bytes:
    """Return an error as JSON, with the id of the request if there is one. `request_id` must already be escaped."""
    known = b',"request_id":"%b"' % request_id if request_id else b""
    return b'{"error":{"code":%d,"message":"%b"%b}}' % (status, REASONS.get(status, b"Unknown"), known)


_TOKEN = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]++"
_QUOTED = rb'"(?>(?:[\t !#-\[\]-~\x80-\xff]|\\[\t -~\x80-\xff])*)"'
_PARAMETER = rb"(?:[qQ]=(?P<weight>" + _TOKEN + rb")|(?![qQ]=)" + _TOKEN + rb"=(?:" + _TOKEN + rb"|" + _QUOTED + rb"))"
# One member of an Accept field, and the comma or the end after it (RFC 9110 section 12.5.1). The quantifiers are
# possessive, so that matching takes linear time for any input.
_member = re.compile(
    rb"[ \t]*+(?>(?:(?P<type>" + _TOKEN + rb")/(?P<subtype>" + _TOKEN + rb")"
    rb"(?:[ \t]*+;[ \t]*+" + _PARAMETER + rb")*)?)"
    rb"[ \t]*+(?:,|\Z)"
).match
_qvalue = re.compile(rb"0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?").fullmatch


def prefers_json(accept: Sequence[bytes]) -> bool:
    """Whether a client prefers JSON to text, judging by the lines of its Accept field.

    The client must name application/json or a type that ends in +json. A client that only accepts everything gets text.
    No text type, and no `*/*`, may have a higher weight than JSON. If one entry of the list is malformed, the whole
    field is ignored and the result is False. O(length of the lines).
    """
    named = 0.0
    others = 0.0
    for line in accept:
        position = 0
        while position < len(line):
            match = _member(line, position)
            if match is None:
                return False
            position = match.end()
            if match["type"] is None:
                continue  # list members may be empty (RFC 9110 section 5.6.1)
            if match["weight"] is not None and _qvalue(match["weight"]) is None:
                return False
            weight = float(match["weight"] or 1)
            kind, subtype = match["type"].lower(), match["subtype"].lower()
            if kind == b"application" and (subtype == b"json" or subtype.endswith(b"+json")):
                named = max(named, weight)
            elif kind in (b"text", b"*"):
                others = max(others, weight)
    return named > 0 and named >= others
