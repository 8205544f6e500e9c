"""The CORS header fields, which allow web pages from other origins to read responses (Fetch standard section 3.3).

Only the setting `cors` determines these fields. The CORS fields of a backend are removed, because browsers refuse a
response that has the same CORS field twice.
"""

import re
from collections.abc import Collection, Sequence
from typing import Final

from balancer.config.model import Cors
from balancer.protocols.http1.field_lines import field_names, field_values, has_field, without_fields
from balancer.protocols.http1.message import RequestHead
from balancer.routing.values import for_header

ORIGIN_BYTES_MAX: Final = 300
"""Origins with more bytes than this are not compared with wildcards. A host name has at most 253 bytes."""
_PREFIX: Final = "access-control-"
_CUT: Final = field_names(
    [_PREFIX + name for name in ("allow-origin", "allow-credentials", "expose-headers")]
    + [_PREFIX + name for name in ("allow-methods", "allow-headers", "max-age")]
)
_RELEVANT: Final = _CUT + field_names(("grpc-status", "vary"))
_VARY: Final = re.compile(rb"\r\nvary:([^\n]*)(?=\r\n|\Z)")
_CREDENTIALS: Final = b"\r\nAccess-Control-Allow-Credentials: true"
# A call of gRPC-Web without messages has its status in the head, where a page can read it only if it is exposed.
EXPOSE_GRPC_STATUS: Final = b"\r\nAccess-Control-Expose-Headers: grpc-status, grpc-message, grpc-status-details-bin"
_GRPC_WEB: Final = b", x-grpc-web, x-user-agent, grpc-timeout"  # what the client libraries add to each call
_LABELS: Final = r"[a-z0-9_-]+(?:\.[a-z0-9_-]+)*"


def requested_method(head: RequestHead) -> bytes:
    """Return the method that a preflight request asks for, or b"" for any other request."""
    if head.method != b"OPTIONS" or not head.field(b"origin"):
        return b""
    return b"".join(head.field(b"access-control-request-method")[:1])


def requested_fields(head: RequestHead) -> frozenset[bytes]:
    """Return the names of the fields that a preflight request asks for, in lower case."""
    return _names(b",".join(head.field(b"access-control-request-headers")))


def _names(listed: bytes) -> frozenset[bytes]:
    return frozenset(name.strip() for name in listed.lower().split(b",")) - {b""}


class CorsLines:
    """Replaces the CORS fields of a response by `added`. With `by_origin`, it also adds `Origin` to Vary."""

    __slots__ = ("_added", "_by_origin", "_usual")

    def __init__(self, added: bytes, *, by_origin: bool) -> None:
        self._added = added
        self._by_origin = by_origin
        self._usual = b"\r\nVary: Origin" + added if by_origin else added

    def apply(self, lines: bytes) -> bytes:
        if not has_field(lines, _RELEVANT):
            return lines + self._usual
        lines = without_fields(lines, _CUT)
        added = self._added
        if added and field_values(lines, b"grpc-status"):
            added += EXPOSE_GRPC_STATUS
        return (_with_vary(lines) if self._by_origin else lines) + added


def _with_vary(lines: bytes) -> bytes:
    last: re.Match[bytes] | None = None
    for last in _VARY.finditer(lines.lower()):
        names = {name.strip(b" \t") for name in last[1].split(b",")}
        if b"origin" in names or b"*" in names:
            return lines
    if last is None:
        return lines + b"\r\nVary: Origin"
    return lines[: last.end()] + (b", Origin" if last[1].strip(b" \t") else b" Origin") + lines[last.end() :]


class AllowedOrigins:
    """The origins whose pages may read responses."""

    __slots__ = ("_wildcards", "all", "exact", "single")

    def __init__(self, origins: Sequence[str]) -> None:
        self.all = "*" in origins
        self.exact = frozenset(origin.encode("ascii") for origin in origins if "*" not in origin)
        self.single = next(iter(self.exact)) if len(origins) == len(self.exact) == 1 else b""
        patterns = [_pattern(origin) for origin in origins if "*." in origin]
        self._wildcards = re.compile("|".join(patterns).encode("ascii")).fullmatch if patterns else None

    def allowed(self, head: RequestHead) -> bytes:
        """Return the value of Access-Control-Allow-Origin for a request, or b"" if its origin is not allowed.

        If only one origin is allowed, it is also returned for requests without an Origin field. The reason is that some
        caches store one response and serve it to all origins.
        """
        if self.all:
            return b"*"
        origin = _origin(head)
        if origin is None:
            return self.single
        if origin in self.exact:
            return origin
        if self._wildcards is not None and len(origin) <= ORIGIN_BYTES_MAX and self._wildcards(origin):
            return origin
        return b""


