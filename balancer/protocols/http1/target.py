"""Parses request targets and hosts, both for sending them on and for finding a route.

Invariant: the target is sent on as received (RFC 9110 section 7.7), unless it could mislead a guard. Routes are
compared with a copy that `normalise_path` made, so `/a/%2e%2e/admin` finds the same route as `/admin`.

Sources: RFC 9112 section 3.2 (forms of targets), RFC 3986 sections 3.2, 5.2.4 and 6.2.2 (grammar, dot segments,
equivalence), RFC 9110 sections 4.2 (http and https URIs) and 7.2 (Host).
"""

import ipaddress
import re
from collections.abc import Collection
from typing import Final, NamedTuple

from balancer.errors import BAD_REQUEST, ProtocolError

HOST_BYTES_MAX: Final = 255
"""A DNS name has at most 255 bytes when it is encoded (RFC 1035 section 2.3.4), and fewer as text."""
HOSTS_REMEMBERED: Final = 1024
"""`check_host` keeps this many results. Each needs at most about 400 bytes, because HOST_BYTES_MAX limits the name."""


class Target(NamedTuple):
    """A parsed target. `path_and_query` is what we send on: a path with its query, or b"*". `authority` is the
    authority of an absolute target, which replaces Host.
    """

    path_and_query: bytes
    authority: bytes | None


def _refuse(detail: str) -> ProtocolError:
    return ProtocolError(BAD_REQUEST, detail)


# Any visible ASCII character except "#". This is more than RFC 3986 allows, because browsers and people send `|`, `[`,
# `{` and `"` as they are, and backends accept them. "#" is refused because a fragment is never sent. Whitespace and
# other bytes are refused because some parsers treat them as the end of the target.
_origin_form = re.compile(rb"/[!\"$-~]*").fullmatch
_absolute_form = re.compile(rb"(?i:https?)://([^/?#]*)([/?][!\"$-~]*)?").fullmatch


def parse_target(method: bytes, target: bytes) -> Target:
    """Parses the target of any method except CONNECT, which the caller has refused already.

    `//evil/x` is a path and never an authority. Raises ProtocolError(BAD_REQUEST).
    """
    if _origin_form(target):
        return Target(target, None)
    if target == b"*":
        if method == b"OPTIONS":
            return Target(target, None)
        raise _refuse("target * is only for OPTIONS")
    match = _absolute_form(target)
    if match is None:
        raise _refuse("target is neither a path nor an http URI, or contains an invalid byte")
    authority, path = match[1], match[2]
    check_host(authority)
    if path is None:
        # OPTIONS without path and query asks about the whole server. The last proxy must send "*" as the target (RFC
        # 9112 section 3.2.4).
        path = b"*" if method == b"OPTIONS" else b"/"
    elif path.startswith(b"?"):
        path = b"/" + path
    return Target(path, authority)


# A host and an optional port. A name with a comma is refused, because it looks like a list of hosts. Escapes are
# checked separately.
_host_and_port = re.compile(
    rb"(?:\[([0-9A-Fa-f:.]+)\]|([A-Za-z0-9\-._~!$&'()*+;=%]+))(?::([0-9]{0,5}))?",
).fullmatch
_escapes = re.compile(rb"%([0-9A-Fa-f]{2})?")
_UNRESERVED: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")


_CHECKED_HOSTS: Final[dict[bytes, bytes]] = {}


def check_host(value: bytes) -> bytes:
    """Return the host from a Host field or an authority, in lower case, without the port and without a final dot.

    IPv6 addresses are returned in brackets and in their shortest form (RFC 5952). Escaped unreserved characters are
    decoded, and escaped bytes above 0x7F stay escaped. Any other escape is refused, because a reader that decodes it
    would see another host. An empty host is refused, too (RFC 9110 section 4.2.1). Raises ProtocolError(BAD_REQUEST).

    Results are cached, because a listener sees the same few names in every request, and checking one takes a
    microsecond. Errors are not cached.
    """
    host = _CHECKED_HOSTS.get(value)
    if host is None:
        host = _normal_host(value)
        if len(_CHECKED_HOSTS) >= HOSTS_REMEMBERED:
            _CHECKED_HOSTS.clear()
        _CHECKED_HOSTS[value] = host
    return host


