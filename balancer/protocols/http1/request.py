"""Parses request heads, from the request line to the empty line.

Hot path: every request passes through here once. `plain_heads` checks and reads the common heads. For all other heads,
llhttp checks the grammar. One search in a lower-case copy of the head then finds the fields that a proxy must
understand. Parts that must not be sent on are recorded as spans to cut, and all other bytes are forwarded unchanged
(RFC 9112 sections 2 to 6, RFC 9110 section 7.6.1).
"""

import re
from collections.abc import Collection
from typing import Final, Protocol

from httptools import (
    HttpParserCallbackError,
    HttpParserError,
    HttpParserInvalidMethodError,
    HttpParserUpgrade,
    HttpRequestParser,
)

from balancer.errors import (
    BAD_REQUEST,
    HEAD_TOO_LARGE,
    METHOD_REFUSED,
    METHOD_UNKNOWN,
    URI_TOO_LONG,
    VERSION_UNSUPPORTED,
    ProtocolError,
)
from balancer.protocols.http1.message import CHUNKED, PLAIN, TE_TRAILERS, RareFields, RequestHead
from balancer.protocols.http1.partial import REQUEST_LINE
from balancer.protocols.http1.plain_heads import PlainRequest, plain_request
from balancer.protocols.http1.request_fields import RequestFields
from balancer.protocols.http1.target import check_host, parse_target

_REQUEST_ID: Final = re.compile(rb"[A-Za-z0-9._:/+=\-]{1,128}")
_WITHOUT_LENGTH: Final = b"\r\ntransfer-encoding: chunked\r\n\r\n"  # the session of HTTP/2 ends such a head in this way

# The pattern begins with a line feed, so the search jumps from line to line (memchr). It also finds names with "_"
# instead of "-", because CGI backends treat both spellings as the same name.
_FIELDS: Final = re.compile(
    rb"\n(host|con(?:nection|tent[-_]length)|x[-_]request[-_]id|t(?:e|ransfer[-_]encoding)|upgrade|expect|via|cdn-loop"
    rb"|x[-_](?:forwarded(?:[-_][^:]*)?|real[-_]ip|(?:cluster[-_])?client[-_]ip|(?:url[-_])?scheme|proxied[-_]https"
    rb"|original[-_](?:host|url)|rewrite[-_]url)|forwarded(?:[-_]for)?|(?:true[-_])?client[-_]ip|front[-_]end[-_]https"
    rb"|keep[-_]alive|proxy[-_]connection|max-forwards|(?:proxy-)?authorization(?=:[ \t]*(?:ntlm|nego))):([^\r]*)"
)


class _NoCallbacks:
    """llhttp only decides whether a head is valid. A callback for each field would take longer than our own search for
    the fields.
    """

    __slots__ = ()


_VERDICT_ONLY: Final = _NoCallbacks()


class HeadLimits(Protocol):
    """The limits for a request head, and the methods that are accepted although llhttp does not know them."""

    @property
    def uri_bytes(self) -> int:
        """The maximum length of the target."""

    @property
    def header_count(self) -> int:
        """The maximum number of fields."""

    @property
    def extra_methods(self) -> Collection[str]:
        """The methods that are accepted although llhttp does not know them."""


