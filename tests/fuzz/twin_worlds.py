"""Two daemons with the same configuration: one runs the interpreted data path, and the other the compiled one.

Each has its own address, backends of its own on the same address, and one worker. Apart from the two addresses, which
have the same length, the ports and all texts are equal.
"""

import asyncio
import json
import re
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

from tests.fuzz.forwarding_model import EXTRA_METHODS
from tests.fuzz.twin_backends import PAUSE, Backend, RawBackend, ScriptBackend
from tests.fuzz.twin_http2 import Http2Client
from tests.fuzz.twin_streams import MAX_BODY, Responses, Stream
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import get
from tests.support.network.ports import free_ports

ADDRESSES = {"interpreted": "127.0.0.1", "compiled": "127.0.0.2"}
PATIENCE = 20.0  # seconds for one stream; the timeouts of the daemons are shorter

_id = re.compile(rb"X-Request-Id: [0-9a-f]{28}")
_varying = re.compile(
    rb"[0-9a-f]{28}|(?<=\r\nDate: )[^\r\n]*|(?<=\r\nRetry-After: )[0-9]+|(?<=\r\nLast-Modified: )[^\r\n]*"
    rb"|PROXY TCP4 [^\r\n]*|(?<=REMOTE_PORT)[0-9]+"
)


class Seen(NamedTuple):
    """The results of a stream: what the client received, how its connection ended, and what the backends received."""

    client: bytes
    ending: str
    backends: bytes

    @property
    def answers(self) -> int:
        """The number of final responses. Each has a Date, because the balancer adds a missing one."""
        return self.client.count(b"\r\nDate: ")

    def plain(self) -> Seen:
        """The same results without request ids and times."""
        return Seen(_varying.sub(b"-", self.client), self.ending, _varying.sub(b"-", self.backends))


class Client(asyncio.Protocol):
    """A client that sends a stream and reads until the balancer closes the connection."""

    transport: asyncio.Transport

    def __init__(self, pieces: tuple[bytes, ...]) -> None:
        self._pieces = pieces
        self.received: list[bytes] = []
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports do not inherit from it
        self._send(0)

    def _send(self, number: int) -> None:
        if not self.transport.is_closing():
            self.transport.write(self._pieces[number])
            if number + 1 < len(self._pieces):
                asyncio.get_running_loop().call_later(PAUSE, self._send, number + 1)

    def data_received(self, data: bytes) -> None:
        self.received.append(data)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.ended.done():
            self.ended.set_result("reset" if isinstance(exc, ConnectionResetError) else "closed")


class Form:
    """One of the two daemons with its backends."""

    def __init__(self, address: str, ports: Mapping[str, int], responses: Responses, daemon: Daemon) -> None:
        self.daemon = daemon
        self.responses = responses
        self.received: list[bytes] = []  # by the backends
        self.requests: list[bytes] = []  # the same, without those that are incomplete
        self._address = address
        self._ports = ports
        self._servers: list[asyncio.Server] = []

    async def listen(self) -> None:
        """Start the backends."""
        loop = asyncio.get_running_loop()
        for name, kind in (("one", Backend), ("two", Backend), ("raw", RawBackend), ("script", ScriptBackend)):
            server = await loop.create_server(partial(kind, self), self._address, self._ports[name])
            self._servers.append(server)

    async def play(self, stream: Stream) -> Seen:
        """Send a stream, and wait for the end of its connection."""
        self.received, self.requests = [], []
        client = Http2Client(stream.pieces, stream.requests) if stream.requests else Client(stream.pieces)
        await asyncio.get_running_loop().create_connection(lambda: client, self._address, self._ports[stream.listener])
        try:
            async with asyncio.timeout(PATIENCE):
                ending = await client.ended
        except TimeoutError:
            ending = "open"
            client.transport.abort()
        received = sorted(self.requests) if stream.requests else self.received
        seen = Seen(b"".join(client.received), ending, _id.sub(b"X-Request-Id: -", b"".join(received)))
        if self._address == ADDRESSES["interpreted"]:
            return seen
        theirs, ours = self._address.encode(), ADDRESSES["interpreted"].encode()
        return seen._replace(client=seen.client.replace(theirs, ours), backends=seen.backends.replace(theirs, ours))

    def errors(self) -> list[str]:
        """What the daemon logged as an error."""
        return [json.dumps(event) for event in self.daemon.events() if event.get("level") in ("error", "critical")]


