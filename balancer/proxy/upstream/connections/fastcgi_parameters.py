"""The parameters that a script gets for a request. They are the same as in nginx's `fastcgi_params`: the variables of
CGI (RFC 3875 section 4.1), and some others.

The parameters are made from the header fields that an HTTP backend would get. So the header changes in the
configuration apply to scripts as well.

Invariant: no header field of a client can replace another parameter. Names with other characters than letters, digits
and hyphens are left out, because PHP reads `X_Real_IP` and `X.Real.IP` like `X-Real-IP`. The field `Proxy` is left out
as well, because programs would use HTTP_PROXY as the address of their own proxy (CVE-2016-5385).
"""

import re
from typing import Final
from urllib.parse import unquote_to_bytes

from balancer.config.model.fastcgi import FastCgi
from balancer.errors import ProtocolError
from balancer.protocols.http1.target import normalise_path, split_query
from balancer.proxy.upstream.connections.http1 import hop_fields
from balancer.proxy.upstream.request import BackendRequest
from balancer.routing.values import Text, for_header
from balancer.telemetry.logged_request import PROTOCOLS
from balancer.version import RELEASE

_CONSTANT: Final = {
    b"GATEWAY_INTERFACE": b"CGI/1.1",
    # PHP applications offer links without index.php only if they know the server, and WordPress searches for "nginx".
    b"SERVER_SOFTWARE": b"balancer/%b (like nginx)" % RELEASE.encode("ascii"),
    b"REDIRECT_STATUS": b"200",  # without it, a php-cgi with `cgi.force_redirect` refuses to run
}
_script_and_rest = re.compile(rb"(/.*?\.php)(/.*)?", re.DOTALL).fullmatch


class Parameters:
    __slots__ = ("_constant", "_index", "_root", "_varying")

    def __init__(self, settings: FastCgi) -> None:
        self._root = (settings.root or "").rstrip("/").encode("utf-8")
        self._index = settings.index_path
        texts = {name.encode("utf-8"): Text(value, for_header) for name, value in settings.params.items()}
        self._constant = {name: text.constant for name, text in texts.items() if text.is_constant}
        self._varying = {name: text for name, text in texts.items() if not text.is_constant}

    def of(self, request: BackendRequest) -> dict[bytes, bytes]:
        """Return the parameters for a request that has a `client`. O(head)."""
        client, file = request.client, request.script
        assert client is not None
        values = client.values.for_backends() if self._varying else client.values
        head, view = values.head, values.view
        path, query = split_query(request.target)
        fields = _fields(request.fields + hop_fields(request) + request.proxy_fields)
        script, rest = self._script(path) if file is None else (file.path, file.path_info)
        name = _removed_prefix(split_query(head.target)[0], path) + script
        root = self._root or (b"" if file is None else file.root)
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
            b"SERVER_PROTOCOL": PROTOCOLS[head.minor],
            b"REQUEST_SCHEME": view.scheme,
            b"REMOTE_ADDR": view.address.encode("ascii") or b"unix:",
            b"REMOTE_PORT": b"" if view.path else client.peer_port.encode("ascii"),
            b"SERVER_ADDR": client.own_address.encode("ascii"),
            b"SERVER_PORT": view.port,
            b"SERVER_NAME": (view.authority and view.host) or b"localhost",
        }
        if view.scheme == b"https":
            params[b"HTTPS"] = b"on"
        if rest:
            params[b"PATH_INFO"] = rest
        params.update(self._constant)
        params.update({name: text.fill(values) for name, text in self._varying.items()})
        params[b"CONTENT_LENGTH"] = fields.get(b"HTTP_CONTENT_LENGTH", b"")
        return params

    def _script(self, path: bytes) -> tuple[bytes, bytes]:
        try:
            return script_of(unquote_to_bytes(normalise_path(path)), self._index)
        except ProtocolError:
            return self._index, b""


def script_of(path: bytes, index: bytes) -> tuple[bytes, bytes]:
    """Return the script for a decoded path, and the rest of the path after the script. If the path names no script, or
    could lead out of the folder, return `index`.
    """
    found = _script_and_rest(path)
    if found is None or b"/../" in path or b"\0" in path:
        return index, b""
    return found[1], found[2] or b""


def _removed_prefix(path: bytes, rewritten: bytes) -> bytes:
    """Return the prefix that the route removed from the client's path. Applications need this prefix to build URLs."""
    if path == rewritten:
        return b""
    path, rewritten = normalise_path(path), normalise_path(rewritten)
    if rewritten == b"/":
        return unquote_to_bytes(path.rstrip(b"/"))
    return unquote_to_bytes(path.removesuffix(rewritten)) if path.endswith(rewritten) else b""


def _fields(lines: bytes) -> dict[bytes, bytes]:
    """Return field lines as parameters."""
    fields: dict[bytes, bytes] = {}
    for line in lines.split(b"\r\n")[1:]:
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