class RequestParser:
    """Parses the heads of one listener."""

    __slots__ = ("_header_count", "_host", "_host_field", "_keeps_id", "_limits", "_uri_bytes")

    def __init__(self, limits: HeadLimits, keeps_id: bool = True) -> None:
        """Without `keeps_id`, the X-Request-Id of a client is treated like an invalid one."""
        self._keeps_id = keeps_id
        self._limits = limits
        self._uri_bytes = limits.uri_bytes
        self._header_count = limits.header_count
        # The latest Host, and its checked form. Most requests repeat it, and a comparison costs less than a look-up.
        self._host_field = self._host = b""

    def parse(self, raw: bytes) -> RequestHead:
        """Parses the head in `raw`, which begins with the request line and ends with the empty line.

        Raises ProtocolError with the outcome for the client. O(head).
        """
        plain = plain_request(raw, self._uri_bytes, self._header_count)
        if plain is None:
            _check_grammar(raw, self._limits)
            return _read_head(raw, self._uri_bytes, self._header_count, self._keeps_id)
        return self._plain_head(raw, plain)

    def _plain_head(self, raw: bytes, plain: PlainRequest) -> RequestHead:
        line_end, method, target, minor, host_field, request_id, length, cuts, keep_alive, te_trailers, proxied = plain
        if not self._keeps_id and request_id:
            return _read_head(raw, self._uri_bytes, self._header_count, False)
        if host_field != self._host_field:  # a plain head never has an empty one
            self._host = check_host(host_field)
            self._host_field = host_field
        head = RequestHead(
            raw, line_end, method, target, minor, host_field=self._host_field, host=self._host, cuts=cuts
        )
        head.request_id = request_id
        head.length = length
        head.keep_alive = keep_alive
        if proxied is not None:
            RequestFields(head).read(proxied)
            head.rare.te_trailers = te_trailers
        elif te_trailers:
            head.rare = TE_TRAILERS
        return head

    def parse_translated(self, raw: bytes, minor: int = 2) -> RequestHead:
        """Parses the head of a request that a session of HTTP/2 or HTTP/3 translated. Raises ProtocolError."""
        head = self._parse_without_length(raw) if raw.endswith(_WITHOUT_LENGTH) else self.parse(raw)
        head.minor = minor
        return head

    def _parse_without_length(self, raw: bytes) -> RequestHead:
        """Parses a translated head whose client has sent no length, as in each call of gRPC.

        A head with Transfer-Encoding is never plain. But we have written this line ourselves, so the rest may be.
        """
        start = len(raw) - len(_WITHOUT_LENGTH)
        plain = plain_request(raw[:start] + b"\r\n\r\n", self._uri_bytes, self._header_count - 1)
        if plain is None or b"\ncontent-length:" in raw or (not self._keeps_id and plain[5]):
            return self.parse(raw)
        head = self._plain_head(raw, plain)
        head.length = CHUNKED
        head.cuts.append((start, len(raw) - 4))
        return head


def parse_request_head(raw: bytes, limits: HeadLimits) -> RequestHead:
    """Parses a single head, as `RequestParser.parse` does."""
    return RequestParser(limits).parse(raw)


def _check_grammar(raw: bytes, limits: HeadLimits) -> None:
    try:
        HttpRequestParser(_VERDICT_ONLY).feed_data(raw)
    except HttpParserUpgrade:
        pass  # our own code below decides whether it really is an upgrade
    except (HttpParserError, HttpParserCallbackError) as error:
        _accept_extra_method(raw, limits, error)


def _accept_extra_method(raw: bytes, limits: HeadLimits, error: Exception) -> None:
    """Accept a head that llhttp refused only because of its method, if `limits` allows this method.

    Otherwise raise ProtocolError. `error` is the error of llhttp.
    """
    method, _, rest = raw.partition(b" ")
    if method.decode("latin-1") not in limits.extra_methods:
        raise _verdict(raw, error) from None
    try:
        HttpRequestParser(_VERDICT_ONLY).feed_data(b"POST " + rest)
    except HttpParserUpgrade:
        pass
    except (HttpParserError, HttpParserCallbackError) as other:
        raise _verdict(raw, other) from None


def _read_head(raw: bytes, uri_bytes: int, header_count: int, keeps_id: bool = True) -> RequestHead:
    """Parses any head that llhttp accepted."""
    line_end = raw.find(b"\r\n")
    parts = raw[:line_end].split(b" ")
    if len(parts) != 3 or raw[0] < 33:  # llhttp skips CR and LF before a method
        raise ProtocolError(BAD_REQUEST, "request line is not METHOD SP target SP version")
    method, target, version = parts
    minor = 1
    if version != b"HTTP/1.1":
        if version != b"HTTP/1.0":
            raise _version_error(version)
        minor = 0
    if len(target) > uri_bytes:
        raise ProtocolError(URI_TOO_LONG, "request target is longer than uri_bytes")
    if raw.count(b"\n") - 2 > header_count:
        raise ProtocolError(HEAD_TOO_LARGE, "more fields than header_count")
    if method == b"PRI":  # llhttp accepts it with HTTP/1.0, but RFC 9113 section 3.4 reserves it
        raise ProtocolError(METHOD_UNKNOWN, "PRI is no method of HTTP/1")
    if method in _REFUSED:
        raise ProtocolError(METHOD_REFUSED, "CONNECT and TRACE are not proxied")
    head = RequestHead(raw, line_end, method, target, minor)
    if minor == 0:
        head.keep_alive = False
    _read_fields(head, raw, keeps_id)
    if method in _TO_DESTINATION:
        if head.rare is PLAIN:
            head.rare = RareFields()
        head.rare.destination = True
    if not _PLAIN_TARGET(target):
        _apply_target(head, method, target)
    if head.host_field:
        head.host = check_host(head.host_field)
    elif minor:
        raise ProtocolError(BAD_REQUEST, "HTTP/1.1 without Host")
    else:
        head.host = b""
    return head


