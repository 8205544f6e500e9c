"""The other end of a connection under test. It never blocks, and works only in `pump`, so a test decides the order.

Python's `ssl` makes the handshake and logs the keys. From then on, `tls_records` encrypts and decrypts.
"""

import atexit
import functools
import socket
import ssl
import tempfile
from contextlib import suppress
from typing import IO

from balancer.config import model
from balancer.transport.sockets.socket_state import RESET
from balancer.transport.tls.contexts import client_context, server_context
from tests.support.network.certificates import authority, issued
from tests.support.network.tls_records import ALERT, CONTENT, HANDSHAKE, HEADER, Records12, Records13

NAME = "a.test"
RECORD = 16384
WARNING, FATAL = 1, 2
CLOSE_NOTIFY, BAD_RECORD_MAC, INTERNAL_ERROR, NO_RENEGOTIATION = 0, 20, 80, 100
# A NewSessionTicket (RFC 8446 section 4.6.1): its lifetime, age_add, an empty nonce, 50 bytes, and no extensions.
TICKET = b"\x04\x00\x00\x3f" + (60).to_bytes(4) + bytes(5) + (50).to_bytes(2) + bytes(52)
_KEY_UPDATE = 24
_RANDOM = slice(11, 43)  # in the first record of each side


@functools.cache
def own_context(*, server_side: bool) -> ssl.SSLContext:
    """The balancer's context for a listener, or for a pool."""
    if not server_side:
        return client_context(model.PoolTls(ca="ca"), {"ca": authority().cert})
    pair = issued(NAME)
    tls = model.ListenerTls(certificates=(model.Certificate(cert="cert", key="key"),))
    return server_context(tls, {"cert": pair.cert, "key": pair.key})


@functools.cache
def _key_log() -> IO[str]:
    file = tempfile.NamedTemporaryFile("r", prefix="balancer-keys-")  # noqa: SIM115 - open until the process ends
    atexit.register(file.close)
    return file


@functools.cache
def peer_context(version: str, *, server_side: bool, ca: str = "test authority") -> ssl.SSLContext:
    """The context of a peer with TLS "1.2" or "1.3". It trusts `ca`, or has a certificate from it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = context.maximum_version = ssl.TLSVersion[f"TLSv{version.replace('.', '_')}"]
    context.set_ciphers("ECDHE-ECDSA-AES256-GCM-SHA384")
    context.keylog_filename = _key_log().name
    if server_side:
        pair = issued(NAME, ca=ca)
        context.load_cert_chain(pair.cert_path, pair.key_path)
        context.num_tickets = 0  # OpenSSL would use up the first numbers of our records
    else:
        context.load_verify_locations(authority(ca).cert_path)
    return context


class WirePeer:
    """Only one peer may be in its handshake at a time. It sends `greeting` in one write with its message Finished.

    `end` becomes "FIN" or "reset". `failure` is the reason for which its handshake has failed.
    """

    def __init__(self, sock: socket.socket, context: ssl.SSLContext | None = None, greeting: bytes = b"") -> None:
        self.sock = sock
        self.reads = True
        self.received, self.unsent = bytearray(), bytearray()
        self.alerts: list[int] = []
        self.key_updates = 0
        self.end = self.failure = ""
        self.is_ready = context is None
        self._greeting = greeting
        self._records = bytearray()
        self._sealing: Records12 | Records13 | None = None
        self._opening: Records12 | Records13 | None = None
        sock.setblocking(False)
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is None:
            self.send(greeting)
            return
        self._serves = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, self._serves, None if self._serves else NAME)
        self._heard = self._said = b""
        self._secrets: dict[str, bytes] = {}
        self._shake(b"")

    def sealed(self, content: bytes, kind: int = CONTENT, size: int = RECORD) -> bytes:
        """Return the next bytes for the wire: records with at most `size` bytes of `content` each, if there is TLS."""
        if self._sealing is None:
            return content
        return b"".join(self._sealing.seal(kind, content[at : at + size]) for at in range(0, len(content) or 1, size))

    def alert(self, level: int, code: int) -> bytes:
        return self.sealed(bytes([level, code]), ALERT)

    def key_update(self, *, requests_ours: bool) -> bytes:
        assert isinstance(self._sealing, Records13)
        record = self.sealed(bytes([_KEY_UPDATE, 0, 0, 1, requests_ours]), HANDSHAKE)
        self._sealing = self._sealing.updated()
        return record

    def send(self, content: bytes) -> None:
        self.put(self.sealed(content))

    def put(self, wire: bytes) -> None:
        """Send these bytes as they are. `pump` sends what the kernel does not take now."""
        self.unsent += wire
        self._flush()

    def send_fin(self) -> None:
        assert not self.unsent
        self.sock.shutdown(socket.SHUT_WR)

    def reset(self) -> None:
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        self.sock.close()

    def pump(self, most: int = 1 << 20) -> bool:
        """Send, and read at most `most` bytes. Return whether anything has happened."""
        if self.sock.fileno() < 0:
            return False
        sent = self._flush()
        if not self.reads or self.end:
            return sent
        try:
            data = self.sock.recv(most)
        except BlockingIOError:
            return sent
        except ConnectionError:
            self.end = "reset"
            return True
        if not data:
            self.end = "FIN"
        elif not self.is_ready:
            self._shake(data)
        elif self._opening is None:
            self.received += data
        else:
            self._open(data)
        return True

    def _flush(self) -> bool:
        before = len(self.unsent)
        try:
            if self.unsent:
                del self.unsent[: self.sock.send(self.unsent)]
        except BlockingIOError:
            return False
        except ConnectionError:
            self.unsent.clear()
        return len(self.unsent) < before

    def _shake(self, data: bytes) -> None:
        self._incoming.write(data)
        self._heard += data
        try:
            with suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
                self.is_ready = True
        except ssl.SSLError as error:
            self.failure = self.failure or error.reason
        flight = self._outgoing.read()
        self._said += flight
        if flight and self._sealing is None and not self.failure:
            self._sealing = self._keys(of_server=self._serves)
            if self._sealing is not None and self._greeting:
                flight += self.sealed(self._greeting)
        self.put(flight)
        if self.is_ready:
            self._opening = self._keys(of_server=not self._serves)
            self._open(self._incoming.read())

    def _keys(self, *, of_server: bool) -> Records12 | Records13 | None:
        """Return None if OpenSSL has not logged the keys of this side yet."""
        client, server = (self._heard, self._said) if self._serves else (self._said, self._heard)
        lines = map(str.split, _key_log().readlines())
        self._secrets |= {words[0]: bytes.fromhex(words[2]) for words in lines if words[1] == client[_RANDOM].hex()}
        if secret := self._secrets.get("CLIENT_RANDOM"):
            return Records12(secret, server[_RANDOM] + client[_RANDOM], of_server=of_server)
        secret = self._secrets.get(f"{'SERVER' if of_server else 'CLIENT'}_TRAFFIC_SECRET_0")
        return None if secret is None else Records13(secret)

    def _open(self, data: bytes) -> None:
        records = self._records
        records += data
        while len(records) >= (size := HEADER + int.from_bytes(records[3:HEADER])):
            assert self._opening is not None
            kind, content = self._opening.open(bytes(records[:size]))
            del records[:size]
            if kind == CONTENT:
                assert CLOSE_NOTIFY not in self.alerts
                self.received += content
            elif kind == ALERT:
                self.alerts.append(content[1])
            elif content[0] == _KEY_UPDATE and isinstance(self._opening, Records13):
                self._opening = self._opening.updated()
                self.key_updates += 1
