"""A connection of a client or a backend to the daemon, and a reader for the messages that arrive on it."""

import re
import select
import socket
import struct
import zlib
from collections.abc import Callable
from compression import zstd
from contextlib import suppress
from dataclasses import dataclass, field

import brotli

from tests.fuzz.versions.transcript import plain, summary

PATIENCE = 20.0  # seconds for which a daemon may do nothing although a request is open

_RESET = struct.pack("ii", 1, 0)
_LENGTH = re.compile(rb"(\ncontent-length:[ \t]*)[0-9]+", re.IGNORECASE)
_framing = re.compile(rb"\r\n(?:content-length:[ \t]*([0-9]+)|transfer-encoding:)", re.IGNORECASE).search
_chunk_size = re.compile(rb"[0-9a-fA-F]{1,8}").fullmatch
_coding = re.compile(rb"\r\ncontent-encoding: (gzip|br|zstd)\r\n", re.IGNORECASE).search
_boundary = re.compile(rb"multipart/byteranges; boundary=([^\r]+)").search
_DECODERS: dict[bytes, Callable[[bytes], bytes]] = {
    b"gzip": lambda data: zlib.decompressobj(31).decompress(data),
    b"br": lambda data: brotli.Decompressor().process(data),
    b"zstd": lambda data: zstd.ZstdDecompressor().decompress(data),
}


def shrink_buffers(sock: socket.socket) -> None:
    """Let the kernel keep only some kilobytes for this reader, so that the daemon soon has to wait."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_384)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)


class Network:
    """All sockets of the clients and backends of one daemon."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._readers: dict[int, Callable[[], None]] = {}

    def watch(self, sock: socket.socket, read: Callable[[], None]) -> None:
        self._readers[sock.fileno()] = read
        self._epoll.register(sock, select.EPOLLIN)

    def forget(self, sock: socket.socket) -> None:
        if self._readers.pop(sock.fileno(), None):
            self._epoll.unregister(sock)

    def read(self, seconds: float = 0) -> bool:
        """Read from all sockets that have data. Returns whether there were any."""
        events = self._epoll.poll(seconds)
        for descriptor, _ in events:
            self._readers[descriptor]()
        return bool(events)

    def close(self) -> None:
        self._epoll.close()


class Wire:
    """`data` has arrived and was not taken yet. `ending` says how the daemon has ended the connection, if it has."""

    def __init__(self, network: Network, sock: socket.socket, changed: Callable[[], None]) -> None:
        self.data = bytearray()
        self.ending = b""
        self.is_open = True
        self.is_paused = False
        self.socket = sock
        self._network = network
        self._changed = changed
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)  # the daemon may read late
        sock.settimeout(PATIENCE)
        network.watch(sock, self._read)

    def _read(self) -> None:
        try:
            data = self.socket.recv(120_000)
            self.ending = b"" if data else b"closed"
            self.data += data
        except ConnectionResetError, BrokenPipeError:
            self.ending = b"reset"
        if self.ending:
            self._network.forget(self.socket)
        self._changed()

    def pause(self) -> None:
        self.is_paused = True
        self._network.forget(self.socket)

    def resume(self) -> None:
        self.is_paused = False
        self._network.watch(self.socket, self._read)

    def send(self, data: bytes) -> None:
        with suppress(ConnectionResetError, BrokenPipeError):  # a peer may write after the daemon's FIN
            self.socket.sendall(data)

    def send_fin(self) -> None:
        with suppress(OSError):  # the daemon has reset the connection
            self.socket.shutdown(socket.SHUT_WR)

    def close(self, *, reset: bool) -> None:
        if self.is_open:
            self.is_open = False
            self._network.forget(self.socket)
            if reset:
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
            self.socket.close()

    def take(self, size: int | None = None) -> bytes:
        taken = bytes(self.data[:size])
        del self.data[:size]
        return taken

    def take_through(self, end: bytes) -> bytes:
        """Take all bytes up to and including `end`, or none if it has not arrived."""
        at = self.data.find(end)
        return b"" if at < 0 else self.take(at + len(end))


@dataclass(slots=True)
class Message:
    """A request or a response as it has arrived so far. `head` includes interim responses.

    `_missing` is the number of bytes until the end of the body or of the chunk, or None for a body without an end.
    """

    head: bytes = b""
    body: bytearray = field(default_factory=bytearray)
    trailers: bytes = b""
    ending: bytes = b""
    _chunked: bool = False
    _missing: int | None = None

    def expect_body(self, head: bytes, otherwise: int | None) -> None:
        """`otherwise` is the length of the body if `head` has no framing."""
        framing = _framing(head)
        self._chunked = framing is not None and not framing[1]
        self._missing = otherwise if framing is None else int(framing[1] or 0)

    def read_body(self, wire: Wire) -> None:
        """Take the next part of an HTTP/1 body."""
        while not self.ending:
            part = wire.take(self._missing)
            self.body += part
            if self._missing is None:
                return
            self._missing -= len(part)
            if self._missing:
                return
            if not self._chunked:
                self.ending = b"complete"
            elif not self._read_chunk_line(wire):
                return

    def _read_chunk_line(self, wire: Wire) -> bool:
        start = 2 if self.body else 0  # the end of the previous chunk
        end = wire.data.find(b"\r\n", start)
        if end < 0:
            return False
        size = _chunk_size(wire.data, start, end)
        if size is None or wire.data[:start] != b"\r\n"[:start]:
            self.ending = b"invalid chunk %r" % wire.take()[:100]
        elif int(size[0], 16):
            self._missing = int(size[0], 16)
            wire.take(end + 2)
        elif (last := wire.data.find(b"\r\n\r\n", end)) >= 0:
            self.trailers, self.ending = wire.take(last + 4)[end + 2 : -2], b"complete"
        else:
            return False
        return True

    def text(self) -> bytes:
        head, body = self.head, bytes(self.body)
        if body and (coding := _coding(head)):
            with suppress(zlib.error, brotli.error, zstd.ZstdError):  # then the bytes are compared as they are
                body = b"(decoded) " + _DECODERS[coding[1].lower()](body)
                head = _LENGTH.sub(rb"\1-", head)  # it depends on the library that compresses
        if boundary := _boundary(head):
            head, body = head.replace(boundary[1], b"-"), body.replace(boundary[1], b"-")
        return b"%b[body] %b [trailers] %b [end] %b" % (plain(head), summary(body), self.trailers, self.ending)