_REFUSED: Final = frozenset((b"CONNECT", b"TRACE"))
_TO_DESTINATION: Final = frozenset((b"COPY", b"MOVE"))
# A path that parse_target and the normalisation would certainly accept.
_PLAIN_TARGET: Final = re.compile(rb"/(?:[!\"$&-\[\]-~]|%(?!00)[0-9A-Fa-f]{2})*").fullmatch


def _apply_target(head: RequestHead, method: bytes, target: bytes) -> None:
    parsed = parse_target(method, target)
    head.target = parsed.path_and_query
    _ = head.path  # This raises an error if the path cannot be normalised, even if no route needs it.
    if parsed.authority is not None:
        # RFC 9112 section 3.2.2 says to ignore Host here. We refuse a different Host, because it could lead to the
        # wrong route.
        if head.host_field and head.host_field.lower() != parsed.authority.lower():
            raise ProtocolError(BAD_REQUEST, "Host differs from the authority of the target")
        if not head.host_field and head.minor:
            raise ProtocolError(BAD_REQUEST, "HTTP/1.1 without Host")
        if head.host_field != parsed.authority:  # there is no Host, or its case differs
            if head.rare is PLAIN:
                head.rare = RareFields()
            head.rare.host_from_target = True
            head.host_field = parsed.authority


def _read_fields(head: RequestHead, raw: bytes, keeps_id: bool) -> None:
    rare: list[tuple[bytes, int, int, bytes]] | None = None
    for match in _FIELDS.finditer(raw.lower()):
        name = match[1]
        start, end = match.span(2)
        value = raw[start:end].strip(b" \t")
        if name == b"host":
            if head.host_field or not value:
                raise ProtocolError(BAD_REQUEST, "Host is repeated or empty")
            head.host_field = value
        elif name == b"x-request-id" and keeps_id and not head.request_id and _REQUEST_ID.fullmatch(value):
            head.request_id = value
        else:
            if rare is None:
                rare = []
            rare.append((name, match.start() - 1, end, value))
    if rare is not None:
        RequestFields(head).read(rare)


def _version_error(version: bytes) -> ProtocolError:
    if version == b"HTTP/2.0":  # also the preface of HTTP/2, which has the form of a head
        return ProtocolError(
            VERSION_UNSUPPORTED,
            "the client speaks HTTP/2, which is off here; see `http2` of the listener and `balancer status`",
        )
    if re.fullmatch(rb"HTTP/\d\.\d", version):
        return ProtocolError(VERSION_UNSUPPORTED, "only HTTP/1.0 and HTTP/1.1 are supported")
    return ProtocolError(BAD_REQUEST, "not an HTTP version")


def _verdict(raw: bytes, error: Exception) -> ProtocolError:
    """Return the outcome for a head that llhttp refused. A valid head may ask for something unsupported."""
    line = REQUEST_LINE.fullmatch(raw[: raw.find(b"\r\n")])
    if line is not None:
        if (line[3], line[4]) not in ((b"1", b"0"), (b"1", b"1")):
            return ProtocolError(VERSION_UNSUPPORTED, "only HTTP/1.0 and HTTP/1.1 are supported")
        if isinstance(error, HttpParserInvalidMethodError):
            return ProtocolError(METHOD_UNKNOWN, "the method is not known")
        if line[1] in _REFUSED:
            return ProtocolError(METHOD_REFUSED, "CONNECT and TRACE are not proxied")
    return ProtocolError(BAD_REQUEST, str(error))