class Twins:
    """Both forms. `compiled` is the folder that holds the compiled package."""

    def __init__(self, compiled: Path, folder: Path, responses: Responses) -> None:
        names = ("plain", "trusted", "http2", "tcp", "one", "two", "raw", "script")
        ports = dict(zip(names, free_ports(len(names)), strict=True))
        (folder / "files").mkdir(parents=True)
        (folder / "files" / "a.txt").write_text("a small file\n")
        (folder / "files" / "large.txt").write_text("a line of a large file\n" * 3000)
        (folder / "secret").write_text("0123456789abcdef0123456789abcdef\n")
        self.forms: list[Form] = []
        with ExitStack() as stack:
            for form, address in ADDRESSES.items():
                own = folder / form
                own.mkdir()
                environ = {"PYTHONPATH": str(compiled.resolve())} if form == "compiled" else {}
                current = own if form == "compiled" else Path(__file__).parents[2]
                settings = configuration(address, ports, folder)
                daemon = stack.enter_context(Daemon(settings, own, environ=environ, current_folder=current))
                self.forms.append(Form(address, ports, responses, daemon))
                parts = json.loads(get(daemon.admin_address, "/api/v1/pools")[1])["compiled_parts"]
                assert parts["data_path"] == (form == "compiled"), f"the {form} daemon runs another form"
            self._stack = stack.pop_all()

    async def play(self, stream: Stream) -> list[Seen]:
        """Send the same stream to both."""
        return list(await asyncio.gather(*(form.play(stream) for form in self.forms)))

    def __enter__(self) -> Twins:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._stack.close()


def configuration(address: str, ports: Mapping[str, int], folder: Path) -> dict[str, Any]:
    """Routes with as many features as possible. Features that depend on time or chance are off."""
    backends = [{"name": name, "address": f"{address}:{ports[name]}"} for name in ("one", "two")]
    calm = {
        "outlier_detection": "off",
        "retry": "off",
        "keepalive": {"idle": "1h", "max_requests": 1_000_000_000},
        "timeouts": {"first_byte": "5s", "body_idle": "5s"},
    }
    hashed = {**calm, "backends": backends, "strategy": "consistent_hash", "hash_by": "{path}"}
    limits = {"max_body": f"{MAX_BODY}B", "head_bytes": "2KiB", "uri_bytes": "200B", "header_count": 24}
    limits["extra_methods"] = list(EXTRA_METHODS)
    listener = {"limits": limits, "timeouts": {"head": "5s", "body_idle": "5s"}}
    logged = {"access_log": {"path": "/dev/null", "fields": ["all"]}}  # its lines contain times
    return {
        "via": "edge",
        "rate_limits": {
            "by_key": {"requests": "10/h", "burst": 500, "by": "{header.X-Key}"},
            "all": {"requests": "1/h", "burst": 1000, "by": "all"},
        },
        "maps": {"kind": {"of": "{query.k}{header.X-Key}", "values": {"1": "one", "2": "two {host}"}, "default": "-"}},
        "conditions": {"canary": {"headers_regex": {"X-Canary": "y.*"}}},
        "listeners": {
            "plain": {**listener, "bind": f"{address}:{ports['plain']}"},
            "http2": {**listener, "bind": f"{address}:{ports['http2']}", "http2": "on", **logged},
            "tcp": {"bind": f"{address}:{ports['tcp']}", "tcp": "raw", **logged},
            "trusted": {
                **listener,
                "bind": f"{address}:{ports['trusted']}",
                "trusted_proxies": ["127.0.0.0/8"],
                "forwarded": True,
                "http10_keepalive": True,
                "headers": {
                    "request": {"set": {"X-Seen-By": "{client} {host}"}, "remove": ["X-Debug"]},
                    "response": {"add": {"X-Listener": "trusted"}, "remove": ["Server"]},
                },
                "error_pages": "on",
                **logged,
            },
        },
        "routes": _routes(folder),
        "pools": {
            "plain": {**calm, "backends": backends[:1]},
            "logins": {**calm, "backends": backends[1:]},
            "least": {**calm, "backends": backends[:1], "strategy": "least_connections", "host": "backend"},
            "weighted": {**calm, "backends": backends[:1], "strategy": "weighted"},
            "random": {**calm, "backends": backends[:1], "strategy": "weighted_random"},
            "hashed": hashed,
            "sticky": {**calm, "backends": backends[:1], "sticky": {"secret_file": str(folder / "secret")}},
            "buffered": {**calm, "backends": backends[:1], "buffer_requests": "500B", "host": "named.example"},
            "scripts": {
                **calm,
                "backends": [f"{address}:{ports['script']}"],
                "fastcgi": {"root": "/scripts", "params": {"SERVER_SOFTWARE": "-"}},  # it contains the version
            },
            "raw": {**calm, "backends": [f"{address}:{ports['raw']}"], "proxy_protocol": "v1"},
            # Which of the two is first depends on recent failures, so no request may find a connection that was kept.
            "retried": {**hashed, "retry": {"budget": "off"}, "keepalive": {"max_idle": "off"}},
        },
    }


