"""The PROXY protocol together with HAProxy and nginx, which run in front of the balancer and behind it."""

import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from loadtest.harness.origin import nginx_user
from tests.support.clients.steady_load import SteadyLoad
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.queries import get
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Scene, Talk, eventually, request
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import authority, issued
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import in_ci, require_program

pytestmark = [pytest.mark.real_part("haproxy", "nginx"), pytest.mark.timeout(300)]

CLIENT = "127.0.0.5"  # all others have 127.0.0.1
STREAMS = Path("/usr/lib/nginx/modules/ngx_stream_module.so")
FRONTS = ("haproxy_v1", "haproxy_v2", "nginx_v1")
POOLS = tuple("-".join(words) for words in product(("haproxy", "nginx"), ("v1", "v2"), ("plain", "tls")))

HAPROXY = """
defaults
  timeout connect 10s
  timeout client 60s
  timeout server 60s
{fronts}
frontend behind
  mode http
  bind 127.0.0.1:{haproxy_plain} accept-proxy
  bind 127.0.0.1:{haproxy_tls} accept-proxy ssl crt {pem}
  http-request return status 200 content-type text/plain lf-string "haproxy %[src]"
"""
NGINX = """
load_module {module};
{user}
daemon off;
pid {folder}/nginx.pid;
error_log {folder}/nginx.log;
events {{ }}
stream {{
  proxy_protocol on;
  server {{ listen 127.0.0.1:{nginx_v1_web}; proxy_pass 127.0.0.1:{web}; }}
  server {{ listen 127.0.0.1:{nginx_v1_secure}; proxy_pass 127.0.0.1:{secure}; }}
}}
http {{
  access_log off;
  server {{
    listen 127.0.0.1:{nginx_plain} proxy_protocol;
    listen 127.0.0.1:{nginx_tls} proxy_protocol ssl;
    ssl_certificate {pem};
    ssl_certificate_key {pem};
    location / {{ return 200 "nginx $proxy_protocol_addr"; }}
  }}
}}
"""


def configuration(ports: dict[str, int]) -> dict[str, Any]:
    pair = issued("site.test")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    pools: dict[str, Any] = {}
    for name in POOLS:
        program, version, way = name.split("-")
        pools[name] = {
            "backends": [f"127.0.0.1:{ports[f'{program}_{way}']}"],
            "proxy_protocol": version,
            "health_check": "/",
            **({"tls": {"ca": str(authority().cert_path), "server_name": "site.test"}} if way == "tls" else {}),
        }
    return {
        "workers": 2,
        "listeners": {
            "web": {"bind": f"127.0.0.1:{ports['web']}", "proxy_protocol": "127.0.0.1"},
            "secure": {"bind": f"127.0.0.1:{ports['secure']}", "proxy_protocol": "127.0.0.1", "tls": tls},
        },
        "routes": [{"name": name, "match": {"path": f"/{name}"}, "pool": name} for name in POOLS],
        "pools": pools,
    }


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, int]]:
    """Start HAProxy and nginx, and return their ports. The balancer uses the ports `web` and `secure`."""
    if not STREAMS.exists():
        reason = "nginx lacks its stream module: apt-get install libnginx-mod-stream"
        pytest.fail(reason, pytrace=False) if in_ci() else pytest.skip(reason)
    names = ["web", "secure", *(f"{front}_{port}" for front in FRONTS for port in ("web", "secure"))]
    names += [f"{program}_{way}" for program in ("haproxy", "nginx") for way in ("plain", "tls")]
    found = dict(zip(names, free_ports(len(names)), strict=True))
    folder = tmp_path_factory.mktemp("peers")
    pair = issued("site.test")
    pem = folder / "site.pem"
    pem.write_bytes(pair.cert + pair.key)
    fronts = "".join(
        f"listen {version}_{port}\n  mode tcp\n  bind 127.0.0.1:{found[f'haproxy_{version}_{port}']}\n"
        f"  server balancer 127.0.0.1:{found[port]} {option}\n"
        for version, option in (("v1", "send-proxy"), ("v2", "send-proxy-v2 check inter 100ms"))
        for port in ("web", "secure")
    )
    values = {**found, "pem": pem, "folder": folder, "module": STREAMS, "user": nginx_user(), "fronts": fronts}
    (folder / "haproxy.cfg").write_text(HAPROXY.format(**values))
    (folder / "nginx.conf").write_text(NGINX.format(**values))
    commands = (
        [require_program("haproxy"), "-db", "-f", folder / "haproxy.cfg"],
        [require_program("nginx"), "-c", folder / "nginx.conf", "-e", folder / "nginx.log"],
    )
    with (folder / "output").open("wb") as output, ExitStack() as stack:
        for command in commands:
            process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
            stack.callback(process.terminate)
        mine = [found["haproxy_plain"], found["nginx_plain"]]
        assert eventually(lambda: all(is_open(port) for port in mine)), (folder / "output").read_text()
        yield found


def is_open(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def scene(ports: dict[str, int], tmp_path: Path) -> Iterator[Scene]:
    scene = Scene(configuration(ports), tmp_path)
    yield scene
    scene.close()


def connect(port: int, *, secure: bool) -> Talk:
    sock = socket.create_connection(("127.0.0.1", port), PATIENCE, source_address=(CLIENT, 0))
    if secure:
        context = ssl.create_default_context(cafile=str(authority().cert_path))
        sock = context.wrap_socket(sock, server_hostname="site.test")
    return Talk(sock)


def test_the_client_address_passes_through_every_peer_and_version(scene: Scene, ports: dict[str, int]) -> None:
    """The address passes through two proxies, with and without TLS."""
    assert eventually(lambda: scene.metric("balancer_backend_up") == len(POOLS)), scene.daemon.stderr
    for front, port in product(FRONTS, ("web", "secure")):
        with connect(ports[f"{front}_{port}"], secure=port == "secure") as client:
            for pool in POOLS:
                answer = client.send(request(f"/{pool}")).response().body.decode()
                assert answer == f"{pool.partition('-')[0]} {CLIENT}", (front, port, pool)
    assert scene.logged(client=CLIENT, listener="secure")
    assert not scene.daemon.events("listener.proxy_header_refused")


def serves(address: tuple[str, int], target: str) -> bool:
    """HAProxy closes connections until its checks have found the balancer."""
    try:
        return get(address, target)[0] == 200
    except ConnectionError:
        return False


@pytest.mark.parametrize(("rounds", "clients"), [(1, 1), pytest.param(3, 4, marks=pytest.mark.full)])
def test_clients_notice_neither_a_reload_nor_an_upgrade(
    ports: dict[str, int], tmp_path: Path, rounds: int, clients: int
) -> None:
    new = configuration(ports)
    with Daemon(new, tmp_path) as daemon, ExitStack() as stack:
        addresses = [("127.0.0.1", ports[f"{front}_web"]) for front in FRONTS]
        target, body = "/nginx-v2-tls", b"nginx 127.0.0.1"
        assert eventually(lambda: all(serves(each, target) for each in addresses)), daemon.stderr
        loads = [stack.enter_context(SteadyLoad(each, clients=clients, target=target, body=body)) for each in addresses]
        for number in range(rounds):
            for load in loads:
                load.go_on(50)
            new["pools"]["nginx-v2-tls"]["timeouts"] = {"connect": f"{number + 3}s"}
            daemon.write(new)
            assert by_request(daemon).ok
            for load in loads:
                load.go_on(50)
            assert upgrade(daemon)[0] == 200, daemon.stderr
        for load in loads:
            load.go_on(50)
            assert load.failures == []
        assert not daemon.events("listener.proxy_header_refused")
