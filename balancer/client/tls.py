"""TLS connections to an etcd: the trusted authorities, and the certificate of the client.

Invariant: the files are read again for each new connection, so renewed certificates need no restart. While files are
being renewed, they may not match each other. The last valid files then stay in use.
"""

import ssl
from collections.abc import Callable
from pathlib import Path

from balancer.transport.tls.key_pairs import Files, UnusableFileError, content, load_pair
from balancer.transport.tls.system_cas import attach_system_cas
from balancer.transport.tls.x509 import certificate_blocks


def _read_file(path: str) -> bytes:
    return Path(path).read_bytes()


class Tls:
    """Settings for `https://` addresses. All files are PEM.

    - `ca` has the authorities to trust. Without `ca`, the client trusts the authorities of the system.
    - `cert` and `key` are for a server that requires a client certificate.
    - `server_name` is the name that the server's certificate must contain. By default, this is the host of the URL.
    - `read` returns the content of a file and may raise OSError.
    """

    def __init__(
        self,
        *,
        ca: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        server_name: str | None = None,
        read: Callable[[str], bytes] = _read_file,
    ) -> None:
        if (cert is None) != (key is None):
            raise ValueError("a certificate needs its key, and a key its certificate: give both or neither")
        self.server_name = server_name
        self._ca = ca
        self._cert = cert
        self._key = key
        self._paths = [path for path in (ca, cert, key) if path is not None]
        self._read = read
        self._files: dict[str, bytes] = {}
        self._context: ssl.SSLContext | None = None

    def __getstate__(self) -> dict[str, object]:
        """A copy in another process reads the files itself."""
        return vars(self) | {"_files": {}, "_context": None}

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection.

        If the files are invalid, use the last valid files. Raises ValueError if there never were any.
        """
        try:
            files = {path: self._content(path) for path in self._paths}
            if self._context is None or files != self._files:
                self._context, self._files = self._new_context(files), files
        except ValueError:
            if self._context is None:
                raise
        return self._context

    def _new_context(self, files: Files) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers("ECDHE+AESGCM:ECDHE+CHACHA20")  # forward secrecy and authenticated encryption
        context.options |= ssl.OP_NO_RENEGOTIATION
        context.set_alpn_protocols(["http/1.1"])
        if self._ca is None:
            attach_system_cas(context)
        else:
            _trust(context, self._ca, files)
        if self._cert is not None and self._key is not None:
            load_pair(context, self._cert, self._key, files)
        return context

    def _content(self, path: str) -> bytes:
        try:
            return self._read(path)
        except OSError as error:
            raise ValueError(f"{path}: {error.strerror or error}") from None


def _trust(context: ssl.SSLContext, path: str, files: Files) -> None:
    """Trust the authorities in a file, which need not be roots."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    blocks = certificate_blocks(content(path, files, "CERTIFICATE"))
    try:
        context.load_verify_locations(cadata=b"".join(block for block, _ in blocks).decode("ascii"))
    except (ssl.SSLError, ValueError) as error:
        reason = getattr(error, "reason", None) or error
        raise UnusableFileError(path, f"is no usable PEM file of authorities: {reason}") from error
