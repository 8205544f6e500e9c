"""Chromium finds HTTP/3 through Alt-Svc."""

from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.http3_site import browser_at, configuration, listener, protocol_of
from tests.support.daemons.queries import PATIENCE
from tests.support.daemons.reloads import by_request
from tests.support.network.quic_site import needs_http3
from tests.support.origins.websocket_origin import running_websocket_origins

pytestmark = [needs_http3, pytest.mark.real_part("chromium")]
FILES = 120  # more than `max_streams`
PROTOCOLS = """["navigation", "resource"].flatMap((kind) => performance.getEntriesByType(kind))
    .filter((entry) => entry.name.includes("/site/")).map((entry) => entry.nextHopProtocol)"""
ECHO = """new Promise((resolve, reject) => {
    const socket = new WebSocket("wss://" + location.host + "/socket");
    socket.onopen = () => socket.send("hello");
    socket.onmessage = (event) => resolve(event.data);
    socket.onerror = reject;
})"""
UPLOAD = """fetch("/socket", {method: "POST", body: new Blob([new Uint8Array(8e6)])}).then((answer) => answer.status)"""


def test_a_browser_switches_to_http3_and_back(tmp_path: Path) -> None:
    site = tmp_path / "www" / "site"
    site.mkdir(parents=True)
    scripts = "".join(f'<script src="file.js?{number}"></script>' for number in range(FILES))
    (site / "index.html").write_text(f"<!doctype html><script>let loaded = 0</script>{scripts}")
    (site / "file.js").write_text("loaded++;".rjust(10_000))
    with running_websocket_origins(1) as (origin,):
        file = configuration(origin, 2)
        file["routes"] = [
            {"name": "site", "match": {"path_prefix": "/site"}, "files": str(site.parent)},
            {"name": "socket", "match": {"path": "/socket"}, "pool": "echo", "max_body": "1KiB"},
            {"name": "all", "respond": {"body": "hello"}},
        ]
        with Daemon(file, tmp_path) as daemon, browser_at(daemon) as page:
            page.open("/site/")
            assert page.run("loaded") == FILES
            assert page.run(PROTOCOLS) == ["h3"] * (FILES + 1)
            assert (page.run(UPLOAD), protocol_of(page)) == (413, "h3")
            assert "413" in page.failures.pop()
            assert page.run(ECHO) == "hello"  # over TCP
            cleared = listener(headers={"response": {"set": {"Alt-Svc": "clear"}}})
            for web, protocol in ((cleared, "h2"), (listener(), "h3"), (listener(http3="off"), "h2")):
                daemon.write({**file, "listeners": {"web": web}})
                assert by_request(daemon).ok
                assert wait_until(lambda: protocol_of(page) == protocol, PATIENCE), web  # noqa: B023
            assert not page.failures
            assert "Traceback" not in daemon.stderr
