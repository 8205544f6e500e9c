"""Logins by another service. The services of `login_services` answer as their documentation says."""

import base64
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
import yaml

from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok
from tests.support.origins.login_services import SESSION, authelia, authentik, oauth2_proxy

PAGE = "Accept: text/html"
LOGGED_IN = f"Cookie: theme=dark; {SESSION}"
USER_FIELDS = [f"X-Authentik-{name}" for name in ("Username", "Groups", "Entitlements", "Email", "Name", "Uid")]


def configuration(origin: Origin, service: Origin, refusing: int, site: Path) -> dict[str, Any]:
    def protected(host: str, pool: str = "login", **login: object) -> dict[str, object]:
        return {
            "name": host,
            "match": {"hosts": [f"{host}.test"]},
            "pool": "app",
            "forward_auth": {"pool": pool, **login},
        }

    own = {"path": "/own", "copy_headers": ["Remote-User", "Authorization"]}
    return {
        "workers": 1,
        "listeners": {
            "web": {
                "bind": "127.0.0.1:0",
                "trusted_proxies": ["127.0.0.0/8"],
                "trusted_for": ["address", "scheme", "host"],
                "cors": ["https://a.test"],
            },
            "inner": {"bind": f"unix:{site}/inner"},
        },
        "routes": [
            protected(
                "authelia",
                path="/api/authz/forward-auth",
                copy_headers=["Remote-User", "Remote-Groups", "Remote-Email", "Remote-Name"],
            ),
            protected("authelia-nginx", path="/api/authz/auth-request", sign_in="{location}"),
            protected("authentik", path="/outpost.goauthentik.io/auth/caddy", copy_headers=USER_FIELDS),
            protected(
                "authentik-nginx",
                path="/outpost.goauthentik.io/auth/nginx",
                copy_headers=USER_FIELDS,
                sign_in="/outpost.goauthentik.io/start?rd={url}",
            ),
            protected(
                "oauth2",
                path="/oauth2/auth",
                copy_headers=["X-Auth-Request-User>X-User", "X-Auth-Request-Email>X-Email"],
                sign_in="/oauth2/sign_in?rd={scheme}://{host}{target}",
            ),
            {**protected("sessions", path="/oauth2/auth"), "pool": "sessions"},
            {
                **protected("files", path="/oauth2/auth"),
                "pool": None,
                "files": {"root": str(site)},
            },
            {
                **protected("own", headers={"set": {"X-Policy": "{host}"}, "remove": ["Cookie"]}, timeout="1m", **own),
                "headers": {"request": {"set": {"X-Route": "1", "X-Name": "{user}"}}},
            },
            {**protected("office", **own), "allow": "198.51.100.0/24", "satisfy": "any"},
            protected("slow", path="/slow", timeout="200ms"),
            protected("down", "down"),
            protected("empty", "empty"),
            protected("twice", "two"),
            protected("loop", "inner"),
            {"name": "open", "match": {"hosts": ["open.test"]}, "pool": "app"},
        ],
        "pools": {
            "app": {"backends": [f"127.0.0.1:{origin.port}"]},
            "sessions": {"backends": [f"127.0.0.1:{origin.port}"], "sticky": "cookie"},
            "login": {"backends": [f"127.0.0.1:{service.port}"]},
            "two": {
                "backends": [f"127.0.0.1:{refusing}", f"127.0.0.1:{service.port}"],
                "strategy": "round_robin",
                "retry": {},
            },
            "inner": {"backends": [f"unix:{site}/inner"]},
            "down": {"backends": [f"127.0.0.1:{refusing}"]},
            "empty": {"backends": [{"address": "127.0.0.1:1", "weight": 0}]},
        },
    }


@pytest.fixture(scope="module")
def service() -> Iterator[Origin]:
    with Origin() as origin:
        authelia(origin)
        authentik(origin)
        oauth2_proxy(origin)
        yield origin


