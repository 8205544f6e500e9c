"""Finds the server name in the first message of a TLS client, the ClientHello (RFC 8446 section 4.1.2).

This message is not encrypted. So the balancer can choose a pool by this name, and forward the connection without having
a certificate. Invariant: each byte is read only once, even if a client sends the message in many small pieces.
"""

from typing import Final

from balancer.errors import TLS_HANDSHAKE_BROKEN, TLS_NOT_SPOKEN, ProtocolError

# The maximum size of a ClientHello in bytes, including its record headers. Browsers send up to 2 KiB, and OpenSSL
# accepts 128 KiB. A connection needs this memory only until its message is complete.
HELLO_BYTES: Final = 64 * 1024
NAME_BYTES: Final = 255  # the length of the longest DNS name
_HANDSHAKE: Final = 22  # the type of a record (RFC 8446 section 5.1)
_CLIENT_HELLO: Final = 1  # the type of a handshake message (section 4)
_RECORD_BYTES: Final = 2**14
_TOO_LARGE: Final = f"the ClientHello has more than {HELLO_BYTES // 1024} KiB"
_VERSION_AND_RANDOM: Final = 2 + 32
# The type of an extension, and also the type of a host name in this extension (RFC 6066 section 3).
_SERVER_NAME: Final = 0


class ClientHelloReader:
    """Reads one ClientHello, which may arrive in any number of pieces and records."""

    __slots__ = ("_header", "_left", "_message", "_size")

    def __init__(self) -> None:
        self._size = 0
        self._header = b""  # the header of the current record, while a part of it is missing
        self._left = 0  # the number of bytes of the current record that are still missing
        self._message = bytearray()

    def feed(self, data: bytes) -> str | None:
        """Read the next bytes of the connection. Return None while the message is incomplete.

        For a complete message, return the server name in lower case, or "" if the client sends no name.

        Raises ProtocolError if the client does not speak TLS, or if the message is invalid or too large.
        """
        self._size += len(data)
        at = 0
        while at < len(data):
            if not self._left:
                at = self._read_header(data, at)
                continue
            part = data[at : at + self._left]
            at += len(part)
            self._left -= len(part)
            self._message += part
            end = self._end()
            if len(self._message) >= end:
                return server_name(bytes(self._message[4:end]))
        if self._size >= HELLO_BYTES:
            raise ProtocolError(TLS_HANDSHAKE_BROKEN, _TOO_LARGE)
        return None

    def _end(self) -> int:
        """Return the length of the whole message. Until its 4-byte header is complete, return 4."""
        message = self._message
        if message[0] != _CLIENT_HELLO:
            raise ProtocolError(TLS_HANDSHAKE_BROKEN, "the first message is not a ClientHello")
        if len(message) < 4:
            return 4
        end = 4 + int.from_bytes(message[1:4])
        if end > HELLO_BYTES:
            raise ProtocolError(TLS_HANDSHAKE_BROKEN, _TOO_LARGE)
        return end

    def _read_header(self, data: bytes, at: int) -> int:
        """Read the header of a record, or a part of it. Return the offset of the byte after the read part."""
        end = at + 5 - len(self._header)
        header = self._header + data[at:end]
        if header[0] != _HANDSHAKE or header[1:2] not in (b"", b"\x03"):
            raise ProtocolError(TLS_NOT_SPOKEN, "the client does not speak TLS")
        if len(header) < 5:
            self._header = header
            return len(data)
        self._header = b""
        self._left = int.from_bytes(header[3:5])
        if not 0 < self._left <= _RECORD_BYTES:
            raise ProtocolError(TLS_HANDSHAKE_BROKEN, f"a record of the ClientHello has {self._left} bytes")
        return end


class _Fields:
    """Reads the fields of a message one after the other. Raises ProtocolError if the message ends too early."""

    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def __bool__(self) -> bool:
        return self._at < len(self._data)

    def take(self, size: int) -> bytes:
        end = self._at + size
        if end > len(self._data):
            raise ProtocolError(TLS_HANDSHAKE_BROKEN, "a field of the ClientHello is longer than the rest of it")
        taken = self._data[self._at : end]
        self._at = end
        return taken

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size))

    def vector(self, size: int) -> bytes:
        """Return the content of the next vector. A vector begins with its length, which has `size` bytes."""
        return self.take(self.number(size))


def server_name(hello: bytes) -> str:
    """Return the server name in the body of a ClientHello, in lower case and without a dot at its end, or "" if there
    is none. Raises ProtocolError.
    """
    fields = _Fields(hello)
    fields.take(_VERSION_AND_RANDOM)
    fields.vector(1)  # the session
    fields.vector(2)  # the ciphers
    fields.vector(1)  # the compression methods
    if not fields:
        return ""  # TLS 1.2 allows a message without extensions
    extensions = _Fields(fields.vector(2))
    names: list[bytes] = []
    while extensions:
        kind, content = extensions.number(2), extensions.vector(2)
        if kind != _SERVER_NAME:
            continue
        entries = _Fields(_Fields(content).vector(2))
        while entries:
            name_type, name = entries.number(1), entries.vector(2)
            if name_type == _SERVER_NAME:
                names.append(name)
    if len(names) > 1:  # a backend might not choose the same name as we do
        raise ProtocolError(TLS_HANDSHAKE_BROKEN, "the client sends several server names")
    return _host(names[0]) if names else ""


def _host(name: bytes) -> str:
    text = name.decode("ascii", "replace")
    if not 0 < len(name) <= NAME_BYTES or not text.isascii() or not text.isprintable() or " " in text:
        raise ProtocolError(TLS_HANDSHAKE_BROKEN, "the server name is not a host name")
    return text.lower().removesuffix(".")
