"""Reads the header fields that decide whether a response may be compressed, and changes the fields of compressed
responses.

A compressed body is another representation of the same content (RFC 9110 section 8.8.3.3). So a strong ETag becomes a
weak ETag. The digest fields and Accept-Ranges are removed.

Hot path: one pass reads the lines, and skips most of them by their first letter. All functions are O(lines).
"""

from typing import Final

from balancer.protocols.http1.field_lines import field_values

# These fields describe the bytes of the body, or ranges of them. Content-Digest and Repr-Digest: RFC 9530. Digest: RFC
# 3230.
_OF_BYTES: Final = frozenset(
    (b"content-length", b"content-md5", b"content-digest", b"repr-digest", b"digest", b"accept-ranges")
)
# For each byte: whether a field that matters here can begin with it.
_IS_INITIAL: Final = bytes([byte in b"ACDERVacderv" for byte in range(256)])


class ResponseFields:
    """The field lines of one response. Each line begins with a CRLF, and there is no CRLF after the last line.

    - `content_type` is in lower case.
    - `may_change` says whether we may compress the body: no coding, no range, and no `no-transform` (RFC 9111 section
      5.2.2.6).
    """

    __slots__ = ("_encoded_lines", "_lines", "_vary", "content_type", "may_change")

    def __init__(self, lines: bytes) -> None:
        self._lines = lines
        self._encoded_lines: list[bytes] = []  # those of a compressed body, without CRLF
        self._vary: list[bytes] = []  # the names in all Vary lines
        self.content_type = b""
        self.may_change = True
        has_type = False
        for line in lines.split(b"\r\n"):
            if len(line) > 0 and _IS_INITIAL[line[0]]:
                name, _, value = line.lower().partition(b":")
                if name in _OF_BYTES:
                    continue
                if name == b"etag":
                    line = _weak(line)
                    if not line:
                        continue
                elif name == b"content-type" and not has_type:
                    has_type = True
                    self.content_type = value.strip(b" \t")
                elif name == b"vary":
                    self._vary += [each.strip(b" \t") for each in value.split(b",")]
                elif _forbids_change(name, value):
                    self.may_change = False
            self._encoded_lines.append(line)

    @property
    def length(self) -> int | None:
        lengths = field_values(self._lines, b"content-length")
        return int(lengths[0]) if lengths and lengths[0].isdigit() else None

    def encoded(self, coding: bytes) -> bytes:
        """Return the lines for a compressed body, without a length."""
        lines = b"\r\n".join(self._encoded_lines)
        return self._varying(b"%b\r\nContent-Encoding: %b" % (lines, coding))

    def plain(self) -> bytes:
        """Return the lines for an uncompressed body.

        Vary gets Accept-Encoding, because other clients may receive the body compressed.
        """
        return self._varying(self._lines)

    def not_modified(self, known: bytes) -> bytes | None:
        """Return the lines of a 304 response if the client has cached a compressed body, and otherwise None.

        `known` is the client's If-None-Match. It contains the weak ETag if we have compressed the body.
        """
        lines = self._lines.split(b"\r\n")
        for index, line in enumerate(lines):
            weak = _weak(line) if line[:5].lower() == b"etag:" else b""
            if weak not in (b"", line) and weak.partition(b" ")[2] in known:
                lines[index] = weak
                return self._varying(b"\r\n".join(lines))
        return None

    def _varying(self, lines: bytes) -> bytes:
        names = self._vary
        if b"accept-encoding" in names or b"*" in names:
            return lines
        if not names or not names[-1]:
            return lines + b"\r\nVary: Accept-Encoding"
        # Add the name to the last line, because some caches read only one Vary line.
        start = lines.lower().rfind(b"\r\nvary:")
        end = lines.find(b"\r", start + 2)
        if end < 0:
            end = len(lines)
        return b"%b, Accept-Encoding%b" % (lines[:end], lines[end:])


def _forbids_change(name: bytes, value: bytes) -> bool:
    if name == b"cache-control":
        return value.find(b"no-transform") >= 0
    return name in (b"content-encoding", b"content-range")


def _weak(line: bytes) -> bytes:
    """Return the line with its ETag made weak. Return b"" if the ETag is invalid and so cannot be made weak."""
    value = line.partition(b":")[2].strip(b" \t")
    if value.startswith(b"W/"):
        return line
    return b"ETag: W/" + value if value.startswith(b'"') else b""


def remaining_trailers(trailers: bytes) -> bytes:
    """Return the trailer fields that remain valid after compression. Each field ends with CRLF."""
    remaining = []
    for line in trailers.splitlines(keepends=True):
        name = line.partition(b":")[0].lower()
        if name != b"etag" and name not in _OF_BYTES:
            remaining.append(line)
    return b"".join(remaining)
