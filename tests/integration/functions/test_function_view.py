"""A function sees verified fields and values, and no forged ones."""

import json
import time
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from typing import Any

import jwt
import pytest

from tests.support.daemons.scripted import Origin, Scene, ok

SECRET = b"s" * 32
RULES = """
import json
from balancer.functions import Reply

def show(request):
    return Reply(200, json.dumps({**request.headers, **request.values, "url": [request.scheme, request.target]}))
"""


@pytest.fixture(scope="module")
def scene(origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("view")
    (folder / "rules.py").write_text(RULES)
    key = {"kty": "oct", "alg": "HS256", "k": urlsafe_b64encode(SECRET).decode().rstrip("=")}
    (folder / "keys.json").write_text(json.dumps({"keys": [key]}))
    origin.on("/authz", lambda talk, got: bool(talk.send(ok(b"", "Remote-User: bob", "Remote-Groups: guests"))))
    service = {"pool": "app", "path": "/authz", "copy_headers": ["Remote-User", "Remote-Groups", "X-Plan"]}
    edits = {
        "set": {"X-Verify": "{tls.verify}", "X-Tenant": "t-{python.tenant}", "X-Key": "ours", "Host": "inner"},
        "remove": ["X-Hidden", "X-Added", "X-Forwarded-For"],
        "add": {"X-Added": "{method}"},
    }
    credentials = {
        "set": {"Authorization": "Bearer inner", "X-Api-Key": "inner", "X-Token": "{python.token}", "X-Pass": "inner"},
        "add": {"Cookie": "id=inner", "X-Second": "inner"},
        "default": {"X-Third": "inner"},
    }
    values = {"key": "{header.X-Key}", "name": "{user}"}
    routes: dict[str, dict[str, Any]] = {
        "service": {"forward_auth": service, "pool": "app"},
        "office": {"forward_auth": service, "pool": "app", "allow": "127.0.0.0/8", "satisfy": "any"},
        "edited": {"headers": {"request": edits}, "pool": "app", "python": function(values)},
        "swapped": {"headers": {"request": credentials}, "pool": "app"},
        "issued": {"forward_auth": service | {"copy_headers": ["Authorization"]}, "pool": "app"},
        "token": {
            "jwt": {"issuer": "https://i.test", "audiences": "a", "keys_file": "keys.json"}
            | {"headers": {"X-Who": "sub", "X-Role": "role"}},
            "python": function({"groups": "{claim.groups}"}),
            "respond": {"status": 200},
        },
    }
    settings = {
        "workers": 1,
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "hosts": {"a": {"headers": {"request": {"set": {"X-Site": "{host}"}}}}},
        "routes": [{"match": {"path_prefix": f"/{name}"}, "python": function({}), **routes[name]} for name in routes],
        "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"]}},
    }
    scene = Scene(settings, folder)
    yield scene
    scene.close()


def function(values: dict[str, str]) -> dict[str, object]:
    return {"function": "rules.py:show", "timeout": "1m", "values": values}


def seen(scene: Scene, target: str, *fields: str, forged: str = "") -> dict[str, Any]:
    got = scene.ask("web", target, *fields, *(f"{name}: forged" for name in forged.split()))
    assert got.status == 200
    assert b"forged" not in got.body
    return dict(json.loads(got.body))


def test_the_fields_of_a_login_service_are_verified(scene: Scene) -> None:
    forged = "Remote-Groups Remote_Groups Remote-Email X-Plan"
    assert seen(scene, "/service", forged=forged)["remote-groups"] == "guests"
    assert "remote-groups" not in seen(scene, "/office", forged=forged)


def test_the_fields_of_the_balancer_are_its_own(scene: Scene) -> None:
    forged = "X-Forwarded-For X-Forwarded-Proto X-Real-IP Forwarded X-Verify X-Tenant X-Added X-Site"
    got = seen(scene, "/edited/x/../y?%61", forged=forged)
    names = ("x-forwarded-for", "x-forwarded-proto", "x-verify", "x-tenant", "x-added", "x-site", "host")
    assert [got.get(name) for name in names] == ["127.0.0.1", "http", "NONE", None, "GET", "a", "a"]
    assert got["url"] == ["http", "/edited/x/../y?%61"]


def test_hidden_fields_stay_visible_and_replaced_ones_can_be_values(scene: Scene) -> None:
    upgrade = ("Connection: upgrade, X-Hop", "Upgrade: websocket")
    claimed = "Authorization: Basic YWxpY2U6dGVzdA=="
    got = seen(scene, "/edited", "X-Hidden: 1", "X-Key: theirs", claimed, *upgrade, forged="X-Hop")
    names = ("x-hidden", "upgrade", "x-key", "key", "name")
    assert [got.get(name) for name in names] == ["1", "websocket", None, "theirs", ""]


def test_the_credentials_of_the_backend_are_never_shown(scene: Scene) -> None:
    assert "inner" not in str(seen(scene, "/swapped", forged="X-Pass"))


def test_the_credentials_of_the_client_stay_unless_a_login_sets_them(scene: Scene) -> None:
    names = ("authorization", "x-api-key", "x-token", "cookie")
    got = seen(scene, "/swapped", *(f"{name}: theirs" for name in names))
    assert {got[name] for name in names} == {"theirs"}
    assert "authorization" not in seen(scene, "/issued", forged="Authorization")


def test_a_token_gives_fields_and_claims_also_without_a_pool(scene: Scene) -> None:
    claims = {"iss": "https://i.test", "aud": "a", "sub": "bob", "exp": time.time() + 600, "groups": ["a,b", "Büro"]}
    got = seen(scene, "/token", f"Authorization: Bearer {jwt.encode(claims, SECRET)}", forged="X-Who X-Role X-Groups")
    assert (got["x-who"], got["groups"]) == ("bob", "a%2Cb,Büro")
