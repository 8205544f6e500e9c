"""The Location field of redirects. Invariant: a request cannot make a redirect lead to an unintended host."""

import re
from collections.abc import Callable
from typing import Final

from balancer.config.model.value_names import PLACEHOLDER
from balancer.routing.parameters import with_last_parameters

# Characters that a URI must not contain (RFC 3986 appendix A), including CR, LF and the backslash, which browsers treat
# as a slash. "%" is allowed, because it begins an escape.
_unsafe = re.compile(rb"[^!$-;=?-\[\]_a-z~]")
_unsafe_in_template = re.compile(rb"[^!#$-;=?-\[\]_a-z~{}]")  # also allows a fragment and braces
_unsafe_in_host = re.compile(rb"[^A-Za-z0-9._~%-]")
_leading_slashes = re.compile(rb"^/+")
_authority = re.compile(r"(?:[a-z]+:|\{scheme\}:)?//((?:(?!\{path\}|\{target\}|\{query\})[^/?#])*)", re.IGNORECASE)
_origin_and_path = re.compile(rb"\A((?:[^/?#]*//[^/?#]*)?)([^?#]*)")
_ORIGIN: Final = ("scheme", "host", "port")
"""The values that can be used in the scheme, host and port of a URL."""


class Location:
    """The target of a redirect, with placeholders for values of the request.

    - {query} includes its `?`, and is empty if there is no query.
    - {path} gets exactly one slash at the start. A result that begins with a slash also gets exactly one slash, because
      `//name/x` would lead to another host (RFC 3986 section 4.2). If the configured text itself begins with two
      slashes, both are kept.
    - The host name is the part between `//` and the next slash. A value there cannot contain characters that would end
      the host name. A value directly after a host name, as in `https://new.example{1}`, begins the path.
    - An HTTP/1.0 request may have no host. If the text contains {host}, the result is then only the path and the query
      of the request.
    """

    __slots__ = ("_keeps_slashes", "_needs_host", "_pieces")

    def __init__(self, to: str, known: Callable[[str], bool], *, escaped: bool = True) -> None:
        """Placeholders whose name is not `known` stay as they are. If `escaped` is false, the literal text of `to` is
        not escaped either.
        """
        literal = _literal if escaped else _plain
        found = _authority.match(to)
        start, end = found.span(1) if found is not None else (0, 0)
        self._keeps_slashes = to.startswith("//")
        self._needs_host = "{host}" in to
        self._pieces: list[tuple[bytes, str, Callable[[bytes], bytes]]] = []
        done = 0
        for place in PLACEHOLDER.finditer(to):
            name = place["name"]
            if place["literal"] or not known(name):
                continue
            escape = _ESCAPES.get(name, _with_fragment if name.startswith("map.") else _escaped)
            if start <= place.start() < end and name not in _ORIGIN:
                escape = _as_path(escape) if start < place.start() and place.end() == end else _in_host
            self._pieces.append((literal(to[done : place.start()]), name, escape))
            done = place.end()
        self._pieces.append((literal(to[done:]), "", _escaped))

    def fill(self, value_of: Callable[[str], bytes]) -> bytes:
        if self._needs_host and not value_of("host"):
            return _path(value_of("path")) + _escaped(value_of("query"))
        filled = b"".join([text + (escape(value_of(name)) if name else b"") for text, name, escape in self._pieces])
        return filled if self._keeps_slashes else _leading_slashes.sub(b"/", filled)


def keep_parameters(url: bytes, last_segment: bytes) -> bytes:
    """Apply `with_last_parameters` to the path of a URL."""
    return _origin_and_path.sub(lambda parts: parts[1] + with_last_parameters(parts[2], _escaped(last_segment)), url)


def _literal(text: str) -> bytes:
    return _unsafe_in_template.sub(_escape, _plain(text))


def _plain(text: str) -> bytes:
    return PLACEHOLDER.sub(_without_doubled_braces, text).encode("utf-8")


def _without_doubled_braces(found: re.Match[str]) -> str:
    return found[0][1:-1] if found["literal"] else found[0]


def _path(path: bytes) -> bytes:
    return b"/" + _escaped(path).lstrip(b"/") if path != b"*" else b"/"


def _target(target: bytes) -> bytes:
    return _escaped(target) if target != b"*" else b"/"


def _in_host(value: bytes) -> bytes:
    return _unsafe_in_host.sub(_escape, value)


def _as_path(escape: Callable[[bytes], bytes]) -> Callable[[bytes], bytes]:
    return lambda value: b"/" + escape(value).lstrip(b"/") if value else b""


def _with_fragment(value: bytes) -> bytes:
    """Escape the result of a lookup table. The result may lead to a part of a page, as in `/help#faq`."""
    return b"#".join(map(_escaped, value.split(b"#")))


def _escaped(text: bytes) -> bytes:
    return _unsafe.sub(_escape, text)


def _escape(match: re.Match[bytes]) -> bytes:
    return b"%%%02X" % match[0][0]


_ESCAPES: Final = {"path": _path, "target": _target}
