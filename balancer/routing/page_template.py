"""A page with values of the request, such as `{request_id}`.

Invariant: no part of a request becomes markup or code. Values are escaped for the type of the page. Where escaping does
not help, as in scripts, placeholders are not replaced.
"""

import posixpath
import re
from bisect import bisect
from collections.abc import Iterator, Mapping
from typing import Final

from balancer.config.model.value_names import PLACEHOLDER, is_known
from balancer.disk.text_encoding import as_utf8
from balancer.protocols.http1.answers import JSON, REASONS
from balancer.routing.values import Escape, RequestValues

OWN_VALUES: Final = ("status", "reason")
"""The values that only error pages have."""
# Values with more bytes than this are cut. People read no more than this, and a long header field would take
# milliseconds to escape.
VALUE_BYTES: Final = 1024

_PLACEHOLDER: Final = re.compile(PLACEHOLDER.pattern.encode("ascii"))
# A comment or a tag. A `>` in the value of an attribute does not end its tag. The quantifiers are possessive, so the
# search takes linear time.
_TAG: Final = re.compile(
    rb"<(?:!--|(?:(script|style)\b|/?[a-z])(?>(?:[^>=]|=\s*+(?:\"[^\"]*+(?:\"|\Z)|'[^']*+(?:'|\Z))?)*))"
)
# Matches attributes in which HTML escaping does not make a value safe. Event handlers and `javascript:` links contain
# scripts, and `srcdoc` contains a whole page.
_SCRIPT_IN_TAG: Final = re.compile(rb"[\s/\"'](?:on[a-z]+|srcdoc)\s*=|javascript:")
# Matches the text before a placeholder at the start of a URL attribute. Other placeholders may be in between.
_LINK: Final = re.compile(rb"(?:href|src|action|data)\s*=\s*[\"']?\s*(?:\{[^{}\s]*\})*\Z", re.IGNORECASE)
_LINK_BYTES: Final = 200  # enough for the part that _LINK finds
_SCHEME: Final = re.compile(rb"\s*(?!https?:)[a-z0-9+.-]*:", re.IGNORECASE)
_SLASHES: Final = re.compile(rb"\A\s*[/\\]{2,}")
_MARKUP: Final = re.compile(rb"[^0-9A-Za-z\x80-\xff\-._~/:,@+?%]")
_NOT_IN_JSON: Final = re.compile(rb"[\x00-\x1f\x7f\"\\]")
_CONTROLS: Final = re.compile(rb"[\x00-\x1f\x7f]")
_END_OF_HEAD: Final = re.compile(rb"\r?\n\r?\n")


def for_markup(value: bytes) -> bytes:
    """Escape a value for HTML and XML. The result can be used in a text and in an attribute, even without quotes."""
    return _MARKUP.sub(lambda found: b"&#%d;" % found[0][0], _CONTROLS.sub(b"", value))


def for_link(value: bytes) -> bytes:
    """Escape a value at the beginning of an address in HTML.

    The address must not become a script (`javascript:`), and a path such as `//name/x` must not lead to another host.
    """
    value = _SLASHES.sub(b"/", _CONTROLS.sub(b"", value))
    return b"" if _SCHEME.match(value) else for_markup(value)


def for_json(value: bytes) -> bytes:
    return _NOT_IN_JSON.sub(lambda found: b"\\u%04x" % found[0][0], value)


def for_text(value: bytes) -> bytes:
    return _CONTROLS.sub(b"", value)


HTML: Final = (b"text/html; charset=utf-8", for_markup)
TYPES: Final[Mapping[str, tuple[bytes, Escape]]] = {
    ".html": HTML,
    ".htm": HTML,
    ".http": HTML,
    ".xhtml": (b"application/xhtml+xml; charset=utf-8", for_markup),
    ".xml": (b"application/xml; charset=utf-8", for_markup),
    ".json": (JSON, for_json),
    ".txt": (b"text/plain; charset=utf-8", for_text),
}
"""The Content-Type of a page, and the function that escapes its values, by the extension of the file."""


class Template:
    """The page in one file. `content` is the content of the file.

    HAProxy's pages (`.http`) are whole responses. Only their body is used.
    """

    __slots__ = ("_pieces", "content", "content_type")

    def __init__(self, path: str, content: bytes) -> None:
        self.content = content
        extension = posixpath.splitext(path)[1].lower()
        self.content_type, escape = TYPES.get(extension, HTML)
        page = as_utf8(content)
        if extension == ".http" and page.startswith(b"HTTP/"):
            page = _END_OF_HEAD.split(page, maxsplit=1)[-1]
        self._pieces = list(_pieces(page, escape))

    def fill(self, status: int, values: RequestValues | None) -> bytes:
        """Return the page for an error. `values` is None if the request could not be read. The page then has no values
        of the request.
        """
        own = {"status": b"%d" % status, "reason": REASONS.get(status, b"Unknown")}

        def value(name: str, escape: Escape) -> bytes:
            return own[name] if name in own else b"" if values is None else escape(readable(values.get(name)))

        return b"".join([piece if isinstance(piece, bytes) else value(*piece) for piece in self._pieces])


def readable(value: bytes) -> bytes:
    """Return the beginning of a value, in valid UTF-8."""
    return value[:VALUE_BYTES].decode("utf-8", "replace").encode("utf-8")


def _pieces(page: bytes, escape: Escape) -> Iterator[bytes | tuple[str, Escape]]:
    """Split a page into text and values. A value has its name, and the function that escapes it."""
    code = _Code(page) if escape is for_markup else None
    end = 0
    for found in _PLACEHOLDER.finditer(page):
        name = found["name"].decode("ascii")
        if not (name in OWN_VALUES or is_known(name)) or (code is not None and code.contains(found.start())):
            continue
        if found["literal"]:
            yield page[end : found.start()] + found[0][1:-1]
        else:
            yield page[end : found.start()]
            start = found.start()
            in_link = code is not None and _LINK.search(page, max(start - _LINK_BYTES, 0), start) is not None
            yield name, for_link if in_link else escape
        end = found.end()
    yield page[end:]


class _Code:
    """The parts of a page where `{name}` is code: scripts, styles, comments, and tags that contain a script."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, page: bytes) -> None:
        page = page.lower()
        self._starts: list[int] = []
        self._ends: list[int] = []
        found = _TAG.search(page)
        while found is not None:
            end = found.end()
            last = b"</" + found[1] if found[1] else b"-->" if found[0] == b"<!--" else b""
            if last:
                end = page.find(last, end)
                end = len(page) if end < 0 else end
            if last or _SCRIPT_IN_TAG.search(found[0]) is not None:
                self._starts.append(found.start())
                self._ends.append(end)
            found = _TAG.search(page, end)

    def contains(self, position: int) -> bool:
        before = bisect(self._starts, position)
        return bool(before) and position < self._ends[before - 1]