@pytest.fixture(scope="module")
def scene(origin: Origin, service: Origin, refusing: int, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    site = tmp_path_factory.mktemp("site")
    (site / "a.txt").write_text("a file")
    settings = configuration(origin, service, refusing, site)
    settings["routes"] = [{key: value for key, value in route.items() if value} for route in settings["routes"]]
    scene = Scene(settings, tmp_path_factory.mktemp("forward_auth"))
    yield scene
    scene.close()


def text(host: str, target: str = "/", *fields: str, method: str = "GET", body: bytes = b"") -> bytes:
    """A request that a trusted proxy received over https."""
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}.test", "X-Forwarded-Proto: https", *fields]
    lines += ["X-Forwarded-For: 198.51.100.7", *([f"Content-Length: {len(body)}"] if body else [])]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def ask(scene: Scene, host: str, *request: str, method: str = "GET", body: bytes = b"") -> Message:
    with scene.connect("web") as client:
        return client.send(text(host, *request, method=method, body=body)).response(method)


def got(response: Message) -> dict[str, str]:
    """The fields that the application received, with names in lower case."""
    return {name.lower(): value for name, value in json.loads(response.body)["fields"]}


# Authelia: https://www.authelia.com/reference/guides/proxy-authorization/


def test_authelia_redirects_browsers_and_names_the_user(scene: Scene) -> None:
    response = ask(scene, "authelia", "/a?b=c&d=e", PAGE)
    location = urlsplit(response.field("Location"))
    assert (response.status, location.netloc) == (302, "auth.example.com")
    assert parse_qs(location.query) == {"rd": ["https://authelia.test/a?b=c&d=e"], "rm": ["GET"]}
    assert b"302 Found</a>" in response.body
    fields = got(ask(scene, "authelia", "/a", PAGE, LOGGED_IN, "Remote_User: root", "remote-groups: root"))
    names = "remote-user", "remote-groups", "remote-email", "remote-name"
    assert [fields[name] for name in names] == ["alice", "admins,dev", "a@b.example", "Alice"]
    assert "remote_user" not in fields


def test_clients_get_the_answers_of_authelia_to_scripts_and_posts_and_passwords(scene: Scene) -> None:
    assert ask(scene, "authelia", "/a", "Accept: application/json").status == 401
    posted = ask(scene, "authelia", "/a", PAGE, method="POST", body=b"x" * 100)
    assert (posted.status, parse_qs(urlsplit(posted.field("Location")).query)["rm"]) == (303, ["POST"])
    password = "Authorization: Basic " + base64.b64encode(b"alice:wrong").decode()
    refused = ask(scene, "authelia", "/a", password)
    assert (refused.status, refused.field("WWW-Authenticate")) == (401, 'Basic realm="Authorization Required"')
    forbidden = ask(scene, "authelia", "/forbidden", LOGGED_IN)
    assert (forbidden.status, forbidden.body) == (403, b"403 Forbidden")
    line = scene.logged(route="authelia", status=403)
    assert (line["ended_by"], line["phase"], line["reason"]) == ("downstream", "login", "auth_refused")


def test_the_nginx_settings_of_authelia_redirect_clients_to_its_login_page(scene: Scene) -> None:
    """See https://www.authelia.com/integration/proxies/nginx/."""
    response = ask(scene, "authelia-nginx", "/a?b=c", "Accept: application/json")
    location = urlsplit(response.field("Location"))
    assert (response.status, location.netloc, response.body) == (302, "auth.example.com", b"")
    assert parse_qs(location.query)["rd"] == ["https://authelia-nginx.test/a?b=c"]


# Authentik: https://docs.goauthentik.io/add-secure-apps/providers/proxy/


def test_authentik_begins_a_login_with_a_cookie(scene: Scene) -> None:
    """See https://docs.goauthentik.io/add-secure-apps/providers/proxy/server_caddy."""
    response = ask(scene, "authentik", "/a", PAGE)
    assert (response.status, urlsplit(response.field("Location")).netloc) == (302, "authentik.company")
    assert response.field("Set-Cookie").startswith("authentik_proxy_1=state;")
    fields = got(ask(scene, "authentik", "/a", LOGGED_IN, "User-Agent: test", "X-Authentik-Entitlements: root"))
    assert (fields["x-authentik-username"], fields["x-authentik-groups"]) == ("alice", "admins|dev")
    assert "x-authentik-entitlements" not in fields  # the answer has no value for it
    assert fields["user-agent"] == "test"


