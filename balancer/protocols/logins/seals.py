"""Seals what browsers carry for us, so that they can neither read nor change it.

Fernet encrypts and authenticates. It has no associated data, so each purpose gets its own key by HKDF.
cryptography is imported on demand, because it takes 18 MB of memory.
"""

import zlib
from base64 import urlsafe_b64encode
from typing import Final

import msgspec

from balancer.config.model.sticky import secrets_in

_COMPRESSED_FROM: Final = 1500  # bytes; smaller contents fit into a head as they are
_ZLIB: Final = b"x"  # begins the output of zlib, and no JSON


class Seal:
    def __init__(self, secret: bytes, *purpose: str) -> None:
        """The first line of `secret` seals, and all lines open. Raises ValueError if it has none."""
        from cryptography.fernet import Fernet, MultiFernet
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        info = msgspec.json.encode(purpose)
        keys = [HKDF(SHA256(), 32, None, info).derive(line) for line in secrets_in(secret)]
        self._fernet = MultiFernet([Fernet(urlsafe_b64encode(key)) for key in keys])

    def close(self, content: object) -> bytes:
        """The result needs no escapes in a cookie or a URL."""
        plain = msgspec.json.encode(content)
        if len(plain) >= _COMPRESSED_FROM:
            plain = zlib.compress(plain)
        return self._fernet.encrypt(plain).rstrip(b"=")

    def open[T](self, sealed: bytes, kind: type[T]) -> T | None:
        from cryptography.fernet import InvalidToken

        try:
            plain = self._fernet.decrypt(sealed + b"=" * (-len(sealed) % 4))
            return msgspec.json.decode(zlib.decompress(plain) if plain.startswith(_ZLIB) else plain, type=kind)
        except InvalidToken, msgspec.DecodeError:
            return None