def _normal_host(value: bytes) -> bytes:
    match = _host_and_port(value)
    if match is None:
        raise _refuse("Host is empty" if not value else "Host is not host[:port]")
    literal, name, port = match.groups()
    if port and int(port) > 65535:
        raise _refuse("Host has a port above 65535")
    if literal is not None:
        try:
            return b"[%b]" % ipaddress.IPv6Address(literal.decode("ascii")).compressed.encode("ascii")
        except ValueError:
            raise _refuse("Host has a bad IPv6 address") from None
    if b"%" in name:
        name = _escapes.sub(_host_escape, name)
    name = name.lower().removesuffix(b".")
    if name.endswith(b"."):  # a backend that strips all final dots would see another host than the routes do
        raise _refuse("Host ends with more than one dot")
    if not name or len(name) > HOST_BYTES_MAX:
        raise _refuse("Host is empty" if not name else f"Host is longer than {HOST_BYTES_MAX} bytes")
    return name


def _host_escape(match: re.Match[bytes]) -> bytes:
    if match[1] is None:
        raise _refuse("Host has a % without two hex digits")
    octet = int(match[1], 16)
    if octet in _UNRESERVED:
        return bytes((octet,))
    if octet < 0x80:
        raise _refuse(f"Host has the escape %{octet:02X}")
    return match[0]


_slashes = re.compile(rb"//+")


def normalise_path(path: bytes) -> bytes:
    """Return the path in the form that routes are compared with.

    - Escapes of unreserved characters are decoded. Other escapes get upper-case digits, so `%2F` does not separate
      segments.
    - Several slashes become one.
    - Dot segments are removed, but never above the root (RFC 3986 section 5.2.4).

    Normalising the result again changes nothing, and b"*" stays as it is. Raises ProtocolError(BAD_REQUEST) for `%00`,
    for `%` without two hex digits, for a backslash and for `#`.
    """
    if b"\\" in path or b"#" in path:
        raise _refuse("path has a raw backslash or #")
    if b"%" in path:
        path = _escapes.sub(_path_escape, path)
    if b"//" in path:
        path = _slashes.sub(b"/", path)
    return _without_dot_segments(path)


def _path_escape(match: re.Match[bytes]) -> bytes:
    if match[1] is None:
        raise _refuse("path has a % without two hex digits")
    octet = int(match[1], 16)
    if octet in _UNRESERVED:
        return bytes((octet,))
    if not octet:
        raise _refuse("path has the escape %00")
    return match[0].upper()


_parameters = re.compile(rb";[^/]*").sub
# Finds a segment that is empty, `.` or `..` when its parameters are removed.
_nameless_segment = re.compile(rb"/\.{0,2};").search


def without_parameters(path: bytes) -> bytes:
    """Remove the parameters from a normalised path: `/login;jsessionid=1A2B` finds the same route as `/login` (RFC 3986
    section 3.3).

    The rules of a route for /admin then also apply to /admin;x, whether or not the backend ignores parameters. A path
    with a segment such as `..;` is not changed, because only some backends read that segment as `..`.
    """
    return path if b";" not in path or _nameless_segment(path) else _parameters(b"", path)


def readable_otherwise(target: bytes) -> bool:
    """A quick test of whether backends could read a path in another way, which is very rare.

    Some decode escaped slashes and backslashes before they split a path. Some ignore parameters of segments (RFC 3986
    section 3.3), for example servlet containers. And some remove dot segments before they merge slashes.
    """
    return b";" in target or b"//" in target or (b"%" in target and _find_escaped_slash(target) is not None)


_find_escaped_slash: Final = re.compile(rb"%2[Ff]|%5[Cc]").search
_escaped_slash = re.compile(rb"%2F|%5C").sub
# An ambiguous path may have at most this many slashes. This limits the work, because `other_readings` splits each
# possible form of the path into segments.
_SLASHES_MAX: Final = 256


def _stages(path: bytes) -> set[bytes]:
    """Return the forms from which a backend may start to decode: as sent, after a parser of URLs, and normalised."""
    sent = _escapes.sub(_path_escape, path)
    return {sent, _without_dot_segments(sent), normalise_path(path)}


