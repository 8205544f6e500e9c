"""TLS for connections to backends, as a plain structure."""

import ipaddress
from typing import Final

from balancer.config.model.base import Struct

REQUESTED_HOST: Final = "{host}"
"""This value of `server_name` means that the TLS server name is taken from the Host field sent to the backend."""
NEVER_OFFERED: Final = "!aNULL:!eNULL"
"""Lists such as ALL have ciphers without a certificate, with which a backend would escape `verify`."""
SYSTEM_AUTHORITIES: Final = "authorities of the system"
"""Among the files of a configuration, this name has a digest of these authorities."""


class PoolTls(Struct, frozen=True, kw_only=True):
    """TLS for backends. If `ca` is None, the authorities of the system are used. For `server_name`, see `name_for`."""

    ca: str | None = None
    server_name: str | None = None
    verify: bool = True
    cert: str | None = None
    key: str | None = None
    ciphers: str | None = None
    renegotiation: bool = False
    require_close_notify: bool = True
    http: bool = True  # whether TLS handshakes announce HTTP/1.1; False for pools that get TCP connections
    http2: bool = False  # whether they announce HTTP/2 instead

    def name_for(self, host: str) -> str:
        """Return the server name for TLS connections to the backend `host`.

        If verification is on, the backend's certificate must contain this name. If `follows_host` is true, the name is
        only a fallback for requests whose Host is not a host name.
        """
        return host or "localhost" if self.server_name in (None, REQUESTED_HOST) else self.server_name

    def follows_host(self, host: str) -> bool:
        """Whether TLS connections to the backend `host` use the Host of their requests as the server name.

        If `server_name` is not set, this is true for a backend that has no host name and whose certificate is not
        verified. Such a backend may serve several sites, and then needs the server name to choose the site.
        """
        if self.server_name is not None or self.verify or not self.http:
            return self.server_name == REQUESTED_HOST
        try:
            ipaddress.ip_address(host)
        except ValueError:
            return host in ("", "localhost")
        return True
