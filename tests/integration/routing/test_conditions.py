"""Conditions with exceptions, alternatives, names and lookup tables, in a running daemon."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, ok

BOTS = {"headers_regex": {"User-Agent": "(?i).*(bot|spider).*"}}


def answered(name: str, match: dict[str, Any]) -> dict[str, Any]:
    return {"name": name, "match": match, "respond": {"body": name}}


def configuration(port: int) -> dict[str, Any]:
    return {
        "listeners": {
            "web": {"bind": "127.0.0.1:0", "limits": {"extra_methods": ["BAN", "VERSION-CONTROL"]}},
            "plain": {"bind": "127.0.0.1:0"},
            "proxied": {"bind": "127.0.0.1:0", "trusted_proxies": "127.0.0.1"},
        },
        "conditions": {
            "internal": {"client": "10.0.0.0/8"},
            "shop": {"hosts": "shop.example", "not": {"conditions": "internal"}},
        },
        "maps": {
            "tenant": {
                "of": "{host}",
                "values": {"acme.example": "acme", "*.acme.example": "acme-branch"},
                "values_regex": {r"([a-z]+)\.customers\.example": "{1}"},
            },
            "moved": {
                "of": "{path}",
                "values": {"/old": "/new{query}", "/Café": "https://cafe.example/"},
                "values_regex": {"/blog/([0-9]+)/(?P<rest>.*)": "https://blog.example{rest}/{1}"},
            },
        },
        "routes": [
            {"name": "moved", "match": {"values": {"{map.moved}": "*"}}, "redirect": "{map.moved}"},
            answered("ban", {"methods": "BAN", "path": "/ban"}),
            answered("shop", {"conditions": "shop", "path_prefix": ["/cart", "/pay"]}),
            answered("acme", {"values_regex": {"{map.tenant}": "acme.*"}}),
            answered("cookie", {"path": "/cookie", "cookies": {"group": "b"}, "not": BOTS}),
            answered("either", {"path": "/either", "any": [{"methods": "GET"}, {"headers": {"X-Key": "1"}}]}),
            answered("secure", {"path": "/scheme", "values": {"{scheme}": "https"}}),
            {
                "name": "app",
                "match": {"path_prefix": "/app"},
                "pool": "app",
                "headers": {"request": {"set": {"X-Tenant": "{map.tenant}"}}},
            },
        ],
        "pools": {"app": {"backends": [f"127.0.0.1:{port}"], "keepalive": {"idle": "300ms"}}},
    }


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    scene = Scene(configuration(origin.port), tmp_path_factory.mktemp("conditions"))
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def ask(
    scene: Scene, target: str, *fields: str, host: str = "a", method: str = "GET", listener: str = "web"
) -> Message:
    lines = "".join(f"{field}\r\n" for field in (f"Host: {host}", *fields))
    with scene.connect(listener) as client:
        return client.send(f"{method} {target} HTTP/1.1\r\n{lines}\r\n").response(method)


def body(message: Message) -> str:
    return message.body.decode() if message.status == 200 else str(message.status)


def test_a_lookup_table_can_select_a_route_and_the_target_of_a_redirect(scene: Scene) -> None:
    def target(path: str) -> str:
        return ask(scene, path).field("location")

    assert target("/old?a=1") == "/new?a=1"
    assert target("/OLD;jsessionid=1") == "/new"
    assert target("/caf%c3%a9") == "https://cafe.example/"
    assert target("/blog/7/.evil.example") == "https://blog.example/.evil.example/7"
    assert ask(scene, "/other").status == 404


@pytest.mark.parametrize(
    ("host", "found"), [("acme.example:81", "acme"), ("x.acme.example", "acme"), ("acme.customers.example", "acme")]
)
def test_a_lookup_table_can_have_names_and_wildcards_and_patterns(scene: Scene, host: str, found: str) -> None:
    assert body(ask(scene, "/", host=host)) == found
    assert ask(scene, "/", host="bcme.example").status == 404


def test_backends_get_results_of_a_lookup_table(scene: Scene, origin: Origin) -> None:
    origin.on("/app/tenant", lambda talk, _: bool(talk.send(ok())))
    ask(scene, "/app/tenant", host="other.customers.example")
    ask(scene, "/app/tenant")
    assert [seen.all("x-tenant") for seen in origin.seen("/app/tenant")] == [["other"], []]


def test_named_conditions_can_contain_hosts_and_exceptions(scene: Scene) -> None:
    for listener, sender, found in (
        ("web", "10.1.1.1", "shop"),
        ("proxied", "10.1.1.1", "404"),
        ("proxied", "9.9.9.9", "shop"),
    ):
        fields = [f"X-Forwarded-For: {sender}"]
        assert body(ask(scene, "/pay/now", *fields, host="shop.example", listener=listener)) == found, (
            listener,
            sender,
        )
    assert body(ask(scene, "/cart", host="shop.example")) == "shop"
    assert ask(scene, "/carts", host="shop.example").status == ask(scene, "/cart").status == 404


def test_a_route_can_require_a_cookie_and_exclude_a_user_agent(scene: Scene) -> None:
    assert body(ask(scene, "/cookie", "Cookie: a=b; group=b")) == "cookie"
    assert ask(scene, "/cookie", "Cookie: group=bb").status == 404
    assert ask(scene, "/cookie", "Cookie: group=b", "User-Agent: GreatBot/1.0").status == 404


def test_the_allow_field_includes_methods_of_alternative_conditions(scene: Scene) -> None:
    assert body(ask(scene, "/either")) == body(ask(scene, "/either", "X-Key: 1", method="DELETE")) == "either"
    assert ask(scene, "/either", method="HEAD").status == 200
    refused = ask(scene, "/either", method="DELETE")
    assert (refused.status, refused.field("allow")) == (405, "GET, HEAD")


def test_conditions_can_test_the_scheme(scene: Scene) -> None:
    assert ask(scene, "/scheme").status == 404
    assert body(ask(scene, "/scheme", "X-Forwarded-Proto: https", listener="proxied")) == "secure"


def test_a_listener_accepts_extra_methods(scene: Scene, origin: Origin) -> None:
    assert body(ask(scene, "/ban", method="BAN")) == "ban"
    assert ask(scene, "/app/x", "Content-Length: 0", method="VERSION-CONTROL").status == 200
    assert [message.method for message in origin.seen("/app/x")] == ["VERSION-CONTROL"]
    assert ask(scene, "/app/x", method="Label").status == 501
    assert ask(scene, "/app/x", method="BAN", listener="plain").status == 200
    assert ask(scene, "/app/x", "Bad Field: 1", method="BAN").status == 400


def test_an_ambiguous_path_cannot_bypass_a_condition_that_excludes_a_path(scene: Scene) -> None:
    assert ask(scene, "/app/..%2Fold").status == 400
