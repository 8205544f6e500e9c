"""HTTP/3 with a certificate authority, PHP and a server of gRPC."""

import hashlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.http3_site import connect, listener
from tests.support.daemons.queries import PATIENCE, in_flight
from tests.support.network.ports import free_ports
from tests.support.network.quic_site import needs_http3, pattern
from tests.support.real_parts.grpc_health import health_server
from tests.support.real_parts.pebble import Pebble
from tests.support.real_parts.php_fpm import PhpFpm

pytestmark = needs_http3
CALL = [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
EMPTY, SERVING = bytes(5), b"\0\0\0\0\2\x08\1"  # messages of grpc.health.v1
SCRIPT = 'echo "$_SERVER[SERVER_PROTOCOL] $_SERVER[HTTPS] $_SERVER[SERVER_PORT] ", hash_file("sha256", "php://input");'


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    folder = tmp_path_factory.mktemp("parts")
    with PhpFpm(folder) as php, health_server(folder) as ports:
        php.script("index.php", SCRIPT)
        routes = [
            {"name": "grpc", "match": {"path_prefix": "/grpc.health.v1.Health"}, "pool": "grpc"},
            {"name": "php", "files": {"root": str(php.root), "php": "php"}},
        ]
        pools = {
            "grpc": {"backends": [f"127.0.0.1:{ports['plain']}"], "protocol": "http2"},
            "php": {"backends": [php.address], "fastcgi": {}},
        }
        with Daemon({"workers": 1, "listeners": {"web": listener()}, "routes": routes, "pools": pools}, folder) as made:
            yield made
            assert "Traceback" not in made.stderr


@pytest.mark.parametrize("fields", [[], [(b"content-length", b"300000")]], ids=["without length", "with length"])
def test_php_gets_an_upload(daemon: Daemon, fields: list[tuple[bytes, bytes]]) -> None:
    body = pattern(300_000)
    with connect(daemon) as client:
        response = client.request("/index.php", "POST", fields, body)
    assert response.status == 200, daemon.stderr
    assert response.body.decode() == f"HTTP/3.0 on 443 {hashlib.sha256(body).hexdigest()}"


def test_a_call_of_grpc_gets_its_status(daemon: Daemon) -> None:
    with connect(daemon) as client:
        response = client.request("/grpc.health.v1.Health/Check", "POST", CALL, EMPTY)
        assert (response.body, dict(response.trailers)[b"grpc-status"]) == (SERVING, b"0")
        response = client.request("/grpc.health.v1.Health/Unknown", "POST", CALL, EMPTY)
        assert (response.complete, dict(response.fields + response.trailers)[b"grpc-status"]) == (True, b"12")


def test_a_stream_of_grpc_delivers_at_once_and_can_be_cancelled(daemon: Daemon) -> None:
    with connect(daemon) as client:
        stream = client.begin("/grpc.health.v1.Health/Watch", "POST", CALL, last=False)
        client.send(stream, EMPTY)
        client.wait(lambda: client.responses[stream].body == SERVING)
        assert in_flight(daemon) == 1
        client.cancel(stream)
        client.wait(lambda: not in_flight(daemon))


@pytest.mark.real_part("pebble")
def test_a_certificate_from_acme_is_shown_and_renewed(tmp_path: Path) -> None:
    (http,) = free_ports(1)
    root, trusted = tmp_path / "root.pem", set()

    def count_trusted() -> int:
        with connect(daemon, name="site.test", cafile=str(root)) as client:
            if client.connected and client.request().body == b"hello":
                trusted.add(client.certificate.serial_number)
        return len(trusted)

    with Pebble(tmp_path, http=http, settings={"certificateValidityPeriod": 20}) as pebble:
        root.write_text(pebble.root)
        tls = {"acme": pebble.settings(tmp_path / "certificates", hosts="site.test")}
        listeners = {"http": {"bind": f"127.0.0.1:{http}"}, "web": listener(tls=tls, timeouts={"keepalive_idle": "5m"})}
        file = {"workers": 1, "listeners": listeners, "routes": [{"name": "all", "respond": {"body": "hello"}}]}
        with Daemon(file, tmp_path) as daemon, connect(daemon, name="site.test", idle_timeout=300) as early:
            assert early.request().status == 200
            assert wait_until(count_trusted, PATIENCE), daemon.stderr
            assert wait_until(lambda: len(daemon.events("certificate.issued")) >= 2, PATIENCE), daemon.stderr
            assert wait_until(lambda: count_trusted() >= 2, PATIENCE)
            assert (early.request().status, early.goaways) == (200, [])
