"""The TLS handshake of one client on a transport of the socket layer. It needs no task, and no timer but the wheel.

    SILENT -> QUEUED -> SHAKING -> the protocol gets the transport
    QUEUED, SHAKING -> FAILED (the client may read the alert or the answer) -> closed

SILENT and SHAKING may each take `timeouts.head`, or twice that if the delay may be our fault. QUEUED has no time limit,
and reads nothing. It holds one read of at most 72 KiB, which is less than OpenSSL keeps of an incomplete ClientHello.

Invariant: the owner counts the connection from `connection_made` until its protocol has it or it is closed.
"""

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from balancer.clock import monotonic
from balancer.proxy.downstream.handshake_failures import protocol_of
from balancer.proxy.exchange.listener_plan import ListenerPlan
from balancer.transport.scheduling.timers import Watched
from balancer.transport.sockets.last_answer import LINGER
from balancer.transport.sockets.loop_transports import Factory
from balancer.transport.sockets.socket_state import hung_up
from balancer.transport.sockets.transports import has_unread_input
from balancer.transport.tls.listener_context import HandshakeError, ListenerContext

if TYPE_CHECKING:
    from balancer.proxy.downstream.handshakes import Handshakes
    from balancer.transport.sockets.layer._layer import Transport
    from balancer.transport.sockets.layer.handshake import Handshake

SILENT: Final = 0
QUEUED: Final = 1
SHAKING: Final = 2
FAILED: Final = 3


class ClientHandshake(Watched):
    """The first protocol of a transport. `done` is called once, after a success or when the connection is closed."""

    __slots__ = (
        "_client",
        "_done",
        "_extended",
        "_factory",
        "_first",
        "_owner",
        "_plan",
        "_state",
        "_tls",
        "_transport",
    )

    _tls: Handshake  # made only for SHAKING, because it takes much memory
    _transport: Transport

    def __init__(
        self, owner: Handshakes, plan: ListenerPlan, factory: Factory, client: str, *, done: Callable[[], None] | None
    ) -> None:
        super().__init__()
        self._owner = owner
        self._plan = plan
        self._factory = factory
        self._client = client
        self._done = done
        self._state = SILENT
        self._extended = False
        self._first = b""

    def connection_made(self, transport: Transport) -> None:
        self._transport = transport
        self._owner.began()
        self._enter(SILENT, self._plan.timeouts.head)

    def data_received(self, data: bytes) -> None:
        if self._state == SHAKING:
            self._shake(data)
        elif self._state == SILENT:
            self._first = data
            self._transport.pause_reading()
            self._enter(QUEUED, math.inf)
            self._owner.hellos.enter(self._take_turn)

    def eof_received(self) -> bool:
        return False

    def pause_writing(self) -> None:
        """The certificates limit the output of a handshake, so it needs no back-pressure."""

    def resume_writing(self) -> None:
        pass

    def connection_lost(self, exc: Exception | None) -> None:
        self._leave()
        if self._state == SHAKING:  # a silent client only checked whether the port is open
            self._owner.gone(self._plan, self._client)

    def on_deadline(self, now: float) -> None:
        state, transport = self._state, self._transport
        if state == FAILED:
            transport.abort()
            return
        has_news = has_unread_input(transport)
        if has_news and state == SILENT:  # the next read ends this state
            self._watch_until(now)
        elif not self._extended and (has_news or self._owner.hellos.busy):
            self._extended = True
            self._watch_until(now + self._plan.timeouts.head)
        else:
            self._state = FAILED
            transport.abort()
            self._owner.late(self._plan, self._client, silent=state == SILENT)

    def _take_turn(self) -> bool:
        first, self._first = self._first, b""
        owner, plan, transport = self._owner, self._plan, self._transport
        self._enter(SHAKING, plan.timeouts.head)
        transport.resume_reading()
        if other := protocol_of(first):
            transport.write(owner.wrong_protocol(plan, self._client, other))
            self._linger()
        elif transport.may_have_ended() and hung_up(transport.fileno(), half_close=False):
            transport.abort()  # the client gave up while it waited
        else:
            assert owner.layer is not None
            assert isinstance(plan.tls, ListenerContext)
            self._tls = owner.layer.server_handshake(plan.tls)
            self._shake(first, is_usual_hello=not plan.tls.validations)
        return False

    def _shake(self, data: bytes, *, is_usual_hello: bool = False) -> None:
        transport = self._transport
        try:
            if is_usual_hello:
                self._tls.answer_hello(transport, data)
                return
            if not self._tls.advance(transport, data):
                return
        except HandshakeError as error:
            self._owner.refused(self._plan, self._client, error)
            self._linger()
            return
        protocol = self._factory()
        transport.set_protocol(protocol)
        self._leave()
        protocol.connection_made(transport)

    def _linger(self) -> None:
        self._enter(FAILED, LINGER)
        self._transport.write_eof()

    def _enter(self, state: int, seconds: float) -> None:
        self._state = state
        self._extended = False
        self._watch_until(monotonic() + seconds)

    def _watch_until(self, deadline: float) -> None:
        self.deadline = deadline
        if deadline < self.slot_at:
            self._owner.wheel.watch(self)

    def _leave(self) -> None:
        self._owner.wheel.forget(self)
        self._owner.ended()
        if self._done is not None:
            self._done()
