"""A page in a real browser that a test controls, through Chromium's DevTools protocol.

`with Page(folder) as page: ...` starts a browser that can reach nothing but 127.0.0.1. `page.failures` collects what
went wrong on the current site: requests without an answer or with an error, and errors of scripts.
`page.requests` has the URLs of all requests since `visit`, also those to other sites.
"""

import base64
import copy
import json
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.request import urlopen

from websockets.sync.client import connect

from tests.support.daemons.daemon import wait_until
from tests.support.real_parts.browser import command

PATIENCE = 30.0
QUIET = 0.3  # seconds without a request after which a page counts as complete
_KEYS = {"Tab": (9, ""), "Enter": (13, "\r"), "Escape": (27, ""), "ArrowDown": (40, "")}  # the code and the text


class Page:
    """One browser with one page."""

    def __init__(self, folder: Path, *more_options: str) -> None:
        self.failures: list[str] = []
        self.requests: list[str] = []
        self.answered: list[str] = []  # the URLs that got a response since `visit`
        self._site = ""
        self._open: dict[str, str] = {}  # the URLs of requests that are under way
        self._favicons: set[str] = set()  # the ids of the browser's own requests for /favicon.ico
        self._count = self._loads = 0
        self._open_socket = ExitStack()
        port = folder / "DevToolsActivePort"
        options = [word for word in command("about:blank", folder) if word != "--dump-dom"]
        self._process = subprocess.Popen(
            [*options, *more_options, "--remote-debugging-port=0"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        try:
            assert wait_until(lambda: port.exists() and port.read_text().count("\n"), PATIENCE)
            with urlopen(f"http://127.0.0.1:{port.read_text().split()[0]}/json/list", timeout=PATIENCE) as answer:
                targets = json.load(answer)
            address = next(each["webSocketDebuggerUrl"] for each in targets if each["type"] == "page")
            self._attach(address)
        except BaseException:
            self._process.kill()
            raise

    def _attach(self, address: str) -> None:
        self._address = address
        self._socket = self._open_socket.enter_context(connect(address, max_size=None, max_queue=None))
        for domain in ("Page", "Network", "Runtime"):
            self._call(f"{domain}.enable")

    def new_tab(self) -> Page:
        """Another page with the same cookies. It ends with this one."""
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        tab = copy.copy(self)
        tab._open = {}
        tab.visit("")
        tab._attach(f"{self._address.rpartition('/')[0]}/{target}")
        return tab

    def bring_to_front(self) -> None:
        """Chromium slows down the timers and requests of other tabs."""
        self._call("Page.bringToFront")

    def visit(self, site: str) -> None:
        """Go to another site, such as `http://127.0.0.1:8080`. `open` then loads its pages."""
        self._site = site
        self.failures, self.requests, self.answered = [], [], []
        self._open.clear()

    def open(self, path: str) -> None:
        """Load a page of the site, with everything that it needs."""
        before = self._loads
        self._call("Page.navigate", url=self._site + path)
        self._settle(before)

    def load(self, path: str) -> None:
        """Load a page of the site, and do not wait for the requests of its scripts, which may never end."""
        before = self._loads
        self._call("Page.navigate", url=self._site + path)
        while self._loads == before:
            self._heard(json.loads(self._socket.recv(timeout=PATIENCE)))

    def leave(self) -> None:
        """Load an empty page, so that the scripts of the last page end."""
        self.visit("about:blank")
        self.load("")

    def submit(self, button: str, **fields: str) -> None:
        """Fill fields, which are named by their ids, click on `button`, and wait for the next page."""
        before = self._loads
        for name, value in fields.items():
            self.run(f"document.getElementById({name!r}).value = {value!r}")
        self.run(f"document.querySelector({button!r}).click()")
        self._settle(before)

    def run(self, script: str) -> Any:
        """Return the value of a JavaScript expression, or of its promise."""
        made = self._call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in made, made
        return made["result"].get("value")

    def has(self, selector: str) -> bool:
        """Whether the page has such an element."""
        return bool(self.run(f"document.querySelector({selector!r}) !== null"))

    def text(self, selector: str) -> str:
        """The visible text of the first such element, or "" if there is none."""
        found = f"document.querySelector({json.dumps(selector)})"
        return str(self.run(f"{found}?.checkVisibility() ? {found}.innerText : ''"))

    def wait_for(self, selector: str, text: str = "", seconds: float = 2 * PATIENCE) -> str:
        """Wait until the first such element shows some text that contains `text`. Returns all of its text."""
        end = time.monotonic() + seconds
        while not (shown := self.text(selector)) or text not in shown:
            assert time.monotonic() < end, f"{selector} shows {shown!r} and not {text!r}; {self.failures}"
            time.sleep(0.05)
        return shown

    def click(self, selector: str) -> None:
        """Click on the first such element, which must be visible."""
        self.wait_for(selector)
        self.run(f"document.querySelector({json.dumps(selector)}).click()")

    def press(self, key: str) -> None:
        """Press and release Tab, Enter, Escape or ArrowDown."""
        code, text = _KEYS[key]
        self._call("Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, text=text)
        self._call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    def enter(self, text: str) -> None:
        """Type into the element that has the focus."""
        self._call("Input.insertText", text=text)

    def resize(self, width: int, height: int, *, dark: bool = False) -> None:
        """Set the size of the window in pixels, and the colours that the user prefers."""
        self._call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self._call("Emulation.setEmulatedMedia", features=[scheme])

    def picture(self) -> bytes:
        """The content of the window as a PNG file."""
        return base64.b64decode(self._call("Page.captureScreenshot")["data"])

    def spoken(self) -> list[tuple[str, str]]:
        """The role and the name of each element that a screen reader gets."""
        nodes = self._call("Accessibility.getFullAXTree")["nodes"]
        return [(each["role"]["value"], each.get("name", {}).get("value", "")) for each in nodes if not each["ignored"]]

    def _call(self, method: str, **parameters: object) -> dict[str, Any]:
        self._count += 1
        self._socket.send(json.dumps({"id": self._count, "method": method, "params": parameters}))
        while True:
            message = json.loads(self._socket.recv(timeout=PATIENCE))
            if message.get("id") == self._count:
                assert "error" not in message, message
                result: dict[str, Any] = message["result"]
                return result
            self._heard(message)

    def _settle(self, loads: int) -> None:
        """Wait until another page has loaded, and no request is under way."""
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end:
            try:
                self._heard(json.loads(self._socket.recv(timeout=QUIET)))
            except TimeoutError:
                if self._loads > loads and not self._open:
                    return
        raise AssertionError(f"the page is not complete: {self._open}, {self.failures}")

    def _heard(self, message: dict[str, Any]) -> None:
        found = message.get("params", {})
        if message.get("method") == "Network.requestWillBeSent":
            self.requests.append(found["request"]["url"])
        if message.get("method") == "Network.responseReceived":
            self.answered.append(found["response"]["url"])
        match message.get("method"):
            case "Page.loadEventFired":
                self._loads += 1
            case "Network.requestWillBeSent" if found.get("type") != "Other":  # the end of a favicon is not reported
                self._open[found["requestId"]] = found["request"]["url"]
            case "Network.requestWillBeSent" if found["request"]["url"] == f"{self._site}/favicon.ico":
                self._favicons.add(found["requestId"])
            case "Network.responseReceived" if found["requestId"] in self._favicons:
                pass  # an application may redirect it to a page that fails during its installation
            case "Network.responseReceived" if found["response"]["status"] >= 400:
                self._failed(found["response"]["url"], str(found["response"]["status"]))
            case "Network.loadingFinished":
                self._open.pop(found["requestId"], None)
            case "Network.loadingFailed":
                url = self._open.pop(found["requestId"], "")
                if not found.get("canceled"):  # the next page ends the requests of the last one
                    self._failed(url, found["errorText"])
            case "Runtime.exceptionThrown":
                details = found["exceptionDetails"]
                text = details.get("exception", {}).get("description", details["text"])
                self._failed(details.get("url", self._site), text)

    def _failed(self, url: str, reason: str) -> None:
        # Pages may also name other sites, which this browser cannot reach. It asks each host for /favicon.ico, also if
        # the application has only a part of the host.
        if url.startswith(self._site) and url != f"{self._site}/favicon.ico":
            self.failures.append(f"{url}: {reason}")

    def __enter__(self) -> Page:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._open_socket.close()
        self._process.terminate()
        self._process.wait(PATIENCE)
