"""Checks a password against a hash of `htpasswd`. A check takes between a microsecond and a second, so it runs in a
thread.

The bcrypt package and the system's libcrypt release Python's global lock. If libcrypt is missing, passlib computes
SHA-crypt in Python, which takes twice as long and delays the event loop.
"""

import base64
import functools
import hashlib
import hmac
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from balancer.config.schema.password_lines import kind_of

type Crypt = Callable[[bytes, bytes], bytes | None]

# Bcrypt ignores everything after this number of bytes, and the package refuses longer passwords.
_BCRYPT_BYTES: Final = 72
_STATE_BYTES: Final = 256 * 1024  # for `struct crypt_data`: 32 KiB in libxcrypt, 128 KiB in old versions of glibc
_LIBRARIES: Final = ("libcrypt.so.1", "libcrypt.so.2", None)  # None: musl has the function in its libc


def is_right(password: bytes, stored: bytes) -> bool:
    """Whether `stored` is a hash of `password`."""
    if b"\0" in password:  # no password has this byte, and some libraries would ignore what follows it
        return False
    kind = kind_of(stored)
    if kind == "bcrypt":
        import bcrypt

        return bcrypt.checkpw(password[:_BCRYPT_BYTES], stored)
    if kind in ("{SHA}", "{SSHA}"):
        decoded = base64.b64decode(stored.partition(b"}")[2])
        return hmac.compare_digest(hashlib.sha1(password + decoded[20:]).digest(), decoded[:20])
    if kind == "{PLAIN}":
        return hmac.compare_digest(password, stored.removeprefix(b"{PLAIN}"))
    made = None if kind == "apr1" else system_crypt()(password, stored)
    if made is None:
        return _by_passlib(kind, password, stored)
    return hmac.compare_digest(made, stored)


def _by_passlib(kind: str, password: bytes, stored: bytes) -> bool:
    if kind == "yescrypt":  # only libcrypt supports it; `balancer check` reports if libcrypt is missing
        return False
    from passlib import hash as handlers

    of_kind = {
        "sha256": handlers.sha256_crypt,
        "sha512": handlers.sha512_crypt,
        "apr1": handlers.apr_md5_crypt,
        "md5": handlers.md5_crypt,
        "crypt": handlers.des_crypt,
    }
    return bool(of_kind[kind].verify(password, stored.decode("ascii")))


@functools.cache
def system_crypt() -> Crypt:
    """Return the system's `crypt` function, which hashes a password with the settings of a known hash. The returned
    function gives None for a kind of hash that the system does not know.
    """
    import ctypes  # imported here, because most workers check no passwords

    text = ctypes.c_char_p
    prototype = ctypes.CFUNCTYPE(text, text, text, text)  # while the function computes, other threads can use Python
    found = []
    for name in _LIBRARIES:
        with suppress(OSError, AttributeError):
            found.append(prototype(("crypt_r", ctypes.CDLL(name))))

    def crypt(password: bytes, stored: bytes) -> bytes | None:
        made: bytes | None = found[0](password, stored, ctypes.create_string_buffer(_STATE_BYTES))
        return None if made is None or made.startswith(b"*") else made  # `*0` and `*1` mean failures

    return crypt if found else lambda password, stored: None
