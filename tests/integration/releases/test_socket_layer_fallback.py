"""Where the socket layer cannot serve, uvloop's transports do, and `balancer --version` says why."""

import subprocess
import sys
from pathlib import Path

import pytest

from balancer.transport.sockets.layer.extension import SWITCH, TLS_MISSING
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import HELLO, configuration, get

LAYER = "balancer.transport.sockets.layer._layer"
# What is different in the process, and what `--version` then says behind "uvloop's slower transports serve".
CAUSES = {
    "nothing": ("", None),
    "switch": (f"import os; os.environ['{SWITCH}'] = '1'", f"all connections, because {SWITCH} is set"),
    "not built": (f"import sys; sys.modules['{LAYER}'] = None", "all connections, because the socket layer was not"),
    "LibreSSL": ("import ssl; ssl.OPENSSL_VERSION = 'LibreSSL 4'", "TLS, because this Python uses LibreSSL 4"),
    "hidden": ("import _ssl; _ssl.__file__ = '/no/such/library'", "TLS, because this Python hides the functions"),
}

pytestmark = [pytest.mark.ci, pytest.mark.skipif(bool(TLS_MISSING), reason=TLS_MISSING)]


@pytest.mark.parametrize("cause", CAUSES)
def test_the_version_says_when_and_why_uvloop_serves(cause: str) -> None:
    change, reason = CAUSES[cause]
    program = f"{change}\nfrom balancer.cli.main import main\nmain(['--version'])"
    said = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert ("socket_layer" in said.splitlines()[0]) == (reason is not None)
    assert "uvloop" not in said if reason is None else f"uvloop's slower transports serve {reason}" in said


@pytest.mark.parametrize("value", ["", "1"])
def test_the_switch_reaches_the_workers(value: str, tmp_path: Path) -> None:
    with Daemon(configuration(workers=1), tmp_path, environ={SWITCH: value}) as daemon:
        assert get(daemon.address("web"), "/hello") == (200, HELLO)
        assert ("/layer/_layer." in Path(f"/proc/{daemon.workers()[0]}/maps").read_text()) == (not value)
