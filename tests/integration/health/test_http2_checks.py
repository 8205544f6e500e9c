"""Health checks by gRPC and over HTTP/2 in a running daemon, against grpcio and nginx."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.daemons.queries import get, sockets_of
from tests.support.daemons.scripted import PATIENCE, Origin, Scene, eventually
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports
from tests.support.origins import grpc_health_server
from tests.support.origins.grpc_health_server import SERVICE
from tests.support.real_parts.programs import require_program

pytestmark = pytest.mark.ci

NAME = "api.test"
OFTEN = {"interval": "200ms", "timeout": "30s"}


class Grpcio(NamedTuple):
    process: subprocess.Popen[bytes]
    ports: dict[str, int]
    path: Path

    def report(self, state: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{state}\n".encode())
        self.process.stdin.flush()


@pytest.fixture(scope="module")
def grpcio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Grpcio]:
    pair, path = issued(NAME), tmp_path_factory.mktemp("grpc") / "socket"
    command = [sys.executable, grpc_health_server.__file__, pair.cert_path, pair.key_path, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            yield Grpcio(process, json.loads(process.stdout.readline()), path)
        finally:
            process.kill()
            process.wait(PATIENCE)


def trusting() -> dict[str, str]:
    return {"ca": str(authority().cert_path), "server_name": NAME}


def pool(port: int, check: dict[str, Any], **keys: Any) -> dict[str, Any]:
    return {"protocol": "http2", "backends": [f"127.0.0.1:{port}"], "health_check": {**OFTEN, **check}, **keys}


def scene_of(pools: dict[str, Any], folder: Path) -> closing[Scene]:
    routes = [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in pools]
    listeners = {"web": {"bind": "127.0.0.1:0"}}
    return closing(Scene({"workers": 1, "listeners": listeners, "routes": routes, "pools": pools}, folder))


def last_checks(scene: Scene) -> dict[str, tuple[bool, str]]:
    """Wait until the backend of each pool was checked. Return whether it has passed, and the evidence."""

    def look() -> dict[str, Any]:
        pools = json.loads(get(scene.daemon.admin_address, "/api/v1/pools")[1])["pools"]
        return {each["name"]: each["backends"][0].get("last_check") for each in pools}

    assert eventually(lambda: all(look().values()))
    return {name: (check["ok"], check["result"]) for name, check in look().items()}


def test_grpc_checks_of_grpcio(grpcio: Grpcio, tmp_path: Path) -> None:
    plain, secure, bare = (grpcio.ports[name] for name in ("plain", "secure", "bare"))
    grpc = {"type": "grpc"}
    with Origin() as http1:
        passing = {
            "server": pool(plain, grpc),
            "service": pool(plain, {**grpc, "service": SERVICE}),
            "secure": pool(secure, grpc, tls=trusting()),
            "unix": pool(0, grpc, backends=[f"unix:{grpcio.path}"]),
            "beside": pool(http1.port, {**grpc, "port": plain}, protocol="http1"),
            "own_tls": pool(http1.port, {**grpc, "port": secure, "tls": trusting()}, protocol="http1"),
        }
        failing = {
            "unknown": (pool(plain, {**grpc, "service": "x" * 200}), "gRPC status 5 (NOT_FOUND): the server reports"),
            "bare": (pool(bare, grpc), "gRPC status 12 (UNIMPLEMENTED): the server has no health service"),
            "untrusted": (pool(secure, grpc, tls={"server_name": NAME}), "TLS: certificate verify failed"),
        }
        with scene_of({**passing, **{name: row[0] for name, row in failing.items()}}, tmp_path) as scene:
            found = last_checks(scene)
            assert {name for name in found if found[name][0]} == set(passing), found
            assert all(found[name][1].startswith(row[1]) for name, row in failing.items()), found
            assert scene.ask("web", "/beside").status == 200


def test_a_backend_serves_only_while_its_service_does(grpcio: Grpcio, tmp_path: Path) -> None:
    with Origin() as http1:
        check = {"type": "grpc", "service": SERVICE, "port": grpcio.ports["plain"], "role": "primary"}
        with scene_of({"app": pool(http1.port, check, protocol="http1")}, tmp_path) as scene:
            assert eventually(lambda: scene.ask("web", "/app").status == 200)
            grpcio.report("NOT_SERVING")
            assert eventually(lambda: scene.daemon.events("backend.became_unhealthy"))
            assert "NOT_SERVING: the service 'shop.Orders'" in str(scene.daemon.events("backend.became_unhealthy"))
            grpcio.report("SERVING")
            assert eventually(lambda: len(scene.daemon.events("backend.became_healthy")) == 2)


def test_an_http_check_chooses_its_protocol_by_the_port_and_nginx_logs_no_error(tmp_path: Path) -> None:
    h2c, h2, plain, secure = free_ports(4)
    pair, log = issued(NAME), tmp_path / "nginx.log"
    (tmp_path / "nginx.conf").write_text(
        f"""daemon off; master_process off; pid {tmp_path}/pid; error_log {log} info; events {{ }}
        http {{ access_log off; client_body_temp_path {tmp_path}; proxy_temp_path {tmp_path}; server {{
            listen 127.0.0.1:{h2c} http2; listen 127.0.0.1:{h2} ssl http2;
            listen 127.0.0.1:{plain}; listen 127.0.0.1:{secure} ssl;
            ssl_certificate {pair.cert_path}; ssl_certificate_key {pair.key_path};
            location / {{ return 200 "$server_protocol $ssl_alpn_protocol."; }}
        }} }}"""
    )
    tls = trusting()
    pools = {
        "h2c": pool(h2c, {"expect_text": "HTTP/2.0 ."}),
        "same_port": pool(h2c, {"expect_text": "HTTP/2.0 .", "port": h2c}),
        "h2": pool(h2, {"expect_text": "HTTP/2.0 h2."}, tls=tls),
        "other_port": pool(h2c, {"expect_text": "HTTP/1.1 .", "port": plain}),
        "check_port": pool(
            h2,
            {"expect_text": "HTTP/1.1 http/1.1."},
            tls=tls,
            backends=[{"address": f"127.0.0.1:{h2}", "check_port": secure}],
        ),
        "only_checks": pool(
            plain, {"expect_text": "HTTP/2.0 h2.", "port": h2, "protocol": "http2", "tls": tls}, protocol="http1"
        ),
        "only_requests": pool(h2, {"expect_text": "HTTP/1.1 http/1.1.", "protocol": "http1"}, tls=tls),
    }
    for each in pools.values():
        each["health_check"] |= {"interval": "1h", "timeout": "1m"}
    with subprocess.Popen([require_program("nginx"), "-c", tmp_path / "nginx.conf", "-e", log]) as nginx:
        try:
            assert eventually((tmp_path / "pid").exists)  # nginx writes this file when it listens
            idle = sockets_of(nginx.pid)
            with scene_of(pools, tmp_path) as scene:
                found = last_checks(scene)
                assert all(passed for passed, _ in found.values()), found
                assert eventually(lambda: sockets_of(nginx.pid) <= idle)
                assert not re.search(r"prematurely|canceled|\[(error|crit|alert)\]", log.read_text())
        finally:
            nginx.terminate()
