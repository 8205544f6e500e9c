"""The clients of the usual site. wrk and h2load have one address and one server name, and h2load one cookie.

All requests are encoded before a run, and responses are only delimited, so that the clients cost little.
"""

import itertools
import re
import socket
from collections.abc import Sequence

from hpack import Encoder, NeverIndexedHeaderTuple

from loadtest.harness.processes import RunError
from loadtest.proxy.usual.site import Visit
from tests.support.clients.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    OPENING,
    RST_STREAM,
    SETTINGS,
    frame,
)
from tests.support.daemons.scripted import Talk

_LENGTH = re.compile(rb"\r\n[Cc]ontent-[Ll]ength: (\d+)")
_FRAME_HEAD = 9  # bytes
_ACK = 1
_RECORD = 16384  # TLS returns no more at once

type Write = Sequence[bytes]
"""Requests that are sent together: one of HTTP/1.1, or header blocks of HTTP/2."""


def writes(visits: Sequence[Visit], streams: int) -> list[Write]:
    """What one connection sends: single requests of HTTP/1.1, or with `streams` so many of HTTP/2 in each write.

    A connection can repeat the whole list, because HPACK counts its table from the newest entry.
    """
    if not streams:
        return [[visit.http1()] for visit in visits]
    encoder, blocks = Encoder(), []
    for visit in visits:
        # Changing values would push the constant ones out of the table.
        fields = [NeverIndexedHeaderTuple(*one) if one[0] in (":path", "cookie") else one for one in visit.http2()]
        blocks.append(encoder.encode(fields))
    return [blocks[first : first + streams] for first in range(0, len(blocks), streams)]


class Client(Talk):
    """A connection, over HTTP/2 if it has `streams`."""

    def __init__(self, connected: socket.socket, streams: int) -> None:
        super().__init__(connected)
        self._streams = streams
        self._stream_ids = itertools.count(1, 2)
        if streams:
            self.send(OPENING)

    def send_requests(self, write: Write) -> None:
        if self._streams:
            write = [frame(HEADERS, END_HEADERS | END_STREAM, next(self._stream_ids), block) for block in write]
        self.send(b"".join(write))

    def more(self) -> bool:
        """Raises RunError, because no proxy has a reason to close the connection."""
        data = self.sock.recv(_RECORD)
        if not data:
            raise RunError("a connection was closed inside an answer")
        self.buffer += data
        return True

    def receive(self) -> int:
        """Wait for the responses to one write. Returns the bytes of their content. Raises RunError."""
        if self._streams:
            return self._receive_streams()
        length = _LENGTH.search(self.until(b"\r\n\r\n"))
        return len(self.exactly(int(length[1])) if length else self.chunks())

    def _receive_streams(self) -> int:
        content, ended = 0, 0
        while ended < self._streams:
            head = self.exactly(_FRAME_HEAD)
            payload = self.exactly(int.from_bytes(head[:3]))
            kind, flags = head[3], head[4]
            if kind == DATA:
                content += len(payload)
            elif kind == SETTINGS and not flags & _ACK:
                self.send(frame(SETTINGS, _ACK))
            elif kind in (RST_STREAM, GOAWAY):
                raise RunError(f"a stream or connection was ended: {head + payload!r}")
            if kind in (DATA, HEADERS) and flags & END_STREAM:
                ended += 1
        return content