def test_the_nginx_settings_of_authentik_also_work_with_the_balancer(scene: Scene) -> None:
    """See https://docs.goauthentik.io/add-secure-apps/providers/proxy/server_nginx."""
    response = ask(scene, "authentik-nginx", "/a?b=c&d=e", "X-Original-URI: /outpost.goauthentik.io/ping")
    assert response.status == 302
    assert response.field("Location") == (
        "/outpost.goauthentik.io/start?rd=https%3A%2F%2Fauthentik-nginx.test%2Fa%3Fb%3Dc%26d%3De"
    )
    assert response.field("Set-Cookie").startswith("authentik_proxy_1=state;")
    assert got(ask(scene, "authentik-nginx", "/a", LOGGED_IN))["x-authentik-username"] == "alice"


# oauth2-proxy: https://oauth2-proxy.github.io/oauth2-proxy/configuration/integrations/nginx


def test_oauth2_proxy_gets_the_whole_url_and_renews_sessions(scene: Scene) -> None:
    response = ask(scene, "oauth2", "/a?b=c&d=e")
    location = urlsplit(response.field("Location"))
    assert (response.status, location.path) == (302, "/oauth2/sign_in")
    assert parse_qs(location.query) == {"rd": ["https://oauth2.test/a?b=c&d=e"]}
    passed = ask(scene, "oauth2", "/a?refresh=1", LOGGED_IN, "X-User: root")
    assert (got(passed)["x-user"], got(passed)["x-email"]) == ("alice", "a@b.example")
    assert [cookie.partition(";")[0] for cookie in passed.all("Set-Cookie")] == [
        "_oauth2_proxy_0=new",
        "_oauth2_proxy_1=new",
    ]
    assert passed.field("Cache-Control") == "private"  # no shared cache may store the session
    usual = ask(scene, "oauth2", "/a", LOGGED_IN)
    assert (usual.all("Set-Cookie"), usual.all("Cache-Control")) == ([], ["private"])


def test_renewed_sessions_also_reach_clients_that_get_files(scene: Scene) -> None:
    for _ in range(2):  # the second response would be a ready one
        assert ask(scene, "files", "/a.txt", LOGGED_IN).body == b"a file"
    renewed = ask(scene, "files", "/a.txt?refresh=1", LOGGED_IN)
    assert (renewed.body, len(renewed.all("Set-Cookie"))) == (b"a file", 2)
    assert ask(scene, "files", "/a.txt").status == 401


def test_a_renewed_login_cookie_is_sent_once_together_with_the_sticky_cookie(scene: Scene) -> None:
    renewed = ask(scene, "sessions", "/a?refresh=1", LOGGED_IN)
    names = [cookie.partition("=")[0] for cookie in renewed.all("Set-Cookie")]
    assert (len(names), names.count("_oauth2_proxy_0"), names.count("_oauth2_proxy_1")) == (3, 1, 1)


def test_clients_cannot_forge_the_user_name_on_routes_without_a_login(scene: Scene, service: Origin) -> None:
    before = len(service.seen("/own"))
    fields = got(ask(scene, "office", "/", "Remote-User: root", "remote_user: root", "Authorization: x", "DNT: 1"))
    assert len(service.seen("/own")) == before
    assert fields.keys() & {"remote-user", "remote_user", "authorization", "dnt"} == {"dnt"}


# What the service gets.


