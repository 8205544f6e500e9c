"""At a start, an unusable TLS file costs only its own hosts or pool, opens nothing, and heals when it is replaced."""

import http.client
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from balancer.cli.main import main
from tests.support.daemons.daemon import Daemon, DaemonFailedError, wait_until
from tests.support.daemons.queries import PATIENCE, get, problems_of
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import with_open_twins
from tests.support.network.certificates import Pair, authority, issued
from tests.support.network.ports import free_ports

ROUTES = [{"name": "all", "respond": {"body": "hello"}}]


def write(folder: Path, name: str, pair: Pair) -> None:
    (folder / f"{name}.pem").write_bytes(pair.cert)
    (folder / f"{name}.key").write_bytes(pair.key)


def listener(*names: str, **tls: Any) -> dict[str, Any]:
    certificates = [{"cert": f"{name}.pem", "key": f"{name}.key"} for name in names]
    return {"bind": "127.0.0.1:0", "tls": {"certificates": certificates, **tls}}


def status_of(address: tuple[str, int], name: str, path: str = "/") -> int:
    """0 means that TLS fails for a client with a certificate of our CA."""
    context = ssl.create_default_context(cadata=authority().cert.decode())
    client = issued("client.test")
    context.load_cert_chain(client.cert_path, client.key_path)
    try:
        with context.wrap_socket(socket.create_connection(address, PATIENCE), server_hostname=name) as secured:
            secured.sendall(f"GET {path} HTTP/1.0\r\nHost: {name}\r\n\r\n".encode())
            with http.client.HTTPResponse(secured) as response:
                response.begin()
                return response.status
    except ssl.SSLError, ConnectionError:
        return 0


def test_unusable_files_cost_only_their_own_hosts_and_heal(tmp_path: Path) -> None:
    for name in ("blog", "shop", "empty", "alone"):
        write(tmp_path, name, issued(f"{name}.test"))
    (tmp_path / "shop.key").write_bytes(issued("next.test").key)
    (tmp_path / "empty.pem").write_bytes(b"")
    (tmp_path / "alone.key").unlink()
    (tmp_path / "ca.pem").write_text("damaged")
    (port,) = free_ports(1)
    listeners = {
        "web": listener("shop", "gone", "empty", "blog") | {"bind": f"127.0.0.1:{port}"},
        "alone": listener("alone"),
        "staff": listener("blog", client_ca="ca.pem"),
    }
    listeners["web"]["tls"]["certificates"].append({"cert": "alone.pem", "key": "blog.key"})
    to_itself = {"backends": [f"127.0.0.1:{port}"], "outlier_detection": "off"}
    pools = {
        "ca": to_itself | {"tls": {"server_name": "blog.test", "ca": "ca.pem"}},
        "pair": to_itself | {"tls": {"verify": False, "cert": "shop.pem", "key": "shop.key"}},
    }
    routes = [
        {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name, "rewrite": {"strip_prefix": f"/{name}"}}
        for name in pools
    ]
    file = with_open_twins({"workers": 1, "listeners": listeners, "routes": routes + ROUTES, "pools": pools})
    with Daemon(file, tmp_path) as daemon:

        def statuses() -> list[int]:
            hosts = [("web", "shop"), ("web", "gone"), ("web", "empty"), ("alone", "alone"), ("staff", "blog")]
            of_hosts = [status_of(daemon.address(name), f"{host}.test") for name, host in hosts]
            return of_hosts + [status_of(daemon.address("web"), "blog.test", f"/{name}") for name in pools]

        assert status_of(daemon.address("web"), "blog.test") == 200
        assert statuses() == [0, 0, 0, 0, 0, 502, 502]
        named = " ".join(problems_of(daemon, "part_missing"))
        assert all(name in named for name in ("shop.pem", "gone.pem", "empty.pem", "alone.key", "ca.pem")), named
        assert "blog" not in named
        assert not by_request(daemon).ok
        assert CliRunner().invoke(main, ["check", str(daemon.config_path)]).exit_code == 1

        (tmp_path / "shop.key").write_bytes(issued("shop.test").key)
        (tmp_path / "ca.pem").write_bytes(authority().cert)
        for name in ("gone", "empty"):
            write(tmp_path, name, issued(f"{name}.test"))
        assert wait_until(lambda: statuses() == [200, 200, 200, 0, 200, 200, 200], PATIENCE), statuses()
        assert wait_until(lambda: "shop.pem" not in str(problems_of(daemon, "part_missing")), PATIENCE)


def test_a_start_fails_if_no_listener_could_serve(tmp_path: Path) -> None:
    with pytest.raises(DaemonFailedError, match=r"(?s)ended with 1 .*gone\.pem does not exist"):
        Daemon({"listeners": {"web": listener("gone")}, "routes": ROUTES}, tmp_path)


def test_unusable_files_of_tracing_and_notify_stop_no_start_and_heal(tmp_path: Path) -> None:
    (tmp_path / "traces.pem").write_text("damaged")
    (port,) = free_ports(1)
    file = {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": ROUTES,
        "tracing": {"collector": f"https://127.0.0.1:{port}", "ca": "traces.pem"},
        "notify": {"url_file": "hook", "ca": "chat.pem"},
    }
    with Daemon(file, tmp_path) as daemon:
        assert wait_until(lambda: "hook cannot be read" in str(problems_of(daemon, "notify_fails")), PATIENCE)
        named = " ".join(problems_of(daemon, "part_missing"))
        assert "traces.pem" in named
        assert "chat.pem" in named
        assert not by_request(daemon).ok
        assert CliRunner().invoke(main, ["check", str(daemon.config_path)]).exit_code == 1

        (tmp_path / "hook").write_text(f"https://127.0.0.1:{port}/hook")
        for name in ("traces.pem", "chat.pem"):
            (tmp_path / name).write_bytes(authority().cert)
        assert wait_until(lambda: not problems_of(daemon, "part_missing"), PATIENCE)
        assert wait_until(lambda: "hook cannot be read" not in str(problems_of(daemon, "notify_fails")), PATIENCE)


def test_an_unusable_ca_of_an_identity_provider_closes_only_its_routes(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    jwt = {"issuer": f"https://127.0.0.1:{port}", "audience": "api", "ca": "provider.pem"}
    routes = [{"name": "api", "match": {"path_prefix": "/api"}, "jwt": jwt, "respond": {"body": "secret"}}, *ROUTES]
    with Daemon({"workers": 1, "listeners": {"web": {"bind": "127.0.0.1:0"}}, "routes": routes}, tmp_path) as daemon:
        assert [get(daemon.address("web"), path)[0] for path in ("/", "/api")] == [200, 401]
        assert "provider.pem" in str(problems_of(daemon, "part_missing"))
        assert not by_request(daemon).ok

        (tmp_path / "provider.pem").write_bytes(authority().cert)
        assert wait_until(lambda: not problems_of(daemon, "part_missing"), PATIENCE)
