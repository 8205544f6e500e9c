"""Frames of HTTP/2 as bytes (RFC 9113 section 4.1). Nothing is checked, so that tests can also send wrong ones."""

import struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
PRIORITY_UPDATE: Final = 16
END_STREAM, ACK, END_HEADERS, PADDED, WITH_PRIORITY = 1, 1, 4, 8, 32  # the flags


def frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
    """A frame."""
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


_WINDOW: Final = struct.pack(">HI", 4, 2**30)
OPENING: Final = PREFACE + frame(SETTINGS, payload=_WINDOW) + frame(WINDOW_UPDATE, payload=struct.pack(">I", 2**30))
"""The first bytes of a client that never runs out of credit."""
