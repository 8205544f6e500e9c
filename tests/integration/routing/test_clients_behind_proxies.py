"""If a request came through proxies, routes, limits, logs, redirects and backends all use the same client for it."""

import json
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request, unix_talk

NGINX = """
daemon off; pid {folder}/nginx.pid; worker_processes 1; events {{ }}
http {{
  access_log off; default_type text/html; gzip on;
  client_body_temp_path {folder}/1; proxy_temp_path {folder}/2; fastcgi_temp_path {folder}/3;
  uwsgi_temp_path {folder}/4; scgi_temp_path {folder}/5;
  server {{ listen unix:{folder}/pages; location / {{ root {folder}/www; }} }}
  server {{
    listen unix:{folder}/edge;
    location / {{
      proxy_pass http://unix:{folder}/front;
      proxy_set_header Host $host;
      proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
      proxy_set_header X-Forwarded-Proto https;
    }}
  }}
}}
"""


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("clients")
    idle = {"keepalive": {"idle": "300ms"}}
    trusting = {"bind": "127.0.0.1:0", "trusted_proxies": ["127.0.0.0/8"], "trusted_for": ["address", "scheme", "host"]}
    scene = Scene(
        {
            "listeners": {
                "plain": {"bind": "127.0.0.1:0"},
                "trusting": {**trusting, "forwarded": True},
                "counting": {**trusting, "limits": {"max_connections_per_client": 1}},
                "front": {
                    "bind": f"unix:{folder}/front",
                    "trusted_proxies": ["unix"],
                    "trusted_for": ["address", "scheme", "host"],
                },
            },
            "routes": [
                {"name": "moved", "match": {"path": "/moved"}, "redirect": "{scheme}://{host}/new"},
                {"name": "inside", "match": {"path": "/c", "client": ["127.0.0.0/8"]}, "respond": {"body": "inside"}},
                {"name": "page", "match": {"path": "/index.html"}, "pool": "pages"},
                {"name": "loop", "match": {"path": "/loop"}, "pool": "self"},
                {"name": "all", "pool": "app"},
            ],
            "pools": {
                "app": {"backends": [f"127.0.0.1:{origin.port}"], **idle},
                "pages": {"backends": [f"unix:{folder}/pages"], **idle},
                "self": {"backends": [f"unix:{folder}/front"], **idle},
            },
        },
        folder,
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


@pytest.fixture(scope="module")
def nginx(scene: Scene, require_program: Callable[[str], Path]) -> Iterator[Path]:
    """The folder of an nginx with two servers: `edge` is in front of the balancer, and `pages` is a backend."""
    program = require_program("nginx")
    folder = scene.daemon.folder
    (folder / "www").mkdir()
    (folder / "www" / "index.html").write_text("hello world " * 500)
    for path in (folder, *folder.parents[:3]):
        path.chmod(path.stat().st_mode | 0o011)  # its worker is another account where root runs the tests
    (folder / "nginx.conf").write_text(NGINX.format(folder=folder))
    process = subprocess.Popen([program, "-c", folder / "nginx.conf", "-e", folder / "nginx.log"])
    try:
        assert eventually(lambda: (folder / "edge").exists() and (folder / "pages").exists())
        yield folder
    finally:
        process.terminate()
        process.wait(10)


def told(answer: Message) -> dict[str, str]:
    """The fields that describe the client, as the backend received them."""
    assert answer.status == 200, answer
    return {name: value for name, value in json.loads(answer.body)["fields"] if "orwarded" in name}


def named(chain: str, scheme: str, host: str, port: str) -> dict[str, str]:
    names = ("X-Forwarded-For", "X-Forwarded-Proto", "X-Forwarded-Host", "X-Forwarded-Port")
    return dict(zip(names, (chain, scheme, host, port), strict=True))


def test_a_proxy_on_a_unix_socket_can_report_the_address_of_its_client(scene: Scene, nginx: Path) -> None:
    with unix_talk(nginx / "edge") as client:
        fields = told(client.send(request("/x", "X-Forwarded-For: 203.0.113.9", "X-Request-Id: edge")).response())
        assert fields == named("203.0.113.9, unix:", "https", "a", "443")
        assert client.send(request("/moved")).response().field("location") == "https://a/new"
    assert scene.logged(id="edge")["client"] == "203.0.113.9"


def test_a_proxy_in_front_can_compress_responses(scene: Scene, nginx: Path) -> None:
    answer = scene.ask("plain", "/index.html", "Accept-Encoding: gzip")
    assert (answer.status, answer.field("content-encoding")) == (200, "gzip")


def test_a_request_that_returns_to_the_balancer_ends_with_508(scene: Scene) -> None:
    assert scene.ask("plain", "/loop").status == 508
    assert len([line for line in scene.log() if line["target"] == "/loop"]) <= 3


def test_the_header_field_forwarded_is_enough_to_identify_the_client(scene: Scene) -> None:
    line = 'Forwarded: for="203.0.113.9:4711";proto=https;host="shop.example:8443"'
    assert told(scene.ask("trusting", "/x", line, "X-Request-Id: alone")) == {
        **named("203.0.113.9, 127.0.0.1", "https", "shop.example:8443", "8443"),
        "Forwarded": 'for=203.0.113.9;proto=https;host="shop.example:8443", for=127.0.0.1',
    }
    assert scene.logged(id="alone")["client"] == "203.0.113.9"
    assert scene.ask("trusting", "/moved", line).field("location") == "https://shop.example/new"


def test_an_unknown_client_does_not_get_the_rights_of_its_proxy(scene: Scene) -> None:
    assert scene.ask("trusting", "/c").body == b"inside"
    assert scene.ask("trusting", "/c", "X-Forwarded-For: unknown").body != b"inside"


def test_each_client_behind_a_proxy_has_its_own_limit(scene: Scene, origin: Origin) -> None:
    """A connection counts for the client whose request is in flight. Between two requests, it counts for no client."""
    go_on = threading.Event()
    origin.on("/slow", lambda talk, _: go_on.wait(8) and bool(talk.send(ok())))

    def ask(client: Talk, target: str, address: str) -> Talk:
        return client.send(request(target, f"X-Forwarded-For: {address}"))

    with scene.connect("counting") as first, scene.connect("counting") as second:
        ask(first, "/slow", "203.0.113.1")
        assert eventually(lambda: origin.seen("/slow"))
        assert ask(second, "/x", "203.0.113.1").response().status == 429
        assert ask(second, "/x", "203.0.113.2").response().status == 200, "the proxy's connection goes on"
        go_on.set()
        assert first.response().status == 200
        assert ask(second, "/x", "203.0.113.1").response().status == 200
    assert scene.metric("balancer_limit_rejections_total", limit="max_connections_per_client") == 1
    assert scene.ended("counting", "client_connections") == 1
