"""Firefox without a window, controlled by WebDriver BiDi. It reaches servers only through a proxy on 127.0.0.1."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from websockets.sync.client import ClientConnection, connect

from tests.support.daemons.daemon import wait_until
from tests.support.real_parts.programs import require_program

PATIENCE = 120.0
_PREFERENCES = {
    "network.proxy.type": 1,
    "network.proxy.http": "127.0.0.1",
    "network.proxy.ssl": "127.0.0.1",
    "network.proxy.failover_direct": False,
    "network.proxy.allow_bypass": False,
    "network.dns.forceResolve": "127.0.0.1",
    "network.trr.mode": 5,
    # Fewer processes save CPU time.
    "fission.autostart": False,
    "dom.ipc.processCount": 1,
    "dom.ipc.processPrelaunch.enabled": False,
    "browser.newtab.preload": False,
}


class Firefox:
    """One tab, with the main methods of `Page`."""

    def __init__(self, socket: ClientConnection) -> None:
        self._socket = socket
        self._site = ""
        self._loads = 0
        self._call("session.new", capabilities={"alwaysMatch": {"acceptInsecureCerts": True}})
        self._tab = self._call("browsingContext.getTree")["contexts"][0]["context"]
        self._call("session.subscribe", events=["browsingContext.load"])

    def visit(self, site: str) -> None:
        self._site = site

    def open(self, path: str) -> None:
        self._navigate(f"location.href = {self._site + path!r}")

    def submit(self, button: str) -> None:
        self._navigate(f"document.querySelector({button!r}).click()")

    def run(self, script: str) -> Any:
        answer = self._call("script.evaluate", expression=script, target={"context": self._tab}, awaitPromise=True)
        assert answer["type"] == "success", answer
        return answer["result"].get("value")

    def has(self, selector: str) -> bool:
        return bool(self.run(f"document.querySelector({selector!r}) !== null"))

    def _navigate(self, script: str) -> None:
        before = self._loads
        self.run(f"setTimeout(() => {{ {script} }})")
        while self._loads == before:
            self._receive()

    def _call(self, method: str, **parameters: object) -> Any:
        self._socket.send(json.dumps({"id": 1, "method": method, "params": parameters}))
        while (message := self._receive())["type"] == "event":
            pass
        assert message["type"] == "success", message
        return message["result"]

    def _receive(self) -> Any:
        message = json.loads(self._socket.recv(timeout=PATIENCE))
        if message["type"] == "event" and message["params"]["url"].startswith("http"):
            self._loads += 1
        return message


@contextmanager
def firefox(profile: Path, proxy_port: int) -> Iterator[Firefox]:
    program = require_program("firefox-esr")
    profile.mkdir()
    preferences = _PREFERENCES | {"network.proxy.http_port": proxy_port, "network.proxy.ssl_port": proxy_port}
    lines = (f'user_pref("{name}", {json.dumps(value)});\n' for name, value in preferences.items())
    (profile / "user.js").write_text("".join(lines))
    command = [str(program), "--headless", "--no-remote", "--profile", str(profile), "--remote-debugging-port=0"]
    environ = {**os.environ, "HOME": str(profile)}
    address = profile / "WebDriverBiDiServer.json"
    with subprocess.Popen([*command, "about:blank"], env=environ, start_new_session=True) as process:
        try:
            assert wait_until(lambda: address.exists() and "}" in address.read_text(), PATIENCE)
            port = json.loads(address.read_text())["ws_port"]
            with connect(f"ws://127.0.0.1:{port}/session", open_timeout=PATIENCE, ping_interval=None) as socket:
                yield Firefox(socket)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
