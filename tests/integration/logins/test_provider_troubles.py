"""Logins while the provider is down, slow, hidden or wrong, and in a cluster."""

import socket
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cluster.three_balancers import Three
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.reloads import by_request
from tests.support.daemons.scripted import PATIENCE, Origin, Talk, eventually
from tests.support.daemons.shared_daemon import SharedDaemon, shared_daemon
from tests.support.daemons.upgrades import upgrade
from tests.support.logins.provider import Provider
from tests.support.logins.sites import only_problem, problems, sites, url
from tests.support.logins.visitor import Visitor, ask, forwarded, send
from tests.support.network.certificates import authority, issued


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedDaemon]:
    with shared_daemon(tmp_path_factory.mktemp("providers")) as shared:
        yield shared


@pytest.fixture
def provider() -> Iterator[Provider]:
    with closing(Provider()) as provider:
        yield provider


@pytest.fixture
def origin() -> Iterator[Origin]:
    with Origin() as origin:
        yield origin


def test_the_daemon_starts_without_the_provider_and_later_keeps_its_keys(
    provider: Provider, origin: Origin, tmp_path: Path
) -> None:
    provider.is_down = True
    with Daemon(
        sites(origin, api={"jwt": provider.jwt(require={"sub": "*"})}, shop={"oidc": provider.oidc()}, open={}),
        tmp_path,
    ) as daemon:
        api, shop, visitor = url(daemon, "api"), url(daemon, "shop"), Visitor()
        assert ask(url(daemon, "open")).status == 200
        assert (ask(api, provider.bearer()).status, visitor.open(shop).status) == (503, 503)
        assert provider.address in only_problem(daemon)

        provider.is_down = False
        assert eventually(lambda: visitor.open(shop).status == 200)
        assert eventually(lambda: not problems(daemon))

        provider.is_down = True
        assert ask(api, provider.bearer(key="second")).status in (401, 503)
        assert by_request(daemon).ok
        assert (ask(api, provider.bearer()).status, visitor.ask(shop).status) == (200, 200)
        assert upgrade(daemon)[0] == 200
        assert eventually(lambda: len(daemon.supervisors()) == 1)
        assert (ask(api, provider.bearer()).status, visitor.ask(shop).status) == (200, 200)


def test_an_open_route_ignores_a_token_that_conditions_cannot_verify(
    shared: SharedDaemon, provider: Provider, origin: Origin
) -> None:
    provider.is_down = True
    settings = sites(origin, alice={"match": {"values": {"{user}": "alice"}}}, api={}, open={"jwt": "off"})
    settings["listeners"]["web"]["jwt"] = provider.jwt()
    daemon = shared.begin(settings)
    assert [ask(url(daemon, site), provider.bearer()).status for site in ("open", "api", "none")] == [200, 503, 503]


def test_requests_and_uploads_wait_for_a_new_key_and_share_its_fetch(
    shared: SharedDaemon, provider: Provider, origin: Origin
) -> None:
    settings = sites(origin, open={}, api={"jwt": provider.jwt()}, alice={"match": {"values": {"{user}": "alice"}}})
    settings["listeners"]["web"]["routes"] = ["open", "api"]
    settings["listeners"]["web"]["bypasses"] = "alice"
    settings["listeners"]["users"] = {"bind": "127.0.0.1:0", "jwt": provider.jwt(), "routes": ["alice"]}
    daemon = shared.begin(settings)
    api, old, body = url(daemon, "api"), provider.bearer(), b"0123456789" * 100_000
    assert ask(api, old).status == 200
    provider.awake.clear()
    provider.key = "second"
    new, began, before = provider.bearer(), time.monotonic(), len(provider.server.seen("/keys"))
    with ThreadPoolExecutor(30) as threads, send(api, new, "Content-Length: 9", method="POST") as leaving:
        pages = [url(daemon, "api", "/upload", listener) for listener in ("web", "users")]
        uploads = [threads.submit(ask, page, new, method="POST", body=body) for page in pages]
        unknown = [threads.submit(ask, api, provider.bearer(header={"kid": str(number)})) for number in range(20)]
        assert eventually(lambda: len(provider.server.seen("/keys")) > before)
        leaving.reset()
        assert (ask(url(daemon, "open")).status, ask(api, old).status) == (200, 200)
        assert origin.seen("/upload") == []
        provider.awake.set()
    assert all(forwarded(upload.result()).body == body for upload in uploads)
    assert {each.result().status for each in unknown} == {401}
    assert ask(api, old).status == 401
    assert len(provider.server.seen("/keys")) - before <= 1 + time.monotonic() - began
    assert "Traceback" not in daemon.stderr


def test_a_pool_leads_to_a_provider_with_a_public_name(
    shared: SharedDaemon, provider: Provider, origin: Origin
) -> None:
    provider.issuer = provider.base = f"http://id.test:{provider.server.port}"
    settings = sites(origin, shop={"oidc": provider.oidc(pool="id")})
    settings["pools"]["id"] = {"backends": [provider.address]}
    assert Visitor().open(url(shared.begin(settings), "shop")).status == 200
    assert {f"http://{request.field('Host')}" for request in provider.server.requests} == {provider.issuer}


