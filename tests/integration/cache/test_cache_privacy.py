"""The cache must never give one client's response to another client. A real daemon is tested for each such risk."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request
from tests.support.network.certificates import authority, issued
from tests.support.origins.cached_site import FRESH, STALE, Held, Page, cache_status, last_response, not_modified

PRIVATE = "Cache-Control: private, max-age=1000"
PUBLIC = "Cache-Control: public, max-age=1000"


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    with Origin() as made:
        made.on("/login", lambda talk, asked: bool(talk.send(ok(b"", f"Remote-User: {asked.field('name')}"))))
        yield made


@pytest.fixture(scope="module")
def file(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    downloads = tmp_path_factory.mktemp("downloads")
    (downloads / "ann").write_text("ann")
    (downloads / "bob").write_text("bob")
    app = {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "200ms"}}
    routes: dict[str, dict[str, Any]] = {
        "timed": {"cache": "1h"},
        "passed": {"headers": {"request": {"set": {"X-User": "{query.user}{header.Name}"}}}},
        "added": {"headers": {"response": {"set": {"X-For": "{header.Name}"}}}},
        "cors": {"cors": ["https://ann.test", "https://bob.test"]},
        "sticky": {"pool": "sticky", "cache": "1h"},
        "downloads": {"internal_files": {"/inner": str(downloads)}},
        "login": {"forward_auth": {"pool": "app", "path": "/login", "copy_headers": ["Remote-User"]}},
        "office": {"allow": ["127.0.0.2"]},
        "sorry": {"pool": "retried", "fallback": "sorry"},
        "reloaded": {},
    }
    listed = [
        {"name": name, "match": {"path_prefix": f"/{name}"}, "pool": "app", "cache": "on", **keys}
        for name, keys in routes.items()
    ]
    pair = issued("a")
    tls = {
        "certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}],
        "client_ca": str(authority("client authority").cert_path),
        "client_auth": "optional",
    }
    with Origin() as sorry:
        sorry.fallback = lambda talk, _: bool(talk.send(ok(b"sorry", FRESH)))
        yield {
            "workers": 1,
            "listeners": {
                "web": {
                    "bind": "127.0.0.1:0",
                    "trusted_proxies": ["127.0.0.3"],
                    "trusted_for": ["address", "scheme", "host"],
                },
                "tls": {"bind": "127.0.0.1:0", "tls": tls},
            },
            "routes": [*listed, {"name": "usual", "pool": "app", "cache": "on"}],
            "pools": {
                "app": app,
                "sticky": app | {"sticky": "cookie"},
                "retried": app | {"retry": {"attempts": 1}},
                "sorry": app | {"backends": [f"127.0.0.1:{sorry.port}"]},
            },
        }


@pytest.fixture(scope="module")
def scene(file: dict[str, Any], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    made = Scene(file, tmp_path_factory.mktemp("cache_privacy"))
    yield made
    try:
        made.assert_at_rest()
    finally:
        made.close()


def personal(origin: Origin, *fields: str, prefix: str = "") -> Page:
    """Return a page that answers the first request with `ann`, and all later requests with `bob`."""
    return Page(origin, ok(b"ann", *fields), ok(b"bob", *fields), prefix=prefix)


@pytest.mark.parametrize(
    ("ann", "bob", "fields"),
    [
        ("Name: ann", "Name: bob", [PRIVATE]),
        ("Name: ann", "Name: bob", ["Cache-Control: no-store, max-age=1000"]),
        ("Name: ann", "Name: bob", [PUBLIC, "Set-Cookie: session=1"]),
        ("Name: ann", "Name: bob", [FRESH, "Vary: Name"]),
        ("Name: ann", "Name: ann", [FRESH, "Vary: *"]),
        ("Name: ann", "Name: ann", [FRESH, "Vary: X-Forwarded-For"]),
        ("Authorization: Basic YW5uOg==", "Authorization: Basic Ym9iOg==", [FRESH]),
        ("Authorization: Basic YW5uOg==", "Name: bob", [PUBLIC]),
        ("Cookie: session=ann", "Cookie: session=bob", []),
        ("Cookie: session=ann", "Name: bob", [FRESH]),
    ],
)
def test_a_personal_response_is_not_shared(scene: Scene, origin: Origin, ann: str, bob: str, fields: list[str]) -> None:
    page = personal(origin, *fields, prefix="/timed")
    assert [scene.ask("web", page.path, field).body for field in (ann, bob)] == [b"ann", b"bob"]


@pytest.mark.parametrize("fields", [[PRIVATE], [FRESH, "Set-Cookie: session=1"], [FRESH, "Vary: Name"]])
@pytest.mark.parametrize("leaves", [False, True])
def test_waiting_clients_do_not_get_the_personal_response_of_another_client(
    scene: Scene, origin: Origin, fields: list[str], leaves: bool
) -> None:
    held = Held()
    page = Page(origin, held, ok(b"bob", *fields))
    with ExitStack() as stack:
        ann, *others = (stack.enter_context(scene.connect("web")) for _ in range(4))
        ann.send(request(page.path, "Name: ann"))
        held.asked()
        for other in others:
            other.send(request(page.path, "Name: bob"))
        if leaves:
            ann.close()
            scene.logged(target=page.path, status=499, attempts=1)
        scene.ask("web", "/other")  # the worker has now read the earlier requests
        held.end(last_response(b"ann", *fields))
        assert [other.response().body for other in others] == [b"bob"] * 3
        assert leaves or ann.response().body == b"ann"


def test_a_cookie_in_a_304_response_reaches_only_one_client(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"page", *STALE, 'ETag: "1"'), not_modified(FRESH, "Set-Cookie: ann=1"), ok(b"page", FRESH))
    responses = [scene.ask("web", page.path) for _ in range(4)]
    assert [each.field("set-cookie") for each in responses] == ["", "ann=1", "", ""]
    assert {(each.status, each.body) for each in responses} == {(200, b"page")}


def test_a_background_refresh_does_not_store_a_private_response(scene: Scene, origin: Origin) -> None:
    public = ok(b"page", f"{FRESH}, stale-while-revalidate=1000", "Age: 1000")
    page = Page(origin, public, ok(b"ann", PRIVATE), ok(b"bob", PRIVATE))
    assert [scene.ask("web", page.path).body for _ in range(2)] == [b"page"] * 2
    assert eventually(lambda: len(page.requests) == 2)
    seen: list[bytes] = []

    def passes() -> bool:
        seen.append(scene.ask("web", page.path).body)
        return seen[-1] == b"bob"

    assert eventually(passes)
    assert b"ann" not in seen


def test_the_body_of_a_get_request_cannot_affect_the_page_that_other_clients_get(scene: Scene, origin: Origin) -> None:
    page = personal(origin, FRESH)
    assert [scene.ask("web", page.path, body=body).body for body in (b"user=ann", b"")] == [b"ann", b"bob"]


def test_each_host_has_separate_cache_entries_even_behind_a_proxy(scene: Scene, origin: Origin) -> None:
    page = Page(origin, lambda talk, asked: talk.send(ok(asked.field("x-forwarded-host").encode(), FRESH)))
    with scene.connect("web", source="127.0.0.3") as proxy:
        for host in ("ann.test", "bob.test", "ann.test"):
            assert proxy.send(request(page.path, f"X-Forwarded-Host: {host}")).response().body == host.encode()
    assert scene.ask("web", page.path, "X-Forwarded-Host: ann.test").body == b"a"
    with scene.connect("web") as client:
        assert client.send(f"GET {page.path} HTTP/1.1\r\nHost: b\r\n\r\n").response().body == b"b"


def test_clients_share_no_response_if_the_backend_gets_different_values_for_them(scene: Scene, origin: Origin) -> None:
    page = Page(origin, lambda talk, asked: talk.send(ok(asked.field("x-user").encode(), FRESH)), prefix="/passed")
    assert [scene.ask("web", page.path, f"Name: {name}").body for name in ("ann", "bob", "ann")] == [
        b"ann",
        b"bob",
        b"ann",
    ]
    assert len(page.requests) == 2


def test_header_fields_that_are_meant_for_one_client_are_not_stored(scene: Scene, origin: Origin) -> None:
    def both(prefix: str, field: str, *fields: str) -> list[Message]:
        page = Page(origin, ok(b"page", *fields, "X-Request-Id: of-ann"), prefix=prefix)
        responses = [scene.ask("web", page.path, field.format(name)) for name in ("ann", "bob", "bob")]
        assert len(page.requests) == 1
        assert [each.field("x-request-id") for each in responses] == ["of-ann", "", ""]
        return responses[:2]

    assert [each.field("x-for") for each in both("/added", "Name: {}", FRESH)] == ["ann", "bob"]
    allowed = [each.field("access-control-allow-origin") for each in both("/cors", "Origin: https://{}.test", FRESH)]
    assert allowed == ["https://ann.test", "https://bob.test"]
    assert [bool(each.field("set-cookie")) for each in both("/sticky", "Name: {}")] == [True, False]


def test_a_file_that_is_sent_through_x_accel_redirect_is_not_stored(scene: Scene, origin: Origin) -> None:
    answers = [ok(b"", PUBLIC, f"X-Accel-Redirect: /inner/{name}") for name in ("ann", "bob")]
    page = Page(origin, *answers, prefix="/downloads")
    assert [scene.ask("web", page.path).body for _ in range(2)] == [b"ann", b"bob"]


def test_the_cache_treats_a_login_at_a_gate_like_an_authorization_header(scene: Scene, origin: Origin) -> None:
    page = Page(origin, lambda talk, asked: talk.send(ok(asked.field("remote-user").encode(), FRESH)), prefix="/login")
    assert [scene.ask("web", page.path, f"Name: {name}").body for name in ("ann", "bob")] == [b"ann", b"bob"]


def test_access_rules_also_apply_to_cache_hits(scene: Scene, origin: Origin) -> None:
    page = Page(origin, ok(b"inner", FRESH), prefix="/office")
    with scene.connect("web", source="127.0.0.2") as client:
        assert [cache_status(client.send(request(page.path)).response()) for _ in range(2)][1] == "hit"
    assert scene.ask("web", page.path).status == 403


def test_the_cache_treats_a_client_certificate_like_an_authorization_header(scene: Scene, origin: Origin) -> None:
    page = personal(origin, FRESH)
    for name in ("ann", "bob", ""):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if name:
            pair = issued(name, ca="client authority", common_name=name)
            context.load_cert_chain(pair.cert_path, pair.key_path)
        with scene.connect("tls") as plain, Talk(context.wrap_socket(plain.sock)) as client:
            assert client.send(request(page.path)).response().body == (name or "bob").encode()
    assert len(page.requests) == 3


def test_a_connection_with_an_ntlm_login_bypasses_the_cache(scene: Scene, origin: Origin) -> None:
    logged_in: set[socket.socket] = set()

    def answer(talk: Talk, asked: Message) -> object:
        if asked.field("authorization"):
            logged_in.add(talk.sock)
        return talk.send(ok(b"ann" if talk.sock in logged_in else b"guest", PUBLIC))

    page = Page(origin, answer)
    with scene.connect("web") as ann:
        assert ann.send(request(page.path, "Authorization: NTLM TlRMTVNTUAAD")).response().body == b"ann"
        assert ann.send(request(page.path)).response().body == b"ann"
        assert scene.ask("web", page.path).body == b"guest"
        assert ann.send(request(page.path)).response().body == b"ann"


def test_a_fallback_page_is_not_stored_and_a_stale_page_is_preferred_to_it(scene: Scene, origin: Origin) -> None:
    busy = ok(status="503 Busy")
    page = Page(origin, busy, prefix="/sorry")
    assert scene.ask("web", page.path).body == b"sorry"
    page.answers = [ok(b"page", *STALE)]
    assert eventually(lambda: scene.ask("web", page.path).body == b"page")
    page.answers = [busy]
    assert scene.ask("web", page.path).body == b"page"


@pytest.mark.ci
def test_a_reload_drops_the_entries_only_if_it_changes_the_fingerprint_of_the_route(
    scene: Scene, origin: Origin, file: dict[str, Any]
) -> None:
    def reloaded(headers: dict[str, Any]) -> Message:
        routes = [route | {"headers": headers} if route["name"] == "reloaded" else route for route in file["routes"]]
        scene.daemon.write({**file, "routes": routes, "log": {"access": str(scene.log_path)}})
        assert by_request(scene.daemon).ok
        return scene.ask("web", page.path)

    page = personal(origin, FRESH, prefix="/reloaded")
    assert [scene.ask("web", page.path).body for _ in range(2)] == [b"ann"] * 2
    for value in ("1", "2"):
        hit = reloaded({"response": {"set": {"X-New": value}}})
        assert (hit.body, hit.field("x-new")) == (b"ann", value)
    assert reloaded({"request": {"set": {"X-Tenant": "bob"}}}).body == b"bob"
