"""Reads and writes the chunked transfer coding (RFC 9112 section 7.1).

Invariant: only this module decides where a chunked body ends. For each state of the reader, a table lists the bytes
that may come next. Any other byte is refused as soon as it is read. The result therefore does not depend on how the
network split the input.

The reader adds size limits to the grammar; they are defined below. It never accepts a single CR or LF as the end of a
line. Spaces and tabs may only surround the `;` and `=` of extensions (RFC 9112 section 7.1.1), or end a size line. So a
size such as `1 2` is refused, because another parser might read it differently.

Hot path: a chunk normally costs one regular expression and one slice. Only extensions, trailers, very long sizes and
lines that arrive in several pieces are read byte by byte. With the table alone, all chunks would take three times as
long.
"""

import re
from typing import Final

from balancer.errors import BAD_BODY, ProtocolError
from balancer.protocols.http1.proxy_fields import is_proxy_field

LAST_CHUNK: Final = b"0\r\n\r\n"

SIZE_DIGITS_MAX: Final = 16
"""A chunk size may have this many hex digits, including leading zeros. That is enough for a 64-bit number."""
SIZE_MAX: Final = 2**53
"""A chunk may have this many bytes. Larger sizes could be misread by programs that use floating-point numbers."""
EXTENSION_BYTES_MAX: Final = 256
"""The extensions of one chunk may have this many bytes. Extensions are hardly used, but this limit has room for
a signature.
"""
EXTENSION_BYTES_TOTAL_MAX: Final = 16 * 1024
"""All extensions of a message together may have this many bytes. Extensions cost work although they carry no data (see
CVE-2023-39326 in Go). Those of chunks with at least EXTENSION_BYTES_MAX of data do not count, so that each chunk of a
long body can have a signature.
"""
PADDING_FREE: Final = SIZE_DIGITS_MAX
"""Spaces this close behind a size do not count for that total, because some servers pad each size to a fixed width."""
TRAILER_BYTES_MAX: Final = 8 * 1024
"""A trailer section may have this many bytes. They stay in memory until the body ends. nginx allows the same number of
bytes for a single header line.
"""
TRAILER_FIELDS_MAX: Final = 64
"""A trailer section may have this many fields. Real trailer sections have one to three."""
_PIECES_MAX: Final = 256
"""`feed` joins its slices whenever it has collected this many. Otherwise a body of one-byte chunks would need 40 bytes
of memory per byte.
"""

# The states of the reader. The first three states read a chunk size. The states from _EXTENSION to _NAME_GAP read the
# extensions after the size.
_SIZE_START: Final = 0
_SIZE: Final = 1
_SIZE_LF: Final = 2
_EXTENSION: Final = 3  # after ";", where a name must begin
_NAME: Final = 4
_EQUALS: Final = 5  # after "=", where a value must begin
_VALUE: Final = 6
_QUOTED: Final = 7
_ESCAPED: Final = 8
_QUOTE_END: Final = 9
_GAP: Final = 10  # in the space before ";" or CR
_NAME_GAP: Final = 11  # in the space before "=", ";" or CR
_LINE_END: Final = 12
_TRAILER: Final = 13  # at the beginning of a trailer line
_TRAILER_NAME: Final = 14
_TRAILER_VALUE: Final = 15
_TRAILER_LF: Final = 16
_LAST_LF: Final = 17
_DONE: Final = 18
_DATA: Final = 19
_DATA_CR: Final = 20
_DATA_LF: Final = 21
_REFUSED: Final = 255

_HEX: Final = b"0123456789abcdefABCDEF"
# RFC 9110 section 5.6.2.
_TOKEN: Final = b"!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_VISIBLE: Final = bytes(range(0x21, 0x7F)) + bytes(range(0x80, 0x100))  # VCHAR and obs-text
_SPACE: Final = b"\t "
_TEXT: Final = _SPACE + _VISIBLE

