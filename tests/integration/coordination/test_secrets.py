"""`balancer secret` with three real balancers, in an embedded cluster and with an etcd."""

import json
import socket
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.config.reading.shared_parts import SECRETS
from balancer.credentials.cluster_token import new_token, read_token
from balancer.fleet.saved import saved_shared
from tests.integration.coordination.test_shared_config import Sharing
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import NAMES, PATIENCE, configuration, merged
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import get
from tests.support.network.certificates import Pair, issued
from tests.support.network.ports import free_ports

pytestmark = [pytest.mark.ci, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

SITE = """\
listeners:
  web:
    bind: "127.0.0.1:${PORT}"
    tls: {certificates: [{cert: "cluster:site.crt", key: "cluster:site.key"}]}
routes:
  - {name: all, deny: [{file: "cluster:banned"}], respond: {status: 200, body: served}}
"""


class WithSecrets(Sharing):
    def __init__(self, folder: Path, etcd=()) -> None:
        self.cluster_token = folder / "cluster.token"
        self.cluster_token.touch(0o600)
        self.cluster_token.write_text(new_token())
        super().__init__(folder, None, etcd)
        self.use_tokens(self.cluster_token.read_text())

    def use_tokens(self, *tokens: str) -> None:
        self.cluster_token.write_text("\n".join(tokens))
        self.token.write_text(read_token(str(self.cluster_token)).admin_tokens[0])

    def rotate(self) -> None:
        def is_done(name: str) -> bool:
            return "no longer needed" in self.admin(name, "/api/v1/status")[1]

        def has_saved(name: str) -> bool:
            return bool(saved_shared.load([self.folder / name / "run"], str(self.cluster_token)).by_name.get(SECRETS))

        new = new_token()
        self.use_tokens(new, self.cluster_token.read_text())
        assert wait_until(lambda: all(map(is_done, NAMES)), PATIENCE), self.said()
        self.use_tokens(new)
        assert wait_until(lambda: all(map(has_saved, NAMES)), PATIENCE), self.said()

    def configuration(self, name):
        own = super().configuration(name)
        del own["admin"]["token_file"]
        (kind,) = own["coordination"]
        return merged(own, {"coordination": {kind: {"token_file": str(self.cluster_token)}}})

    def run(self, *words: object, at: str = "n1", stdin: str = "", status: int = 0) -> str:
        daemon = self.words_for(at)
        result: Result = CliRunner().invoke(main, [*map(str, words), *daemon], input=stdin, catch_exceptions=False)
        assert result.exit_code == status, result.output + self.said()
        return result.output

    def put_pair(self, pair: Pair, at: str = "n1") -> str:
        return self.run("secret", "put", "site.crt", pair.cert_path, "site.key", pair.key_path, at=at)

    def push_site(self, status: int = 0) -> str:
        return self.run("config", "push", "-", "--name", "site", stdin=SITE, status=status, at="n2")

    def visit(self, name: str) -> tuple[bytes, int]:
        """Return the certificate and the status."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(socket.create_connection(("127.0.0.1", self.ports[name]), 30)) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\nHost: site.test\r\n\r\n")
            certificate = ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True)).encode()
            return certificate, int(connection.recv(1024).split()[1])

    def visits(self) -> set[tuple[bytes, int]]:
        return {self.visit(name) for name in NAMES}

    def files_with(self, content: bytes) -> list[Path]:
        return [path for path in self.folder.rglob("*") if path.is_file() and content in path.read_bytes()]


@pytest.fixture
def three(request, tmp_path) -> Iterator[WithSecrets]:
    with ExitStack() as stack:
        urls = ()
        if request.param == "etcd":
            (tmp_path / "etcd").mkdir()
            urls = stack.enter_context(Etcd(tmp_path / "etcd")).urls
        made = stack.enter_context(WithSecrets(tmp_path, urls))
        made.until_running()
        yield made


@pytest.mark.parametrize("three", ["embedded", pytest.param("etcd", marks=pytest.mark.full)], indirect=True)
def test_the_life_of_a_certificate(three: WithSecrets) -> None:
    first, second = issued("site.test"), issued("site.test", days=60)
    assert "balancer secret put site.key FILE" in three.push_site(status=1)
    assert "has a cluster token" in three.run("secret", "put", "token", three.cluster_token, status=1)
    assert "No running balancer uses site.crt, site.key; to use one, write cluster:site.crt" in three.put_pair(first)
    three.run("secret", "put", "banned", "-", stdin="192.0.2.1\n")
    three.push_site()
    assert three.visits() == {(first.cert, 200)}

    assert "refused by n1, n2, n3" in three.run("secret", "put", "site.key", second.key_path, status=1)
    assert "all traffic would end" in three.run("secret", "remove", "banned", status=1)
    three.rotate()
    assert three.put_pair(second, at="n3").endswith("in use at n1, n2, n3\n")
    expired = issued("site.test", expired=True)
    assert "has expired" in three.run("secret", "put", "site.crt", expired.cert_path, status=1)
    three.run("secret", "put", "banned", "-", "-m", "a test", stdin="127.0.0.1\n")
    assert three.visits() == {(second.cert, 403)}

    listed = json.loads(three.run("secret", "list", "--json"))
    assert {each["name"]: each["version"] for each in listed} == {"banned": 4, "site.crt": 3, "site.key": 3}
    assert "secret put banned: version 4" in three.run("history")
    assert "site v1, secrets v4" in three.run("status", "--cluster")
    assert three.admin("n1", "/api/v1/shared-config?name=_secrets")[0] == 404
    assert three.files_with(second.key.splitlines()[1]) == []

    for daemon in three.daemons.values():
        daemon.kill()
    three.start("n2")
    assert wait_until(lambda: three.admin("n2", "/readyz")[0] == 200, PATIENCE), three.said()
    assert three.visit("n2") == (second.cert, 403)


def test_a_balancer_serves_without_the_secret_of_notify(tmp_path: Path) -> None:
    token = tmp_path / "cluster.token"
    token.write_text(new_token())
    peer, client = free_ports(2)
    own = {"workers": 1, "notify": "cluster:webhook", "coordination": {"embedded": {"token_file": str(token)}}}
    with Daemon(merged(configuration("n1", {"n1": peer}, client, tmp_path / "data"), own), tmp_path) as daemon:

        def run(*words: str, stdin: str = "") -> Result:
            return CliRunner().invoke(main, [*words, "--admin", daemon.admin, "--token-file", str(token)], input=stdin)

        assert get(daemon.address("web"), "/")[0] == 200
        assert wait_until(lambda: "balancer secret put" in run("status").output, PATIENCE), daemon.stderr
        assert "serves no traffic" not in run("status").output
        assert run("reload").exit_code == 0
        unused = "is stored. No running balancer uses web;"
        assert wait_until(lambda: unused in run("secret", "put", "web", "-", stdin="1").output, PATIENCE)
        assert "in use at n1" in run("secret", "put", "webhook", "-", stdin=f"http://127.0.0.1:{client}/hook").output
        assert wait_until(lambda: "cluster:webhook" not in run("status").output, PATIENCE)
        assert "`notify` or `tracing` names it" in run("secret", "remove", "webhook").output
