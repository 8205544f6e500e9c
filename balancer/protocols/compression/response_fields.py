"""Reads the header fields that decide whether a response may be compressed, and changes the fields of compressed
responses.

A compressed body is another representation of the same content (RFC 9110 section 8.8.3.3). So a strong ETag becomes a
weak ETag. The digest fields and Accept-Ranges are removed.

Hot path: nearly all responses need only searches for fixed text. All functions are O(lines).
"""

import re

# These fields describe the bytes of the body, or ranges of them. Content-Digest and Repr-Digest: RFC 9530. Digest: RFC
# 3230.
_OF_BYTES = rb"content-length|content-md5|content-digest|repr-digest|digest|accept-ranges"
_CHANGED = re.compile(rb"\r\n(?:" + _OF_BYTES + rb"|(etag)):([^\r]*)")
_VARY = re.compile(rb"\r\nvary:([^\r]*)")
_FIXED = re.compile(rb"\r\ncache-control:[^\r]*no-transform")
_NOT_IN_TRAILERS = re.compile(rb"(?:" + _OF_BYTES + rb"|etag):").match


class ResponseFields:
    """The field lines of one response. Each line begins with a CRLF, and there is no CRLF after the last line."""

    __slots__ = ("_lines", "_lowered")

    def __init__(self, lines: bytes) -> None:
        self._lines = lines
        self._lowered = lines.lower()

    @property
    def may_change(self) -> bool:
        """Whether we may compress the body: no coding, no range, and no `no-transform` (RFC 9111 section 5.2.2.6)."""
        lowered = self._lowered
        return (
            b"\r\ncontent-encoding:" not in lowered
            and b"\r\ncontent-range:" not in lowered
            and not (b"no-transform" in lowered and _FIXED.search(lowered))
        )

    @property
    def content_type(self) -> bytes:
        return field(self._lowered, b"\r\ncontent-type:")

    @property
    def length(self) -> int | None:
        text = field(self._lowered, b"\r\ncontent-length:")
        return int(text) if text.isdigit() else None

    def encoded(self, coding: bytes) -> bytes:
        """Return the lines for a compressed body, without a length."""
        lines = self._lines
        pieces: list[bytes] = []
        position = 0
        for match in _CHANGED.finditer(self._lowered):
            start, end = match.span()
            pieces.append(lines[position:start])
            if match[1]:
                pieces.append(_weak(lines[start:end]))
            position = end
        pieces += lines[position:], b"\r\nContent-Encoding: ", coding
        return self._varying(b"".join(pieces))

    def plain(self) -> bytes:
        """Return the lines for an uncompressed body.

        Vary gets Accept-Encoding, because other clients may receive the body compressed.
        """
        return self._varying(self._lines)

    def not_modified(self, known: bytes) -> bytes | None:
        """Return the lines of a 304 response if the client has cached a compressed body, and otherwise None.

        `known` is the client's If-None-Match. It contains the weak ETag if we have compressed the body.
        """
        for match in _CHANGED.finditer(self._lowered):
            start, end = match.span()
            strong = self._lines[start:end]
            weak = _weak(strong) if match[1] else b""
            if weak not in (b"", strong) and weak.partition(b" ")[2] in known:
                return self._varying(self._lines[:start] + weak + self._lines[end:])
        return None

    def _varying(self, lines: bytes) -> bytes:
        if b"\r\nvary:" not in self._lowered:
            return lines + b"\r\nVary: Accept-Encoding"
        found = list(_VARY.finditer(lines.lower()))
        names = [name.strip(b" \t") for match in found for name in match[1].split(b",")]
        if b"accept-encoding" in names or b"*" in names:
            return lines
        if not names[-1]:
            return lines + b"\r\nVary: Accept-Encoding"
        end = found[-1].end()  # add the name to this line, because some caches read only one Vary line
        return lines[:end] + b", Accept-Encoding" + lines[end:]


def field(lowered: bytes, start: bytes) -> bytes:
    """Return the value of the first line in `lowered` that begins with `start`, such as CRLF and `etag:`."""
    at = lowered.find(start)
    if at < 0:
        return b""
    at += len(start)
    end = lowered.find(b"\r", at)
    return (lowered[at:] if end < 0 else lowered[at:end]).strip(b" \t")


def _weak(line: bytes) -> bytes:
    """Return the line with its ETag made weak. Return b"" if the ETag is invalid and so cannot be made weak."""
    value = line.partition(b":")[2].strip(b" \t")
    if value.startswith(b"W/"):
        return line
    return b"\r\nETag: W/" + value if value.startswith(b'"') else b""


def remaining_trailers(trailers: bytes) -> bytes:
    """Return the trailer fields that remain valid after compression. Each field ends with CRLF."""
    if not trailers:
        return b""
    return b"".join(line for line in trailers.splitlines(keepends=True) if not _NOT_IN_TRAILERS(line.lower()))