def test_the_certificate_of_the_provider_is_verified(shared: SharedDaemon, origin: Origin) -> None:
    tls, pair = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), issued("127.0.0.1")
    tls.load_cert_chain(pair.cert_path, pair.key_path)
    with closing(Provider(tls)) as provider:
        trusting = provider.oidc(ca=str(authority().cert_path))
        daemon = shared.begin(sites(origin, shop={"oidc": trusting}, api={"jwt": provider.jwt(require={"sub": "*"})}))
        assert Visitor().open(url(daemon, "shop")).status == 200
        assert ask(url(daemon, "api"), provider.bearer()).status == 503
        assert "certificate" in only_problem(daemon)


def test_a_reload_applies_new_rules_to_known_tokens_and_sessions(
    shared: SharedDaemon, provider: Provider, origin: Origin
) -> None:
    daemon = shared.begin(sites(origin, shop={"jwt": provider.jwt(), "oidc": provider.oidc()}))
    shop, visitor, field = url(daemon, "shop"), Visitor(), provider.bearer()
    assert (visitor.open(shop).status, ask(shop, field).status) == (200, 200)
    rule = {"sub": "bob"}
    daemon.write(sites(origin, shop={"jwt": provider.jwt(require=rule), "oidc": provider.oidc(require=rule)}))
    assert by_request(daemon).ok
    assert (visitor.open(shop).status, ask(shop, field).status) == (403, 403)


def test_a_provider_behind_its_own_login_causes_no_loop(
    shared: SharedDaemon, provider: Provider, origin: Origin
) -> None:
    provider.issuer = provider.base = "http://id.test"
    settings = sites(origin, id={"oidc": provider.oidc(pool="id"), "pool": "id"})
    settings["pools"]["id"] = {"backends": [provider.address]}
    with Talk(socket.create_connection(shared.begin(settings).address("web"), PATIENCE)) as talk:
        page = talk.send(b"GET /authorization?a HTTP/1.1\r\nHost: id.test\r\nAccept: text/html\r\n\r\n").response("GET")
    assert (page.status, b"oidc: off" in page.body) == (502, True)


def test_a_host_without_the_login_keeps_its_paths(shared: SharedDaemon, provider: Provider, origin: Origin) -> None:
    settings = sites(origin, id={"oidc": "off"}, rest={"match": {"hosts": ["*.test"]}})
    settings["listeners"]["web"]["oidc"] = provider.oidc()
    daemon = shared.begin(settings)
    for target in "/oauth2/callback?code=a", "/oauth2/logout":
        assert forwarded(ask(url(daemon, "id", target))).target == target
    assert Visitor().open(url(daemon, "shop")).status == 200


@pytest.mark.parametrize("value", ["{user}", "{map.person}"])
def test_a_token_does_not_hide_the_session_from_conditions(
    shared: SharedDaemon, provider: Provider, origin: Origin, value: str
) -> None:
    settings = sites(origin, shop={"jwt": "off"})
    settings["maps"] = {"person": {"of": "{user}", "values": {"alice": "alice"}}}
    settings["routes"].insert(0, {"name": "banned", "match": {"values": {value: "alice"}}, "respond": {"status": 403}})
    settings["listeners"]["web"] |= {"jwt": provider.jwt(), "oidc": provider.oidc()}
    shop, visitor = url(shared.begin(settings), "shop"), Visitor()
    fields = "Authorization: Bearer wrong", provider.bearer(sub="bob")
    assert visitor.open(shop).status == 403
    assert [visitor.ask(shop, field).status for field in fields] == [401, 403]
    provider.user["sub"], visitor = "bob", Visitor()
    assert visitor.open(shop).status == 200
    assert [visitor.ask(shop, field).status for field in fields] == [200, 200]


def test_a_wrong_clock_is_one_problem(shared: SharedDaemon, provider: Provider, origin: Origin) -> None:
    daemon = shared.begin(sites(origin, shop={"oidc": provider.oidc(), "jwt": provider.jwt()}))
    provider.user["iat"] = time.time() + 1800
    assert ask(url(daemon, "shop"), provider.bearer(**provider.user)).status == 401
    page = Visitor().open(url(daemon, "shop"))
    assert (page.status, b"in the future" in page.body) == (502, True)
    assert "clock" in only_problem(daemon)


def test_three_coordinated_balancers_share_their_sessions(provider: Provider, origin: Origin, tmp_path: Path) -> None:
    def is_shared() -> bool:
        visitor = Visitor()
        return visitor.open(pages[0]).status == 200 and all(visitor.ask(page).status == 200 for page in pages)

    with Three(tmp_path, extra=lambda _: sites(origin, shop={"oidc": provider.oidc()})) as three:
        pages = [url(daemon, "shop") for daemon in three.daemons.values()]
        assert three.serving()
        assert eventually(is_shared)
