"""`balancer explain` asks a running daemon, and follows what only it knows: live changes, health and sessions."""

import http.client
import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.containers.container_api import ContainerApi
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.network.certificates import issued
from tests.support.origins.explained_origins import PATIENCE, Origin, send

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory, refusing: int) -> Iterator[Daemon]:
    folder, pair = tmp_path_factory.mktemp("explain"), issued("shop.example")
    with ExitStack() as stack:
        ports = {name: stack.enter_context(Origin([])).port for name in "abc"}
        backends = [{"name": name, "address": f"127.0.0.1:{port}"} for name, port in ports.items()]
        steady = {"backends": backends, "outlier_detection": "off"}
        uncached = {"remove": ["Cache-Control"]}  # a response for shared caches gets no session cookie
        closed = [f"127.0.0.1:{refusing}"]
        tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
        content = {
            "workers": 1,
            "log": {"access": str(folder / "access.log")},
            "listeners": {
                "web": {"bind": "127.0.0.1:0"},
                "secure": {"bind": "127.0.0.1:0", "tls": tls | {"passthrough": {"*.vault.example": "vault"}}},
                "raw": {"bind": "127.0.0.1:0", "tcp": {"pool": "other", "server_names": {"db.example": "db"}}},
            },
            "routes": [
                {"name": "dead", "match": {"path": "/dead"}, "pool": "dead", "fallback": "shop"},
                {"name": "shop", "match": {"path": "/shop"}, "pool": "shop", "headers": {"response": uncached}},
                {"name": "rest", "pool": "web"},
            ],
            "pools": {
                "web": steady | {"strategy": "weighted"},
                "shop": steady | {"sticky": "cookie"},
                "dead": {"backends": closed, "health_check": {"interval": "100ms", "timeout": "100ms"}},
                **{name: {"backends": closed, "outlier_detection": "off"} for name in ("vault", "db", "other")},
            },
        }
        yield stack.enter_context(Daemon(content, folder))


def run(daemon: Daemon, *arguments: str) -> str:
    result = CliRunner().invoke(main, [*arguments, "--admin", daemon.admin])
    assert result.exit_code == 0, result.output
    return result.stdout


def explained(daemon: Daemon, url: str, *more: str, listener: str = "web") -> dict[str, Any]:
    found: dict[str, Any] = json.loads(run(daemon, "explain", "GET", url, "--listener", listener, "--json", *more))
    return found


def last_line(daemon: Daemon, before: int) -> dict[str, Any]:
    log = daemon.folder / "access.log"
    assert wait_until(lambda: lines_in(log) > before, PATIENCE)
    line: dict[str, Any] = json.loads(log.read_bytes().splitlines()[-1])
    return line


def lines_in(log: Path) -> int:
    return log.read_bytes().count(b"\n")


def test_the_explained_shares_reflect_live_weights_and_drains(daemon: Daemon) -> None:
    run(daemon, "weight", "web", "b", "3")
    run(daemon, "drain", "web", "c")
    backends = explained(daemon, "http://shop.example/")["pool"]["backends"]
    assert [(each["name"], each["share"]) for each in backends] == [("b", 0.75), ("a", 0.25), ("c", 0.0)]
    assert backends[2]["state"] in ("draining", "drained")
    assert "75.0%" in run(daemon, "explain", "GET", "http://shop.example/")


def test_the_fallback_pool_serves_if_health_checks_fail(daemon: Daemon) -> None:
    assert wait_until(lambda: explained(daemon, "http://shop.example/dead")["action"]["kind"] == "fallback", PATIENCE)
    assert explained(daemon, "http://shop.example/dead")["pool"]["name"] == "shop"


def test_a_session_cookie_names_its_backend(daemon: Daemon) -> None:
    assert explained(daemon, "http://shop.example/shop")["pool"]["backend"] is None
    for _ in range(3):
        before = lines_in(daemon.folder / "access.log")
        _, fields = send(daemon.address("web")[1], "GET", "/shop", [("Host", "shop.example")])
        cookie = dict(fields)["Set-Cookie"].partition(";")[0]
        found = explained(daemon, "http://shop.example/shop", "-H", f"Cookie: {cookie}")
        assert found["pool"]["backend"] == last_line(daemon, before)["backend"]


@pytest.mark.parametrize(
    ("listener", "name", "pool"),
    [("secure", "a.vault.example", "vault"), ("raw", "db.example", "db"), ("raw", "unknown.example", "other")],
)
def test_a_tls_connection_goes_to_the_pool_that_explain_names(
    daemon: Daemon, listener: str, name: str, pool: str
) -> None:
    before = lines_in(daemon.folder / "access.log")
    with socket.create_connection(daemon.address(listener), PATIENCE) as connection, suppress(OSError):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.wrap_socket(connection, server_hostname=name).close()  # the backend is closed
    found, line = explained(daemon, f"tls://{name}", listener=listener), last_line(daemon, before)
    assert (found["route"], found["pool"]["name"]) == (line["route"], line["pool"])
    assert line["pool"] == pool


def test_routes_of_containers_are_explained(tmp_path: Path) -> None:
    with closing(ContainerApi(tmp_path / "docker.sock")) as api:
        api.run("one", "traefik.http.routers.shop.rule=Host(`shop.example`)", address="127.0.0.2")
        content = {
            "workers": 1,
            "containers": {"api": f"unix:{api.path}"},
            "listeners": {"web": {"bind": "127.0.0.1:0"}},
        }
        with Daemon(content, tmp_path) as daemon:
            found = explained(daemon, "http://shop.example/")
    assert "shop" in found["route"]
    assert [each["address"] for each in found["pool"]["backends"]] == ["127.0.0.2:80"]


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"{", "bad_body"),
        (b'{"url": "http://a/", "header": []}', "bad_body"),
        (b'{"url": "/a"}', "bad_question"),
        (b'{"url": "http://a/", "listener": "none"}', "bad_question"),
    ],
)
def test_the_api_refuses_bad_questions(daemon: Daemon, body: bytes, code: str) -> None:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as connection:
        connection.request("POST", "/api/v1/explain", body, daemon.admin_headers)
        response = connection.getresponse()
        assert (response.status, json.loads(response.read())["error"]["code"]) == (400, code)
