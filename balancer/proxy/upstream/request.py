"""A request on its way to a backend. It keeps its parts until the protocol of the backend writes it."""

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from balancer.protocols.http1.forwarding import OF_BACKEND, RequestEdit, remaining_lines, replace_host
from balancer.protocols.http1.message import NO_BODY, PLAIN, RequestHead

if TYPE_CHECKING:
    from collections.abc import Callable

    from balancer.routing.values import RequestValues

# Servers that announce no limit may end a connection for a head of more bytes. nginx and Tomcat allow 8 KiB, and our
# own fields need room.
LARGE_HEAD: Final = 7 * 1024
_UNNAMED: Final = b"\r\nHost: " + OF_BACKEND
_HOST: Final = re.compile(rb"\r\nhost:([^\r]*)", re.IGNORECASE)


class ScriptFile(NamedTuple):
    """The script that a route with `files` has found below `root`. Only FastCGI backends learn it."""

    root: bytes
    path: bytes
    path_info: bytes


class ScriptClient(NamedTuple):
    """What FastCGI tells a script about the client. The address and the port are "" for a Unix socket."""

    values: RequestValues
    own_address: str
    peer_port: str


class BackendRequest:
    """The head, and the part of the body that has arrived.

    - `fields` are the client's field lines and `proxy_fields` ours, each line preceded by CRLF. Neither has hop-by-hop
      fields: the protocol derives them from `length`, `upgrade` and `wants_trailers`.
    - `length` is NO_BODY, CHUNKED or a number of bytes. With `lacks_length`, `fields` have no Content-Length for it.
    - `body` has no framing. `ended` means that it is complete, and `trailers` too, each ended by CRLF.
    - `upgrade` is the protocol to which the client wants to switch.
    - `logs_in` means that the request may log in its whole connection, as with NTLM.
    - `is_grpc_web` marks a call of gRPC-Web, which a stream of HTTP/2 sends as gRPC.
    - `is_tcp` asks for a plain connection, on which nothing is sent first.
    """

    __slots__ = (
        "body",
        "client",
        "ended",
        "fields",
        "is_grpc_web",
        "is_tcp",
        "lacks_length",
        "length",
        "logs_in",
        "method",
        "proxy_fields",
        "script",
        "target",
        "trailers",
        "upgrade",
        "wants_trailers",
    )

    def __init__(
        self, method: bytes, target: bytes, fields: bytes = b"", proxy_fields: bytes = b"", length: int = NO_BODY
    ) -> None:
        self.method = method
        self.target = target
        self.fields = fields
        self.proxy_fields = proxy_fields
        self.length = length
        self.body = self.trailers = b""
        self.ended = length == NO_BODY
        self.upgrade: bytes | None = None
        self.lacks_length = self.wants_trailers = self.is_tcp = self.logs_in = False
        self.is_grpc_web = False
        self.script: ScriptFile | None = None
        self.client: ScriptClient | None = None

    def copy(self) -> BackendRequest:
        other = BackendRequest(self.method, self.target, self.fields, self.proxy_fields, self.length)
        other.lacks_length, other.upgrade, other.wants_trailers = self.lacks_length, self.upgrade, self.wants_trailers
        other.is_tcp, other.logs_in, other.script, other.client = self.is_tcp, self.logs_in, self.script, self.client
        other.is_grpc_web = self.is_grpc_web
        other.add_body(self.body, self.ended, self.trailers)
        return other

    # The head.

    @property
    def host(self) -> bytes:
        found = _HOST.search(self.fields)
        return b"" if found is None else found[1].strip(b" \t")

    def name_backend(self, host: bytes) -> None:
        """Replace the Host OF_BACKEND. Any other Host stays."""
        self.fields = self.fields.replace(_UNNAMED, b"\r\nHost: " + host, 1)

    def edit_fields(self, edit: Callable[[bytes], bytes]) -> None:
        self.fields = edit(self.fields)

    def replace_lines(self, old: re.Pattern[bytes], new: bytes = b"") -> None:
        """Remove the field lines that `old` finds, and append `new` to ours."""
        self.fields = old.sub(b"", self.fields)
        self.proxy_fields = old.sub(b"", self.proxy_fields) + new

    def set_length(self, length: int) -> None:
        """Give a chunked request the length that its body turned out to have."""
        self.length = length
        self.lacks_length = True

    def mark_call(self, is_web: bool) -> None:
        if is_web:
            self.is_grpc_web = True
        else:
            self.wants_trailers = True

    def expect_login(self) -> None:
        self.logs_in = True

    def set_script(self, script: ScriptFile | None) -> None:
        self.script = script

    def set_client(self, client: ScriptClient) -> None:
        self.client = client

    # The body.

    def add_body(self, content: bytes, last: bool, trailers: bytes) -> None:
        self.body = self.body + content if self.body else content
        self.ended = last
        self.trailers = trailers

    def take_body(self) -> bytes:
        """Remove the body, which the caller sends later."""
        body, self.body, self.trailers, self.ended = self.body, b"", b"", False
        return body


def backend_request(
    head: RequestHead, target: bytes, host: bytes | None, proxy_fields: bytes, edit: RequestEdit | None
) -> BackendRequest:
    """Return the request that passes `head` on, without its body. If `host` is None, the client's Host stays.

    Call `name_backend` before sending it if the client sent no Host (HTTP/1.0), or if `host` is OF_BACKEND.
    """
    raw = head.raw
    fields = remaining_lines(raw, head.line_end, head.cuts) if head.cuts else raw[head.line_end : -4]
    rare = head.rare
    if host is not None:
        fields = replace_host(fields, host)
    elif rare.host_from_target:
        fields = replace_host(fields, head.host_field)
    elif not head.host_field:
        fields = replace_host(fields, OF_BACKEND)
    if rare.max_forwards > 0:  # a request with 0 is not sent on
        proxy_fields = b"\r\nMax-Forwards: %d" % (rare.max_forwards - 1) + proxy_fields
    if edit is not None:
        fields, proxy_fields = edit(fields, proxy_fields)
    request = BackendRequest(head.method, target, fields, proxy_fields, head.length)
    if rare is not PLAIN:
        request.lacks_length = rare.rewritten_length
        request.upgrade = rare.upgrade
        request.logs_in = rare.login
        request.wants_trailers = rare.te_trailers
    return request


def tcp_request(name: bytes) -> BackendRequest:
    request = BackendRequest(b"TCP", name)
    request.is_tcp = True
    return request
