"""`python -m tests.pictures`: make the pictures of the dashboard in docs/images/, with Chromium, in about two minutes.

They show a real daemon under load. One backend ends, and another begins to fail its health check.
"""

import random
import tempfile
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon
from tests.support.real_parts.browser_page import Page

IMAGES = Path(__file__).resolve().parent.parent / "docs" / "images"
LAST_ELEMENTS = {"dashboard-top.png": ".hour", "dashboard.png": "#tables"}
WIDTH, MARGIN = 1360, 10  # pixels
SCENE_SECONDS = 25.0  # all three scenes fit into the first two minutes, in which the plots have most points


class Backend(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Application)
        self.check_status = 200
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()


class Application(BaseHTTPRequestHandler):
    server: Backend
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        time.sleep(0.015 * random.lognormvariate(0, 0.5))
        self.send_response(self.server.check_status if self.path == "/healthz" else 200)
        self.send_header("Content-Length", "0")
        self.send_header("Connection", "close")  # an open connection would outlive `stop`
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def configuration(backends: dict[str, Backend]) -> dict[str, Any]:
    pools: dict[str, Any] = {"web": {"health_check": "/healthz", "backends": []}, "api": {"backends": []}}
    for name, backend in backends.items():
        pool = pools[name.partition("-")[0]]
        pool["backends"].append({"name": name, "address": f"127.0.0.1:{backend.server_port}"})
    return {
        "listeners": {"public": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "api", "match": {"path_prefix": "/api"}, "pool": "api"}, {"name": "shop", "pool": "web"}],
        "pools": pools,
    }


def picture(page: Page, last_element: str) -> bytes:
    page.resize(WIDTH, 2 * WIDTH)
    page.load("/")
    page.wait_for("#problems", "2 problems")
    page.wait_for("#timeline", "Requests")
    bottom = page.run(f"document.querySelector({last_element!r}).getBoundingClientRect().bottom")
    page.resize(WIDTH, round(bottom) + MARGIN)
    return page.picture()


def main() -> None:
    backends = {name: Backend() for name in ("web-1", "web-2", "api-1", "api-2", "api-3")}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        page = stack.enter_context(Page(folder / "browser", "--hide-scrollbars"))
        daemon = stack.enter_context(Daemon(configuration(backends), folder))
        loads = [
            stack.enter_context(SteadyLoad(daemon.address("public"), clients=2, target=target, pause=0.17))
            for target in ("/", "/api")
        ]
        time.sleep(SCENE_SECONDS)
        backends["api-3"].stop()
        time.sleep(SCENE_SECONDS)
        backends["web-2"].check_status = 503
        time.sleep(SCENE_SECONDS)
        page.visit(daemon.admin)
        pictures = {name: picture(page, element) for name, element in LAST_ELEMENTS.items()}
    assert [failure for load in loads for failure in load.failures] == []
    for name, content in pictures.items():
        (IMAGES / name).write_bytes(content)
        print(f"wrote {IMAGES / name}")


if __name__ == "__main__":
    main()
