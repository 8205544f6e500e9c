"""Loads the compiled part of the socket layer. `MISSING` and `TLS_MISSING` say why the event loop's transports serve
all connections, or those with TLS. They are empty if the layer serves them.
"""

import _ssl
import os
import re
import ssl

SWITCH = "BALANCER_NO_SOCKET_LAYER"


def _tls_error(text: str) -> ssl.SSLError:
    """Return an exception as `ssl` makes them, for a reason such as "tlsv1 alert unknown ca"."""
    reason = re.sub(r"\W", "_", text.replace("ssl/tls", "sslv3")).upper()
    error = ssl.SSLError(ssl.SSL_ERROR_SSL, f"[SSL: {reason}] {text}")
    error.library, error.reason = "SSL", reason
    return error


def _load() -> tuple[str, str]:
    if os.environ.get(SWITCH):
        return (f"{SWITCH} is set",) * 2
    try:
        from balancer.transport.sockets.layer import _layer
    except ImportError:
        return ("the socket layer was not built, which needs a C compiler and the headers of Python",) * 2
    if not ssl.OPENSSL_VERSION.startswith("OpenSSL "):  # its relatives have other constants
        return "", f"this Python uses {ssl.OPENSSL_VERSION}, and not OpenSSL"
    if not _layer.load(os.fsencode(getattr(_ssl, "__file__", "")), _tls_error):
        # The functions could be those of another copy of the library.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
        if _layer.take_newest():
            return "", ""
    return "", "this Python hides the functions of its OpenSSL"


MISSING, TLS_MISSING = _load()
