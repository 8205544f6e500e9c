"""Ends a connection only when the peer has received all that was written to it.

A reset destroys what the kernel has not sent yet, and so does a close while the peer still sends. So the connection
stays open and drops its input, which also frees a peer that reads only after it has sent everything.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Final

from balancer.transport.sockets.socket_state import RESET, has_error, unsent
from balancer.transport.sockets.transports import allow_half_close

# Seconds between two checks, doubled each time. No event says that the peer has acknowledged everything.
_FIRST_PAUSE: Final = 0.002
_LONGEST_PAUSE: Final = 0.25


def end_after_delivery(
    transport: asyncio.Transport, on_lost: Callable[[Exception | None], None], *, reset: bool, confirm: bool = False
) -> bool:
    """Take the transport from its protocol, and end it behind its data. The caller limits the time, with `abort`.

    After the peer's FIN, the kernel can send the rest alone. With `confirm`, `on_lost` still waits for the delivery.

    Return False and do neither if no data is under way, or if it is a transport of the event loop with TLS.
    """
    if transport.is_closing() or not unsent(transport):
        return False
    allow_half_close(transport)
    if not transport.can_write_eof():
        return False
    transport.set_protocol(_Lingering(transport, on_lost, reset=reset, confirm=confirm))
    transport.resume_reading()
    if not reset:
        transport.write_eof()
    return True


class _Lingering(asyncio.Protocol):
    __slots__ = ("_confirm", "_on_lost", "_reset", "_timer", "_transport")

    needs_last_input = False

    def __init__(
        self, transport: asyncio.Transport, on_lost: Callable[[Exception | None], None], *, reset: bool, confirm: bool
    ) -> None:
        self._transport = transport
        self._on_lost = on_lost
        self._reset = reset
        self._confirm = confirm
        self._check_after(_FIRST_PAUSE)

    def eof_received(self) -> bool:
        return self._reset or self._confirm  # a close is safe now, because no input can follow

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        self._on_lost(exc)

    def _check_after(self, pause: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(pause, self._check, pause)

    def _check(self, pause: float) -> None:
        transport = self._transport
        if transport.is_closing():
            return
        sock = transport.get_extra_info("socket")
        if not unsent(transport):
            if self._reset and sock is not None:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            transport.abort()
        elif sock is not None and has_error(sock.fileno()):
            transport.close()  # behind a FIN, a transport does not report a reset
        else:
            self._check_after(min(2 * pause, _LONGEST_PAUSE))
