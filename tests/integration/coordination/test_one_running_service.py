"""A service that runs only on the machine that has the lock. docs/how-to/patroni.md describes this at its end."""

import http.client
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.ci

PAGE = Path(__file__).parents[3] / "docs/how-to/patroni.md"
PATIENCE = 100.0

# Answers every path with its port.
SERVICE = """
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

class Answer(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", len(sys.argv[1]))  # or an answer that the kill cuts off would look whole
        self.end_headers()
        self.wfile.write(sys.argv[1].encode())

HTTPServer(("127.0.0.1", int(sys.argv[1])), Answer).serve_forever()
"""


def answered(address: tuple[str, int]) -> int:
    """The port of the service that answered, or 0 without an answer."""
    with suppress(OSError, http.client.HTTPException):
        connection = http.client.HTTPConnection(*address, timeout=10)
        connection.request("GET", "/")
        return int(connection.getresponse().read())
    return 0


def test_another_machine_takes_over_a_service_under_a_lock(tmp_path: Path) -> None:
    (example,) = re.findall(r"^```yaml\n(listeners:\n  reports:.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    *ports, peer, client = free_ports(5)
    text = example.replace("10.0.0.1:9000", "127.0.0.1:0")
    for number, port in enumerate(ports, 1):
        text = text.replace(f"10.0.0.{number}:8000", f"127.0.0.1:{port}")
    text += f"""
coordination:
  embedded: {{name: n1, members: {{n1: "127.0.0.1:{peer}"}}, client: "127.0.0.1:{client}", data_dir: {tmp_path}/data}}
"""
    with ExitStack() as stack:
        daemon = stack.enter_context(Daemon(text, tmp_path))
        address = daemon.address("reports")
        lock = [
            sys.executable,
            "-m",
            "balancer",
            "cluster",
            "--endpoints",
            f"127.0.0.1:{client}",
            "lock",
            "reports",
            "--",
        ]
        programs = {}
        for port in ports:
            programs[port] = subprocess.Popen([*lock, sys.executable, "-c", SERVICE, str(port)])
            stack.callback(programs[port].wait)
            stack.callback(programs[port].terminate)
        assert wait_until(lambda: answered(address), PATIENCE), daemon.stderr
        first = answered(address)
        os.kill(programs[first].pid, signal.SIGKILL)  # as if its machine had failed; the service ends, too
        assert wait_until(lambda: answered(address) not in (0, first), PATIENCE), daemon.stderr
