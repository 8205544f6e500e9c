"""Refuses requests that a client of HTTP/2 sent over the wrong connection.

Browsers use one connection for all names in the server's certificate. After a 421, they open another connection for the
request (RFC 9110 section 15.5.20).
"""

from typing import TYPE_CHECKING

from balancer.errors import MISDIRECTED, ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.proxy.downstream.tcp_exchange import head_for

if TYPE_CHECKING:
    from balancer.proxy.exchange.listener_plan import ListenerPlan


def check_name(listener: ListenerPlan, head: RequestHead, peer: str) -> None:
    """Raise ProtocolError if the listener uses TLS passthrough for the request's host."""
    passthrough = listener.passthrough
    name = head.host.decode("ascii")
    if passthrough is not None and passthrough.find(head_for(name), peer) is not None:
        raise ProtocolError(MISDIRECTED, "tls.passthrough has the host, so it needs a separate connection")
