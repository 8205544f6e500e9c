"""Seals what browsers carry for us, so that they can neither read nor change it.

Fernet encrypts and authenticates. It has no associated data, so each purpose gets its own key by HKDF.
"""

from base64 import urlsafe_b64encode
from typing import TypeVar

import msgspec
from cryptography.fernet import Fernet, InvalidToken, MultiFernet
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from balancer.config.model.sticky import secrets_in

T = TypeVar("T")


class Seal:
    def __init__(self, secret: bytes, *purpose: str) -> None:
        """The first line of `secret` seals, and all lines open. Raises ValueError if it has none."""
        info = msgspec.json.encode(purpose)
        keys = [HKDF(SHA256(), 32, None, info).derive(line) for line in secrets_in(secret)]
        self._fernet = MultiFernet([Fernet(urlsafe_b64encode(key)) for key in keys])

    def close(self, content: object) -> bytes:
        """The result needs no escapes in a cookie or a URL."""
        return self._fernet.encrypt(msgspec.json.encode(content)).rstrip(b"=")

    def open(self, sealed: bytes, kind: type[T]) -> T | None:
        try:
            return msgspec.json.decode(self._fernet.decrypt(sealed + b"=" * (-len(sealed) % 4)), type=kind)
        except (InvalidToken, msgspec.DecodeError):
            return None
