"""Stages many situations at one daemon. Each has a listener, a route and a pool of its name, and clients of its own."""

import http.client
import itertools
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Message, Origin, Talk, ok

# No check and no attempt may time out just because the machine is busy.
CHECK = {"path": "/health", "interval": "300ms", "timeout": "30s", "healthy_after": 1, "unhealthy_after": 1}
PATIENT = {"timeouts": {"connect": "30s"}, "outlier_detection": {}}
PAUSE = 0.1
REQUESTS_MAX = 5000  # of each client


class Application(Origin):
    """A backend that answers after `delay` seconds, with the next of its `statuses`."""

    def __init__(
        self, delay: float = 0.0, statuses: Sequence[int] = (200,), *, tls: ssl.SSLContext | None = None
    ) -> None:
        super().__init__(tls=tls)
        self.address = f"127.0.0.1:{self.port}"
        self.delay = delay
        self.statuses = itertools.cycle(statuses)
        self.fallback = self._answer

    def _answer(self, talk: Talk, _: Message) -> bool:
        time.sleep(self.delay)
        return bool(talk.send(ok(status=f"{next(self.statuses)} Status")))

    def answers(self, path: str, status: int) -> Application:
        self.on(path, lambda talk, _: bool(talk.send(ok(status=f"{status} Status"))))
        return self


class Client(NamedTuple):
    """Sends `requests` requests for `paths` in turn to a listener, with the host of `route` or of its situation."""

    paths: Sequence[str] = ("/",)
    fields: Callable[[int], Mapping[str, str]] = lambda number: {}
    body: bytes | None = None
    requests: int = REQUESTS_MAX
    route: str = ""
    pause: float = PAUSE


class Stage:
    """Collects a configuration with its backends and clients. `sent` counts the ended requests of each situation."""

    def __init__(self, stack: ExitStack) -> None:
        self.file: dict[str, Any] = {
            "workers": 1,
            "shutdown_grace": "100ms",
            "listeners": {},
            "routes": [],
            "pools": {},
        }
        self.sent = Counter[str]()
        self.finished: set[str] = set()  # the clients of these situations stop
        self._stack = stack
        self._clients: list[tuple[str, Client]] = []

    def application(self, delay: float = 0.0, statuses: Sequence[int] = (200,), **more: Any) -> Application:
        made = Application(delay, statuses, **more)
        self._stack.enter_context(made)
        return made

    def good(self) -> str:
        return self.application().address

    def dead(self) -> str:
        """Return an address that refuses connections, and that no other program can take."""
        holder = self._stack.enter_context(socket.socket())
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def pool(self, name: str, *backends: object, **settings: Any) -> None:
        self.file["pools"][name] = {"backends": [*backends], **PATIENT, **settings}

    def route(self, name: str, **settings: Any) -> None:
        self.file["routes"].append({"name": name, "match": {"hosts": [f"{name}.test"]}, "pool": name, **settings})

    def site(
        self,
        name: str,
        *backends: object,
        clients: Sequence[Client] = (Client(),),
        listener: Mapping[str, Any] | None = None,
        route: Mapping[str, Any] | None = None,
        **pool: Any,
    ) -> None:
        self.file["listeners"][name] = {"bind": "127.0.0.1:0", **(listener or {})}
        self.route(name, **(route or {}))
        self.pool(name, *backends, **pool)
        self._clients += [(name, client) for client in clients]

    def has_sent(self, least: int) -> bool:
        """Whether each situation with clients has had `least` requests, or all of them. Slow clients need fewer."""
        return all(self.sent[name] >= min(least * PAUSE / each.pause, each.requests) for name, each in self._clients)

    @contextmanager
    def running(self, folder: Path) -> Iterator[Daemon]:
        stop = threading.Event()
        with Daemon(self.file, folder) as daemon:
            threads = [
                threading.Thread(target=self._send, args=(daemon.address(name), name, client, stop))
                for name, client in self._clients
            ]
            for thread in threads:
                thread.start()
            try:
                yield daemon
            finally:
                stop.set()
                for thread in threads:
                    thread.join()

    def _send(self, address: tuple[str, int], name: str, client: Client, stop: threading.Event) -> None:
        for number, path in zip(range(client.requests), itertools.cycle(client.paths)):
            fields = {"Host": f"{client.route or name}.test", **client.fields(number)}
            connection = http.client.HTTPConnection(*address, timeout=60)
            with closing(connection), suppress(OSError, http.client.HTTPException):  # many troubles cut responses
                connection.request("GET" if client.body is None else "POST", path, client.body, fields)
                connection.getresponse().read()
            self.sent[name] += 1
            if stop.wait(client.pause) or name in self.finished:
                return
