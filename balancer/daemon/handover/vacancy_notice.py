"""A replacement that cannot start tells this to the clients that wait at the admin address.

The keeper holds that socket open, so commands would wait for their timeout and learn nothing. The notice leaves out the
reason, which can quote the file: no token is checked here.
"""

import json
import socket
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

NO_SUPERVISOR: Final = "no_supervisor"
_MESSAGE: Final = (
    "the supervisor has died, and no new one can start, so all traffic ends within minutes; "
    "`balancer check` or the log of the daemon shows what to repair"
)
_BODY: Final = json.dumps({"error": {"code": NO_SUPERVISOR, "message": _MESSAGE}}).encode()
_HEAD: Final = b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\n"
_SECONDS_MAX: Final = 1.0  # a flood must not delay the next replacement
_REQUEST_MAX: Final = 128 * 1024


def answer_waiting(listeners: Iterable[socket.socket]) -> None:
    deadline = time.monotonic() + _SECONDS_MAX
    for listener in listeners:
        with suppress(OSError):  # nobody else waits, or the failed start has closed the socket
            listener.setblocking(False)
            while time.monotonic() < deadline:
                _answer(listener.accept()[0])


def _answer(client: socket.socket) -> None:
    with client, suppress(OSError):  # it has left
        client.setblocking(False)
        client.send(b"%bContent-Length: %d\r\n\r\n%b" % (_HEAD, len(_BODY), _BODY))
        client.recv(_REQUEST_MAX)  # with unread bytes, closing would reset the connection
