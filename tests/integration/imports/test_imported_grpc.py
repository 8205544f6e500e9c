"""Calls of grpcio pass a balancer whose file was imported from nginx."""

from pathlib import Path

import pytest

from balancer.migration.importing import import_file
from tests.support.daemons.daemon import Daemon
from tests.support.network.ports import free_ports
from tests.support.real_parts.grpc_health import ANSWERS, ask, health_server

SITE = """
upstream services {{ server 127.0.0.1:{backend}; }}
server {{
    listen 127.0.0.1:{port} http2;
    grpc_set_header X-Real-IP $remote_addr;
    location /grpc.health.v1.Health/ {{ grpc_pass {scheme}://services; grpc_read_timeout 1h; }}
    location / {{ proxy_pass http://services; }}
}}
"""


@pytest.mark.ci
@pytest.mark.parametrize(("scheme", "kind"), [("grpc", "plain"), ("grpcs", "secure")])
def test_calls_pass_an_imported_grpc_pass(tmp_path: Path, scheme: str, kind: str) -> None:
    (port,), path = free_ports(1), tmp_path / "site.conf"
    with health_server(tmp_path) as ports:
        path.write_text(SITE.format(backend=ports[kind], port=port, scheme=scheme))
        imported = import_file(str(path), "", {})
        assert imported.omissions == {}
        with Daemon(imported.text, tmp_path):
            assert ask(("127.0.0.1", port)) == ANSWERS
