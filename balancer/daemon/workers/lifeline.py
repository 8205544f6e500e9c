"""The lifeline: a socket pair on which the keeper tells the workers of a dead supervisor what to do.

All workers of one supervisor share one end, so they only peek at the orders. The keeper sees the end of the last
worker, and the workers see the end of the keeper.

Keeper and workers can have different versions, so orders may only be added.
"""

import select
import socket
from contextlib import suppress
from typing import Final

STEP_DOWN: Final = b"d"  # other workers accept from the sockets now
STOP: Final = b"s"
KEEPER_LEAVES: Final = b"l"  # it ends for a restart, so its end is no failure
_ORDERS_MAX: Final = 64


def order(lifeline: socket.socket, what: bytes) -> None:
    with suppress(OSError):  # the workers have ended
        lifeline.send(what, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)


def orders(lifeline: socket.socket) -> bytes:
    """Return all orders so far."""
    try:
        return lifeline.recv(_ORDERS_MAX, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return b""


def is_cut(lifeline: socket.socket | int) -> bool:
    """Whether no process has the other end any more."""
    poll = select.poll()
    poll.register(lifeline, select.POLLHUP)
    return bool(poll.poll(0))
