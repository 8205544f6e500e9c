"""Headers of single hosts, CORS, and redirects in which backends use their own URL, with a running daemon."""

from collections.abc import Iterator

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, ok

APP = "https://app.example"
PREFLIGHT = ("Origin: " + APP, "Access-Control-Request-Method: POST", "Access-Control-Request-Headers: authorization")


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    address = f"127.0.0.1:{origin.port}"
    own = {"idle": "300ms"}
    scene = Scene(
        {
            "listeners": {
                "web": {"bind": "127.0.0.1:0"},
                "api": {"bind": "127.0.0.1:0", "cors": APP, "routes": ["api", "old", "off", "closed", "small"]},
            },
            "hosts": {
                "shop.example": {
                    "headers": {"request": {"set": {"X-Shop": "1"}}, "response": {"set": {"X-H": "shop"}}}
                },
                "*.example": {"headers": {"response": {"set": {"X-H": "{host}"}}}},
            },
            "routes": [
                {"name": "api", "match": {"path_prefix": "/api", "methods": "POST"}, "pool": "app"},
                {"name": "old", "match": {"path": "/old"}, "redirect": "/new"},
                {"name": "off", "match": {"path": "/off"}, "pool": "app", "cors": "off"},
                {"name": "closed", "match": {"path": "/closed"}, "pool": "closed"},
                {"name": "small", "match": {"path": "/small"}, "pool": "app", "max_body": "1B"},
                {"name": "one", "match": {"path": "/one"}, "pool": "app", "cors": {"origins": "*", "expose": "X-A"}},
                {
                    "name": "app",
                    "match": {"path_prefix": "/app"},
                    "pool": "app",
                    "rewrite": {"strip_prefix": "/app"},
                },
                {
                    "name": "always",
                    "match": {"path_prefix": "/always"},
                    "pool": "named",
                    "rewrite": {"strip_prefix": "/always"},
                    "rewrite_responses": "on",
                },
                {"name": "home", "match": {"path": "/home"}, "pool": "app"},
                {"name": "own", "match": {"path": "/own"}, "pool": "app", "rewrite_responses": "on"},
                {
                    "name": "other",
                    "match": {"path": "/other"},
                    "pool": "app",
                    "headers": {"request": {"set": {"Host": "backend"}}},
                    "rewrite_responses": "on",
                },
                {
                    "name": "asked",
                    "match": {"path_prefix": "/asked"},
                    "pool": "named",
                    "headers": {"request": {"set": {"Host": "{host}"}}},
                },
                {
                    "name": "assets",
                    "match": {"path_prefix": "/assets"},
                    "pool": "app",
                    "headers": {"response": {"set": {"Cache-Control": "max-age=31536000", "X-A": "1"}}},
                },
            ],
            "pools": {
                "app": {"backends": [address], "keepalive": own},
                "named": {"backends": [address], "host": "backend", "keepalive": own},
                "closed": {"backends": ["127.0.0.1:1"]},
            },
        },
        tmp_path_factory.mktemp("headers"),
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def cors(answer: Message) -> dict[str, str]:
    """The CORS fields of an answer. Each occurs at most once."""
    names = [name.lower() for name, _ in answer.fields if name.lower().startswith("access-control-")]
    return {name.removeprefix("access-control-"): answer.field(name) for name in names}


def ask(scene: Scene, host: str, target: str) -> Message:
    with scene.connect("web") as client:
        return client.send(f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n").response()


def test_a_host_can_have_its_own_header_changes(scene: Scene, origin: Origin) -> None:
    assert ask(scene, "shop.example", "/home").field("x-h") == "shop"
    assert origin.seen("/home")[-1].field("x-shop") == "1"
    assert ask(scene, "a.b.example", "/home").field("x-h") == "a.b.example"
    assert origin.seen("/home")[-1].field("x-shop") == ""
    assert ask(scene, "other.test", "/home").all("x-h") == []


def test_header_changes_of_a_host_also_apply_without_a_matching_route(scene: Scene) -> None:
    answer = ask(scene, "shop.example", "/nothing")
    assert (answer.status, answer.field("x-h")) == (404, "shop")


def test_the_host_that_a_route_sets_replaces_the_name_of_the_backend(scene: Scene, origin: Origin) -> None:
    ask(scene, "shop.example", "/asked")
    assert origin.seen("/asked")[-1].field("host") == "shop.example"
    with scene.connect("web") as client:  # `{host}` is empty, and a request needs a host
        assert client.send("GET /asked/old HTTP/1.0\r\n\r\n").response().status == 200
    assert origin.seen("/asked/old")[-1].field("host") == f"127.0.0.1:{origin.port}"


@pytest.mark.parametrize(
    ("status", "own", "caching"),
    [("200 OK", "no-cache", ["max-age=31536000"]), ("404 Not Found", "max-age=5", ["max-age=5"]), ("500 Oops", "", [])],
)
def test_errors_do_not_stay_in_caches(scene: Scene, origin: Origin, status: str, own: str, caching: list[str]) -> None:
    field = f"Cache-Control: {own}\r\n" if own else ""
    response = f"HTTP/1.1 {status}\r\n{field}Content-Length: 0\r\n\r\n".encode()
    origin.on("/assets/a.js", lambda talk, _: bool(talk.send(response)))
    answer = scene.ask("web", "/assets/a.js")
    assert (answer.all("cache-control"), answer.field("x-a")) == (caching, "1")


def test_a_preflight_request_is_answered_by_the_route_of_the_request_it_announces(scene: Scene, origin: Origin) -> None:
    for target in ("/api/orders", "/old", "/closed", "/nothing"):
        answer = scene.ask("api", target, *PREFLIGHT, method="OPTIONS")
        assert answer.status == 204
        assert cors(answer) == {
            "allow-origin": APP,
            "allow-methods": "POST",
            "allow-headers": "authorization",
            "max-age": "600",
        }
        assert answer.field("vary") == "Origin"
    assert origin.seen("/api/orders") == []
    assert scene.logged(target="/api/orders", status=204)["route"] == "api"


def test_a_preflight_request_of_a_forbidden_origin_gets_no_cors_fields(scene: Scene) -> None:
    answer = scene.ask("api", "/api", "Origin: https://evil.example", PREFLIGHT[1], method="OPTIONS")
    assert (answer.status, cors(answer)) == (204, {})


def test_other_options_requests_reach_the_backend(scene: Scene, origin: Origin) -> None:
    origin.on("/one", lambda talk, _: bool(talk.send(ok())))
    assert scene.ask("web", "/one", "Origin: " + APP, method="OPTIONS").status == 200
    assert scene.ask("web", "/home", *PREFLIGHT, method="OPTIONS").status == 200  # a route without CORS
    assert scene.ask("api", "/off", *PREFLIGHT, method="OPTIONS").status == 200
    assert [seen.method for path in ("/one", "/off") for seen in origin.seen(path)] == ["OPTIONS", "OPTIONS"]


def test_the_cors_fields_of_the_backend_are_replaced(scene: Scene, origin: Origin) -> None:
    sent = ("access-control-allow-origin: *", "Access-Control-Allow-Credentials: true", "Vary: Accept, origin")
    origin.on("/api", lambda talk, _: bool(talk.send(ok(b"", *sent))))
    answer = scene.ask("api", "/api", "Origin: " + APP, method="POST")
    assert (cors(answer), answer.field("vary")) == ({"allow-origin": APP}, "Accept, origin")
    answer = scene.ask("api", "/api", "Origin: https://evil.example", method="POST")
    assert (answer.status, cors(answer)) == (200, {})
    answer = scene.ask("web", "/one", "Origin: https://evil.example")
    assert (cors(answer), answer.all("vary")) == ({"allow-origin": "*", "expose-headers": "X-A"}, [])


def test_errors_of_the_balancer_have_the_cors_fields(scene: Scene) -> None:
    mine = "Origin: " + APP
    answers = [
        scene.ask("api", "/nothing", mine),
        scene.ask("api", "/api", mine),
        scene.ask("api", "/closed", mine),
        scene.ask("api", "/small", mine, method="POST", body=b"ab"),
        scene.ask("api", "/%zz", mine),
        scene.ask("api", "/old", mine),
    ]
    assert [answer.status for answer in answers] == [404, 405, 502, 413, 400, 308]
    assert [cors(answer) for answer in answers] == [{"allow-origin": APP}] * 6
    with scene.connect("api") as client:
        assert cors(client.send("GET /x y HTTP/1.1\r\n\r\n").response()) == {"allow-origin": APP}


def answered(scene: Scene, origin: Origin, target: str, *fields: str) -> Message:
    """The answer to a request for `target`. The backend answers it with these fields."""
    path = "/" + target.split("/", 2)[2]
    origin.on(path, lambda talk, _: bool(talk.send(ok(b"", *fields, status="302 Found"))))
    return scene.ask("web", target)


def test_the_removed_path_prefix_is_added_back_to_a_redirect_from_the_backend(scene: Scene, origin: Origin) -> None:
    assert answered(scene, origin, "/app/a", "Location: /login?next=/a").field("location") == "/app/login?next=/a"
    assert answered(scene, origin, "/app/b", "Location: /app/login").field("location") == "/app/login"
    # Another route serves this path.
    assert answered(scene, origin, "/app/c", "Location: /home").field("location") == "/home"
    assert answered(scene, origin, "/always/d", "Location: /home").field("location") == "/always/home"
    # The backend names itself, although it got the client's host.
    named = f"Location: http://127.0.0.1:{origin.port}/home"
    assert answered(scene, origin, "/app/d", named).field("location") == "/app/home"


def test_a_backend_that_knows_the_url_of_the_client_can_redirect_to_its_own_address(
    scene: Scene, origin: Origin
) -> None:
    own = f"http://127.0.0.1:{origin.port}"

    def redirect(to: str, path: str = "/own") -> str:
        origin.on(path, lambda talk, _: bool(talk.send(ok(b"", f"Location: {to}", status="302 Found"))))
        return scene.ask("web", path).field("location")

    assert redirect(f"{own}/next?a") == "/next?a"
    assert redirect(f"{own}/next?a", "/home") == f"{own}/next?a", "this route does not ask for it"
    assert redirect(f"{own}/own") == f"{own}/own", "the backend wants clients to use this host"
    assert redirect("https://elsewhere.example/next") == "https://elsewhere.example/next"
    assert redirect("http://backend/next", "/other") == "/next"


def test_the_name_of_the_backend_does_not_reach_the_client(scene: Scene, origin: Origin) -> None:
    here = f"127.0.0.1:{origin.port}"
    cookies = ("Set-Cookie: a=b; Path=/; Domain=127.0.0.1; HttpOnly", "Set-Cookie: c=d")
    with scene.connect("web") as client:
        origin.on("/e", lambda talk, _: bool(talk.send(ok(b"", f"Location: http://{here}/x", *cookies))))
        answer = client.send("GET /always/e HTTP/1.1\r\nHost: shop.example\r\n\r\n").response()
    assert answer.field("location") == "/always/x"
    assert answer.all("set-cookie") == ["a=b; Path=/always/; HttpOnly", "c=d"]
