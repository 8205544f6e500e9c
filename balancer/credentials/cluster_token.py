"""The cluster token: reads its file, derives one key for each purpose, and encrypts stored values.

Keys come from HKDF-SHA256 (RFC 5869), so no key reveals the token or another key. During a rotation, the file has two
tokens. Both are accepted, and the first one of a `ClusterToken` signs and encrypts.

`cryptography` is imported at the first use, because it takes 18 MB in a daemon that may have no token.
"""

import os
import re
import secrets
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from balancer.credentials.token_prefix import LENGTH_MIN, PREFIX
from balancer.disk.text_encoding import EncodingError, decoded_lines

_DISTINCT_MIN: Final = 8
_IN_BASE64: Final = "YmFsYW5jZXItY2x1c3Rlci"  # PREFIX, as `kubectl get secret` shows it
_FILE_MAX: Final = 4096
_NONCE_SIZE: Final = 12
_FORMAT: Final = b"\x01"
_COMMENT: Final = re.compile(rb"(?m)^[ \t]*#[^\r\n]*")
_MAKE_ONE: Final = "`balancer cluster token FILE` makes one"


class Purpose(StrEnum):
    """The labels for HKDF. Stored data depends on them, so they never change."""

    FINGERPRINT = "fingerprint"
    CA = "certificate authority"
    ADMIN = "admin token"
    SIGNING = "signing"
    SESSIONS = "session secret"
    ACME = "shared certificates"
    SECRETS = "secret files"
    SHARED = "shared configurations"
    REQUESTS = "kept requests"
    FLOATING = "floating address"


class TokenError(ValueError):
    """The token file cannot be used. The message names the file, and never shows its content."""


class SealError(ValueError):
    """The value was encrypted with another token or for another key, or it was changed."""


class Unsealed(NamedTuple):
    """`is_stale` means that the second token has opened the value, so it must be sealed again."""

    value: bytes
    is_stale: bool


class CaKey(msgspec.Struct, frozen=True):
    """All that a member process gets of a token."""

    fingerprint: str
    seed: bytes

    def __repr__(self) -> str:
        return f"<CaKey of {self.fingerprint}>"


class ClusterToken(msgspec.Struct, frozen=True):
    tokens: tuple[str, ...]

    def __repr__(self) -> str:
        return f"<ClusterToken of {len(self.tokens)}>"

    def keys(self, purpose: Purpose) -> tuple[bytes, ...]:
        """Return 32 bytes for each token, in the order of the tokens."""
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        label = f"balancer cluster 1 {purpose}".encode()
        return tuple(HKDF(SHA256(), 32, salt=None, info=label).derive(token.encode()) for token in self.tokens)

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """Public names of the tokens, for messages and comparisons."""
        return tuple(key[:4].hex() for key in self.keys(Purpose.FINGERPRINT))

    @property
    def admin_tokens(self) -> tuple[str, ...]:
        return tuple(key.hex() for key in self.keys(Purpose.ADMIN))

    @property
    def ca_keys(self) -> tuple[CaKey, ...]:
        return tuple(map(CaKey, self.fingerprints, self.keys(Purpose.CA), strict=True))

    def seal(self, purpose: Purpose, name: str, value: bytes) -> bytes:
        """Encrypt `value` with AES-256-GCM. The result opens only under the same `name`, such as its key in a store."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        nonce = os.urandom(_NONCE_SIZE)
        return _FORMAT + nonce + AESGCM(self.keys(purpose)[0]).encrypt(nonce, value, _FORMAT + name.encode())

    def unseal(self, purpose: Purpose, name: str, sealed: bytes) -> Unsealed:
        """Raises SealError."""
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        nonce, encrypted = sealed[1 : 1 + _NONCE_SIZE], sealed[1 + _NONCE_SIZE :]
        if not sealed.startswith(_FORMAT) or not encrypted:
            raise SealError("it is not encrypted with a cluster token")
        for position, key in enumerate(self.keys(purpose)):
            try:
                return Unsealed(AESGCM(key).decrypt(nonce, encrypted, _FORMAT + name.encode()), is_stale=position > 0)
            except InvalidTag:
                continue
        raise SealError("it is not encrypted with the cluster token of this balancer")


def new_token() -> str:
    return PREFIX + secrets.token_hex(32)


def read_token(path: str) -> ClusterToken:
    """Raises TokenError."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:  # a named pipe must not block
            content = file.read(_FILE_MAX + 1) or b""
    except FileNotFoundError:
        remedy = f"copy it from another balancer. For a new cluster, {_MAKE_ONE}"
        raise TokenError(f"there is no file {path}; {remedy}") from None
    except OSError as error:
        raise TokenError(f"{path} cannot be read: {error.strerror or error}") from None
    return parse_token(content, path)


def parse_token(content: bytes, path: str) -> ClusterToken:
    """Each line has a token, a comment after `#`, or nothing. Raises TokenError."""
    if len(content) > _FILE_MAX:
        raise TokenError(f"{path} is too large for a cluster token; {_MAKE_ONE}")
    try:
        lines = [line.strip() for line in decoded_lines(content, _COMMENT).split("\n")]
    except EncodingError:
        raise TokenError(f"{path} is damaged, or is no text; copy it again from another balancer") from None
    numbered = [(number, line) for number, line in enumerate(lines, 1) if line and not line.startswith("#")]
    for number, token in numbered:
        if fault := _fault_of(token):
            raise TokenError(f"{path}:{number}: the token {fault}; {_MAKE_ONE}")
    tokens = tuple(dict.fromkeys(token for _, token in numbered))
    if not tokens:
        raise TokenError(f"{path} has no token; {_MAKE_ONE}")
    if len(tokens) > 2:
        raise TokenError(f"{path} has {len(tokens)} tokens; keep one, or the new and the old one during a rotation")
    return ClusterToken(tokens)


def _fault_of(token: str) -> str:
    if not re.fullmatch(r"[!-~]+", token):
        return "has spaces, or characters outside ASCII"
    if token.startswith(_IN_BASE64):
        return "is encoded in base64, so decode it"
    token = token.removeprefix(PREFIX)
    if PREFIX in token:
        return f"has other characters before {PREFIX}, such as a quote, so remove them"
    if len(token) < LENGTH_MIN:
        return f"has {len(token)} characters, but needs at least {LENGTH_MIN}"
    if len(set(token)) < _DISTINCT_MIN:
        return "is not random"
    return ""
