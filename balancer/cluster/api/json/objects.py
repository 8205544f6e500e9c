"""Splits a stream of text into JSON objects.

It looks only at brackets and strings, and leaves all checks to the decoder.
"""

import re
from collections.abc import Iterator

from balancer.cluster.api.messages import TOO_LARGE
from balancer.cluster.store.errors import Code, CoordinationError

_SPACE = re.compile(rb"[ \t\r\n]*")
_OUTSIDE = re.compile(rb'["{}\[\]]')
_INSIDE = re.compile(rb'["\\]')


class JsonObjects:
    """Splits a stream of JSON objects of at most `size_max` bytes, with or without white space between them."""

    __slots__ = ("_depth", "_in_string", "_position", "_size_max", "_text")

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._text = bytearray()  # the unprocessed text; it begins with the incomplete object
        self._position = 0  # the end of the part that was already searched
        self._depth = 0
        self._in_string = False

    def feed(self, piece: bytes) -> Iterator[bytes]:
        """Yield the objects that `piece` completes.

        Raises CoordinationError if a JSON value is not an object, or if an object is too large.
        """
        self._text += piece
        while (end := self._end()) is not None:
            found = bytes(self._text[:end])
            del self._text[:end]
            self._position = 0
            yield found
        if len(self._text) > self._size_max:
            raise _too_large()

    @property
    def rest(self) -> bytes:
        """The received part of an incomplete object."""
        return bytes(self._text)

    def _end(self) -> int | None:
        text = self._text
        if not self._depth:
            space = _SPACE.match(text)
            assert space is not None
            del text[: space.end()]
            if text and not text.startswith(b"{"):
                raise CoordinationError(Code.INVALID_ARGUMENT, "expected a JSON object")
        while True:
            match = (_INSIDE if self._in_string else _OUTSIDE).search(text, self._position)
            if match is None:
                self._position = len(text)
                return None
            octet = match[0]
            self._position = match.end()
            if self._position > self._size_max:
                raise _too_large()
            if octet == b'"':
                self._in_string = not self._in_string
            elif octet == b"\\":
                if self._position == len(text):  # the escaped character has not arrived yet
                    self._position -= 1
                    return None
                self._position += 1
            elif octet in b"{[":
                self._depth += 1
            else:
                self._depth -= 1
                if self._depth <= 0:
                    self._depth = 0
                    return self._position


def _too_large() -> CoordinationError:
    return CoordinationError(Code.INVALID_ARGUMENT, TOO_LARGE)
