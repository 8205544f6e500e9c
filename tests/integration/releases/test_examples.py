"""Each file of config/ works: a daemon starts with it, on other ports, and serves requests for its routes."""

import http.client
import re
import shutil
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import ThreadingUnixStreamServer

import pytest

from tests.support.containers.container_api import ContainerApi
from tests.support.daemons.daemon import Daemon
from tests.support.network.certificates import issued
from tests.support.origins.udp import UdpClient, UdpOrigin
from tests.support.real_parts import grpc_health
from tests.support.real_parts.php_fpm import PhpFpm

ROOT = Path(__file__).parents[3]
EXAMPLES = sorted(file.name for file in (ROOT / "config").glob("*.yaml"))
USUAL = ("production.yaml",)

# example -> listener, Host, target -> the status and what the answer or its Location has.
REQUESTS = {
    "access.yaml": [
        ("web", "a.example", "/", 200, "saw /"),
        ("web", "a.example", "/metrics", 200, "saw /metrics"),
        ("web", "a.example", "/admin", 401, ""),
    ],
    "forward-auth.yaml": [
        ("web", "auth.example.com", "/login", 200, "saw /login"),
        ("web", "app.example.com", "/", 200, "saw /"),
    ],
    "single-sign-on.yaml": [
        ("web", "a.example", "/healthz", 200, "saw /healthz"),
        ("web", "a.example", "/api", 401, ""),
        ("web", "a.example", "/", 401, ""),
    ],
    "automatic-https.yaml": [
        ("http", "example.com", "/a", 308, "https://example.com/a"),
        ("https", "example.com", "/", 200, "saw /"),
    ],
    "containers.yaml": [
        ("web", "a.example", "/balancer-live", 200, "ok"),
        ("web", "shop.localhost", "/a", 200, "saw /a"),
        ("web", "a.example", "/", 404, "No container"),
    ],
    "grpc.yaml": [("web", "a.example", "/", 200, "saw /")],
    "http2.yaml": [("secure", "site.example.com", "/", 200, "saw /"), ("internal", "a.example", "/", 200, "saw /")],
    "minimal.yaml": [("web", "a.example", "/", 200, "saw /")],
    "production.yaml": [
        ("web", "a.example", "/balancer-live", 200, "ok"),
        ("web", "a.example", "/uploads/x", 200, "saw /uploads/x"),
        ("web", "a.example", "/", 200, "saw /"),
    ],
    "proxy-protocol.yaml": [("web", "a.example", "/", 200, "saw /")],
    "rate-limits.yaml": [
        ("web", "a.example", "/api/1", 200, "saw /api/1"),
        ("web", "a.example", "/reports/1", 200, "saw /reports/1"),
    ],
    "resilience.yaml": [
        ("web", "a.example", "/jobs/1", 200, "saw /jobs/1"),
        ("web", "a.example", "/", 200, "saw /"),
    ],
    "routing.yaml": [
        ("web", "a.example", "/robots.txt", 200, "Disallow: /"),
        ("web", "old.example.com", "/a?b=c", 308, "https://www.example.com/a?b=c"),
        ("web", "a.example", "/2024/05/x", 308, "/archive"),
        ("web", "admin.example.com", "/", 200, "saw /"),
        ("web", "a.example", "/api/users", 200, "saw /v2/users"),
        ("web", "a.example", "/orders/1", 200, "saw /orders/1"),
        ("web", "a.example", "/x?preview=1", 200, "saw /x?preview=1"),
    ],
    "tcp.yaml": [("database", "a.example", "/", 200, "saw /")],  # the backends of the test speak HTTP
    "sticky.yaml": [
        ("web", "a.example", "/", 200, "saw /"),
        ("web", "a.example", "/images/a.png", 200, "saw /images/a.png"),
    ],
    "tls.yaml": [
        ("plain", "site.example.com", "/a", 308, "https://site.example.com:8443/a"),
        ("secure", "site.example.com", "/", 200, "saw /"),
        ("secure", "api.example.com", "/", 200, "saw /"),
    ],
    "udp.yaml": [("dns-tcp", "a.example", "/", 200, "saw /")],
    "unix.yaml": [("web", "a.example", "/", 200, "saw /")] * 3,
    "wordpress.yaml": [
        ("web", "a.example", "/2024/05/hello/?a=b", 200, "saw /2024/05/hello/?a=b"),
        ("web", "a.example", "/wp-includes/site.css", 200, "body {}"),
        ("web", "a.example", "/wp-content/uploads/x.php", 403, ""),
    ],
}


