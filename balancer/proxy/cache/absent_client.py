"""The client's side of a `Fetch`. It has the client's details that are needed for the request to a backend.

Invariant: these details are copies. The real client may leave, and its HTTP/2 stream object may then be reused for
another client.
"""

from typing import TYPE_CHECKING, Final

from balancer.config.model.value_names import VALUES
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.upstream.login_connections import LoginConnections

if TYPE_CHECKING:
    from balancer.proxy.exchange.client_side import ClientSide
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds

_OF_CERTIFICATE: Final = [name.removeprefix("tls.") for name in VALUES if name.startswith("tls.")]


class AbsentClient:
    """`waiting` is the real client, as long as it waits for the response head. That client gets the 1xx responses."""

    __slots__ = ("_certificate", "_reported", "_view", "ends", "forwarder", "listener", "logins", "waiting")

    closed = False
    behind = False
    may_log_in = True

    def __init__(self, real: "ClientSide", head: RequestHead) -> None:
        self.waiting: ClientSide | None = None
        self.listener = real.listener
        self.forwarder = real.forwarder
        self.ends = real.ends
        # A fetch never uses a backend connection on which a client has logged in.
        self.logins: LoginConnections | None = None
        self._view = real.view(head)
        self._reported = real.ends_for(head)
        self._certificate = {name: real.certificate_value(name) for name in _OF_CERTIFICATE}

    def stand_for(self, waiting: "ClientSide | None") -> None:
        self.waiting = waiting

    def view(self, _: RequestHead) -> ClientView:
        return self._view

    def certificate_value(self, name: str) -> bytes:
        return self._certificate[name]

    def ends_for(self, _: RequestHead) -> "ConnectionEnds | None":
        return self._reported

    def begin_login(self, _: RequestHead) -> LoginConnections:
        """Return a closed `LoginConnections`, which keeps no connection. So a connection with a PROXY header serves
        only this fetch.
        """
        logins = LoginConnections("")
        logins.close()
        return logins

    def send_interim(self, head: ResponseHead) -> None:
        if self.waiting is not None:
            self.waiting.send_interim(head)

    def pause_reading(self) -> None:
        """Do nothing, because the request has no body."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def abort(self) -> None:
        """Do nothing. Clients that read the cache entry notice by themselves that the entry is broken."""
