"""The client on whose behalf a request is sent, as the backend side sees it."""

from typing import TYPE_CHECKING

from balancer.protocols.http1.message import RequestHead
from balancer.proxy.upstream.connections.login_connections import KEEPS_NONE, LoginConnections
from balancer.proxy.upstream.stream import NO_OWNER
from balancer.transport.scheduling.timers import Watched
from balancer.transport.sockets.splicing import ALL

if TYPE_CHECKING:
    from balancer.transport.sockets.proxy_protocol import ConnectionEnds


class Client(Watched):
    """A client that never keeps a backend waiting. Real connections override that.

    - `closed` means that the client is gone, so that nothing can be sent any more.
    - `logins` has the backend connections that only this client may use, or is None if there never was one.
    - `connection_id` is unique for each connection that carries several requests at the same time.
    """

    __slots__ = ("closed", "connection_id", "logins")

    def __init__(self) -> None:
        super().__init__()
        self.closed = False
        self.logins: LoginConnections | None = None
        self.connection_id = NO_OWNER

    @property
    def ends(self) -> tuple[str, str]:
        """The address to which the client connected, and the port of the client. Both are "" for a Unix socket."""
        raise NotImplementedError

    def ends_for(self, head: RequestHead) -> ConnectionEnds | None:
        """Return the addresses for the PROXY protocol, or None if the address of the client of `head` is unknown."""
        raise NotImplementedError

    def begin_login(self, head: RequestHead) -> LoginConnections:
        """Return `logins`, for a request that contains a login or needs a PROXY header."""
        return self.logins or KEEPS_NONE

    def pause_reading(self) -> None:
        pass

    def resume_reading(self) -> None:
        pass

    def silence(self, now: float) -> float:
        """Return the seconds since the client last sent a part of an incomplete body, or 0 while reading is paused."""
        return 0.0

    @property
    def behind(self) -> bool:
        """Whether a response would have to wait, because the client has not read other responses yet."""
        return False

    @property
    def is_throttled(self) -> bool:
        """See `ResponseReceiver.is_throttled`."""
        return False

    def room(self) -> int:
        """See `ResponseReceiver.room`."""
        return ALL

    def waiting_bytes(self) -> int:
        """Return the bytes that the client does not take yet, also those in the kernel."""
        return 0


class DetachedClient(Client):
    """Copies of a client's details, for a request whose response the client does not read."""

    __slots__ = ("_ends", "_reported")

    def __init__(
        self,
        reported: ConnectionEnds | None = None,
        ends: tuple[str, str] = ("", ""),
        logins: LoginConnections | None = None,
        connection_id: int = NO_OWNER,
    ) -> None:
        super().__init__()
        self._reported = reported
        self._ends = ends
        self.logins = logins
        self.connection_id = connection_id

    @property
    def ends(self) -> tuple[str, str]:
        return self._ends

    def ends_for(self, head: RequestHead) -> ConnectionEnds | None:
        return self._reported
