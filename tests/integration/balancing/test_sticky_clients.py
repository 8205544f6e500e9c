"""Sticky sessions with real clients that need them: a browser, and the client library of Socket.IO."""

import http.client
import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster.three_balancers import Three
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Message, Origin, Talk, eventually, ok
from tests.support.real_parts.browser import title_of

CLIENTS = 24

SERVER = """
const http = require("http").createServer();
const io = new (require("socket.io").Server)(http);
io.on("connection", (socket) => socket.on("who", (answer) => answer(process.pid)));
http.listen(0, "127.0.0.1", () => console.log(http.address().port));
"""
# Each client begins with polling, changes to a WebSocket, and asks for the server before and after that.
CLIENT = """
const { io } = require("socket.io-client");
const [url, count] = process.argv.slice(2);
const one = () => new Promise((done) => {
  const socket = io(url, { withCredentials: true, forceNew: true, reconnection: false, timeout: 10000 });
  const end = (result) => { done(result); socket.disconnect(); };
  socket.on("connect_error", (error) => end({ error: String(error.message) }));
  const began = socket.io.engine.transport.name;  // it may have changed when the connection is ready
  socket.on("connect", () => {
    socket.emit("who", (before) => {
      const ask = () => socket.emit("who", (after) =>
        end({ began, now: socket.io.engine.transport.name, before, after }));
      if (socket.io.engine.transport.name === "websocket") ask();
      else socket.io.engine.once("upgrade", ask);
    });
  });
  socket.on("disconnect", (reason) => done({ error: reason }));
});
Promise.all(Array.from({ length: Number(count) }, one)).then((results) => {
  console.log(JSON.stringify(results));
  process.exit(0);
});
"""
PAGE = b"""<!doctype html><title>x</title><script src="/script.js"></script><body><script>
const seen = [first];
for (let number = 0; number < 12; number++) {
  const request = new XMLHttpRequest();
  request.open(number % 2 ? "POST" : "GET", "/who?" + number, false);
  request.send();
  seen.push(request.responseText);
}
document.title = seen.join(" ");
</script>"""


def configuration(ports: list[int]) -> dict[str, Any]:
    """Two listeners for the same backends: `sticky`, and `plain` without sticky sessions."""
    backends = [f"127.0.0.1:{port}" for port in ports]
    return {
        "workers": 2,
        "listeners": {name: {"bind": "127.0.0.1:0", "routes": [name]} for name in ("sticky", "plain")},
        "routes": [{"name": name, "pool": name} for name in ("sticky", "plain")],
        "pools": {"sticky": {"sticky": "cookie", "backends": backends}, "plain": {"backends": backends}},
    }


@contextmanager
def node(folder: Path) -> Iterator[int]:
    """The port of a Socket.IO server."""
    process = subprocess.Popen(["node", "server.js"], cwd=folder, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        yield int(process.stdout.readline())
    finally:
        process.kill()
        process.communicate()


@pytest.mark.full
@pytest.mark.real_part("node", "npm")
def test_socket_io_works_with_four_servers_behind_the_balancer(tmp_path: Path) -> None:
    install = ["npm", "install", "--no-audit", "--no-fund", "socket.io@4", "socket.io-client@4"]
    subprocess.run(install, cwd=tmp_path, check=True, capture_output=True, timeout=200)
    (tmp_path / "server.js").write_text(SERVER)
    (tmp_path / "client.js").write_text(CLIENT)

    def connected(listener: str) -> list[dict[str, Any]]:
        url = daemon.listening[listener][0]
        command = ["node", "client.js", url, str(CLIENTS)]
        told = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
        results: list[dict[str, Any]] = json.loads(told.stdout)
        return results

    with ExitStack() as stack:
        ports = [stack.enter_context(node(tmp_path)) for _ in range(4)]
        daemon = stack.enter_context(Daemon(configuration(ports), tmp_path))
        results = connected("sticky")
        assert [one for one in results if one.get("began") != "polling" or one["now"] != "websocket"] == []
        assert all(one["before"] == one["after"] for one in results)
        assert len({one["before"] for one in results}) == 4
        assert sum("error" in one for one in connected("plain")) > CLIENTS / 2, "without `sticky` it fails"


@pytest.mark.real_part("chromium")
def test_all_requests_of_a_browser_for_a_page_reach_the_same_server(tmp_path: Path) -> None:
    def named(origin: Origin, name: str) -> None:
        def script(talk: Talk, _: Message) -> bool:
            return bool(talk.send(ok(name.encode(), "Cache-Control: no-cache")))

        origin.fallback = script
        origin.on("/", lambda talk, _: bool(talk.send(ok(PAGE, "Content-Type: text/html"))))
        origin.on("/script.js", lambda talk, _: bool(talk.send(ok(b"const first = '%b';" % name.encode()))))

    with ExitStack() as stack:
        origins = {name: stack.enter_context(Origin()) for name in "abcd"}
        for name, origin in origins.items():
            named(origin, name)
        daemon = stack.enter_context(Daemon(configuration([each.port for each in origins.values()]), tmp_path))
        seen = set()
        for number in range(3):
            title = title_of(daemon.listening["sticky"][0], tmp_path / str(number)).split()
            assert len(title) == 13, title
            assert len(set(title)) == 1, title
            seen.add(title[0])
        assert len(seen) > 1


def test_balancers_that_share_a_store_accept_each_others_cookies(tmp_path: Path) -> None:
    """At first, each balancer has its own secret. They share one soon after the cluster has a majority."""

    def answered(name: str, cookie: str = "") -> tuple[str, str]:
        """The server that answers, and the cookie that the client has afterwards."""
        with closing(http.client.HTTPConnection(*three.daemons[name].address("web"), timeout=30)) as connection:
            connection.request("GET", "/", headers={"Cookie": cookie} if cookie else {})
            answer = connection.getresponse()
            return answer.read().decode(), (answer.headers["Set-Cookie"] or cookie).partition(";")[0]

    def is_shared() -> bool:
        for _ in range(8):
            server, cookie = answered("n1")
            if any(answered(name, cookie) != (server, cookie) for name in ("n2", "n3")):
                return False
        return True

    with ExitStack() as stack:
        origins = {name: stack.enter_context(Origin()) for name in "abcd"}
        for name, origin in origins.items():
            origin.on("/", lambda talk, _, name=name: bool(talk.send(ok(name.encode()))))  # type: ignore[misc]
        pool = {"sticky": "cookie", "backends": [f"127.0.0.1:{each.port}" for each in origins.values()]}
        extra = {"routes": [{"name": "all", "pool": "app"}], "pools": {"app": pool}}
        three = stack.enter_context(Three(tmp_path, extra=lambda _: extra))
        assert eventually(is_shared), three.said()