def _origin(head: RequestHead) -> bytes | None:
    """Return the Origin of a request, None if there is none, or b"" if there are several."""
    origins = head.field(b"origin")
    if not origins:
        return None
    return origins[0] if len(origins) == 1 else b""


def _pattern(origin: str) -> str:
    """Return a regular expression for an origin with a wildcard. An origin without a scheme means http and https."""
    scheme, mark, rest = origin.rpartition("://")
    return f"{re.escape(scheme) if mark else 'https?'}://{_LABELS}{re.escape(rest[1:])}"


class CorsFields:
    """The CORS fields of responses and of the balancer's errors.

    Requests from origins that are not allowed get the response without these fields. `varies` means that the fields
    depend on the request. `unknown` has the fields for an invalid request, whose origin is unknown. `fixed` has the
    fields that are compiled once, because many requests get them.
    """

    __slots__ = ("_known", "_origins", "_rest", "fixed", "unknown", "varies")

    def __init__(self, cors: Cors) -> None:
        self._origins = AllowedOrigins(cors.origins)
        self._rest = _CREDENTIALS if cors.credentials else b""
        if cors.expose:
            self._rest += b"\r\nAccess-Control-Expose-Headers: " + ", ".join(cors.expose).encode("ascii")
        self.varies = not self._origins.all
        self._known = {origin: self._lines(origin) for origin in (b"", *self._origins.exact)}
        self.unknown = self._known[self._origins.single] if self.varies else self._lines(b"*")
        self.fixed: Collection[CorsLines] = self._known.values() if self.varies else (self.unknown,)

    def _lines(self, origin: bytes) -> CorsLines:
        return CorsLines(_allow(origin) + self._rest if origin else b"", by_origin=self.varies)

    def for_head(self, head: RequestHead) -> CorsLines:
        if not self.varies:
            return self.unknown
        origin = self._origins.allowed(head)
        return self._known.get(origin) or self._lines(origin)


class PreflightFields:
    """The CORS fields of the answer to a preflight request: what the page may send, and for how long the browser may
    cache this answer.

    If no list is configured, every method and field is allowed. The answer then repeats what the browser asks for. `*`
    would not work: it does not cover Authorization, and it is no wildcard for requests with credentials.

    A list with Content-Type already lets pages make calls of gRPC-Web, so it also allows the fields of these calls.
    """

    __slots__ = ("_allows_calls", "_headers", "_methods", "_origins", "_rest", "unknown")

    varies = True
    fixed: Collection[CorsLines] = ()

    def __init__(self, cors: Cors) -> None:
        self._origins = AllowedOrigins(cors.origins)
        self._methods = b"" if "*" in cors.methods else ", ".join(cors.methods).encode("ascii")
        self._headers = b"" if "*" in cors.headers else ", ".join(cors.headers).encode("ascii")
        self._allows_calls = bool(self._headers) and "content-type" in [name.lower() for name in cors.headers]
        self._rest = _CREDENTIALS if cors.credentials else b""
        self._rest += b"\r\nAccess-Control-Max-Age: %d" % (cors.max_age or 0)
        self.unknown = CorsLines(b"", by_origin=True)

    def permits(self, head: RequestHead) -> bool:
        """Whether a browser sends the announced request after this answer."""
        methods = (*self._methods.split(b", "), b"GET", b"HEAD", b"POST")  # browsers need no permission for these three
        fields = _names(self._headers + (_GRPC_WEB if self._allows_calls else b""))
        return (
            bool(self._origins.allowed(head))
            and (not self._methods or requested_method(head) in methods)
            and (not self._headers or requested_fields(head) <= fields)
        )

    def for_head(self, head: RequestHead) -> CorsLines:
        origin = self._origins.allowed(head)
        if not origin:
            return self.unknown
        methods = self._methods or for_header(requested_method(head))
        asked = b", ".join(head.field(b"access-control-request-headers"))
        headers = self._headers or for_header(asked)
        if self._allows_calls and b"x-grpc-web" in asked:
            headers += _GRPC_WEB
        added = _allow(origin) + b"\r\nAccess-Control-Allow-Methods: " + methods
        if headers:
            added += b"\r\nAccess-Control-Allow-Headers: " + headers
        return CorsLines(added + self._rest, by_origin=not self._origins.all)


def _allow(origin: bytes) -> bytes:
    return b"\r\nAccess-Control-Allow-Origin: " + origin
