"""An API like Docker's on a Unix socket, with containers that tests start, stop and remove."""

import json
import queue
import threading
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingUnixStreamServer
from typing import Any
from urllib.parse import unquote, urlsplit

VERSION = "1.47"


class ContainerApi:
    """Containers by name. A real container is not needed: `address` is where its application answers."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.containers: dict[str, dict[str, Any]] = {}
        self.requests: list[str] = []
        self._streams: list[queue.SimpleQueue[bytes | None]] = []
        self._server: ThreadingUnixStreamServer | None = None
        self._started = 0
        self.open()

    # ---- the API itself

    def open(self) -> None:
        """Begin to answer."""
        api = self

        class Handler(_Handler):
            of = api

        self.path.unlink(missing_ok=True)
        self._server = _Server(str(self.path), Handler)
        self._server.daemon_threads = True
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()

    def close(self) -> None:
        """Answer nothing more, as a daemon that stops or restarts."""
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()
            self._server = None
        self.path.unlink(missing_ok=True)
        for stream in self._streams:
            stream.put(None)
        self._streams.clear()

    def follow(self) -> queue.SimpleQueue[bytes | None]:
        """The lines of a new stream of events; None is its end."""
        stream: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._streams.append(stream)
        return stream

    # ---- containers

    def run(self, name: str, *labels: str, address: str = "127.0.0.1", port: int = 80, health: str = "") -> None:
        """Start a container, or start it again."""
        self._started += 1
        known = self.containers.get(name, {})
        self.containers[name] = {
            "Id": known.get("Id", f"{self._started:064x}"),
            "Name": f"/{name}",
            "Created": known.get("Created", f"2026-01-01T00:00:{self._started:02d}Z"),
            "State": {"Status": "running", "StartedAt": str(self._started), "Health": {"Status": health}},
            "Config": {
                "Labels": {"traefik.enable": "true", **dict(label.split("=", 1) for label in labels)},
                "ExposedPorts": {f"{port}/tcp": {}},
                "StopSignal": "SIGQUIT",
            },
            "HostConfig": {"NetworkMode": "bridge"},
            "NetworkSettings": {"Networks": {"bridge": {"IPAddress": address}}, "Ports": {f"{port}/tcp": None}},
        }
        self.tell("start", name)

    def state(self, name: str, status: str, action: str = "") -> None:
        """Change the state of a container. Without an `action`, the event gets lost."""
        self.containers[name]["State"]["Status"] = status
        if action:
            self.tell(action, name)

    def health(self, name: str, status: str) -> None:
        """Change the health of a container."""
        self.containers[name]["State"]["Health"]["Status"] = status
        self.tell(f"health_status: {status}", name)

    def remove(self, name: str) -> None:
        """Remove a container that has ended."""
        self.tell("destroy", name)
        del self.containers[name]

    def tell(self, action: str, name: str, **attributes: str) -> None:
        """Send an event."""
        one = self.containers[name]
        actor = {"ID": one["Id"], "Attributes": {**one["Config"]["Labels"], "name": name, **attributes}}
        line = json.dumps({"Type": "container", "Action": action, "Actor": actor}).encode() + b"\n"
        for stream in self._streams:
            stream.put(line)


class _Server(ThreadingUnixStreamServer):
    request_queue_size = 128

    def handle_error(self, *_: object) -> None:
        """The balancer may close connections at any time."""


class _Handler(BaseHTTPRequestHandler):
    of: ContainerApi
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        path = unquote(urlsplit(self.path).path)
        self.of.requests.append(path)
        path = path.removeprefix(f"/v{VERSION}")
        containers = dict(self.of.containers)
        if path == "/version":
            self._answer({"Version": "27.0", "ApiVersion": VERSION})
        elif path == "/events":
            self._stream()
        elif path == "/containers/json":
            self._answer([_listed(one) for one in containers.values()])
        else:
            wanted = path.split("/")[2]
            found = next((one for name, one in containers.items() if wanted in (name, one["Id"])), None)
            self._answer(found or {"message": "No such container"}, 200 if found else 404)

    def _answer(self, body: object, status: int = 200) -> None:
        data = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def _stream(self) -> None:
        lines = self.of.follow()
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        while line := lines.get():
            self.wfile.write(b"%x\r\n%b\r\n" % (len(line), line))
        self.close_connection = True

    def address_string(self) -> str:
        return "-"

    def log_message(self, *_: object) -> None:
        pass


def _listed(one: dict[str, Any]) -> dict[str, Any]:
    health = one["State"]["Health"]["Status"]
    return {
        "Id": one["Id"],
        "Names": [one["Name"]],
        "Labels": one["Config"]["Labels"],
        "State": one["State"]["Status"],
        "Status": f"Up 3 seconds ({health})" if health else "Up 3 seconds",
    }
