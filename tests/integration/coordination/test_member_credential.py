"""At a cluster without users, the admin token is the credential for backups, users and the balancers' keys."""

import json
import os
import subprocess
import sys
import threading
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from tests.support.cluster.three_balancers import PATIENCE, ask, configuration, merged, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

SECRET = {"key": b64encode(b"/balancer/sessions").decode()}
STICKY = {"pools": {"app": {"sticky": "cookie", "backends": ["127.0.0.1:1"]}}}


class Balancer(Daemon):
    def __init__(self, folder: Path, token: str = "", **more: object) -> None:
        peer, self.client = free_ports(2)
        super().__init__(merged(configuration("n1", {"n1": peer}, self.client, folder / "data"), STICKY | more), folder)
        assert wait_until(lambda: self.shows_secret(token or self.token), PATIENCE), self.stderr

    def shows_secret(self, token: str) -> bool:
        return "kvs" in (ask(self.client, "/v3/kv/range", SECRET, token=token) or {})


@pytest.fixture(scope="module")
def balancer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Balancer]:
    with Balancer(tmp_path_factory.mktemp("credential")) as running:
        yield running


def cluster(address: str, *words: str, user: str | None = None) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "balancer", "cluster", "--endpoints", address, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, user=user, cwd="/")


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_commands_find_the_token_from_the_address_of_the_member(balancer: Balancer, tmp_path: Path, host: str) -> None:
    for words in (
        ("snapshot", "save", str(tmp_path / "backup")),
        ("role", "add", host),
        ("kv", "get", "/balancer/sessions"),
    ):
        done = cluster(f"{host}:{balancer.client}", *words)
        assert done.returncode == 0, done.stderr
    assert not balancer.shows_secret("")


def test_a_wider_prefix_shows_the_balancers_keys_but_does_not_delete_them(balancer: Balancer) -> None:
    address = f"127.0.0.1:{balancer.client}"
    assert cluster(address, "kv", "del", "--prefix", "/").returncode == 0
    assert "/balancer/sessions" in cluster(address, "kv", "get", "--keys-only", "--prefix", "/balancer").stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as another account")
def test_another_account_has_its_own_keys_and_learns_what_it_lacks(balancer: Balancer) -> None:
    address = f"127.0.0.1:{balancer.client}"
    try:
        usable = subprocess.run([sys.executable, "-m", "balancer", "--version"], user="nobody", cwd="/").returncode == 0
    except PermissionError:
        usable = False
    if not usable:
        pytest.skip("the account nobody cannot run this installation")
    assert cluster(address, "kv", "put", "mine", "1", user="nobody").returncode == 0
    for words in (("kv", "get", "/balancer/sessions"), ("user", "add", "root", "--no-password")):
        refused = cluster(address, *words, user="nobody")
        assert (refused.returncode, "`balancer token`" in refused.stderr) == (1, True), refused.stderr


def test_etcdctl_has_its_own_keys_and_logs_in_with_the_token(balancer: Balancer) -> None:
    def etcdctl(*words: str) -> subprocess.CompletedProcess[str]:
        command = [require_program("etcdctl"), "--endpoints", f"127.0.0.1:{balancer.client}", *words]
        environ = os.environ | {"ETCDCTL_API": "3"}
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, env=environ)

    for words in (("put", "/app/a", "1"), ("member", "list"), ("lease", "list"), ("lock", "job", "true")):
        assert etcdctl(*words).returncode == 0, words
    listed = etcdctl("get", "--prefix", "").stdout
    assert ("/app/a" in listed, "/balancer/" in listed) == (True, False)
    assert etcdctl("del", "--prefix", "").returncode == 0
    assert "need a credential" in etcdctl("get", "/balancer/sessions").stderr
    assert "secret" in etcdctl("--user", f"root:{balancer.token}", "get", "/balancer/sessions").stdout


def test_a_program_that_names_the_balancer_as_its_own_gets_no_token(balancer: Balancer) -> None:
    tokens = []

    class Impostor(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            tokens.append(self.headers["Authorization"])
            self.rfile.read(int(self.headers["Content-Length"] or 0))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"admin": balancer.admin}).encode())

        do_POST = do_GET  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), Impostor) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster(f"127.0.0.1:{server.server_port}", "role", "add", "a")
        server.shutdown()
    assert tokens == [None, None]


def test_a_written_token_is_the_credential_and_can_be_rotated(tmp_path: Path) -> None:
    file, old, new = tmp_path / "admin.token", "the-first-token", "the-second-token"
    file.write_text(old)
    with Balancer(tmp_path, old, admin={"bind": "127.0.0.1:0", "token_file": str(file)}) as balancer:
        assert (balancer.shows_secret(old), balancer.shows_secret(new), put(balancer.client)) == (True, False, True)
        file.write_text(new)
        assert wait_until(lambda: balancer.shows_secret(new), PATIENCE)
        assert not balancer.shows_secret(old)
        saved = cluster(f"127.0.0.1:{balancer.client}", "snapshot", "save", str(tmp_path / "backup"))
        assert saved.returncode == 0, saved.stderr  # although its `runtime_dir` is in no default place
