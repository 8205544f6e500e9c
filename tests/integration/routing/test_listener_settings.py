"""Settings of a listener that apply to all of its routes."""

from collections.abc import Iterator

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, ok, request
from tests.support.network.certificates import issued

SAFE = {"X-Frame-Options": "DENY", "Strict-Transport-Security": "max-age=600", "Server": "ours"}


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    def to(name: str, pool: str = "app", **keys: object) -> dict[str, object]:
        return {"name": name, "match": {"path": f"/{name}"}, "pool": pool, **keys}

    page = {"match": {"path": "/page"}, "respond": {"body": "<p>", "content_type": "text/html"}}
    cors = {"set": {"Access-Control-Allow-Origin": "*", "Cache-Control": "max-age=600", "Content-Type": "a/b"}}
    pair = issued("a")
    certificate = {"cert": str(pair.cert_path), "key": str(pair.key_path)}
    headers = {
        "request": {"set": {"X-Edge": "listener", "X-Zone": "a"}},
        "response": {"set": SAFE, "remove": ["X-Powered-By"]},
    }
    scene = Scene(
        {
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "headers": headers, "limits": {"max_body": "5B"}},
                "bare": {"bind": "127.0.0.1:0"},
                "tls": {"bind": "127.0.0.1:0", "headers": headers, "tls": {"certificates": [certificate]}},
                "http": {"bind": "127.0.0.1:0", "redirect_to_https": True, "routes": ["page"], "headers": headers},
                "behind": {
                    "bind": "127.0.0.1:0",
                    "redirect_to_https": 8443,
                    "routes": ["page"],
                    "trusted_proxies": ["127.0.0.0/8"],
                },
            },
            "routes": [
                to("plain"),
                to("own", headers={"request": {"set": {"X-Edge": "route"}}, "response": {"set": {"Server": "route"}}}),
                to("down", "down", headers={"response": cors}),
                {"name": "page", **page, "headers": {"response": {"set": {"Content-Type": "text/plain"}}}},
                {"name": "moved", "match": {"path": "/moved"}, "redirect": "/new"},
            ],
            "pools": {
                "app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}},
                "down": {"backends": ["unix:/nowhere/at/all"]},
            },
        },
        tmp_path_factory.mktemp("listener"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def assert_safe(answer: Message) -> None:
    for name, value in SAFE.items():
        assert answer.all(name) == [value], (name, answer)


def test_header_changes_of_a_listener_are_applied_before_those_of_the_route(scene: Scene, origin: Origin) -> None:
    for path in ("/plain", "/own"):
        origin.on(path, lambda talk, _: bool(talk.send(ok(b"", "Server: them", "X-Powered-By: x"))))
    answer = scene.ask("web", "/plain")
    assert_safe(answer)
    assert answer.all("x-powered-by") == []
    answer = scene.ask("web", "/own")
    assert (answer.all("server"), answer.all("x-frame-options")) == (["route"], ["DENY"])
    (plain,), (own,) = origin.seen("/plain"), origin.seen("/own")
    assert (plain.all("x-edge"), own.all("x-edge"), own.all("x-zone")) == (["listener"], ["route"], ["a"])
    assert scene.ask("bare", "/plain").all("x-frame-options") == []


@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (request("/moved"), 308),
        (request("/nowhere"), 404),
        (request("/page", method="POST"), 200),
        (request("/down"), 502),
        (request("/plain", method="POST", body=b"too much"), 413),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/2.0\r\n\r\n", 505),
        (b"OPTIONS * HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n\r\n", 404),
    ],
)
def test_the_balancers_own_responses_have_the_header_fields_of_the_listener(
    scene: Scene, raw: bytes, status: int
) -> None:
    with scene.connect("web") as client:
        answer = client.send(raw).response()
    assert answer.status == status
    assert_safe(answer)


def test_errors_for_http_on_a_tls_port_have_the_header_fields_of_the_listener(scene: Scene) -> None:
    with scene.connect("tls") as client:
        answer = client.send(request("/plain")).response()
    assert answer.status == 400
    assert_safe(answer)


def test_an_error_has_the_header_fields_of_its_route_except_content_fields(scene: Scene) -> None:
    """Without the fields for CORS, a browser would hide the status from scripts. With the fields for caches, it would
    store the error.
    """
    answer = scene.ask("web", "/down")
    assert (answer.status, answer.all("access-control-allow-origin")) == (502, ["*"])
    assert (answer.all("cache-control"), answer.all("content-type")) == ([], ["text/plain; charset=utf-8"])


def test_a_header_change_can_replace_the_content_type_of_a_fixed_response(scene: Scene) -> None:
    assert scene.ask("web", "/page").all("content-type") == ["text/plain"]


@pytest.mark.parametrize(
    ("target", "host", "to"),
    [
        ("/plain?a=/b&c", "shop.example", "https://shop.example/plain?a=/b&c"),
        ("/img/http://x//y/%7e", "Shop.example.:8080", "https://shop.example/img/http://x//y/%7e"),
        ("/nowhere", "[::1]:8080", "https://[::1]/nowhere"),
        ("/", "shop.example", "https://shop.example/"),
    ],
)
def test_http_is_redirected_to_the_same_url_with_https(scene: Scene, target: str, host: str, to: str) -> None:
    with scene.connect("http") as client:
        for method in ("GET", "POST"):
            answer = client.send(f"{method} {target} HTTP/1.1\r\nHost: {host}\r\n\r\n").response()
            assert (answer.status, answer.field("location")) == (308, to)
            assert_safe(answer)


def test_routes_that_are_exempt_from_the_https_redirect_are_served_over_http(scene: Scene) -> None:
    """An example is the route for /.well-known/acme-challenge."""
    assert scene.ask("http", "/page").status == 200
    assert scene.ask("behind", "/page").status == 200


def test_requests_that_a_trusted_proxy_got_by_https_are_not_redirected(scene: Scene) -> None:
    answer = scene.ask("behind", "/plain", "X-Forwarded-Proto: http")
    assert (answer.status, answer.field("location")) == (308, "https://a:8443/plain")
    assert scene.ask("behind", "/plain", "X-Forwarded-Proto: https").status == 200
    assert scene.ask("behind", "/nowhere", "X-Forwarded-Proto: https").status == 404
    assert scene.logged(listener="behind", target="/plain")["route"] == "redirect_to_https"
