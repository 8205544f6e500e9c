"""The parameters that a script gets for a request. They are the same as in nginx's `fastcgi_params`: the variables of
CGI (RFC 3875 section 4.1), and some others.

The parameters are made from the request head that an HTTP backend would get. So the header changes in the configuration
apply to scripts as well.

Invariant: no header field of a client can replace another parameter. Names with other characters than letters, digits
and hyphens are left out, because PHP reads `X_Real_IP` and `X.Real.IP` like `X-Real-IP`. The field `Proxy` is left out
as well, because programs would use HTTP_PROXY as the address of their own proxy (CVE-2016-5385).

The head may contain fields whose names begin with a colon. Routes with `files` add these internal fields to name the
script. No client can send such a field, because HTTP does not allow a colon in a field name.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from balancer.config.model.fastcgi import FastCgi
from balancer.errors import ProtocolError
from balancer.protocols.http1.target import normalise_path, split_query
from balancer.routing.values import RequestValues, Text, for_header
from balancer.version import RELEASE

SCRIPT: Final = b":script"
ROOT: Final = b":root"
PATH_INFO: Final = b":path-info"
CONTENT_LENGTH: Final = b"CONTENT_LENGTH"
_PROTOCOLS: Final = (b"HTTP/1.0", b"HTTP/1.1", b"HTTP/2.0")  # as nginx writes them; `RequestHead.minor` is the index

_CONSTANT: Final = {
    b"GATEWAY_INTERFACE": b"CGI/1.1",
    # PHP applications offer links without index.php only if they know the server, and WordPress searches for "nginx".
    b"SERVER_SOFTWARE": b"balancer/%b (like nginx)" % RELEASE.encode("ascii"),
    b"REDIRECT_STATUS": b"200",  # without it, a php-cgi with `cgi.force_redirect` refuses to run
}
_script_and_rest = re.compile(rb"(/.*?\.php)(/.*)?", re.DOTALL).fullmatch
_colon_lines = re.compile(rb"\r\n:[^\r]*")


class Ends(NamedTuple):
    """The ends of the client's connection: our address, and the port of the client. Both are empty for Unix sockets."""

    own_address: str
    peer_port: str


class Parameters:
    __slots__ = ("_constant", "_index", "_root", "_varying")

    def __init__(self, settings: FastCgi) -> None:
        self._root = (settings.root or "").rstrip("/").encode("utf-8")
        self._index = b"/" + settings.index.lstrip("/").encode("utf-8")
        texts = {name.encode("utf-8"): Text(value, for_header) for name, value in settings.params.items()}
        self._constant = {name: text.constant for name, text in texts.items() if text.is_constant}
        self._varying = {name: text for name, text in texts.items() if not text.is_constant}

    def of(self, request: bytes, values: RequestValues, ends: Ends) -> dict[bytes, bytes]:
        """Return the parameters for one request. `request` is the head that an HTTP backend would get. `values` are the
        values of the client's request. O(head).
        """
        head, view = values.head, values.view
        line, *lines = request.split(b"\r\n")
        path, query = split_query(line.split(b" ")[1])
        fields = _fields(lines)
        script, rest = fields.pop(SCRIPT, b""), fields.pop(PATH_INFO, b"")
        if not script:
            script, rest = self._script(path)
        name = _removed_prefix(split_query(head.target)[0], path) + script
        root = self._root or fields.get(ROOT, b"")
        fields.pop(ROOT, None)
        params = {
            **fields,
            **_CONSTANT,
            b"QUERY_STRING": query,
            b"REQUEST_METHOD": head.method,
            b"CONTENT_TYPE": fields.get(b"HTTP_CONTENT_TYPE", b""),
            b"SCRIPT_FILENAME": root + script,
            b"SCRIPT_NAME": name,
            b"REQUEST_URI": head.target,
            b"DOCUMENT_URI": name + rest,
            b"DOCUMENT_ROOT": root,
            b"SERVER_PROTOCOL": _PROTOCOLS[head.minor],
            b"REQUEST_SCHEME": view.scheme,
            b"REMOTE_ADDR": view.address.encode("ascii") or b"unix:",
            b"REMOTE_PORT": b"" if view.path else ends.peer_port.encode("ascii"),
            b"SERVER_ADDR": ends.own_address.encode("ascii"),
            b"SERVER_PORT": view.port,
            b"SERVER_NAME": (view.authority and view.host) or b"localhost",
        }
        if view.scheme == b"https":
            params[b"HTTPS"] = b"on"
        if rest:
            params[b"PATH_INFO"] = rest
        params.update(self._constant)
        params.update({name: text.fill(values) for name, text in self._varying.items()})
        params[CONTENT_LENGTH] = fields.get(b"HTTP_CONTENT_LENGTH", b"")
        return params

    def _script(self, path: bytes) -> tuple[bytes, bytes]:
        """Return the script for a path, and the rest of the path after the script. If the path names no script, or
        could lead out of the folder, return the index script.
        """
        try:
            path = unquote_to_bytes(normalise_path(path))
        except ProtocolError:
            return self._index, b""
        found = _script_and_rest(path)
        if found is None or b"/../" in path or b"\0" in path:
            return self._index, b""
        return found[1], found[2] or b""


def _removed_prefix(path: bytes, rewritten: bytes) -> bytes:
    """Return the prefix that the route removed from the client's path. Applications need this prefix to build URLs."""
    if path == rewritten:
        return b""
    path, rewritten = normalise_path(path), normalise_path(rewritten)
    if rewritten == b"/":
        return unquote_to_bytes(path.rstrip(b"/"))
    return unquote_to_bytes(path.removesuffix(rewritten)) if path.endswith(rewritten) else b""


def _fields(lines: Iterable[bytes]) -> dict[bytes, bytes]:
    """Return the fields as parameters. Fields whose names begin with a colon keep these names."""
    fields: dict[bytes, bytes] = {}
    for line in lines:
        if line.startswith(b":"):
            name, _, value = line[1:].partition(b":")
            fields[b":" + name] = value.strip(b" \t")
            continue
        name, _, value = line.partition(b":")
        if not name.replace(b"-", b"").isalnum():
            continue
        name = b"HTTP_" + name.upper().replace(b"-", b"_")
        value = value.strip(b" \t")
        if name in fields:
            value = fields[name] + (b"; " if name == b"HTTP_COOKIE" else b", ") + value
        fields[name] = value
    fields.pop(b"HTTP_PROXY", None)
    return fields


def without_script(lines: bytes) -> bytes:
    """Remove the fields that name the script, because HTTP backends must not get them."""
    return _colon_lines.sub(b"", lines) if b"\r\n:" in lines else lines
