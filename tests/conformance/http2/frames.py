"""Functions that build frames and header blocks, both valid and invalid ones.

`hyperframe` writes valid frames, and `hpack` valid header blocks. `frame` writes everything else.
"""

from collections.abc import Iterable

import hpack
from hyperframe.frame import DataFrame, HeadersFrame, SettingsFrame

from tests.support.clients.frames import CONTINUATION, END_HEADERS, END_STREAM, HEADERS, SETTINGS, frame

# Error codes (RFC 9113 section 7).
NO_ERROR, PROTOCOL_ERROR, INTERNAL_ERROR, FLOW_CONTROL_ERROR, SETTINGS_TIMEOUT, STREAM_CLOSED = range(6)
FRAME_SIZE_ERROR, REFUSED_STREAM, CANCEL, COMPRESSION_ERROR, CONNECT_ERROR, ENHANCE_YOUR_CALM = range(6, 12)

# Settings (RFC 9113 section 6.5.2).
HEADER_TABLE_SIZE, ENABLE_PUSH, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE = (
    range(1, 7)
)

type Text = str | bytes
type Field = tuple[Text, Text]


def number(value: int) -> bytes:
    """Return a payload of four bytes: a window increment or an error code."""
    return value.to_bytes(4, "big")


def block(fields: Iterable[Field]) -> bytes:
    """Return a header block that does not depend on earlier blocks."""
    return hpack.Encoder().encode([(_bytes(name), _bytes(value)) for name, value in fields])


def _bytes(text: Text) -> bytes:
    return text if isinstance(text, bytes) else text.encode("latin-1")


def pseudo(
    method: Text | None = "GET",
    path: Text | None = "/",
    scheme: Text | None = "http",
    authority: Text | None = "a",
) -> list[Field]:
    """Return the pseudo-fields of a request, without those that are None."""
    pairs = ((":method", method), (":scheme", scheme), (":path", path), (":authority", authority))
    return [(name, value) for name, value in pairs if value is not None]


def headers(fields: Iterable[Field] | bytes, *, stream: int = 1, end: bool = True, pad: int | None = None) -> bytes:
    """Return a HEADERS frame. It contains a whole header block with these `fields`, or any bytes."""
    written = HeadersFrame(stream, fields if isinstance(fields, bytes) else block(fields))
    written.flags.add("END_HEADERS")
    if end:
        written.flags.add("END_STREAM")
    if pad is not None:
        written.flags.add("PADDED")
        written.pad_length = pad
    return written.serialize()


def get(*more: Field, path: Text = "/", stream: int = 1, end: bool = True, authority: Text = "a") -> bytes:
    """A GET request."""
    return headers([*pseudo(path=path, authority=authority), *more], stream=stream, end=end)


def post(*more: Field, path: Text = "/in", stream: int = 1) -> bytes:
    """The head of a POST request whose body follows."""
    return headers([*pseudo("POST", path), *more], stream=stream, end=False)


def data(content: bytes = b"", *, stream: int = 1, end: bool = True, pad: int | None = None) -> bytes:
    """A DATA frame."""
    written = DataFrame(stream, content)
    if end:
        written.flags.add("END_STREAM")
    if pad is not None:
        written.flags.add("PADDED")
        written.pad_length = pad
    return written.serialize()


def settings(*pairs: tuple[int, int]) -> bytes:
    """A SETTINGS frame, with its parameters in this order."""
    return frame(SETTINGS, 0, 0, b"".join(name.to_bytes(2, "big") + value.to_bytes(4, "big") for name, value in pairs))


SETTINGS_ACK = SettingsFrame(flags=["ACK"]).serialize()


def in_frames(fields: Iterable[Field] | bytes, sizes: Iterable[int], *, stream: int = 1, end: bool = True) -> bytes:
    """Return a header block, divided into a HEADERS frame and CONTINUATION frames. `sizes` are the numbers of bytes in
    these frames. One more frame has the rest.
    """
    whole = fields if isinstance(fields, bytes) else block(fields)
    pieces = []
    for size in sizes:
        pieces.append(whole[:size])
        whole = whole[size:]
    pieces.append(whole)
    written = []
    for position, piece in enumerate(pieces):
        flags = END_HEADERS if position == len(pieces) - 1 else 0
        if position == 0:
            written.append(frame(HEADERS, flags | (END_STREAM if end else 0), stream, piece))
        else:
            written.append(frame(CONTINUATION, flags, stream, piece))
    return b"".join(written)
