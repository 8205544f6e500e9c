"""Starts a daemon on a release's `site.tar.xz`, and prints as JSON what visitors and commands get from it.

The state names its directory and its ports, so this program needs its own network and mount namespaces.
"""

import http.client
import json
import os
import subprocess
import sys
import tarfile
from contextlib import ExitStack, closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE

SITE = Path("/run/site")
LISTENER = ("127.0.0.1", 23530)
ADMIN = "http://127.0.0.1:9901"  # the default
BACKENDS = {23531: b"replaced", 23532: b"deployed", 23533: b"drained"}
BALANCER = [sys.executable, "-m", "balancer"]


class Backend(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(BACKENDS[self.connection.getsockname()[1]])


def visit(path: str = "/", client: str = "127.0.0.1") -> tuple[int, str]:
    with closing(http.client.HTTPConnection(*LISTENER, timeout=PATIENCE, source_address=(client, 0))) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def output_of(*words: str) -> str:
    return subprocess.run([*BALANCER, *words], stdout=subprocess.PIPE, text=True, check=False).stdout


def unpack(archive: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "none", "/run"], check=True)
    Path("/run/systemd").mkdir()  # the release has named the state's directory as under systemd
    (SITE / "tmp").mkdir(parents=True)
    with tarfile.open(archive) as files:
        files.extractall(SITE, filter="tar")
    os.chdir(SITE)
    os.environ.update(STATE_DIRECTORY=str(SITE / "state"), TMPDIR=str(SITE / "tmp"), BALANCER_ADMIN=ADMIN)


def main() -> None:
    unpack(sys.argv[1])
    for port in BACKENDS:
        Thread(target=HTTPServer(("127.0.0.1", port), Backend).serve_forever, daemon=True).start()
    with ExitStack() as stack:
        daemon = stack.enter_context(subprocess.Popen([*BALANCER, "run", "balancer.yaml"], stdout=sys.stderr))
        stack.callback(daemon.terminate)
        output_of("cluster", "status", "--wait", "60")
        wait_until(lambda: "first site" in output_of("history"), PATIENCE)
        seen = {
            "backends": sorted({visit()[1] for _ in range(6)}),
            "banned by the secret": visit(client="127.0.0.7")[0],
            "blocked": visit(client="127.0.0.8")[0],
            "in maintenance": visit("/shop")[0],
            "history": "first site" in output_of("history"),
            "configuration": "cluster:banned.txt" in output_of("config", "show"),
            "secret": "banned.txt" in output_of("secret", "list"),
        }
    print(json.dumps(seen))


if __name__ == "__main__":
    main()
