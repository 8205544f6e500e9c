"""Loads the extension for HTTP/3 and its libraries, when they are first needed. Without them, all else works."""

import functools
from typing import Final

_FILES: Final = ("libngtcp2.so.16", "libngtcp2_crypto_gnutls.so.8", "libnghttp3.so.9", "libgnutls.so.30")
PACKAGES: Final = ("libngtcp2-16", "libngtcp2-crypto-gnutls8", "libnghttp3-9")


@functools.cache
def versions() -> str:
    """Load the libraries, and return their names and versions. Raises OSError with the text of `missing`."""
    try:
        from balancer.transport.quic._quic import load
    except ImportError as error:
        raise OSError(
            f"the extension {__package__}._quic was not built; it needs Linux, a C compiler and the headers of "
            "Python, and then another installation of the balancer"
        ) from error
    try:
        return load(*_FILES)
    except OSError as error:
        raise OSError(
            f"{error}; install the packages {', '.join(PACKAGES)} (Debian 13, or bookworm-backports for Debian 12)"
        ) from error


def missing() -> str:
    """Return why HTTP/3 is not available, and what helps, or "" if it is available."""
    try:
        versions()
    except OSError as error:
        return str(error)
    return ""
