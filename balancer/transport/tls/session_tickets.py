"""The keys that encrypt the session tickets of TLS clients. All workers use the same keys, so a client can resume its
session at any worker.

Python's `ssl` cannot set these keys, so this module calls OpenSSL directly. OpenSSL needs the memory address of the
context, which Python does not reveal. We get the address from a callback that OpenSSL calls for each new context
(CRYPTO_get_ex_new_index). So this module does not depend on Python's private structures.

Some builds of Python contain an OpenSSL that hides its functions, for example those that `uv` installs. With such a
Python, each worker keeps the random keys that OpenSSL made.
"""

import functools
import hashlib
import ssl
import threading
from collections.abc import Callable
from typing import Any, Final, NamedTuple

_CONTEXTS: Final = 1  # CRYPTO_EX_INDEX_SSL_CTX in openssl/crypto.h
_GET_KEYS, _SET_KEYS = 58, 59  # SSL_CTRL_GET_TLSEXT_TICKET_KEYS and SSL_CTRL_SET_TLSEXT_TICKET_KEYS in openssl/ssl.h
_KEYS_SIZE: Final = 80  # bytes: 16 for a name, and 32 for each of two keys


class TicketSecret:
    """The secret from which this worker makes its keys. While the secret is empty, OpenSSL uses its own random keys."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value = b""

    def replace(self, value: bytes) -> None:
        """Use `value` from the next handshake on. Clients cannot resume sessions of the earlier secret any more."""
        self.value = value


class TicketKeys:
    """The keys for session tickets of the TLS context at `address`.

    The keys are made from `secret` and `purpose`. Two contexts need different values of `purpose` if they verify client
    certificates differently. Otherwise a client could skip the check by resuming a session of the other context.
    """

    __slots__ = ("_address", "_made_from", "_purpose", "_secret")

    def __init__(self, address: int, secret: TicketSecret, purpose: bytes) -> None:
        self._address = address
        self._secret = secret
        self._purpose = purpose
        self._made_from = b""

    def refresh(self) -> None:
        secret = self._secret.value
        openssl = _openssl()
        if secret is not self._made_from and openssl is not None:
            self._made_from = secret
            openssl.control(self._address, _SET_KEYS, _KEYS_SIZE, _keys(secret, self._purpose))


def with_ticket_keys[Context: ssl.SSLContext](
    create: Callable[[], Context], secret: TicketSecret, purpose: bytes
) -> tuple[Context, TicketKeys | None]:
    """Return a new context from `create`, and its keys. The second result is None if the keys cannot be set. Do not use
    the keys after the context was deleted.
    """
    openssl = _openssl()
    if openssl is None:
        return create(), None
    openssl.created.address = 0
    context = create()
    address: int = openssl.created.address
    if not address or openssl.control(address, _GET_KEYS, 0, None) != _KEYS_SIZE:
        return context, None
    return context, TicketKeys(address, secret, purpose)


def _keys(secret: bytes, purpose: bytes) -> bytes:
    return hashlib.shake_256(len(secret).to_bytes(2, "big") + secret + purpose).digest(_KEYS_SIZE)


class _OpenSsl(NamedTuple):
    """The functions of the OpenSSL library, and the address of the context that each thread created last."""

    control: Callable[[int, int, int, bytes | None], int]  # SSL_CTX_ctrl
    created: threading.local
    callback: object  # keeps the callback alive, because OpenSSL may call it as long as the process runs


@functools.cache
def _openssl() -> _OpenSsl | None:
    """Find the functions of OpenSSL, and register the function for new contexts. Return None if this is impossible."""
    # Other libraries, such as LibreSSL, have other values for the constants above.
    if not ssl.OPENSSL_VERSION.startswith("OpenSSL "):
        return None
    try:
        import _ssl
        import ctypes  # imported here, because it takes 15 ms and 0.5 MB in each process, and only workers need it

        library = ctypes.CDLL(getattr(_ssl, "__file__", None))
        register, control = library.CRYPTO_get_ex_new_index, library.SSL_CTX_ctrl
        created = threading.local()

        def remember(address: int, *_: Any) -> None:
            created.address = address

        pointer, number, long = ctypes.c_void_p, ctypes.c_int, ctypes.c_long
        function = ctypes.CFUNCTYPE(None, pointer, pointer, pointer, number, long, pointer)
        register.argtypes = (number, long, pointer, function, pointer, pointer)
        control.argtypes, control.restype = (pointer, number, long, ctypes.c_char_p), long
        callback = function(remember)
        return _OpenSsl(control, created, callback) if register(_CONTEXTS, 0, None, callback, None, None) >= 0 else None
    except ImportError, OSError, AttributeError, MemoryError:
        return None
