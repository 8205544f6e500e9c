"""Pages of a backend behind a route with `cache`. Tests can change these pages and delay their responses."""

import itertools
import queue
from collections.abc import Callable
from contextlib import suppress

from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, ok

FRESH = "Cache-Control: max-age=1000"
STALE = (FRESH, "Age: 1000")  # the response has expired when it arrives, so no test must sleep
_numbers = itertools.count()

type Answer = bytes | Callable[[Talk, Message], object]


class Page:
    """A new path below `prefix`. The backend sends its `answers` in turn, and repeats the last one."""

    def __init__(self, origin: Origin, *answers: Answer, prefix: str = "") -> None:
        self.path = f"{prefix}/page{next(_numbers)}"
        self.answers = list(answers)
        self._origin = origin
        origin.on(self.path, self._answer)

    @property
    def requests(self) -> list[Message]:
        return self._origin.seen(self.path)

    def _answer(self, talk: Talk, request: Message) -> bool:
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if not isinstance(answer, bytes):
            return bool(answer(talk, request))
        talk.send(answer[: answer.index(b"\r\n\r\n") + 4] if request.method == "HEAD" else answer)
        return True


class Held:
    """An answer whose bytes the test gives piece by piece. The connection closes after `end`."""

    def __init__(self) -> None:
        self._asked: queue.Queue[Message] = queue.Queue()
        self._pieces: queue.Queue[bytes] = queue.Queue()

    def __call__(self, talk: Talk, request: Message) -> bool:
        self._asked.put(request)
        with suppress(queue.Empty):  # the test has ended without `end`
            while piece := self._pieces.get(timeout=6 * PATIENCE):
                talk.send(piece)
        return False

    def asked(self) -> Message:
        """Wait for the request."""
        return self._asked.get(timeout=PATIENCE)

    def send(self, piece: bytes) -> None:
        self._pieces.put(piece)

    def end(self, last: bytes = b"") -> None:
        if last:
            self.send(last)
        self.send(b"")


def last_response(body: bytes, *fields: str, status: str = "200 OK") -> bytes:
    """A response after which the backend closes its connection."""
    return ok(body, *fields, "Connection: close", status=status)


def chunked(*fields: str) -> bytes:
    """The head of a response of unknown length."""
    lines = "".join(f"{field}\r\n" for field in (*fields, "Transfer-Encoding: chunked", "Connection: close"))
    return f"HTTP/1.1 200 OK\r\n{lines}\r\n".encode()


def chunk(content: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(content), content)


def not_modified(*fields: str) -> bytes:
    return ("HTTP/1.1 304 Not Modified\r\n" + "".join(f"{field}\r\n" for field in fields) + "\r\n").encode()


def cache_status(response: Message) -> str:
    """The balancer's Cache-Status without its name and its ttl."""
    parts = response.field("cache-status").split("; ")[1:]
    return "; ".join(part for part in parts if not part.startswith("ttl="))
