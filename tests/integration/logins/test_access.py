"""Who may use a route: networks, and passwords in the files of a real `htpasswd`."""

import base64
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.daemons.daemon import wait_until
from tests.support.daemons.scripted import Origin, Scene, ok, request
from tests.support.real_parts.programs import require_program

pytestmark = pytest.mark.real_part("htpasswd")

PASSWORDS = {"bcrypt": "-B", "sha256": "-2", "sha512": "-5", "apr1": "-m"}


def htpasswd(*arguments: str) -> None:
    """Run the program htpasswd."""
    subprocess.run([require_program("htpasswd"), *arguments], check=True, capture_output=True)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("access")
    for number, (name, kind) in enumerate(PASSWORDS.items()):
        htpasswd("-b", *(["-c"] if not number else []), kind, str(folder / "users"), name, f"pw of {name}")
    return folder


@pytest.fixture(scope="module")
def scene(origin: Origin, folder: Path) -> Iterator[Scene]:
    office = ["127.0.0.2", "10.0.0.0/8"]
    scene = Scene(
        {
            "workers": 2,
            "listeners": {
                "web": {"bind": "127.0.0.1:0", "trusted_proxies": "127.0.0.3/32", "bypasses": "all"},
                "redirecting": {"bind": "127.0.0.1:0", "redirect_to_https": True, "basic_auth": "users"},
                "closed": {"bind": "127.0.0.1:0", "allow": office, "basic_auth": "users", "satisfy": "any"},
            },
            "routes": [
                {"name": "open", "match": {"path": "/open"}, "pool": "app", "allow": "all", "basic_auth": "off"},
                {"name": "office", "match": {"path": "/office"}, "pool": "app", "allow": office, "deny": "10.1.0.0/16"},
                {
                    "name": "staff",
                    "match": {"path_prefix": "/staff"},
                    "pool": "app",
                    "basic_auth": {"file": "users", "realm": "Staff only"},
                    "cors": "https://app.example",
                    "headers": {"request": {"set": {"X-User": "{user}"}}},
                },
                {"name": "all", "pool": "app"},
            ],
            "pools": {"app": {"backends": [f"127.0.0.1:{origin.port}"], "keepalive": {"idle": "300ms"}}},
        },
        folder,
    )
    yield scene
    try:
        scene.assert_at_rest()
    finally:
        scene.close()


def login(name: str, password: str = "") -> str:
    """The header field of a login."""
    credentials = f"{name}:{password or f'pw of {name}'}"
    return f"Authorization: Basic {base64.b64encode(credentials.encode()).decode()}"


@pytest.mark.parametrize(
    ("client", "status"), [("10.2.3.4", 200), ("10.1.2.3", 403), ("192.0.2.1", 403), ("127.0.0.1", 403)]
)
def test_the_most_specific_network_decides_if_a_client_behind_a_proxy_has_access(
    scene: Scene, origin: Origin, client: str, status: int
) -> None:
    origin.on("/office", lambda talk, _: bool(talk.send(ok())))
    with scene.connect("web", source="127.0.0.3") as proxy:
        assert proxy.send(request("/office", f"X-Forwarded-For: {client}")).response().status == status
    line = scene.logged(target="/office", client=client)
    assert line["reason"] == ("ok" if status == 200 else "client_denied")


@pytest.mark.parametrize("kind", PASSWORDS)
def test_users_of_an_htpasswd_file_log_in(scene: Scene, origin: Origin, kind: str) -> None:
    target = f"/staff/{kind}"
    origin.on(target, lambda talk, _: bool(talk.send(ok())))
    refused = scene.ask("web", target, login(kind, "wrong"))
    assert refused.status == 401
    assert refused.field("www-authenticate") == 'Basic realm="Staff only", charset="UTF-8"'
    assert scene.ask("web", target, login(kind), "X-User: root", "X_User: root").status == 200
    (seen,) = origin.seen(target)
    assert seen.all("x-user") == [kind]
    assert seen.all("x_user") == []
    assert seen.field("authorization") == login(kind).partition(": ")[2]  # as nginx and Apache do
    line = scene.logged(target=target, status=200)
    assert line["user"] == kind


def test_preflight_requests_of_browsers_need_no_password(scene: Scene) -> None:
    asked = ("Origin: https://app.example", "Access-Control-Request-Method: PUT")
    with scene.connect("web") as client:
        found = client.send(request("/staff", *asked, method="OPTIONS")).response()
    assert (found.status, found.field("access-control-allow-origin")) == (204, "https://app.example")
    assert scene.ask("web", "/staff", asked[0]).field("access-control-allow-origin") == "https://app.example"


def test_redirect_to_https_needs_no_password(scene: Scene) -> None:
    assert scene.ask("redirecting", "/staff").status == 308


def test_with_satisfy_any_a_client_needs_only_an_allowed_network_or_a_password(scene: Scene, origin: Origin) -> None:
    origin.on("/any", lambda talk, _: bool(talk.send(ok())))
    origin.on("/open", lambda talk, _: bool(talk.send(ok())))
    assert scene.ask("closed", "/any").status == 401
    assert scene.ask("closed", "/any", login("bcrypt")).status == 200
    with scene.connect("closed", source="127.0.0.2") as client:
        assert client.send(request("/any")).response().status == 200
    assert scene.ask("closed", "/open").status == 200  # settings of the route win


@pytest.mark.ci
def test_a_new_password_is_valid_without_a_reload(scene: Scene, origin: Origin, folder: Path) -> None:
    origin.on("/staff/new", lambda talk, _: bool(talk.send(ok())))
    htpasswd("-bB", str(folder / "users"), "zoe", "first")
    assert wait_until(lambda: scene.ask("web", "/staff/new", login("zoe", "first")).status == 200, 20)
    htpasswd("-bB", str(folder / "users"), "zoe", "second")
    assert wait_until(lambda: scene.ask("web", "/staff/new", login("zoe", "first")).status == 401, 20)
    assert scene.ask("web", "/staff/new", login("zoe", "second")).status == 200
