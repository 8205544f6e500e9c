"""The heads of requests and responses, as the rest of the code uses them.

They are plain classes, although msgspec structs would need less code. The reason is speed: compiled code reads the
attributes of plain classes at fixed offsets. This saves a fifth of the instructions for handling both heads.
"""

import re
from collections.abc import Collection
from typing import Final

from balancer.protocols.http1.field_lines import field_values
from balancer.protocols.http1.target import (
    has_ambiguous_escape,
    normalise_path,
    split_query,
    without_parameters,
)

# Special values for the length of a body.
NO_BODY: Final = 0
CHUNKED: Final = -1
UNTIL_CLOSE: Final = -2

TOKEN: Final = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
# A length in decimal digits. int() would also accept "+1", "1_0" and digits of other scripts.
PLAIN_LENGTH: Final = re.compile(rb"0|[1-9][0-9]{0,17}")
# Clients must not be able to remove these fields by listing them in Connection (CVE-2024-45410).
PROTECTED: Final = frozenset(
    b"host content-length transfer-encoding content-type content-encoding authorization cookie cache-control "
    b"forwarded via cdn-loop x-request-id x-real-ip x-forwarded-for x-forwarded-proto x-forwarded-host "
    b"x-forwarded-port expect date".split()
)
WEBSOCKET: Final = b"websocket"
ALLOW: Final = b"GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"
# Connection usually lists fields to remove. For the following options, there is nothing to search for. There is no
# field `close`, and the fields Keep-Alive, Upgrade and TE are always removed.
OWN_OPTIONS: Final = frozenset((b"close", b"keep-alive", b"upgrade", b"te", b""))
_SEARCHES_MAX: Final = 20  # for single fields; about as expensive as an index of all fields
_FIELD_LINE: Final = re.compile(rb"\r\n(" + TOKEN + rb"):[^\r]*")
_NAMED_FILE: Final = re.compile(rb"\r\n(x-accel-redirect|x-sendfile):([^\r]*)", re.IGNORECASE)


def cut_nominated(raw_lower: bytes, options: list[bytes], cuts: list[tuple[int, int]]) -> None:
    """Cut the fields that Connection lists, except protected ones (RFC 9110 section 7.6.1). O(head)."""
    named = set(options) - OWN_OPTIONS - PROTECTED
    if not named:
        return
    known = set(cuts)
    cuts += [
        match.span() for match in _FIELD_LINE.finditer(raw_lower) if match[1] in named and match.span() not in known
    ]


def _nominated(raw: bytes) -> frozenset[bytes]:
    """Return the names in the Connection fields of a head, in lower case. O(head)."""
    lines = re.findall(rb"\nconnection:([^\r]*)", raw.lower())
    return frozenset(option.strip(b" \t") for line in lines for option in line.split(b","))


def _by_name(raw: bytes) -> dict[bytes, list[bytes]]:
    """Return the values of all fields, by name in lower case. O(head)."""
    fields: dict[bytes, list[bytes]] = {}
    for line in raw.split(b"\r\n")[1:-2]:
        name, _, value = line.partition(b":")
        name = name.lower()
        if name in fields:
            fields[name].append(value.strip(b" \t"))
        else:
            fields[name] = [value.strip(b" \t")]
    return fields


class RareFields:
    """Properties that few requests have. After parsing, only `allow_upgrades` changes such an object.

    Requests without these properties share the object PLAIN, so `rare is PLAIN` shows that a request has none of these
    properties. Requests with only `TE: trailers` share TE_TRAILERS.

    `forwarding` holds the received proxy fields (see `proxy_fields`), in order. Each entry is the name in lower case,
    the value, and the offset of the CRLF before the line. These lines are also in the `cuts`.
    """

    __slots__ = (
        "cdn_loop",
        "continues",
        "destination",
        "forwarding",
        "host_from_target",
        "login",
        "max_forwards",
        "mixed_line_ends",
        "offer",
        "rewritten_length",
        "te_trailers",
        "unknown_method",
        "upgrade",
        "via",
    )

    def __init__(self) -> None:
        self.cdn_loop = b""
        self.continues = False  # the request has a body, and the client sent Expect: 100-continue
        self.destination = False  # a WebDAV request with the URL of a second file: COPY or MOVE
        self.forwarding: list[tuple[bytes, bytes, int]] = []
        self.host_from_target = False  # an absolute target replaces the Host field
        self.login = False  # Authorization uses a scheme that logs in the whole connection (NTLM or Negotiate)
        self.max_forwards = -1  # the Max-Forwards of an OPTIONS request, or -1 if there is none
        self.mixed_line_ends = False  # the request line ended with CRLF, and another line with a bare LF
        self.offer = b""  # the value of a valid Upgrade to another protocol than WebSocket
        self.rewritten_length = False  # Content-Length was removed and must be written again in its usual form
        self.te_trailers = False
        self.unknown_method = False  # neither one of METHODS, nor in `extra_methods`
        self.upgrade: bytes | None = None  # the protocol for the backend: WEBSOCKET, or an allowed `offer`
        self.via = b""


