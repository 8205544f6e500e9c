"""The daemon with a Python that was built without the newer calls of Linux, as those of conda-forge and uv are."""

import http.client
import os
import signal
import socket
import ssl
from contextlib import closing
from itertools import count
from pathlib import Path

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk, eventually, ok
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import authority, issued

# The limit for the address space is smaller than a place of the cache.
SITE = """
import fcntl, os, resource, signal, socket
for module in (fcntl, os, signal, socket):
    for name in dir(module):
        if "SEAL" in name or name.startswith(("MFD_", "memfd_", "pidfd_", "P_PIDFD", "eventfd", "TCP_NOTSENT")):
            delattr(module, name)
resource.setrlimit(resource.RLIMIT_AS, (4 << 30, 4 << 30))
"""


def page(daemon: Daemon) -> bytes:
    context = ssl.create_default_context(cafile=authority().cert_path)
    context.set_alpn_protocols(["h2"])
    sock = context.wrap_socket(socket.create_connection(daemon.address("web"), PATIENCE), server_hostname="a.test")
    with closing(sock):
        answer = Http2Client(sock).ask("/page", host="a.test")
    assert answer.status == 200
    return bytes(answer.body)


def purge(daemon: Daemon) -> None:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as connection:
        connection.request("POST", "/api/v1/cache/purge", b'{"all": true}', daemon.admin_headers)
        response = connection.getresponse()
        assert response.status == 200, response.read()


def test_tls_http2_cache_reload_and_upgrade_work(tmp_path: Path) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "sitecustomize.py").write_text(SITE)
    versions, pair = count(1), issued("a.test")

    def next_version(talk: Talk, request: Message) -> bool:
        talk.send(ok(b"%d" % next(versions), "Cache-Control: max-age=600"))
        return True

    with Origin() as origin:
        origin.on("/page", next_version)
        tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
        configuration = {
            "workers": 1,
            "listeners": {"web": {"bind": "127.0.0.1:0", "tls": tls}},
            "routes": [{"name": "all", "pool": "app", "cache": True}],
            "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"]}},
        }
        path = os.pathsep.join(filter(None, (str(tmp_path / "site"), os.environ.get("PYTHONPATH"))))
        with Daemon(configuration, tmp_path, environ={"PYTHONPATH": path}) as daemon:
            assert (page(daemon), page(daemon)) == (b"1", b"1")
            purge(daemon)
            assert (page(daemon), page(daemon)) == (b"2", b"2")
            assert by_request(daemon).ok
            killed = daemon.workers()[0]
            os.kill(killed, signal.SIGKILL)
            assert eventually(lambda: daemon.workers().get(0, killed) != killed, 60)
            assert page(daemon) == b"2"
            assert upgrade(daemon)[0] == 200
            assert page(daemon) == b"2"
            assert daemon.stop() == 0
            assert "Traceback" not in daemon.stderr