def _routes(folder: Path) -> list[dict[str, Any]]:
    """One route for each feature, under a path with its name."""

    def route(name: str, pool: str | None = "plain", **settings: Any) -> dict[str, Any]:
        match = {"path_prefix": f"/{name}"} | settings.pop("match", {})
        return {"name": name, "match": match} | ({"pool": pool} if pool else {}) | settings

    edits = {
        "request": {"set": {"X-Edited": "{method} {path} {cookie.tenant}"}, "remove": ["Cookie"]},
        "response": {"set": {"Cache-Control": "no-store", "X-Map": "{map.kind}"}, "remove": ["Set-Cookie"]},
    }
    return [
        route("edited", headers=edits, rewrite={"strip_prefix": "/edited", "replace_prefix": "/new"}),
        route("moved", None, redirect={"to": "https://{host}/x{path}{query}", "status": 307}),
        route("fixed", None, respond={"status": 418, "body": "fixed\n", "headers": {"X-Id": "{target}"}}),
        route("limited", rate_limits=["by_key"]),
        route("closed", rate_limits=["all"]),
        route("compressed", compress={"algorithms": ["gzip"], "min_size": "10B", "types": ["*"]}),
        route("buffered", "buffered"),
        route("sticky", "sticky"),
        route("retried", "retried", retry_non_idempotent=True),
        route("hashed", "hashed"),
        route("least", "least"),
        route("split", None, split={"read": "weighted", "write": "random"}),
        route("pages", error_pages={"other": "on", "backend_errors": "on"}),
        route("timed", timeout="9s", max_body="500B"),
        route("asked", forward_auth={"pool": "logins", "path": "/login?u=1", "copy_headers": ["X-A", "ETag>X-Tag"]}),
        route("files", None, files=str(folder / "files")),
        route("scripts", "scripts"),
        route("cors", cors={"origins": ["https://a.example"], "credentials": True}),
        route("canary", "weighted", match={"path_prefix": "/conditions", "conditions": ["canary"]}),
        route("conditions", "random", match={"query": {"preview": "*"}}),
        route("mapped", match={"values": {"{map.kind}": "one"}}, headers={"request": {"set": {"X-Map": "{map.kind}"}}}),
        {"name": "dated", "match": {"path_regex": "/dated/([0-9]+)/.*"}, "redirect": "/archive/{1}"},
        route("posted", match={"methods": ["POST"]}),
        {"name": "denied", "match": {"path": "/some"}, "pool": "plain", "deny": ["all"]},
        {"name": "rest", "pool": "plain"},
    ]
