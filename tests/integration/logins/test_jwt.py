"""`jwt` in a real daemon: which tokens pass, over which protocols, and what the other features see of them."""

import hmac
import json
import secrets
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from tests.support.clients.call_client import CallClient
from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import PATIENCE, Message, Origin, Scene, eventually, ok, request
from tests.support.logins.provider import Provider, encoded, private_key, public_jwk
from tests.support.logins.sites import explanation, sites, url
from tests.support.logins.visitor import ask, forwarded
from tests.support.origins.http2_origin import Http2Origin, echo, message
from tests.support.origins.websocket_origin import running_websocket_origins

FORGED_FIELDS = "X-User: root", "x_user: root", "X-Roles: root", "X-Tenant: root"


def public_pem() -> bytes:
    return private_key("first").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


@pytest.fixture(scope="module")
def provider() -> Iterator[Provider]:
    with closing(Provider()) as provider:
        yield provider


@pytest.fixture(scope="module")
def scene(provider: Provider, origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("jwt")
    (folder / "key.pem").write_bytes(public_pem())
    jwt = provider.jwt(headers={"X-User": "sub", "X-Roles": "realm.roles"}, from_cookie="token")
    line = "{user} {claim.tenant}"
    settings = sites(
        origin,
        api={"jwt": jwt, "cors": ["https://a.test"], "headers": {"request": {"set": {"X-Tenant": "{claim.tenant}"}}}},
        file={"jwt": provider.jwt(keys_file=str(folder / "key.pem"))},
        direct={"jwt": provider.jwt(keys_url=f"{provider.issuer}/keys")},
        other={"jwt": provider.jwt(audiences=["other"])},
        admin={"jwt": provider.jwt(require={"groups": "admins"})},
        office={"jwt": jwt, "allow": "198.51.100.0/24", "satisfy": "any"},
        cached={"jwt": jwt, "cache": "on"},
        limited={"jwt": jwt, "rate_limits": "tenants"},
        logged={"jwt": jwt, "access_log": {"path": str(folder / "claims.log"), "format": line}},
        sockets={"jwt": jwt, "pool": "sockets"},
        calls={"jwt": jwt, "pool": "calls", "match": {"path_prefix": "/test.Service"}},
        open={},
    )
    names = [route["name"] for route in settings["routes"]]
    settings["listeners"]["web"] |= {"routes": names, "bypasses": "gold", "trusted_proxies": ["127.0.0.0/8"]}
    settings["listeners"]["plans"] = {"bind": "127.0.0.1:0", "http2": "on", "jwt": jwt}
    settings["listeners"]["plans"]["routes"] = ["health", "gold", "bob", "rest"]
    settings["routes"] += [
        {"name": "health", "match": {"path": "/health"}, "jwt": "off", "respond": {"body": "well"}},
        {"name": "gold", "match": {"values": {"{claim.plan}": "gold"}}, "pool": "app"},
        {"name": "bob", "match": {"values": {"{user}": "bob"}}, "respond": {"body": "bob"}},
        {"name": "rest", "respond": {"body": "rest"}},
    ]
    settings["rate_limits"] = {"tenants": {"requests": "2/h", "by": "{claim.tenant}"}}
    with Http2Origin(echo) as calls, running_websocket_origins(1) as [sockets]:
        settings["pools"]["calls"] = {"protocol": "http2", "backends": [calls.address]}
        settings["pools"]["sockets"] = {"backends": [f"127.0.0.1:{sockets}"]}
        with closing(Scene(settings, folder)) as scene:
            yield scene
            logs = scene.daemon.stderr + scene.log_path.read_text()
            assert [text for text in ("Traceback", *provider.issued) if text[-30:] in logs] == []


def get(scene: Scene, site: str, *fields: str, target: str = "/") -> Message:
    return ask(url(scene.daemon, site, target), *fields)


def test_only_a_request_with_a_token_reaches_the_backend(scene: Scene, provider: Provider) -> None:
    refusal = get(scene, "api")
    assert (refusal.status, refusal.field("WWW-Authenticate")[:6]) == (401, "Bearer")
    token = provider.token(realm={"roles": ["a", "b"]}, tenant="north")
    for field in f"Authorization: Bearer {token}", f"Authorization: bearer {token}", f"Cookie: a=b; token={token}":
        seen = forwarded(get(scene, "api", field))
        assert [seen.field(name) for name in ("X-User", "X-Roles", "X-Tenant")] == ["alice", "a,b", "north"]
        assert token in seen.field(field.partition(":")[0])


@pytest.mark.parametrize("site", ["api", "file", "direct"])
def test_the_key_decides_the_algorithm(scene: Scene, provider: Provider, site: str) -> None:
    head, claims, signature = provider.token().split(".")
    none, symmetric = (encoded(json.dumps({"alg": name, "kid": "first"}).encode()) for name in ("none", "HS256"))
    own_key = {"kid": "first", "jwk": public_jwk("second"), "jku": f"{provider.issuer}/foreign"}
    forged = [
        f"{none}.{claims}.",
        f"{symmetric}.{claims}.{encoded(hmac.digest(public_pem(), f'{symmetric}.{claims}'.encode(), 'sha256'))}",
        f"{head}.{provider.token(sub='root').split('.')[1]}.{signature}",
        f"{head}.{claims}.",
        provider.token(key="second", header=own_key),
        provider.token(key="second", iss="\ud800"),
        "ä.ö.ü",
    ]
    assert get(scene, site, f"Authorization: Bearer {head}.{claims}.{signature}").status == 200
    assert [get(scene, site, f"Authorization: Bearer {token}").status for token in forged] == [401] * len(forged)
    assert provider.server.seen("/foreign") == []


@pytest.mark.parametrize(
    ("changed", "status", "cause"),
    [
        ({"iss": "https://other.test"}, 401, '`iss` is "https://other.test", expected "http://127.0.0.1'),
        ({"iss": "https://other.test", "key": "second"}, 401, '`iss` is "https://other.test"'),
        ({"aud": "account"}, 401, '`aud` is "account", expected "shop"'),
        ({"exp": None}, 401, "`exp` is missing"),
        ({"exp": 1000}, 401, "has expired"),
        ({}, 403, '`groups` is ["staff"], expected "admins"'),
    ],
)
def test_why_names_the_claim_that_failed(
    scene: Scene, provider: Provider, changed: dict[str, Any], status: int, cause: str
) -> None:
    name = secrets.token_hex(8)
    assert get(scene, "admin", provider.bearer(**changed), f"X-Request-Id: {name}").status == status
    assert cause in explanation(scene.daemon, name)


def test_the_clock_of_the_provider_may_be_a_little_ahead(scene: Scene, provider: Provider) -> None:
    assert get(scene, "api", provider.bearer(iat=time.time() + 50, nbf=time.time() + 50)).status == 200


def test_a_known_token_expires(scene: Scene, provider: Provider) -> None:
    field = provider.bearer(exp=time.time() - 59.7)
    assert eventually(lambda: get(scene, "api", field).status == 401)


def test_each_route_applies_its_own_rules_to_a_known_token(scene: Scene, provider: Provider) -> None:
    field = provider.bearer()
    assert [get(scene, site, field).status for site in ("api", "other", "admin") * 2] == [200, 401, 403] * 2


def test_an_unchecked_second_token_does_not_reach_the_backend(scene: Scene, provider: Provider) -> None:
    fields = provider.bearer(), "Authorization: Bearer unchecked"
    for order in fields, fields[::-1]:
        assert b"unchecked" not in get(scene, "api", *order).body


@pytest.mark.parametrize("site", ["api", "file", "open"])
def test_clients_cannot_forge_the_identity_on_any_route_to_the_pool(
    scene: Scene, provider: Provider, site: str
) -> None:
    assert "root" not in dict(forwarded(get(scene, site, provider.bearer(), *FORGED_FIELDS)).fields).values()


def test_clients_cannot_remove_the_identity(scene: Scene, provider: Provider) -> None:
    assert forwarded(get(scene, "api", provider.bearer(), "Connection: X-User")).field("X-User") == "alice"


def test_a_claim_cannot_add_a_field(scene: Scene, provider: Provider) -> None:
    value = "a\r\nX-Added: 1"
    assert forwarded(get(scene, "api", provider.bearer(sub=value, tenant=value))).all("X-Added") == []


def test_an_allowed_address_can_replace_the_token(scene: Scene, provider: Provider) -> None:
    assert forwarded(get(scene, "office", "X-Forwarded-For: 198.51.100.1", *FORGED_FIELDS)).all("X-User") == []
    assert (get(scene, "office").status, get(scene, "office", provider.bearer()).status) == (401, 200)


def test_a_preflight_needs_no_token_and_scripts_can_read_the_refusal(scene: Scene, origin: Origin) -> None:
    fields = "Origin: https://a.test", "Access-Control-Request-Method: GET"
    assert ask(url(scene.daemon, "api", "/preflight"), *fields, method="OPTIONS").status == 204
    assert ask(url(scene.daemon, "file", "/preflight"), *fields, method="OPTIONS").status == 401  # without `cors`
    assert origin.seen("/preflight") == []
    assert get(scene, "api", fields[0]).field("Access-Control-Allow-Origin") == "https://a.test"


def test_the_cache_shares_only_public_responses_and_only_after_the_login(
    scene: Scene, provider: Provider, origin: Origin
) -> None:
    def answers(path: str, control: str) -> list[bytes]:
        origin.on(path, lambda talk, seen: bool(talk.send(ok(seen.field("X-User").encode(), control))))
        cookies = [f"Cookie: token={provider.token(sub=user)}" for user in ("ann", "bob")]
        return [get(scene, "cached", cookie, target=path).body for cookie in cookies]

    assert answers("/own", "Cache-Control: max-age=600") == [b"ann", b"bob"]
    assert answers("/varied", "Cache-Control: public, max-age=600\r\nVary: X-User") == [b"ann", b"bob"]
    assert eventually(lambda: answers("/public", "Cache-Control: public, max-age=600") in ([b"ann"] * 2, [b"bob"] * 2))
    assert get(scene, "cached", target="/public").status == 401


def test_conditions_see_the_claims_from_the_first_request_on(scene: Scene, provider: Provider) -> None:
    for field in [provider.bearer(plan="gold")] * 2:
        assert forwarded(scene.ask("plans", "/", field, method="POST", body=b"order")).body == b"order"
    with closing(Http2Client.connect(scene.daemon.address("plans"))) as client:
        streams = [client.begin("/", ("authorization", f"Bearer {provider.token(sub=user)}")) for user in ("bob", "a")]
        assert [client.answer(stream).body for stream in streams] == [b"bob", b"rest"]
    assert scene.ask("plans", "/", provider.bearer(plan="gold", aud="other")).status == 401


def test_only_the_route_decides_about_an_exception(scene: Scene) -> None:
    assert scene.ask("plans", "/health", "Authorization: Bearer damaged").body == b"well"
    for target in "/?/health", "/health/../orders":
        assert scene.ask("plans", target, "X-Forwarded-Uri: /health", "User-Agent: GoogleHC/1.0").status in (400, 401)


def test_a_connection_does_not_keep_the_identity(scene: Scene, provider: Provider) -> None:
    with scene.connect("plans") as client:
        client.send(request("/", provider.bearer(sub="bob")) + request() + request("/", provider.bearer()))
        assert (client.response().body, client.response().status, client.response().body) == (b"bob", 401, b"rest")


def test_rate_limits_count_by_a_claim(scene: Scene, provider: Provider) -> None:
    assert [get(scene, "limited", provider.bearer(tenant=each)).status for each in "aaab"] == [200, 200, 429, 200]


def test_the_log_has_claims(scene: Scene, provider: Provider) -> None:
    get(scene, "logged", provider.bearer(tenant="north"))
    log = scene.daemon.folder / "claims.log"
    assert eventually(lambda: log.exists() and log.read_text().endswith("\n"))
    assert log.read_text() == "alice north\n"


def test_grpc_needs_a_token(scene: Scene, provider: Provider) -> None:
    with scene.connect("web") as talk:
        client, hello = CallClient(talk), message(b"hello")
        assert client.finish(client.call(hello)).status == 16  # UNAUTHENTICATED
        reply = client.finish(client.call(hello, ("authorization", f"Bearer {provider.token()}")))
        assert (reply.status, reply.body) == (0, hello)


def test_a_websocket_needs_a_token(scene: Scene, provider: Provider) -> None:
    def echoed(**fields: str) -> str | bytes:
        sock = socket.create_connection(scene.daemon.address("web"))
        with connect("ws://sockets.test/", sock=sock, additional_headers=fields, open_timeout=PATIENCE) as client:
            client.send("hello")
            return client.recv(PATIENCE)

    assert echoed(Authorization=f"Bearer {provider.token()}") == "hello"
    with pytest.raises(InvalidStatus, match="401"):
        echoed()


def test_other_clients_are_served_during_a_flood_of_forged_tokens(scene: Scene, provider: Provider) -> None:
    head, _, signature = provider.token().split(".")

    def flood(number: int) -> set[int]:
        tokens = [f"Bearer {head}.{encoded(b'%d %d' % (number, each))}.{signature}" for each in range(80)]
        with closing(Http2Client.connect(scene.daemon.address("web"))) as client:
            address = "x-forwarded-for", "192.0.2.1"
            streams = [client.begin("/", ("authorization", token), address, host="api.test") for token in tokens]
            return {client.answer(stream).status for stream in streams}

    known = provider.bearer()
    with ThreadPoolExecutor(4) as threads:
        floods = [threads.submit(flood, number) for number in range(4)]
        while not all(each.done() for each in floods):
            assert [get(scene, "api", field).status for field in (known, provider.bearer())] == [200, 200]
    assert all(each.result() <= {401, 429} for each in floods)
