"""The connections of the backends. They write only when the player tells them to, one piece at a time."""

import re
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.fuzz.versions.replies import BEGIN_REQUEST, PARAMS, STDIN, Reply
from tests.fuzz.versions.site import POOLS
from tests.fuzz.versions.wire import Message, Network, Wire

_case = re.compile(rb"\r\n(?:x-case: |HTTP_X_CASE=)([0-9]+)", re.IGNORECASE).search
_version = re.compile(rb"(?<=\r\nSERVER_SOFTWARE=)[^\r]*")


@dataclass(slots=True)
class Visit:
    """A request at a backend. `place` names the backend's connection, and says how many requests it had before."""

    backend: str
    place: bytes
    reply: Reply
    request: Message = field(default_factory=Message)
    case: int = 0


class BackendConnection:
    """`arrived(visit)` is called for each head, and must set the reply."""

    def __init__(
        self, network: Network, sock: socket.socket, name: str, number: int, arrived: Callable[[Visit], None]
    ) -> None:
        self.name = name
        self.number = number
        self.visit: Visit | None = None
        self.visits = 0
        self.wire = Wire(network, sock, self._read)
        self._arrived = arrived
        settings = POOLS[name.partition("/")[0]][1]
        self._fastcgi = "fastcgi" in settings
        self._awaited_header = settings.get("proxy_protocol", "")
        self._before = b""  # the PROXY header, and the records before the end of the parameters
        self._params = b""
        self._is_raw = name.startswith("tcp")
        self._read()

    @property
    def can_act(self) -> bool:
        visit = self.visit
        if visit is None or not self.wire.is_open or self.wire.ending == b"reset":
            return False
        reply = visit.reply
        if self.wire.ending:  # the other direction of a tunnel is still open
            return self._is_raw
        has_more = bool(reply.writes) or reply.ending != "keep"
        return bool(reply.invitation) or (has_more and (reply.early or self._is_raw or bool(visit.request.ending)))

    @property
    def drops_reused(self) -> bool:
        """Whether the next action ends a connection that has served a request, without any response."""
        return self.visits > 1 and self.visit is not None and self.visit.reply.is_silent

    def act(self) -> None:
        """Send the next piece, or end the connection."""
        assert self.visit is not None
        reply = self.visit.reply
        if reply.invitation:
            self.wire.send(reply.invitation)
            reply.invitation = b""
        elif reply.writes:
            self.wire.send(reply.writes.pop(0))
        else:
            # The daemon judges the reset of a reused connection by its idle time.
            self.wire.close(reset=reply.ending == "reset" and not self.drops_reused)

    def _read(self) -> None:
        wire = self.wire
        if self._awaited_header and not self._read_proxy_header():
            return
        if self._is_raw and self.visit is None:
            self._begin(b"")
        if self._fastcgi:
            self._read_records()
        else:
            self._read_http()
        if wire.ending and self.visit is not None:
            # Whether the daemon's close is a reset depends on the bytes that it has not read.
            self.visit.request.ending += b", " + (wire.ending if self._is_raw else b"ended by the balancer")

    def _read_proxy_header(self) -> bool:
        wire = self.wire
        if self._awaited_header == "v1":
            self._before = wire.take_through(b"\r\n")
        elif len(wire.data) >= 16 and len(wire.data) >= (size := 16 + int.from_bytes(wire.data[14:16], "big")):
            self._before = _as_line(wire.take(size))
        if self._before:
            self._awaited_header = ""
        return bool(self._before)

    def _begin(self, head: bytes) -> Visit:
        place = b"connection %d, request %d\r\n" % (self.number, self.visits)
        self.visits += 1
        found = _case(head)
        self.visit = visit = Visit(self.name, place, Reply([], []), case=int(found[1]) if found else 0)
        visit.request.head, self._before = self._before + head, b""
        self._arrived(visit)
        return visit

    def _read_http(self) -> None:
        while True:
            if self.visit is not None:
                self.visit.request.read_body(self.wire)
                if not self.visit.request.ending:
                    return
            head = self.wire.take_through(b"\r\n\r\n")
            if not head:
                return
            visit = self._begin(head)
            self._is_raw = visit.reply.opens_tunnel
            visit.request.expect_body(head, None if self._is_raw else 0)

    def _read_records(self) -> None:
        wire = self.wire
        while len(wire.data) >= 8 and len(wire.data) >= 8 + (size := wire.data[4] << 8 | wire.data[5]) + wire.data[6]:
            record = wire.take(8 + size + wire.data[6])
            kind, data = record[1], record[8 : 8 + size]
            if kind == PARAMS and data:
                self._params += data
            elif kind == PARAMS:
                self._begin(_version.sub(b"-", _as_lines(self._params)))
                self._params = b""
            elif kind == STDIN and self.visit is not None:
                self.visit.request.body += data
                self.visit.request.ending += b"" if data else b"complete"
            else:
                self._before += b"%b %b" % (b"begin" if kind == BEGIN_REQUEST else b"record", record.hex(" ").encode())


def _as_line(header: bytes) -> bytes:
    """A PROXY header of version 2 as text, like one of version 1."""
    family, size = (socket.AF_INET, 4) if header[13] == 0x11 else (socket.AF_INET6, 16)
    if len(header) != 20 + 2 * size:
        return b"PROXY %b\r\n" % header.hex(" ").encode()
    source, target, *ports = struct.unpack(f">{size}s{size}sHH", header[16:])
    ends = (socket.inet_ntop(family, source), socket.inet_ntop(family, target), *map(str, ports))
    return " ".join(("PROXY", header[:16].hex(" "), *ends)).encode() + b"\r\n"


def _as_lines(params: bytes) -> bytes:
    lines, at = [b""], 0
    while at < len(params):
        sizes = []
        for _ in range(2):
            width = 1 if params[at] < 128 else 4
            sizes.append(int.from_bytes(params[at : at + width], "big") & 0x7FFF_FFFF)
            at += width
        middle, end = at + sizes[0], at + sum(sizes)
        lines.append(params[at:middle] + b"=" + params[middle:end])
        at = end
    return b"\r\n".join((*lines, b"\r\n"))
