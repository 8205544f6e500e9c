"""Shares the event loop among HTTP/2 connections that bring many requests at once.

An HTTP/1.1 connection brings one request in a turn of the event loop. An HTTP/2 connection can bring 100 requests, and
all other clients would wait until these requests have begun. So only a few of these requests begin at once. The other
requests wait here, and the connections take turns.
"""

import asyncio
import re
from typing import TYPE_CHECKING, Any, Final

from balancer.protocols.http2.session import CLOSED, MALFORMED, REQUEST, TOO_LARGE
from balancer.transport.scheduling.turns import Turns

if TYPE_CHECKING:
    from balancer.proxy.downstream.stream_table import StreamTable

# At most this many requests of one connection begin as soon as they arrive. Most clients never open more at once.
AT_ONCE: Final = 10
PER_TURN: Final = 4  # the number of waiting requests that begin in one turn of the event loop
# Requests from clients with unread responses begin this many seconds apart. Beginning a request takes up to 0.5 ms.
PAUSE: Final = 0.002
_URGENCY: Final = re.compile(rb"\r\npriority: [^\r]{0,16}?u=([0-7])")
_USUAL_URGENCY: Final = 3  # RFC 9218 section 4.1

type Event = tuple[int, int, Any]
"""An event of balancer/protocols/http2/session.py. The type of its value depends on the kind of the event."""


def put_off(events: list[Event], later: dict[int, Event], at_once: int) -> list[Event]:
    """Return the events to process now, with at most `at_once` requests. Move the other requests to `later`, which
    holds the waiting requests by stream number.
    """
    now: list[Event] = []
    begun = 0
    for event in events:
        kind, number, _ = event
        if number in later:  # the request still waits, so the session keeps its body
            if kind in (CLOSED, MALFORMED):
                del later[number]
        elif kind in (REQUEST, TOO_LARGE) and (later or begun >= at_once):
            later[number] = event
        else:
            begun += kind in (REQUEST, TOO_LARGE)
            now.append(event)
    return now


def most_urgent(later: dict[int, Event]) -> int:
    """Return the stream of the oldest among the most urgent requests. So a click overtakes the images of a gallery."""
    _, number = min([(_urgency(head), number) for _, number, head in later.values()])
    return number


def _urgency(head: bytes) -> int:
    field = _URGENCY.search(head)
    return _USUAL_URGENCY if field is None else int(field[1])


class RequestTurns:
    """The connections of one worker whose requests wait.

    Clients that are behind with reading their responses have a separate queue, which starts one request every PAUSE
    seconds. New responses could not be sent to these clients yet, so their requests should not delay other clients.
    """

    __slots__ = ("_behind", "_connections")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._connections: Turns[StreamTable] = Turns(loop, self._serve, PER_TURN, careful=True)
        self._behind: Turns[StreamTable] = Turns(loop, self._serve_behind, 1, pause=PAUSE)

    @property
    def busy(self) -> bool:
        return self._connections.busy or self._behind.busy

    def enter(self, table: StreamTable) -> None:
        """Let a connection take turns with the other connections until its `serve_next` returns False."""
        self._connections.enter(table)

    def _serve(self, table: StreamTable) -> bool:
        if table.behind:
            self._behind.enter(table)
            return False
        return table.serve_next()

    def _serve_behind(self, table: StreamTable) -> bool:
        if table.serve_next():
            self._connections.enter(table)
        return False