_TRANSITIONS: dict[int, list[tuple[bytes, int]]] = {
    _SIZE_START: [(_HEX, _SIZE)],
    _SIZE: [(_HEX, _SIZE), (b";", _EXTENSION), (_SPACE, _GAP), (b"\r", _SIZE_LF)],
    _SIZE_LF: [(b"\n", _LINE_END)],
    _EXTENSION: [(_TOKEN, _NAME), (_SPACE, _EXTENSION)],
    _NAME: [(_TOKEN, _NAME), (b"=", _EQUALS), (b";", _EXTENSION), (_SPACE, _NAME_GAP), (b"\r", _SIZE_LF)],
    _EQUALS: [(_TOKEN, _VALUE), (b'"', _QUOTED), (_SPACE, _EQUALS)],
    _VALUE: [(_TOKEN, _VALUE), (b";", _EXTENSION), (_SPACE, _GAP), (b"\r", _SIZE_LF)],
    _QUOTED: [(_TEXT, _QUOTED), (b"\\", _ESCAPED), (b'"', _QUOTE_END)],
    _ESCAPED: [(_TEXT, _QUOTED)],
    _QUOTE_END: [(b";", _EXTENSION), (_SPACE, _GAP), (b"\r", _SIZE_LF)],
    _GAP: [(_SPACE, _GAP), (b";", _EXTENSION), (b"\r", _SIZE_LF)],
    _NAME_GAP: [(_SPACE, _NAME_GAP), (b"=", _EQUALS), (b";", _EXTENSION), (b"\r", _SIZE_LF)],
    _TRAILER: [(_TOKEN, _TRAILER_NAME), (b"\r", _LAST_LF)],
    _TRAILER_NAME: [(_TOKEN, _TRAILER_NAME), (b":", _TRAILER_VALUE)],
    _TRAILER_VALUE: [(_TEXT, _TRAILER_VALUE), (b"\r", _TRAILER_LF)],
    _TRAILER_LF: [(b"\n", _TRAILER)],
    _LAST_LF: [(b"\n", _DONE)],
    _DATA_CR: [(b"\r", _DATA_LF)],
    _DATA_LF: [(b"\n", _SIZE_START)],
}

_PLACES: dict[int, str] = {
    _SIZE_START: "where a chunk size begins",
    _SIZE: "in a chunk size",
    _SIZE_LF: "behind the CR of a chunk-size line",
    _TRAILER: "where a trailer field begins",
    _TRAILER_NAME: "in a trailer field's name",
    _TRAILER_VALUE: "in a trailer field's value",
    _TRAILER_LF: "behind the CR of a trailer line",
    _LAST_LF: "behind the CR of the last line",
    _DATA_CR: "where a chunk's data must end in CRLF",
    _DATA_LF: "where a chunk's data must end in CRLF",
}


def _rows() -> tuple[bytes, ...]:
    """Return one row for each state. A row holds the next state for each of the 256 possible bytes."""
    rows = []
    for state in range(_DATA_LF + 1):
        row = bytearray([_REFUSED]) * 256
        # `"` and `\` are also in _TEXT. Their own entries come later in the list and replace the entry for text.
        for octets, following in _TRANSITIONS.get(state, []):
            for octet in octets:
                row[octet] = following
        rows.append(bytes(row))
    return tuple(rows)


_NEXT: Final = _rows()
_DIGIT: Final = bytes(int(chr(octet), 16) if octet in _HEX else 0 for octet in range(256))

# These patterns match complete lines with a size of up to 13 digits, which is always below SIZE_MAX. All other lines
# are read with the table.
_SIZE_LINE: Final = re.compile(rb"0{0,3}([0-9a-fA-F]{1,13})\r\n").match
_BOUNDARY: Final = re.compile(rb"\r\n0{0,3}([0-9a-fA-F]{1,13})\r\n").match


def _refuse(state: int, octet: int) -> ProtocolError:
    place = _PLACES.get(state, "in a chunk extension")
    return ProtocolError(BAD_BODY, f"byte 0x{octet:02x} {place}")


