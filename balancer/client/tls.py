"""TLS connections to an etcd: the trusted authorities, and the certificate of the client.

Invariant: the files are read again for each new connection, so renewed certificates need no restart. While files are
being renewed, they may not match each other. The last valid files then stay in use.
"""

import ssl
from collections.abc import Callable
from pathlib import Path

from balancer.config.model import PoolTls
from balancer.transport.tls.contexts import client_context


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
        read: Callable[[str], bytes] = lambda path: Path(path).read_bytes(),
    ) -> None:
        if (cert is None) != (key is None):
            raise ValueError("a certificate needs its key, and a key its certificate: give both or neither")
        self.server_name = server_name
        self._settings = PoolTls(ca=ca, cert=cert, key=key)
        self._paths = [path for path in (ca, cert, key) if path is not None]
        self._read = read
        self._files: dict[str, bytes] = {}
        self._context: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection.

        If the files are invalid, use the last valid files. Raises ValueError if there never were any.
        """
        try:
            files = {path: self._content(path) for path in self._paths}
            if self._context is None or files != self._files:
                self._context, self._files = client_context(self._settings, files), files
        except ValueError:
            if self._context is None:
                raise
        return self._context

    def _content(self, path: str) -> bytes:
        try:
            return self._read(path)
        except OSError as error:
            raise ValueError(f"{path}: {error.strerror or error}") from None
