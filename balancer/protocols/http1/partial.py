"""Collects heads that arrive in several pieces, and refuses a head as soon as it cannot become valid.

Invariant: every byte is examined once, however the input is split. A client that sends single bytes therefore costs
only the handling of its packets. An invalid head is refused at once, not after a timeout.
"""

import re
from typing import Final

from balancer.config.model.methods import METHOD_BYTES
from balancer.errors import (
    BAD_REQUEST,
    BAD_RESPONSE,
    HEAD_TOO_LARGE,
    METHOD_UNKNOWN,
    RESPONSE_HEAD_TOO_LARGE,
    URI_TOO_LONG,
    ProtocolError,
)
from balancer.protocols.http1.message import TOKEN
from balancer.protocols.http1.plain_heads import HEAD_END

LINE_SLACK: Final = 32  # bytes in a request line besides the target: method, version and two spaces
# The offset for a search, such as `known - 3`, may be below 0. `search` treats it as 0, but `find` would count it from
# the end. So all searches from an offset use regular expressions.
_LINE_END: Final = re.compile(rb"\r?\n")
_BEGINNING: Final = re.compile(TOKEN + rb"(?: |$)|\r$")
REQUEST_LINE: Final = re.compile(rb"(" + TOKEN + rb") +(\S+) +HTTP/(\d)\.(\d) *")


class PartialRequest:
    """An incomplete request head. `begun` is what has arrived so far."""

    __slots__ = ("_head_bytes", "_line_done", "_uri_bytes", "begun")

    def __init__(self, head_bytes: int, uri_bytes: int) -> None:
        self.begun = bytearray()
        self._head_bytes = head_bytes
        self._uri_bytes = uri_bytes
        self._line_done = False

    def add(self, data: bytes) -> bytes | None:
        """Add `data`. Returns None if more is needed, and otherwise everything received so far.

        The data is returned as soon as it contains a whole head, or if it begins with an empty line.

        Raises ProtocolError(BAD_REQUEST | METHOD_UNKNOWN | URI_TOO_LONG | HEAD_TOO_LARGE).
        """
        buffer = self.begun
        known = len(buffer)
        buffer += data
        if HEAD_END.search(buffer, known - 3) or buffer[:2] == b"\r\n":
            return bytes(buffer)
        if not self._line_done:
            self._check_line(known)
        if len(buffer) > self._head_bytes:
            raise ProtocolError(HEAD_TOO_LARGE, "the head is over head_bytes")
        return None

    def _check_line(self, known: int) -> None:
        buffer = self.begun
        line_end = _LINE_END.search(buffer, known - 1)
        if not _BEGINNING.match(buffer[:64]):
            # Most likely the client speaks TLS on a port without TLS.
            raise ProtocolError(BAD_REQUEST, "a request begins with a method")
        if len(buffer) > METHOD_BYTES and b" " not in buffer[: METHOD_BYTES + 1]:
            raise ProtocolError(METHOD_UNKNOWN, "no method is that long")
        if line_end is None:
            if len(buffer) > self._uri_bytes + LINE_SLACK:
                raise ProtocolError(URI_TOO_LONG, "the request line does not end")
            return
        self._line_done = True
        line = REQUEST_LINE.fullmatch(buffer[: line_end.start()])
        if line is None:
            raise ProtocolError(BAD_REQUEST, "request line is not METHOD SP target SP version")
        if len(line[2]) > self._uri_bytes:
            raise ProtocolError(URI_TOO_LONG, "the request target is longer than uri_bytes")


class PartialResponse:
    """An incomplete response head. `begun` is what has arrived so far."""

    __slots__ = ("_head_bytes", "begun")

    def __init__(self, head_bytes: int) -> None:
        self.begun = bytearray()
        self._head_bytes = head_bytes

    def add(self, data: bytes) -> bytes | None:
        """Add `data`. Returns all received data once it has a whole head, and None before that.

        Raises ProtocolError(BAD_RESPONSE | RESPONSE_HEAD_TOO_LARGE).
        """
        buffer = self.begun
        known = len(buffer)
        buffer += data
        if HEAD_END.search(buffer, known - 3):
            return bytes(buffer)
        if buffer[:5] != b"HTTP/"[: len(buffer)]:
            raise ProtocolError(BAD_RESPONSE, "the response does not begin with HTTP/")
        if len(buffer) > self._head_bytes:
            raise ProtocolError(RESPONSE_HEAD_TOO_LARGE, "the response head is over 80 KiB")
        return None