class ChunkedDecoder:
    """Decodes a chunked body strictly.

    It needs at most TRAILER_BYTES_MAX of memory, and time in proportion to the input, however the input is split. After
    an error or the end of the body, it cannot be used again.
    """

    __slots__ = (
        "_digits",
        "_extension",
        "_extension_max",
        "_extensions",
        "_fields",
        "_left",
        "_section",
        "_state",
        "trailers",
    )

    trailers: bytes
    """The trailer lines as received, each with its CRLF, without the empty line at the end. This is b"" until `feed`
    has found the end of the body.
    """

    def __init__(self, extension_bytes_max: int = EXTENSION_BYTES_MAX) -> None:
        """`extension_bytes_max` limits the extensions of each chunk. 0 refuses all extensions."""
        self._extension_max = extension_bytes_max
        self._state = _SIZE_START
        # While a size line is read: the size so far. Afterwards: the number of missing bytes of the chunk.
        self._left = 0
        self._digits = 0
        self._extension = 0  # bytes in the extension of this chunk
        self._extensions = 0  # bytes in all extensions of this message
        self._section = bytearray()  # the trailer section received so far
        self._fields = 0
        self.trailers = b""

    @property
    def chunk_left(self) -> int:
        """How many bytes of the current chunk have not arrived yet."""
        return self._left if self._state == _DATA else 0

    @property
    def trailers_too_large(self) -> bool:
        """Whether `feed` has raised an error because the trailers are too large."""
        return self._state != _DONE and len(self._section) >= TRAILER_BYTES_MAX + 2

    def feed(self, data: bytes, start: int, out: list[bytes]) -> int:
        """Decode data[start:] and append the payload to `out`, in slices. Returns the offset after the end of the
        message, or -1 if the message has not ended yet.

        Raises ProtocolError(BAD_BODY) on anything that a strict reader refuses (RFC 9112 section 7.1).
        """
        position = start
        end = len(data)
        first = len(out)  # The slices before this index were there before the call, and must not be joined.
        while position < end:
            if self._state == _DATA:
                left = self._left
                if end - position < left:
                    # In compiled modules, a slice is a copy even if it contains all bytes.
                    out.append(data[position:] if position else data)
                    self._left = left - (end - position)
                    return -1
                out.append(data[position : position + left])
                position = self._take_whole_chunks(data, position + left, out, first)
                if len(out) - first >= _PIECES_MAX:
                    out[first:] = [b"".join(out[first:])]
                    first += 1
            elif self._state == _SIZE_START and (match := _SIZE_LINE(data, position)) is not None:
                position = match.end()
                self._begin_chunk(int(match[1], 16))
            else:
                position = self._step(data, position)
                if self._state == _DONE:
                    return position
        return -1

    def _take_whole_chunks(self, data: bytes, position: int, out: list[bytes], first: int) -> int:
        """Read as many complete chunks as possible. `position` is the end of the previous chunk's data."""
        end = len(data)
        most = first + _PIECES_MAX
        match = _BOUNDARY(data, position)
        while match is not None:
            position = match.end()
            size = int(match[1], 16)
            behind = position + size
            if behind > end or not size or len(out) >= most:
                self._begin_chunk(size)
                return position
            out.append(data[position:behind])
            position = behind
            match = _BOUNDARY(data, position)
        self._state = _DATA_CR
        return position

    def _begin_chunk(self, size: int) -> None:
        self._left = size
        self._state = _DATA if size else _TRAILER

    def _step(self, data: bytes, position: int) -> int:
        """Read with the table: a part of a size line or of the trailers, or one byte after a chunk's data."""
        if self._state <= _NAME_GAP:
            return self._read_size_line(data, position)
        if self._state < _DONE:
            return self._read_trailers(data, position)
        following = _NEXT[self._state][data[position]]  # the CR or LF after a chunk's data
        if following == _REFUSED:
            raise _refuse(self._state, data[position])
        self._state = following
        if following == _SIZE_START:
            self._left = self._digits = self._extension = 0
        return position + 1

    def _read_size_line(self, data: bytes, position: int) -> int:
        state = self._state
        for offset in range(position, len(data)):
            octet = data[offset]
            following = _NEXT[state][octet]
            if following == _SIZE:
                self._digits += 1
                self._left = self._left * 16 + _DIGIT[octet]
                if self._digits > SIZE_DIGITS_MAX or self._left > SIZE_MAX:
                    raise ProtocolError(BAD_BODY, "chunk size too large")
            elif following == _LINE_END:
                self._begin_chunk(self._left)
                return offset + 1
            elif following == _REFUSED:
                raise _refuse(state, octet)
            elif following != _SIZE_LF:
                self._count_extension_byte(following)
            state = following
        self._state = state
        return len(data)

    def _count_extension_byte(self, state: int) -> None:
        self._extension += 1
        is_padding = state == _GAP and self._extension <= PADDING_FREE
        if not is_padding and self._left < EXTENSION_BYTES_MAX:
            self._extensions += 1
        if self._extension > self._extension_max:
            raise ProtocolError(BAD_BODY, f"chunk extension over {self._extension_max} bytes")
        if self._extensions > EXTENSION_BYTES_TOTAL_MAX:
            raise ProtocolError(BAD_BODY, f"chunk extensions over {EXTENSION_BYTES_TOTAL_MAX} bytes in one message")

    def _read_trailers(self, data: bytes, position: int) -> int:
        state = self._state
        # The limit does not include the CRLF of the empty line at the end, so allow 2 more bytes.
        room = TRAILER_BYTES_MAX + 2 - len(self._section)
        offset = position
        for offset in range(position, min(len(data), position + room)):
            following = _NEXT[state][data[offset]]
            if following == _REFUSED:
                raise _refuse(state, data[offset])
            if following == _TRAILER_NAME and state == _TRAILER:
                self._fields += 1
                if self._fields > TRAILER_FIELDS_MAX:
                    raise ProtocolError(BAD_BODY, f"more than {TRAILER_FIELDS_MAX} trailer fields")
            state = following
            if state == _DONE:
                break
        offset += 1
        self._state = state
        self._section += data[position:offset]
        if state == _DONE:
            self.trailers = bytes(self._section[:-2])
        elif len(self._section) >= TRAILER_BYTES_MAX + 2:
            raise ProtocolError(BAD_BODY, f"trailer section over {TRAILER_BYTES_MAX} bytes")
        return offset