PLAIN: Final = RareFields()
TE_TRAILERS: Final = RareFields()  # for requests in which `TE: trailers` is the only rare field
TE_TRAILERS.te_trailers = True


class RequestHead:
    """The head of a request. Do not change it after parsing.

    - `raw` is the head as received or repaired, up to and including the empty line. `line_end` is the offset of the
      CRLF after the request line.
    - `target` is the target to send on: a path with its query, or b"*".
    - `minor` is 0 for HTTP/1.0, 1 for HTTP/1.1, and 2 or 3 for HTTP/2 or HTTP/3, whose heads are translated.
    - `host` is in lower case, without port and final dot, or b"" in an HTTP/1.0 request without Host. `host_field` is
      the host as received, in the Host field or in an absolute target.
    - `length` is the length of the body: NO_BODY, CHUNKED or a number of bytes.
    - `request_id` is the X-Request-Id, or b"" if there is no valid one.
    - `cuts` are the parts of `raw` that are not sent on, in order. Each one is a field line, including the CRLF before
      it.
    """

    __slots__ = (
        "_fields",
        "_path",
        "_searches",
        "cuts",
        "host",
        "host_field",
        "keep_alive",
        "length",
        "line_end",
        "method",
        "minor",
        "rare",
        "raw",
        "received_target",
        "request_id",
        "target",
    )

    def __init__(
        self,
        raw: bytes,
        line_end: int,
        method: bytes,
        target: bytes,
        minor: int,
        *,
        host_field: bytes = b"",
        host: bytes = b"",
        cuts: list[tuple[int, int]] | None = None,
    ) -> None:
        self.raw = raw
        self.line_end = line_end
        self.method = method
        self.target = target
        self.received_target = b""  # set by `route_as` and `send_as`
        self.minor = minor
        self.host_field = host_field
        self.host = host
        self.request_id = b""
        self.length = NO_BODY
        self.cuts = [] if cuts is None else cuts
        self.keep_alive = True
        self.rare = PLAIN
        self._path: bytes | None = None
        self._fields: dict[bytes, list[bytes]] | None = None
        self._searches = 0

    @property
    def path(self) -> bytes:
        """The path that routes are compared with: normalised, and without parameters such as `;jsessionid=1`. Computed
        on first use. Raises ProtocolError(BAD_REQUEST).
        """
        path = self._path
        if path is None:
            path = normalise_path(split_query(self.target)[0])
            self._path = path = without_parameters(path) if b";" in path else path
        return path

    @property
    def path_with_parameters(self) -> bytes:
        """Like `path`, but with parameters such as `;jsessionid=1`."""
        path = self.path  # `unusual_path` then knows that a route has used it
        return normalise_path(split_query(self.target)[0]) if b";" in self.target else path

    @property
    def tested_path(self) -> bytes:
        return self._path or b""

    @property
    def unusual_path(self) -> bytes:
        """The path as received, if a route has tested it and backends may read it in several ways. Otherwise b""."""
        path, target = self._path, self.target
        if path is None:
            return b""
        # Normalising never makes a path longer, so the same length means that it has removed nothing.
        is_normal = len(target) <= len(path) or target[len(path)] == ord("?")
        if is_normal and b";" not in path and not has_ambiguous_escape(path):
            return b""
        return split_query(target)[0]

    @property
    def has_unknown_method(self) -> bool:
        return self.rare.unknown_method

    def route_as(self, path: bytes) -> None:
        """Let routes and their values see another reading of the path."""
        self.received_target = self.received_target or self.target
        self._path = without_parameters(path)

    def send_as(self, path: bytes) -> None:
        """Give backends another spelling of the path."""
        self.received_target = self.received_target or self.target
        self.target = path + self.target[len(split_query(self.target)[0]) :]

    def with_path(self, path: bytes) -> RequestHead:
        """Return the same request for `path`, which is not normalised again."""
        query = self.query
        head = self._copy(self.method, b"%b?%b" % (path, query) if query else path)
        head._path = without_parameters(path)
        return head

    def read_as(self, path: bytes) -> RequestHead:
        """Like `with_path`, but logs and the return from a login keep the client's target."""
        head = self.with_path(path)
        if b";" not in self.target:  # otherwise `path_with_parameters` reads the target
            head.target = self.target
        head.received_target = self.received_target
        return head

    def with_target(self, target: bytes) -> RequestHead:
        return self._copy(self.method, target)

    def with_host(self, host: bytes) -> RequestHead:
        head = self.with_method(self.method)
        head.host = host
        return head

    def allow_upgrades(self, protocols: Collection[str]) -> None:
        """Pass on an Upgrade to one of these `protocols`, which are in lower case."""
        offer = self.rare.offer
        if offer and offer.lower().decode("latin-1") in protocols:
            self.rare.upgrade = offer

    def with_method(self, method: bytes) -> RequestHead:
        head = self._copy(method, self.target)
        head._path = self._path
        return head

    def as_get(self, target: bytes) -> RequestHead:
        """Return a GET request for another target, with the same fields and without a body."""
        head = self._copy(b"GET", target)
        head.length = NO_BODY
        head.rare = PLAIN
        return head

    def _copy(self, method: bytes, target: bytes) -> RequestHead:
        head = RequestHead(
            self.raw, self.line_end, method, target, self.minor, host_field=self.host_field, host=self.host
        )
        head.request_id = self.request_id
        head.length = self.length
        head.cuts = self.cuts
        head.keep_alive = self.keep_alive
        head.rare = self.rare
        head._fields = self._fields
        return head

    @property
    def query(self) -> bytes:
        return split_query(self.target)[1]

    def hide_query(self) -> None:
        """Keep a secret query from logs and values. Only `hidden_query` still has it."""
        self.target = split_query(self.target)[0]
        self.received_target = split_query(self.received_target)[0]

    @property
    def hidden_query(self) -> bytes:
        return self.raw[: self.line_end].partition(b"?")[2].partition(b" ")[0]

    @property
    def nominated(self) -> frozenset[bytes]:
        """The names in the Connection field, in lower case. Trailers with these names are not sent on. O(head)."""
        return _nominated(self.raw)

    def field(self, name: bytes) -> list[bytes]:
        """Return all values of the field `name`, in order. `name` must be in lower case. The first calls are O(head).
        Later calls are O(1), because thousands of routes may test fields of one request.
        """
        if self._searches < _SEARCHES_MAX:
            self._searches += 1
            return field_values(self.raw, name)
        if self._fields is None:
            self._fields = _by_name(self.raw)
        return self._fields.get(name) or []


