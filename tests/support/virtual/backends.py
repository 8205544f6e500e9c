"""Scripted HTTP/1 backends for a virtual daemon. A backend answers by itself, or holds requests for the test."""

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus

from tests.support.daemons.scripted import CutError, Message, ok
from tests.support.virtual.network import PATIENCE, Connects, MemorySocket, NetworkLoop, Peer


@dataclass(frozen=True)
class Reply:
    """A response that takes `after` seconds from the end of the request. The status 0 is a reset."""

    status: int = 200
    body: bytes = b"ok"
    fields: tuple[str, ...] = ()
    after: float = 0.0


SILENT = Reply(after=math.inf)
RESET = Reply(0)
HOLD = Reply(-1)
"""The backend reads only the head. The test gets the connection from `Backend.take`."""


class Backend:
    """The server at one address. A test changes its attributes at any time."""

    def __init__(self, loop: NetworkLoop, address: str) -> None:
        self.address = address
        self.connects: Connects = "accept"
        self.reply: Reply | Callable[[Message], Reply] = Reply()  # a function gets the head of the request
        self.check_reply = Reply()  # for health checks
        self.capacity = math.inf  # further requests wait for a place, even if their connection has ended
        self.checks_wait = False  # health checks need a place too
        self.requests: list[Message] = []  # the heads, without health checks
        self.held: deque[Served] = deque()
        self.connections: list[Served] = []
        self._loop = loop
        self._busy = 0
        self._waiting: deque[tuple[Served, Reply]] = deque()

    @property
    def targets(self) -> list[str]:
        return [request.target for request in self.requests]

    def take(self) -> Served:
        """Wait for the next request whose reply is HOLD, and return its connection."""
        assert self._loop.run_until(lambda: self.held, PATIENCE), f"no request reaches {self.address}"
        return self.held.popleft()

    def crash(self) -> None:
        """Refuse new connections, and reset the open ones."""
        self.connects = "refuse"
        for served in self.connections:
            served.reset()

    def accept(self, sock: MemorySocket, is_check: bool) -> None:
        served = Served(self._loop, sock, self, is_check)
        if not is_check:
            self.connections.append(served)
            served.number = len(self.connections)

    def work(self, served: Served, reply: Reply) -> None:
        if self._busy >= self.capacity:
            self._waiting.append((served, reply))
        elif reply.after < math.inf:
            self._busy += 1
            self._loop.call_later(reply.after, self._done, served, reply)

    def _done(self, served: Served, reply: Reply) -> None:
        self._busy -= 1
        served.answer(reply)
        while self._waiting and self._busy < self.capacity:
            self.work(*self._waiting.popleft())


class Served(Peer):
    """A backend's end of a connection. `asked` is the head of its latest request."""

    asked: Message

    def __init__(self, loop: NetworkLoop, sock: MemorySocket, backend: Backend, is_check: bool) -> None:
        super().__init__(loop, sock)
        self.backend = backend
        self._is_check = is_check
        self._reply: Reply | None = None  # set while the body of a request is incomplete
        self.watch(self._arrived)

    def body(self) -> bytes:
        """Read the body of the request."""
        return self._with_body(self.asked, until_close=False).body

    def answer(self, reply: Reply | None = None) -> None:
        """Send a response at once, and serve further requests. Read the body of a held request first."""
        reply = reply or Reply()
        if not reply.status:
            self.reset()
            return
        whole = ok(reply.body, *reply.fields, status=f"{reply.status} {HTTPStatus(reply.status).phrase}")
        has_body = self.asked.method != "HEAD" and reply.status not in (204, 304)
        self.watch(self._arrived)
        self.send(whole if has_body else whole.removesuffix(reply.body))

    def _arrived(self) -> None:
        try:
            self._read_request()
        except CutError:
            self.close()

    def _read_request(self) -> None:
        backend = self.backend
        if self._reply is None:
            head = self.if_complete(self.head)
            if head is None:
                return
            self.asked = head
            if self._is_check:
                if backend.checks_wait:
                    backend.work(self, backend.check_reply)
                elif backend.check_reply.after < math.inf:
                    self.loop.call_later(backend.check_reply.after, self.answer, backend.check_reply)
                return
            backend.requests.append(head)
            self._reply = backend.reply(head) if callable(backend.reply) else backend.reply
        if self._reply is HOLD:
            self._reply = None
            self.watch(None)
            backend.held.append(self)
        elif self.if_complete(self.body) is not None:
            reply, self._reply = self._reply, None
            backend.work(self, reply)
