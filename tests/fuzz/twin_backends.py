"""The backends of `tests.fuzz.twins`. What they send depends only on what they get."""

import asyncio
import re
import struct
import zlib
from typing import Protocol

from balancer.protocols.fastcgi.records import END_REQUEST, STDIN, STDOUT
from tests.fuzz.twin_streams import END, Responses

PAUSE = 0.001  # seconds between two parts, so that the balancer reads them one by one
SLOW = 61  # every so many responses, one arrives in two parts

_length = re.compile(rb"\r\n(?:content-length:[ \t]*([0-9]+)|transfer-encoding:)", re.IGNORECASE).search


def request_end(data: bytes) -> int:
    """Where the first request in `data` ends, or -1 if it is incomplete."""
    end = data.find(b"\r\n\r\n") + 4
    if end == 3:
        return -1
    framing = _length(data, 0, end)
    if framing is None:
        return end
    if framing[1]:
        end += int(framing[1])
        return end if end <= len(data) else -1
    size = -1
    while size:
        line = data.find(b"\r\n", end)
        if line < 0:
            return -1
        size = int(data[end:line], 16)
        end = line + 2 + (size + 2 if size else 0)
    if data[end : end + 2] == b"\r\n":
        return end + 2
    trailers = data.find(b"\r\n\r\n", end)
    return -1 if trailers < 0 else trailers + 4


class Records(Protocol):
    """The state that all backends of one balancer share."""

    responses: Responses
    received: list[bytes]
    requests: list[bytes]


class Backend(asyncio.Protocol):
    """A connection of the balancer to a backend. Each response depends only on its request."""

    transport: asyncio.Transport

    def __init__(self, form: Records) -> None:
        self._form = form
        self._begun = b""
        self._in_tunnel = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports do not inherit from it

    def data_received(self, data: bytes) -> None:
        self._form.received.append(data)
        data = self._begun + data
        while data and not self._in_tunnel:
            end = request_end(data)
            if end < 0:
                break
            self._answer(data[:end])
            data = data[end:]
        self._begun = data
        if self._in_tunnel and data.endswith(END):
            self.transport.write(b"%08x" % zlib.crc32(data))
            self.transport.close()

    def _answer(self, request: bytes) -> None:
        self._form.requests.append(request)
        response, ending = self._form.responses.find(request)
        self._in_tunnel = ending == "tunnel"
        if len(response) % SLOW == 0 and len(response) > 1:
            half = len(response) // 2
            self.transport.write(response[:half])
            asyncio.get_running_loop().call_later(PAUSE, self._finish, response[half:], ending)
        else:
            self._finish(response, ending)

    def _finish(self, response: bytes, ending: str) -> None:
        if not self.transport.is_closing():
            self.transport.write(response)
            if ending in ("open", "waiting"):  # a part is missing, or the end of the connection is the end of the body
                self.transport.close()


class RawBackend(asyncio.Protocol):
    """A backend for TCP connections. It sends first, and then returns all received bytes in reverse order."""

    transport: asyncio.Transport

    def __init__(self, form: Records) -> None:
        self._form = form
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports do not inherit from it
        self.transport.write(b"ready\r\n")

    def data_received(self, data: bytes) -> None:
        self._form.received.append(data)
        self._data += data
        if self._data.endswith(END):
            self.transport.write(self._data.partition(b"\r\n")[2][::-1])  # without the PROXY header
            self.transport.close()


class ScriptBackend(asyncio.Protocol):
    """A backend that speaks FastCGI."""

    transport: asyncio.Transport

    def __init__(self, form: Records) -> None:
        self._form = form
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports do not inherit from it

    def data_received(self, data: bytes) -> None:
        self._form.received.append(data)
        self._data += data
        if self._data.endswith(_NO_MORE_INPUT):
            status = (b"", b"Status: 404 Not Here\r\n", b"Location: /elsewhere\r\n")[len(self._data) % 3]
            content = status + b"Content-Type: text/plain\r\n\r\n%d bytes" % len(self._data)
            self.transport.write(_record(STDOUT, content) + _record(STDOUT, b"") + _record(END_REQUEST, bytes(8)))
            self._data = b""


def _record(kind: int, content: bytes) -> bytes:
    return struct.pack(">BBHHH", 1, kind, 1, len(content), 0) + content


_NO_MORE_INPUT = _record(STDIN, b"")
