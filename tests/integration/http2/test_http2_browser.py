"""A browser loads a page with many files over HTTP/2, while the configuration is reloaded."""

import json
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, ok
from tests.support.network.certificates import issued
from tests.support.origins.websocket_origin import running_websocket_origins
from tests.support.real_parts.browser import title_of

pytestmark = [pytest.mark.real_part("chromium"), pytest.mark.timeout(200)]
FILES = 60
# The browser asks for all scripts at once. The last one arrives when the WebSocket has answered.
PAGE = f"""<!doctype html><title>x</title><script>
let loaded = 0;
const socket = new WebSocket("wss://" + location.host + "/socket");
socket.onopen = () => socket.send("hello");
socket.onmessage = (event) => fetch("/said?" + event.data);
</script>
{"".join(f'<script src="/file.js?{number}"></script>' for number in range(FILES))}
<script src="/last.js"></script>
<script>
const entries = ["navigation", "resource"].flatMap((kind) => performance.getEntriesByType(kind));
const protocols = entries.filter((entry) => !entry.name.includes("/said")).map((entry) => entry.nextHopProtocol);
document.title = JSON.stringify({{loaded, entries: protocols.length, protocols: [...new Set(protocols)]}});
</script>""".encode()


def test_a_browser_uses_http2_through_a_reload(tmp_path: Path) -> None:
    said = threading.Event()
    reloads = []

    def file(talk: Talk, message: Message) -> bool:
        if message.target.endswith(f"?{FILES // 2}"):  # other files are under way
            daemon.write(configuration(head="32KiB"))
            reloads.append(by_request(daemon).ok)
        return bool(talk.send(ok(b"loaded++;", "Content-Type: text/javascript")))

    def last(talk: Talk, _: Message) -> bool:
        heard = said.wait(PATIENCE)
        return bool(talk.send(ok(b"loaded++;" if heard else b"", "Content-Type: text/javascript")))

    def saying(talk: Talk, message: Message) -> bool:
        if message.target.endswith("?hello"):
            said.set()
        return bool(talk.send(ok()))

    def configuration(head: str) -> dict[str, object]:
        pair = issued("127.0.0.1")
        tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
        return {
            "workers": 2,
            "listeners": {"web": {"bind": "127.0.0.1:0", "tls": tls, "limits": {"head_bytes": head}}},
            "routes": [
                {"name": "socket", "match": {"path": "/socket"}, "pool": "socket"},
                {"name": "all", "pool": "app"},
            ],
            "pools": {
                "app": {"backends": [f"127.0.0.1:{origin.port}"]},
                "socket": {"backends": [f"127.0.0.1:{echo}"]},
            },
        }

    with ExitStack() as stack:
        origin = stack.enter_context(Origin())
        (echo,) = stack.enter_context(running_websocket_origins(1))
        origin.on("/", lambda talk, _: bool(talk.send(ok(PAGE, "Content-Type: text/html"))))
        for path, script in {"/file.js": file, "/last.js": last, "/said": saying}.items():
            origin.on(path, script)
        daemon = stack.enter_context(Daemon(configuration(head="64KiB"), tmp_path))
        found = json.loads(title_of(daemon.listening["web"][0], tmp_path / "profile"))
        # If the reload is slow, the balancer repeats the request that waits for it, and the page may be complete first.
        assert wait_until(lambda: reloads, PATIENCE)
        assert all(reloads)
        assert found == {"loaded": FILES + 1, "entries": FILES + 2, "protocols": ["h2"]}
