"""Parses request heads, from the request line to the empty line.

Hot path: every request passes through here once. `plain_heads` checks and reads the common heads. For all other heads,
llhttp checks the grammar. One search in a lower-case copy of the head then finds the fields that a proxy must
understand. Parts that must not be sent on are recorded as spans to cut, and all other bytes are forwarded unchanged
(RFC 9112 sections 2 to 6, RFC 9110 section 7.6.1). A head that fails gets one more try, in the form that `repair`
gives it.
"""

import re
from collections.abc import Collection
from typing import Final, Protocol

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser

from balancer.config.model.methods import METHOD_BYTES, METHODS, needs_no_entry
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
from balancer.protocols.http1.repair import has_bare_lf, has_mixed_line_ends, repair_request
from balancer.protocols.http1.request_fields import RequestFields
from balancer.protocols.http1.target import check_host, parse_target

# No quotes, spaces, `$` or `<`, because backends write the id into their logs and pages. Rails allows this length.
_REQUEST_ID: Final = re.compile(rb"[A-Za-z0-9._:/+=\-{}\[\]()|@#~,;]{1,255}")
_KNOWN_METHODS: Final = frozenset([method.encode("ascii") for method in METHODS])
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
    """The limits for a request head, and the methods that the file names."""

    @property
    def uri_bytes(self) -> int:
        """The maximum length of the target."""

    @property
    def header_count(self) -> int:
        """The maximum number of fields."""

    @property
    def extra_methods(self) -> Collection[str]:
        """The methods that count as known, besides METHODS."""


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
            return self._parse_unusual(raw, False)
        return self._plain_head(raw, plain)

    def _parse_unusual(self, raw: bytes, is_translated: bool) -> RequestHead:
        if has_bare_lf(raw):
            return self._parse_sloppy(raw, is_translated)
        try:
            return self._parse_strictly(raw, self._uri_bytes)
        except ProtocolError:
            return self._parse_sloppy(raw, is_translated)

    def _parse_sloppy(self, raw: bytes, is_translated: bool) -> RequestHead:
        repaired = repair_request(raw, is_translated=is_translated)
        head = self._parse_strictly(repaired.raw, self._uri_bytes + repaired.growth)
        if repaired.closes:
            head.keep_alive = False
            _own_rare(head).mixed_line_ends = has_mixed_line_ends(raw)
        return head

    def _parse_strictly(self, raw: bytes, uri_bytes: int) -> RequestHead:
        method, _, rest = raw.partition(b" ")
        is_known = method in _KNOWN_METHODS or method.decode("latin-1") in self._limits.extra_methods
        if not is_known and not needs_no_entry(method.decode("latin-1")):
            raise _method_error(raw)
        try:
            HttpRequestParser(_VERDICT_ONLY).feed_data(b"POST " + rest)  # llhttp has a list of methods
        except HttpParserUpgrade:
            pass  # our own code decides whether it really is an upgrade
        except (HttpParserError, HttpParserCallbackError) as error:
            raise _verdict(raw, error) from None
        head = _read_head(raw, uri_bytes, self._header_count, self._keeps_id)
        if not is_known:
            _own_rare(head).unknown_method = True
        return head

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
        if raw.endswith(_WITHOUT_LENGTH):
            head = self._parse_without_length(raw)
        else:
            plain = plain_request(raw, self._uri_bytes, self._header_count)
            head = self._parse_unusual(raw, True) if plain is None else self._plain_head(raw, plain)
        head.minor = minor
        return head

    def _parse_without_length(self, raw: bytes) -> RequestHead:
        """Parses a translated head whose client has sent no length, as in each call of gRPC.

        A head with Transfer-Encoding is never plain. But we have written this line ourselves, so the rest may be.
        """
        start = len(raw) - len(_WITHOUT_LENGTH)
        plain = plain_request(raw[:start] + b"\r\n\r\n", self._uri_bytes, self._header_count - 1)
        if plain is None or b"\ncontent-length:" in raw or (not self._keeps_id and plain[5]):
            return self._parse_unusual(raw, True)
        head = self._plain_head(raw, plain)
        head.length = CHUNKED
        head.cuts.append((start, len(raw) - 4))
        return head


def parse_request_head(raw: bytes, limits: HeadLimits) -> RequestHead:
    """Parses a single head, as `RequestParser.parse` does."""
    return RequestParser(limits).parse(raw)


def _own_rare(head: RequestHead) -> RareFields:
    """Return rare fields that no other head shares, for a head from `_read_head`."""
    if head.rare is PLAIN:
        head.rare = RareFields()
    return head.rare


def _read_head(raw: bytes, uri_bytes: int, header_count: int, keeps_id: bool = True) -> RequestHead:
    """Parses any head that llhttp accepted."""
    line_end = raw.find(b"\r\n")
    parts = raw[:line_end].split(b" ")
    if len(parts) != 3:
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
    if method == b"PRI":  # RFC 9113 section 3.4 reserves it
        raise ProtocolError(METHOD_UNKNOWN, "PRI is no method of HTTP/1")
    if method in _REFUSED:
        raise ProtocolError(METHOD_REFUSED, "CONNECT and TRACE are not proxied")
    head = RequestHead(raw, line_end, method, target, minor)
    if minor == 0:
        head.keep_alive = False
    _read_fields(head, raw, keeps_id)
    if method in _TO_DESTINATION:
        _own_rare(head).destination = True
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
            _own_rare(head).host_from_target = True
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


def _method_error(raw: bytes) -> ProtocolError:
    if REQUEST_LINE.fullmatch(raw[: raw.find(b"\r\n")]) is None:
        return ProtocolError(BAD_REQUEST, "the request line is not a method, a target and a version")
    return ProtocolError(METHOD_UNKNOWN, f"the method is not a word of at most {METHOD_BYTES} capitals")


def _verdict(raw: bytes, error: Exception) -> ProtocolError:
    """Return the outcome for a head that llhttp refused. A valid head may ask for something unsupported."""
    line = REQUEST_LINE.fullmatch(raw[: raw.find(b"\r\n")])
    if line is not None:
        if (line[3], line[4]) not in ((b"1", b"0"), (b"1", b"1")):
            return ProtocolError(VERSION_UNSUPPORTED, "only HTTP/1.0 and HTTP/1.1 are supported")
        if line[1] in _REFUSED:
            return ProtocolError(METHOD_REFUSED, "CONNECT and TRACE are not proxied")
    return ProtocolError(BAD_REQUEST, str(error))