class ResponseHead:
    """The head of a response. Do not change it after parsing.

    - `cuts` are the parts of `raw` that are not sent on, in order, as in RequestHead.
    - `length` is the length of the body: NO_BODY, CHUNKED, UNTIL_CLOSE or a number of bytes. It depends on the method
      of the request, because a response to HEAD has no body.
    - `keep_alive` says whether the backend accepts another request on this connection.
    - `status_line` is the line to send on, without CRLF: our version, and the backend's status code and reason phrase.
    - `names_file` means that the backend asks us to send a file: see `named_file`.
    """

    __slots__ = (
        "cuts",
        "has_date",
        "keep_alive",
        "length",
        "line_end",
        "names_file",
        "raw",
        "rewritten_length",
        "status",
        "status_line",
        "upgrade",
    )

    def __init__(
        self,
        raw: bytes,
        status: int,
        line_end: int,
        status_line: bytes,
        *,
        length: int = UNTIL_CLOSE,
        cuts: list[tuple[int, int]] | None = None,
        has_date: bool = False,
        keep_alive: bool = True,
        rewritten_length: bool = False,
    ) -> None:
        self.raw = raw
        self.status = status
        self.line_end = line_end
        self.status_line = status_line
        self.length = length
        self.cuts = [] if cuts is None else cuts
        self.has_date = has_date
        self.keep_alive = keep_alive
        self.upgrade = b""
        self.rewritten_length = rewritten_length
        self.names_file = False

    @property
    def nominated(self) -> frozenset[bytes]:
        """The names in the Connection field, in lower case. Trailers with these names are not sent on. O(head)."""
        return _nominated(self.raw)

    def named_file(self) -> tuple[bool, bytes]:
        """Return the file that the backend asks us to send, for a head with `names_file`. The first value is true for
        X-Sendfile, which has the path of the file, and false for X-Accel-Redirect, which has an internal path.
        """
        named = [(name[:3].lower() == b"x-s", value.strip(b" \t")) for name, value in _NAMED_FILE.findall(self.raw)]
        return next((one for one in named if one[1]), named[0])

    def count_as(self, status: int) -> None:
        """Let retries, ejection and metrics see another status. The line for the client stays."""
        self.status = status

    def omit_body(self) -> None:
        """Convert this GET response into a HEAD response. The field Content-Length stays."""
        self.length, self.keep_alive, self.rewritten_length = NO_BODY, False, False

    def add_lines(self, lines: bytes) -> None:
        """Append field lines of our own, each preceded by CRLF."""
        self.raw = self.raw[:-4] + lines + b"\r\n\r\n"

    def hide_file(self) -> None:
        """Remove X-Sendfile and X-Accel-Redirect from the forwarded head, because their paths are internal."""
        self.hide_lines(_NAMED_FILE)

    def hide_lines(self, lines: re.Pattern[bytes]) -> None:
        """Remove the field lines that the pattern finds, each with the CRLF before it, from the forwarded head."""
        spans = {match.span() for match in lines.finditer(self.raw)}
        self.cuts = sorted(spans.union(self.cuts))  # Connection may list one of these fields as well
