"""A balancer with traffic and many troubles, for the tests of monitoring tools.

The pool `web` has a backend that works and one that refuses connections, so requests are retried. The pool `broken`
answers with errors, and `dead` has no backend that is up. The pool `primary` has a role, which one backend lacks. The
pool `idle` gets no requests. One certificate has expired, and another one expires soon. The disk of the access log is
full, limits refuse clients, and the admin address requires a token. TOKEN can only read.
"""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any

from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.network.certificates import issued
from tests.support.network.ports import free_ports

TOKEN = "a-token-for-the-monitoring-tools"
ODD_NAME = "[::1]:80/größe@a"  # the name of a backend in `idle`, with signs that have a meaning for the tools


def _configuration(folder: Path, *, good: int, bad: int, refusing: int) -> dict[str, Any]:
    working, failing, gone = (f"127.0.0.1:{port}" for port in (good, bad, refusing))
    pairs = issued("old.test", expired=True), issued("soon.test", days=12)
    certificates = [{"cert": str(pair.cert_path), "key": str(pair.key_path)} for pair in pairs]
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    check = {"path": "/", "interval": "1s", "timeout": "900ms", "unhealthy_after": 1, "healthy_after": 1}
    (folder / "token").write_text(TOKEN)
    (folder / "token").chmod(0o600)
    (folder / "full-token").write_text("a-token-for-operators")
    return {
        "workers": 1,
        "admin": {
            "bind": "127.0.0.1:0",
            "token_file": str(folder / "full-token"),
            "read_token_file": str(folder / "token"),
        },
        "log": {"access": "/dev/full"},
        "rate_limits": {"rare": "1/h"},
        "listeners": {
            "web": {"bind": "127.0.0.1:0"},
            "small": {"bind": "127.0.0.1:0", "limits": {"max_connections": 1}},
            "secure": {"bind": "127.0.0.1:0", "tls": {"certificates": certificates}},
        },
        "routes": [
            {"name": "limited", "match": {"path": "/limited"}, "pool": "web", "rate_limits": "rare"},
            {"name": "broken", "match": {"path": "/broken"}, "pool": "broken"},
            {"name": "dead", "match": {"path": "/dead"}, "pool": "dead"},
            {"name": "everything", "pool": "web"},
        ],
        "pools": {
            "web": {
                "strategy": "round_robin",
                "outlier_detection": "off",
                "backends": [{"name": "good", "address": working}, {"name": "gone", "address": gone}],
            },
            "broken": {"outlier_detection": "off", "backends": [{"name": "bad", "address": failing}]},
            "dead": {"health_check": check, "backends": [{"name": "gone", "address": gone}]},
            "primary": {
                "health_check": {**check, "role": "primary"},
                "backends": [{"name": "leader", "address": working}, {"name": "replica", "address": failing}],
            },
            "idle": {"backends": [{"name": ODD_NAME, "address": working}]},
        },
        "coordination": {
            "embedded": {"name": "n1", "members": {"n1": peer}, "client": client, "data_dir": str(folder / "data")}
        },
    }


def _answer_slowly(talk: Talk, _: Message) -> bool:
    time.sleep(0.5)
    return bool(talk.send(ok(b"")))


def _send_requests(daemon: Daemon, stop: threading.Event) -> None:
    """Send at most 40 requests per second."""
    while not stop.wait(0.1):
        for listener, target in (("web", "/"), ("web", "/broken"), ("web", "/limited"), ("small", "/")):
            with suppress(OSError, HTTPException):  # a limit refuses the connection, or the test ends the worker
                get(daemon.address(listener), target)


@contextmanager
def monitored_balancer(folder: Path) -> Iterator[Daemon]:
    """Start the balancer, its backends and its clients."""
    with ExitStack() as stack:
        good, bad = stack.enter_context(Origin()), stack.enter_context(Origin())
        good.on("/slow", _answer_slowly)
        bad.fallback = lambda talk, _: bool(talk.send("HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n"))
        holder = stack.enter_context(socket.socket())
        holder.bind(("127.0.0.1", 0))
        text = _configuration(folder, good=good.port, bad=bad.port, refusing=holder.getsockname()[1])
        daemon = stack.enter_context(Daemon(text, folder))
        # This client occupies the only connection of its listener, and always has a request in flight.
        stack.enter_context(SteadyLoad(daemon.address("small"), clients=1, target="/slow", pause=0))
        stop = threading.Event()
        clients = threading.Thread(target=_send_requests, args=(daemon, stop))
        clients.start()
        stack.callback(clients.join)
        stack.callback(stop.set)
        yield daemon


def wait_for_none(missing: Callable[[], object]) -> None:
    """Wait until `missing` returns an empty result. The tools get new values every 2 s, so the calls can be rare."""

    def none_left() -> bool:
        time.sleep(0.5)
        return not missing()

    assert wait_until(none_left, 2 * PATIENCE), missing()