def test_clients_cannot_forge_the_fields_that_the_login_service_gets(scene: Scene, service: Origin) -> None:
    service.on("/own", lambda talk, _: bool(talk.send(ok(b"", "Remote-User: bob"))))
    forged = [f"X-Forwarded-{name}: /public" for name in ("Uri", "Method", "Prefix")]
    forged += ["X-Original-URL: https://own.test/public", "X_Original_URI: /public", "X-Original-Method: GET"]
    about_page = ["If-None-Match: *", "Range: bytes=0-1", "Content-Type: text/plain"]
    body = b"upload"
    passed = ask(
        scene, "own", "/%61dmin?x=/../y", *forged, *about_page, "Cookie: a=b", "DNT: 1", method="PUT", body=body
    )
    seen = service.seen("/own")[-1]
    assert (seen.method, seen.target, seen.body) == ("GET", "/own", b"")
    assert {name: seen.field(name) for name in ("X-Forwarded-Uri", "X-Forwarded-Method", "X-Real-IP", "DNT")} == {
        "X-Forwarded-Uri": "/admin?x=/../y",
        "X-Forwarded-Method": "PUT",
        "X-Real-IP": "198.51.100.7",
        "DNT": "1",
    }
    assert seen.field("X-Original-URL") == "https://own.test/admin?x=/../y"
    assert (seen.field("X-Original-Method"), seen.field("X-Forwarded-Host")) == ("PUT", "own.test")
    assert seen.field("X-Policy") == "own.test"
    for name in ("X_Original_URI", "If-None-Match", "Range", "Content-Length", "Cookie", "X-Route"):
        assert not seen.all(name), name
    told = json.loads(passed.body)
    assert (told["line"], told["body"]) == ("PUT /%61dmin?x=/../y HTTP/1.1", "upload")
    assert (got(passed)["remote-user"], got(passed)["x-route"], got(passed)["if-none-match"]) == ("bob", "1", "*")
    assert got(passed)["x-name"] == "bob"
    assert got(passed)["x-request-id"] == seen.field("X-Request-Id")


def test_uploads_that_wait_for_the_login_service_do_not_occupy_a_backend(
    scene: Scene, service: Origin, origin: Origin
) -> None:
    asked: list[Talk] = []
    service.on("/own", lambda talk, _: asked.append(talk) or True)
    with scene.connect("web") as client:
        client.send(text("own", "/upload", method="POST", body=b"x" * 300_000)[:1000])
        assert eventually(lambda: asked)
        assert not origin.seen("/upload")
        assert scene.metric("balancer_backend_in_flight", pool="app") == 0
        asked.pop().send(ok(b"", status="204 No Content").replace(b"Content-Length: 0\r\n", b""))
        client.send(text("own", "/upload", method="POST", body=b"x" * 300_000)[1000:])
        assert len(json.loads(client.response().body)["body"]) == 300_000


def test_websockets_need_a_login(scene: Scene, service: Origin, origin: Origin) -> None:
    origin.on(
        "/ws",
        lambda talk, _: bool(
            talk.send("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\nhello")
        ),
    )
    upgrade = "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Key: x"
    assert ask(scene, "authelia", "/ws", *upgrade).status == 401
    with scene.connect("web") as client:
        client.send(text("authelia", "/ws", *upgrade, LOGGED_IN))
        assert client.response(interim=True).status == 101
        assert client.exactly(5) == b"hello"
    assert not service.seen("/api/authz/forward-auth")[-1].all("Upgrade")


def test_preflight_requests_need_no_login_and_scripts_can_read_refusals(scene: Scene) -> None:
    asks = "Origin: https://a.test", "Access-Control-Request-Method: GET"
    assert ask(scene, "authelia", "/a", *asks, method="OPTIONS").status == 204
    refused = ask(scene, "authelia", "/a", asks[0])
    assert (refused.status, refused.field("Access-Control-Allow-Origin")) == (401, "https://a.test")
    passed = ask(scene, "oauth2", "/a?refresh=1", asks[0], LOGGED_IN)
    assert (passed.field("Access-Control-Allow-Origin"), len(passed.all("Set-Cookie"))) == ("https://a.test", 2)


# A service that does not answer.


def assert_refused(scene: Scene, host: str, status: int, reason: str) -> None:
    response = ask(scene, host, "/secret", LOGGED_IN)
    assert (response.status, bool(response.field("Proxy-Status"))) == (status, True)
    line = scene.logged(route=host, reason=reason)
    assert (line["phase"], line["status"], line["backend"]) == ("login", status, "-")
    assert scene.ended("web", reason) >= 1


