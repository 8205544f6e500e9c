"""Server names that depend on the request (`tls.server_name: "{host}"` of a pool).

A server with several sites chooses the certificate by the name in the TLS handshake. Some servers then answer 421 if a
request on that connection asks for another site (RFC 9110 section 7.4).

Invariant: a connection serves only requests whose host is the server name of its handshake.
"""

import ssl
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from balancer.proxy.upstream.connections.upstream import Upstream

_WRONG_NAME: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH of OpenSSL


def newest_first(idle: list[Upstream], server_name: str | None) -> bool:
    """Move the newest connection with this server name to the end of `idle`. Return False if there is none."""
    for place in range(len(idle) - 1, -1, -1):
        if idle[place].server_name == server_name:
            if place < len(idle) - 1:
                idle.append(idle.pop(place))
            return True
    return False


def refuses_name(error: ssl.SSLError) -> bool:
    """Whether a handshake may have failed because of the server name. Servers report an unknown name with various TLS
    alerts.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_code in _WRONG_NAME
    return "ALERT" in (error.reason or "") or "UNRECOGNIZED_NAME" in (error.reason or "")