def encode_chunk(pieces: list[bytes]) -> bytes:
    """Joins the pieces into one chunk. Returns b"" if they are empty, because an empty chunk would end the body."""
    size = sum(map(len, pieces))
    if not size:
        return b""
    return b"".join((b"%x\r\n" % size, *pieces, b"\r\n"))


_NO_NAMES: frozenset[bytes] = frozenset()

# These fields say where a message ends, how it is routed, who sends it, or how to process it (RFC 9110 section 6.5.1).
# All of that was decided when the head arrived, and a trailer could only contradict it.
_NOT_IN_TRAILERS: Final = frozenset(
    b"""
    transfer-encoding te trailer connection keep-alive upgrade host via max-forwards expect
    authorization www-authenticate authentication-info cookie set-cookie cookie2 set-cookie2
    cache-control pragma range vary age date expires location retry-after warning allow
    cdn-loop x-request-id x-http-method-override
    """.split()
)
_NOT_IN_TRAILERS_PREFIXES: Final = (b"content-", b"proxy-", b"if-", b"access-control-")
_DIGESTS: Final = frozenset([b"content-digest"])
"""Content-* fields that are meant for trailers (RFC 9530 section 2)."""


def forwardable_trailers(trailers: bytes, nominated: frozenset[bytes] = _NO_NAMES) -> bytes:
    """Return the trailer lines that may be passed on.

    `nominated` are the names in the message's Connection field, in lower case. Lines with these names are dropped, too
    (RFC 9110 section 7.6.1). In names, `_` counts as `-`, because some backends do not distinguish them. Filtering the
    result again changes nothing.
    """
    if not trailers:
        return b""
    kept = []
    for line in trailers[:-2].split(b"\r\n"):
        name = line.partition(b":")[0].lower()
        canonical = name.replace(b"_", b"-")
        if canonical in _NOT_IN_TRAILERS or name in nominated or canonical in nominated or is_proxy_field(canonical):
            continue
        if canonical.startswith(_NOT_IN_TRAILERS_PREFIXES) and name not in _DIGESTS:
            continue
        kept.append(line + b"\r\n")
    return b"".join(kept)


def last_chunk(trailers: bytes, nominated: frozenset[bytes] = _NO_NAMES) -> bytes:
    """Return the end of a chunked body, including the trailer fields that may be passed on."""
    return b"".join((b"0\r\n", forwardable_trailers(trailers, nominated), b"\r\n"))