class Answer(BaseHTTPRequestHandler):
    """Answers with the target of the request."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = f"saw {self.path}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""

    def address_string(self) -> str:
        return "-"


@contextmanager
def serving(server: ThreadingHTTPServer | ThreadingUnixStreamServer) -> Iterator[None]:
    server.daemon_threads = True
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)
    thread.start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


def has_ipv6() -> bool:
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


def here(text: str, ports: list[int]) -> str:
    """The example with free ports for its listeners, and with the backends at `ports`."""
    if not has_ipv6():
        text = text.replace(', "[::1]:8080"', "")
    text = re.sub(r"(127\.0\.0\.1|\[::1\]):(8080|8443|9901)\b", r"\1:0", text)
    return re.sub(r"127\.0\.0\.1:900([1-4])\b", lambda found: f"127.0.0.1:{ports[int(found[1]) - 1]}", text)


def with_own_authority(text: str, folder: Path, port: int) -> str:
    """The example with other ports, and with a server of the test in place of the authority on the Internet."""
    text = re.sub(r"0\.0\.0\.0:\d+", "127.0.0.1:0", text)
    assert text.count("authority: letsencrypt-staging") == 1
    own = f"authority: https://127.0.0.1:{port}/\n        storage: {folder}/storage"
    return text.replace("authority: letsencrypt-staging", own)


def ask(address: tuple[str, int], host: str, target: str, tls: bool) -> tuple[int, str, str]:
    """The status, the Location field and the body of the answer."""
    connection = http.client.HTTPConnection(*address, timeout=10)
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        raw = socket.create_connection(address, timeout=10)
        connection.sock = context.wrap_socket(raw, server_hostname=host)
    try:
        connection.request("GET", target, headers={"Host": host})
        response = connection.getresponse()
        return response.status, response.headers.get("Location", ""), response.read().decode()
    finally:
        connection.close()


@contextmanager
def wordpress(text: str, folder: Path) -> Iterator[str]:
    """The example with a small site in its folder, and with a php-fpm for the scripts."""
    folder.mkdir()
    with PhpFpm(folder) as php:
        php.script("index.php", "echo 'saw ', $_SERVER['REQUEST_URI'];")
        php.script("wp-content/uploads/x.php", "echo 'uploaded';")
        (php.root / "wp-includes").mkdir()
        (php.root / "wp-includes" / "site.css").write_text("body {}")
        yield text.replace("/var/www/html", str(php.root)).replace("unix:/run/php/php-fpm.sock", php.address)


def with_own_servers(text: str, tcp_port: int, stack: ExitStack) -> str:
    """The example for UDP with free ports, and with servers of the test. TCP gets a pool of its own."""
    text = re.sub(r"bind: 127\.0\.0\.1:\d+", "bind: 127.0.0.1:0", text)
    origin = stack.enter_context(closing(UdpOrigin()))
    text = re.sub(r"backends: \[.*\]", f"backends: [{origin.address}]", text)
    text = re.sub(r"    health_check: dns.*\n", "", text)
    return text.replace("tcp: dns", "tcp: web") + f"  web: {{backends: [127.0.0.1:{tcp_port}], health_check: tcp}}\n"


def test_this_module_has_requests_for_every_example() -> None:
    assert sorted(REQUESTS) == EXAMPLES


@pytest.mark.parametrize(
    "example", [*USUAL, *(pytest.param(name, marks=pytest.mark.ci) for name in EXAMPLES if name not in USUAL)]
)
def test_each_example_serves_its_requests(example: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ADMIN_BIND", raising=False)
    if example in ("tls.yaml", "http2.yaml"):
        for name in ("site", "api"):
            pair = issued(f"{name}.example.com")
            shutil.copy(pair.cert_path, tmp_path / f"{name}.pem")
            shutil.copy(pair.key_path, tmp_path / f"{name}.key")
    if example == "access.yaml":
        (tmp_path / "users").write_text("alice:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC\n")
    with ExitStack() as stack:
        servers = [ThreadingHTTPServer(("127.0.0.1", 0), Answer) for _ in range(4)]
        unix = [ThreadingUnixStreamServer(str(tmp_path / f"app-{number}.sock"), Answer) for number in (1, 2)]
        for server in (*servers, *unix):
            stack.enter_context(serving(server))
        ports = [each.server_port for each in servers]
        if example == "grpc.yaml":
            ports[:2] = [stack.enter_context(grpc_health.health_server(tmp_path))["plain"] for _ in range(2)]
        text = here((ROOT / "config" / example).read_text(encoding="utf-8"), ports)
        if example == "wordpress.yaml":
            text = stack.enter_context(wordpress(text, tmp_path / "php"))
        if example == "automatic-https.yaml":
            text = with_own_authority(text, tmp_path, servers[3].server_port)
        if example == "containers.yaml":
            api = ContainerApi(tmp_path / "docker.sock")
            stack.callback(api.close)
            api.run("shop", port=servers[0].server_port)
            text = text.replace("/var/run/docker.sock", str(api.path))
        if example == "udp.yaml":
            text = with_own_servers(text, ports[0], stack)
        if "shutdown_delay" in text:
            text = text.replace("shutdown_delay: 5s", "shutdown_delay: 10ms")
        daemon = stack.enter_context(Daemon(text, tmp_path))
        for listener, host, target, status, wanted in REQUESTS[example]:
            tls = daemon.listening[listener][0].startswith("https:")
            found, location, body = ask(daemon.address(listener), host, target, tls)
            assert (found, wanted in (location or body)) == (status, True), (target, found, location, body)
        if example == "grpc.yaml":
            assert grpc_health.ask(daemon.address("web")) == grpc_health.ANSWERS
        for listener in ("dns", "syslog", "radius", "vpn") if example == "udp.yaml" else ():
            assert stack.enter_context(closing(UdpClient(daemon.address(listener)))).way()
        assert daemon.stop() == 0