def other_readings(path: bytes) -> Collection[bytes]:
    """Return the other forms in which backends could read a path. For nearly all paths, there are none.

    The forms have no parameters, like the paths that routes are compared with.

    - Backends that decode a path before they split it read `/admin%2Fx` as `/admin/x`.
    - Backends that ignore parameters read `/a/..;/admin` as `/admin`.
    - Backends that apply `..` before they merge slashes read `/admin//../x` as `/admin/x` (RFC 3986 section 5.2.4).

    Raises ProtocolError(BAD_REQUEST) like `normalise_path`, and also if such a path has more than _SLASHES_MAX slashes.
    """
    if not readable_otherwise(path):
        return ()
    if path.count(b"/") > _SLASHES_MAX:
        raise _refuse(f"path has more than {_SLASHES_MAX} slashes, and parts that backends read in several ways")
    normal = normalise_path(path)
    forms = set()
    for form in _stages(path):
        decoded, bare = _escaped_slash(b"/", form), _parameters(b"", form)
        forms |= {form, decoded, bare, _parameters(b"", decoded), _escaped_slash(b"/", bare)}
    merged_first = {_without_dot_segments(_slashes.sub(b"/", form)) for form in forms}
    merged_last = {_slashes.sub(b"/", _without_dot_segments(form)) for form in forms if b"//" in form}
    return {without_parameters(form) for form in (normal, *merged_first, *merged_last)} - {normal}


SIGNS: Final = b"!\"$&'()*+,:;<=>@[]^`{|}"
"""A normalised path can have these characters with or without an escape. All others have only one spelling."""
_ESCAPED_SIGN: Final = re.compile(b"%(" + b"|".join([b"%02X" % sign for sign in SIGNS]) + b")", re.IGNORECASE)
# A segment `.` or `..` in a normalised path, for backends that decode slashes or ignore parameters.
find_dot_segment: Final = re.compile(rb"(?:/|%2F|%5C)\.\.?(?:/|%2F|%5C|;|%3B|\Z)").search


def has_ambiguous_escape(path: bytes) -> bool:
    return b"%" in path and (_ESCAPED_SIGN.search(path) is not None or _find_escaped_slash(path) is not None)


def with_plain_signs(path: bytes) -> bytes:
    return _ESCAPED_SIGN.sub(_unescaped, path)


def _unescaped(match: re.Match[bytes]) -> bytes:
    return bytes((int(match[1], 16),))


def decoded_readings(path: bytes) -> Collection[bytes]:
    """Return the forms of a path for backends that read `%40` as `@`, as most do. Raises ProtocolError."""
    decoded = with_plain_signs(path)
    return () if decoded == path else _all_readings(decoded)


def literal_readings(path: bytes) -> Collection[bytes]:
    """Return the forms of a path with its dot segments: Flask and Express serve `/admin/../x` below `/admin`."""
    literal = [form for form in _stages(path) if find_dot_segment(form)]
    decoded = [_escaped_slash(b"/", with_plain_signs(form)) for form in literal]
    return {_slashes.sub(b"/", form) for form in literal + decoded}


def url_readings(path: bytes) -> Collection[bytes]:
    """Return the forms of a path for backends that parse it as a URL: `new URL` reads `//x/admin` as `/admin`."""
    if not path.startswith(b"//"):
        return ()
    rest = b"/" + path.lstrip(b"/").partition(b"/")[2]
    return {*_all_readings(rest), *decoded_readings(rest), *literal_readings(rest)}


def with_one_first_slash(path: bytes) -> bytes:
    return b"/" + path.lstrip(b"/")


def _all_readings(path: bytes) -> Collection[bytes]:
    return {without_parameters(normalise_path(path)), *other_readings(path)}


def _without_dot_segments(path: bytes) -> bytes:
    if b"/." not in path:
        return path
    kept: list[bytes] = []
    segments = path.split(b"/")[1:]
    for segment in segments:
        if segment == b"..":
            if kept:
                kept.pop()
        elif segment != b".":
            kept.append(segment)
    if segments[-1] in (b".", b".."):
        kept.append(b"")  # The path ended with a folder, so the result ends with a slash: `/a/b/..` becomes `/a/`.
    return b"/" + b"/".join(kept)


def split_query(path_and_query: bytes) -> tuple[bytes, bytes]:
    if b"?" not in path_and_query:
        return path_and_query, b""
    path, _, query = path_and_query.partition(b"?")
    return path, query
