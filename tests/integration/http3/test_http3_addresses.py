"""HTTP/3 on all addresses of IPv4 and IPv6, in a network namespace of its own."""

import subprocess
import sys
from pathlib import Path

from tests.support.clients.http3_client import Http3Client
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.http3_site import listener
from tests.support.network.quic_site import needs_http3
from tests.support.real_parts.programs import require_program

pytestmark = needs_http3
NETWORK = "ip link set lo up mtu 1280 && ip address add fd00::2 dev lo nodad && ip address add fd00::3 dev lo nodad"
WAYS = (("127.0.0.2", "127.0.0.1", "127.0.0.3"), ("fd00::2", "::1", "fd00::3"))  # the server, and two of the client
PAGE = "x" * 30_000


def ask_each_address(folder: Path) -> None:
    route = {"name": "all", "respond": {"body": PAGE}, "headers": {"response": {"set": {"X-Client": "{client}"}}}}
    web = listener(bind=["0.0.0.0:8443", "[::]:8443"])
    with Daemon({"workers": 2, "listeners": {"web": web}, "routes": [route]}, folder):
        for way in 4 * WAYS:
            ask_and_move(*way)


def ask_and_move(host: str, first: str, second: str) -> None:
    with Http3Client(8443, host=host, source=first) as client:
        response = client.request()
        assert response.body.decode() == PAGE
        assert {(b"x-client", first.encode()), (b"alt-svc", b'h3=":8443"; ma=3600')} <= set(response.fields)
        client.rebind(second)
        client.wait(lambda: (b"x-client", second.encode()) in client.request().fields)


def test_wildcard_binds_serve_moving_clients_with_the_smallest_mtu(tmp_path: Path) -> None:
    require_program("ip")
    script = f'{NETWORK} && exec "$0" -m {__name__} "$1"'
    unshare = [str(require_program("unshare")), "--map-root-user", "--net"]
    result = subprocess.run([*unshare, "sh", "-c", script, sys.executable, tmp_path], capture_output=True, timeout=280)
    assert result.returncode == 0, result.stderr.decode()


if __name__ == "__main__":
    ask_each_address(Path(sys.argv[1]))
