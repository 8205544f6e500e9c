"""Makes and reads TLS records without OpenSSL, so that a test can send what Python's `ssl` cannot: alerts, key updates,
and records of any size. The only cipher is AES-256-GCM with SHA-384.
"""

import hmac

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

ALERT, HANDSHAKE, CONTENT = 21, 22, 23  # the types of records
HEADER = 5
_TAG = 16


def _header(kind: int, size: int) -> bytes:
    return bytes([kind, 3, 3]) + size.to_bytes(2)


class Records12:
    """One direction of TLS 1.2 (RFC 5246 section 6.3, RFC 5288). `randoms` are the server's, and then the client's."""

    def __init__(self, secret: bytes, randoms: bytes, *, of_server: bool) -> None:
        block, chain = b"", b"key expansion" + randoms
        for _ in range(2):
            chain = hmac.digest(secret, chain, "sha384")
            block += hmac.digest(secret, chain + b"key expansion" + randoms, "sha384")
        self._cipher = AESGCM(block[32:64] if of_server else block[:32])
        self._salt = block[68:72] if of_server else block[64:68]
        self._count = 0  # the first record was the message Finished

    def _next(self) -> bytes:
        self._count += 1
        return self._count.to_bytes(8)

    def seal(self, kind: int, content: bytes) -> bytes:
        number = self._next()
        sealed = number + self._cipher.encrypt(self._salt + number, content, number + _header(kind, len(content)))
        return _header(kind, len(sealed)) + sealed

    def open(self, record: bytes) -> tuple[int, bytes]:
        kind, nonce, sealed = record[0], record[HEADER : HEADER + 8], record[HEADER + 8 :]
        return kind, self._cipher.decrypt(self._salt + nonce, sealed, self._next() + _header(kind, len(sealed) - _TAG))


class Records13:
    """One direction of TLS 1.3 (RFC 8446 sections 5.2 and 7)."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self._cipher = AESGCM(self._derived(b"key", 32))
        self._iv = int.from_bytes(self._derived(b"iv", 12))
        self._count = -1

    def _derived(self, label: bytes, size: int) -> bytes:
        info = size.to_bytes(2) + bytes([6 + len(label)]) + b"tls13 " + label + b"\0"
        return hmac.digest(self._secret, info + b"\1", "sha384")[:size]

    def _next(self) -> bytes:
        self._count += 1
        return (self._iv ^ self._count).to_bytes(12)

    def updated(self) -> Records13:
        """Return the records behind a key update."""
        return Records13(self._derived(b"traffic upd", 48))

    def seal(self, kind: int, content: bytes) -> bytes:
        header = _header(CONTENT, len(content) + 1 + _TAG)
        return header + self._cipher.encrypt(self._next(), content + bytes([kind]), header)

    def open(self, record: bytes) -> tuple[int, bytes]:
        inner = self._cipher.decrypt(self._next(), record[HEADER:], record[:HEADER]).rstrip(b"\0")
        return inner[-1], inner[:-1]
