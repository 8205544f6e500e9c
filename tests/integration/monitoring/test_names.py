"""Names in all languages work everywhere: in the file, metrics, logs, the admin address and commands."""

import json
import os
import socket
import subprocess
import sys
import unicodedata
from pathlib import Path
from urllib.parse import quote

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, get

CAFE = "Café"
TYPED_OTHERWISE = unicodedata.normalize("NFD", CAFE)


def test_names_with_accents_are_equal_in_each_unicode_form(tmp_path: Path) -> None:
    text = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "订单", "pool": TYPED_OTHERWISE}],
        "pools": {CAFE: {"backends": [{"name": "сервер", "address": "127.0.0.1:9"}]}},
        "log": {"access": "access.log"},
    }
    with Daemon(text, tmp_path) as daemon:
        assert get(daemon.address("web"), "/")[0] == 502
        log = tmp_path / "access.log"
        assert wait_until(lambda: log.exists() and log.read_bytes().endswith(b"\n"), PATIENCE)
        assert '"route":"订单","pool":"Café","backend":"сервер"' in log.read_text(encoding="utf-8")
        for pool in (quote(CAFE), quote(TYPED_OTHERWISE)):
            status, metrics = get(daemon.admin_address, f"/metrics?pool={pool}")
            assert (status, 'backend="сервер",pool="Café"' in metrics.decode()) == (200, True)
        drained = subprocess.run(
            [sys.executable, "-m", "balancer", "drain", TYPED_OTHERWISE, "сервер", "--admin", daemon.admin],
            capture_output=True,
            timeout=60,
            check=False,
            env={**os.environ, "PYTHONIOENCODING": "latin-1"},
        )
        assert drained.returncode == 0
        assert drained.stderr.decode() == f"note: pool {CAFE} now has no working backend for new clients\n"
        as_typed = f"PATCH /api/v1/pools/{CAFE}/backends/сервер HTTP/1.1\r\nHost: localhost\r\n"
        body = json.dumps({"weight": 3}).encode()
        fields = f"Authorization: Bearer {daemon.token}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        with socket.create_connection(daemon.admin_address, timeout=PATIENCE) as client:
            client.sendall((as_typed + fields).encode() + body)
            assert client.recv(1000).startswith(b"HTTP/1.1 200 ")
        _, pools = get(daemon.admin_address, "/api/v1/pools")
        (backend,) = json.loads(pools)["pools"][0]["backends"]
        assert (backend["name"], backend["weight"], backend["drained"]) == ("сервер", 3, True)