def test_no_request_passes_without_an_answer_of_the_login_service(
    scene: Scene, service: Origin, origin: Origin
) -> None:
    service.on("/slow", lambda *_: True)
    assert_refused(scene, "slow", 504, "auth_timeout")
    assert_refused(scene, "down", 502, "auth_failed")
    assert_refused(scene, "empty", 503, "auth_unavailable")
    for answer in (
        b"",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab",
        b"SSH-2.0-x\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nA: b",
    ):
        service.on("/own", lambda talk, _, answer=answer: bool(talk.send(answer)) and False)
        assert ask(scene, "own", "/secret").status == 502, answer
    assert not origin.seen("/secret")


def test_a_refusal_of_the_login_service_that_is_too_long_causes_502(scene: Scene, service: Origin) -> None:
    long = b"x" * 300_000
    service.on("/own", lambda talk, _: bool(talk.send(ok(long, status="403 Forbidden"))))
    assert ask(scene, "own").status == 502
    service.on("/own", lambda talk, _: bool(talk.send(ok(long[:200_000], status="403 Forbidden"))))
    assert len(ask(scene, "own").body) == 200_000
    service.on("/own", lambda talk, _: bool(talk.send(ok(long))))
    assert ask(scene, "own").status == 200


def test_an_error_of_the_login_service_reaches_the_client(scene: Scene, service: Origin) -> None:
    service.on("/own", lambda talk, _: bool(talk.send(ok(b"no database", status="500 Internal Server Error"))))
    response = ask(scene, "own")
    assert (response.status, response.body) == (500, b"no database")
    assert scene.logged(route="own", status=500)["reason"] == "auth_failed"


def test_if_a_backend_of_the_login_service_fails_another_one_is_asked(scene: Scene, service: Origin) -> None:
    service.on("/", lambda talk, _: bool(talk.send(ok(b"", "Remote-User: bob"))))
    assert [ask(scene, "twice").status for _ in range(4)] == [200] * 4


def test_the_request_to_the_login_service_ends_if_the_client_disconnects(scene: Scene, service: Origin) -> None:
    asked: list[Talk] = []
    service.on("/own", lambda talk, _: asked.append(talk) or True)
    with scene.connect("web") as client:
        client.send(text("own"))
        assert eventually(lambda: asked)
        assert scene.metric("balancer_backend_in_flight", pool="login") == 1
    assert eventually(lambda: scene.metric("balancer_backend_in_flight", pool="login") == 0)
    assert scene.logged(route="own", status=499)["reason"] == "client_gone"
    for _ in range(20):  # requests of clients that have already left
        with scene.connect("web") as client:
            client.send(text("own"))
    assert eventually(lambda: scene.metric("balancer_backend_in_flight", pool="login") == 0)
    assert not re.search("Traceback|never awaited", scene.daemon.stderr), scene.daemon.stderr


def test_a_balancer_that_is_its_own_login_service_answers_with_508(scene: Scene) -> None:
    assert ask(scene, "loop").status == 508


def test_a_login_does_not_affect_other_requests_on_the_same_connection(scene: Scene) -> None:
    with scene.connect("web") as client:
        client.send(text("oauth2", "/a?refresh=1", LOGGED_IN)).response()
        response = client.send(text("open", "/a", "X-User: me")).response()
        assert (response.status, response.all("Set-Cookie"), got(response).get("x-user")) == (200, [], None)


def test_a_reload_finishes_waiting_requests_with_the_old_service(scene: Scene, service: Origin) -> None:
    asked: list[Talk] = []
    service.on("/own", lambda talk, _: asked.append(talk) or True)
    with scene.connect("web") as client:
        client.send(text("own"))
        assert eventually(lambda: asked)
        settings = yaml.safe_load(scene.daemon.config_path.read_text())
        settings["routes"] = [{"name": "open", "pool": "app"}]
        settings["pools"] = {"app": settings["pools"]["app"]}
        scene.daemon.write(settings)
        assert by_request(scene.daemon).ok
        assert "remote-user" not in got(ask(scene, "own"))
        asked.pop().send(ok(b"", "Remote-User: bob"))
        assert got(client.response())["remote-user"] == "bob"
    assert "Traceback" not in scene.daemon.stderr
