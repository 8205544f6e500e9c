"""Who gets in with `oidc` and `jwt`, where a login leads, and what caches and backends see."""

import html
import json
import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.daemons.scripted import Message
from tests.support.logins.virtual_sites import DISCOVERY, SHOP, Sites, VirtualProvider
from tests.support.logins.visitor import NAVIGATION, query_of
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon


@pytest.fixture
def sites(virtual: VirtualDaemon) -> Sites:
    return Sites(virtual)


@pytest.fixture
def provider(sites: Sites) -> VirtualProvider:
    return sites.provider


def link(page: Message, label: str) -> str:
    [url] = re.findall(f'href="([^"]+)"[^>]*>{label}<', page.body.decode())
    return html.unescape(url)


def test_the_id_token_of_a_refused_user_opens_no_route(sites: Sites, provider: VirtualProvider) -> None:
    sites.serve(
        shop={"oidc": provider.oidc(), "jwt": provider.jwt()},
        admin={"oidc": provider.oidc(groups="admins"), "jwt": provider.jwt()},
        api={"jwt": provider.jwt(require={"sub": "*"})},
        wide={"jwt": provider.jwt(audiences="*", require={"sub": "*"})},
    )

    def statuses(token: str) -> list[int]:
        urls = [f"http://{name}.test/" for name in ("shop", "admin", "api", "wide")]
        return [sites.ask(url, f"Authorization: Bearer {token}", *NAVIGATION).status for url in urls]

    assert statuses(query_of(sites.logout_url())["id_token_hint"]) == [200, 403, 200, 200]
    provider.user["email"] = "eve@other.test"
    token = query_of(sites.logout_url())["id_token_hint"]
    assert statuses(token) == statuses(token) == [403] * 4
    assert statuses(provider.token(sub="a program", email=None)) == [403, 403, 200, 200]


def test_jwt_ignores_an_unverified_address_unless_the_file_says_so(sites: Sites, provider: VirtualProvider) -> None:
    rules = {
        "domain": provider.jwt(domains="example.com"),
        "claim": provider.jwt(require={"email": "alice@example.com"}),
        "strict": provider.jwt(emails="alice@example.com", unmarked_emails=False),
        "lax": provider.jwt(domains="example.com", unverified_emails=True),
        "flag": provider.jwt(require={"email_verified": "*"}),
    }
    sites.serve(**{name: {"jwt": rule} for name, rule in rules.items()})
    for mark, expected in (True, [*rules]), (None, ["domain", "claim", "lax"]), (False, ["lax"]), ("false", ["lax"]):
        token = provider.bearer(email_verified=mark)
        assert [name for name in rules if sites.ask(f"http://{name}.test/", token).status == 200] == expected


def test_each_issuer_has_its_own_keys_and_rules(sites: Sites, provider: VirtualProvider) -> None:
    other = VirtualProvider(sites.virtual, "127.0.0.1:9001")
    other.key = "second"
    sites.serve(shop={"jwt": [provider.jwt(groups="staff"), other.jwt(audiences="ci", headers={"X-Job": "sub"})]})
    assert sites.ask(SHOP, other.bearer(aud="ci", groups=None)).status == 200
    assert sites.forwarded("X-Job") == "alice"
    assert sites.ask(SHOP, provider.bearer(), "X-Job: forged").status == 200
    assert sites.forwarded("X-Job") == ""
    assert sites.ask(SHOP, provider.bearer(groups=None)).status == 403
    for token in other.bearer(), other.bearer(iss=provider.issuer), other.bearer(iss="a"), "Authorization: Bearer a":
        assert sites.ask(SHOP, token).status == 401


def test_responses_are_private_behind_each_login(sites: Sites, provider: VirtualProvider, tmp_path: Path) -> None:
    (tmp_path / "public").mkdir()
    (tmp_path / "public/index.html").write_text("secret")
    oidc, private = {"oidc": provider.oidc()}, "max-age=60, private"
    everybody = {"require": {"sub": "*"}}

    def setting(value: str) -> dict[str, object]:
        return {**oidc, "headers": {"response": {"set": {"Cache-Control": value, "X-Id": "{request_id}"}}}}

    rows: dict[str, tuple[dict[str, Any], str]] = {
        "shop": ({**oidc, "cache": "on"}, private),
        "cookie": ({"jwt": provider.jwt(from_cookie="token", **everybody)}, private),
        "field": ({"jwt": provider.jwt(from_header="X-Token", **everybody)}, private),
        "office": ({"jwt": provider.jwt(**everybody), "allow": "198.51.100.0/24", "satisfy": "any"}, private),
        "service": ({"forward_auth": {"pool": "app", "path": "/judge"}}, private),
        "files": ({**oidc, "files": str(tmp_path / "public")}, "private"),
        "assets": (setting("max-age=9"), "max-age=9, private"),
        "shared": (setting("public, max-age=9"), "public, max-age=9"),
        "bearer": ({"jwt": provider.jwt(**everybody)}, private),
        "open": ({}, "max-age=60, s-maxage=60"),
    }
    sites.serve(**{name: keys for name, (keys, _) in rows.items()})
    sites.app.reply = Reply(fields=("Cache-Control: max-age=60, s-maxage=60",))
    visitor, tokens = sites.visitor(), (provider.bearer(), f"X-Token: {provider.token()}")
    for name, (_, expected) in rows.items():
        visitor.open(f"http://{name}.test/")
        for _repetition in range(2):  # of a prepared response
            answer = visitor.ask(f"http://{name}.test/", *tokens)
            assert (answer.status, answer.all("Cache-Control")) == (200, [expected]), name
    sites.app.reply = Reply(404)
    for name in "assets", "shared":
        assert visitor.ask(f"http://{name}.test/").all("Cache-Control") == ["private"]


def test_clients_cannot_send_the_usual_identity_fields(sites: Sites, provider: VirtualProvider) -> None:
    names = "X-Forwarded-Groups", "X-Forwarded-Preferred-Username", "X_Auth_Request_Email", "Remote-User", "X-User"
    service = {"forward_auth": {"pool": "app", "path": "/judge", "copy_headers": ["X-Name"]}}
    for login in {"jwt": provider.jwt()}, service, {"oidc": provider.oidc(), **service}:
        sites.serve(shop=login)
        visitor = sites.visitor()
        visitor.open(SHOP)
        assert visitor.ask(SHOP, provider.bearer(), *(f"{name}: root" for name in names)).status == 200
        assert b": root" not in sites.app.requests[-1].raw_head
    assert sites.forwarded("X-Forwarded-User") == "alice"


def test_a_page_load_through_a_service_worker_logs_in(sites: Sites, provider: VirtualProvider) -> None:
    sites.serve(shop={"oidc": provider.oidc()})
    script = "Sec-Fetch-Mode: same-origin", "Accept: text/html"
    assert sites.ask(SHOP, *script).status == 401
    assert sites.ask(SHOP, *script, "Upgrade-Insecure-Requests: 1").status == 302


@pytest.mark.parametrize(("pause", "is_custom"), [(0, False), (0, True), (11, False)])
def test_a_new_member_enters_with_the_next_reload(
    sites: Sites, provider: VirtualProvider, tmp_path: Path, pause: int, is_custom: bool
) -> None:
    (tmp_path / "403.html").write_text("Ask the desk")
    pages = {"403": str(tmp_path / "403.html")} if is_custom else "on"
    sites.serve(shop={"oidc": provider.oidc(groups="admins"), "error_pages": pages})
    visitor = sites.visitor()
    for _ in range(2):
        page = visitor.open(SHOP)
        assert page.status == 403
        assert (b"Ask the desk" if is_custom else b"alice@example.com") in page.body
    provider.user["groups"] = ["admins"]
    if pause:
        visitor.step(SHOP)  # removes the cookie of the refusal, as its expiry would
        sites.virtual.advance(pause)
    assert visitor.ask(SHOP).status == 403
    assert visitor.open(SHOP).status == 200


def test_a_refusal_offers_another_account(sites: Sites, provider: VirtualProvider) -> None:
    sites.serve(shop={"oidc": provider.oidc()})
    provider.user["email"] = "<b>@other.test"
    visitor = sites.visitor()
    page = visitor.open(f"{SHOP}/a%20b?c=%26")
    assert b"&lt;b&gt;@other.test" in page.body
    login = visitor.step(link(page, "Use another account"))
    assert query_of(login)["prompt"] == "login"
    provider.user["email"] = "bob@example.com"
    assert (visitor.open(login).status, visitor.url) == (200, f"{SHOP}/a%20b?c=%26")


def test_one_url_always_begins_a_login_and_stays_on_the_site(sites: Sites, provider: VirtualProvider) -> None:
    sites.serve(admin={"oidc": provider.oidc(), "match": {"hosts": "shop.test", "path": "/admin"}}, shop={})
    visitor = sites.visitor()
    visitor.open(link(visitor.ask(f"{SHOP}/admin", *NAVIGATION, method="POST"), "Log in"))
    assert visitor.ask(f"{SHOP}/admin").status == 200
    foreign = "//a.test", "/%5Ca.test", "https://a.test/", f"{SHOP}.a.test/", f"{SHOP}@a.test", "/oauth2/start"
    targets = {"/a": "/a", f"{SHOP}/b": "/b", "/?%0D%0A%E2%82%AC": "/?%0D%0A%E2%82%AC"} | dict.fromkeys(foreign, "/")
    for asked, target in targets.items():
        login = visitor.ask(f"{SHOP}/oauth2/start?rd={asked}").field("Location")
        assert visitor.step(visitor.step(login)) == SHOP + target
    visitor.open(f"{SHOP}/oauth2/sign_out")
    assert "id_token_hint" in visitor.url
    assert visitor.ask(f"{SHOP}/admin").status == 401


def test_all_heads_fit_into_the_default_buffer_of_nginx(sites: Sites, provider: VirtualProvider) -> None:
    policy = {"response": {"set": {"Content-Security-Policy": "a" * 600}}}
    sites.listener["headers"] = policy
    sites.serve(shop={"oidc": provider.oidc(headers={"X-Groups": "groups"})})
    random = Random(0)
    for count in range(0, 81, 8):
        provider.user["groups"] = [random.randbytes(18).hex() for _ in range(count)]
        sites.logout_url()
        assert sites.forwarded("X-Groups") == ",".join(provider.user["groups"])
    assert max(sites.heads) <= 4096


def test_a_claim_for_another_route_interrupts_no_session(sites: Sites, provider: VirtualProvider) -> None:
    shop = {"oidc": provider.oidc()}
    sites.serve(shop=shop)
    provider.user["tenant"] = "north"
    visitor = sites.visitor()
    visitor.open(SHOP)
    sites.virtual.advance(11)
    tenant = {"headers": {"request": {"set": {"X-Tenant": "{claim.tenant}"}}}}
    sites.serve(
        api={"jwt": provider.jwt(audiences="api"), **tenant},
        new={**shop, **tenant, "match": {"path": "/new"}},
        shop=shop,
    )
    assert [visitor.ask(SHOP + path).status for path in ("/", "/new")] == [200, 401]
    visitor.open(f"{SHOP}/new")
    assert sites.forwarded("X-Tenant") == "north"


def test_the_callback_has_the_port_that_the_client_used(sites: Sites, provider: VirtualProvider) -> None:
    sites.serve(shop={"oidc": provider.oidc()})
    for site, port, expected in (SHOP, 8443, ":8443"), (f"{SHOP}:443", 443, ""), (SHOP, 80, ""):
        answer = sites.ask(site, *NAVIGATION, "X-Forwarded-Proto: https", f"X-Forwarded-Port: {port}")
        assert query_of(answer.field("Location"))["redirect_uri"] == f"https://shop.test{expected}/oauth2/callback"


@pytest.mark.parametrize("callback", ["http://auth.test/back", f"{SHOP}/oauth2/callback"])
def test_one_callback_serves_only_the_named_hosts(sites: Sites, provider: VirtualProvider, callback: str) -> None:
    sites.listener["oidc"] = provider.oidc(callback_url=callback)
    sites.listener["bypasses"] = ["wiki", "b"]
    family = {"oidc": provider.oidc(callback_url=callback, cookie_domain="b.test"), "match": {"hosts": "*.b.test"}}
    sites.serve(
        shop={}, wiki={"oidc": provider.oidc(callback_url=callback, groups="staff")}, b=family, rest={"match": {}}
    )
    visitor = sites.visitor()
    for page in f"{SHOP}/a", "http://wiki.test/b?c", "http://a.b.test/":
        back = visitor.step(visitor.step(page))
        assert back.startswith(f"{callback}?")
        assert sites.visitor().open(back).status == 400
        assert (visitor.open(back).status, visitor.url) == (200, page)
    for forged in "Host: other.test", "Host: wiki.test.other.test", "Host: wiki.test:81", "Port: 81", "Proto: https":
        assert sites.ask("http://wiki.test/", *NAVIGATION, f"X-Forwarded-{forged}").status == 400
    assert sites.ask("http://other.test/", *NAVIGATION).status == 400
    visitor = sites.visitor()
    back = visitor.step(visitor.step("http://wiki.test/"))
    assert sites.ask(f"{back.rpartition('.')[0]}.other.test").status == 400
    sites.serve(shop={})
    assert sites.ask(back).status == 400


def test_discovery_follows_redirects_only_within_its_server(sites: Sites, provider: VirtualProvider) -> None:
    location = "http://127.0.0.1:9001/moved"
    provider.moved[DISCOVERY] = "/moved"
    provider.guard = lambda head: Reply(301, fields=(f"Location: {location}",)) if head.target == DISCOVERY else None
    sites.serve(shop={"oidc": provider.oidc()})
    assert "discovery_url" in sites.problems()
    assert not sites.virtual.backend("127.0.0.1:9001").requests
    location = f"{provider.base}/moved"
    sites.virtual.advance(6)
    assert sites.enters()


def test_the_cookies_of_a_release_stay_valid(
    sites: Sites, provider: VirtualProvider, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = json.loads((Path(__file__).parents[1] / "released/ff1f140/login-cookies.json").read_text())
    (tmp_path / "secret").write_text(released["secret"])
    sites.serve(shop={"oidc": provider.oidc(secret_file=str(tmp_path / "secret"))})
    cookies = f"Cookie: {released['session']}; {released['hint']}"
    with monkeypatch.context() as patch:
        patch.setattr("balancer.proxy.logins.sessions.wall", lambda: released["began"] + 3600)
        assert sites.ask(SHOP, cookies).status == 200
    assert sites.forwarded("X-Forwarded-Email") == "alice@example.com"
    assert sites.ask(f"{SHOP}/oauth2/callback?state={released['state']}", cookies).field("Location") == f"{SHOP}/back"
    assert "id_token_hint=the.id.token" in sites.ask(f"{SHOP}/oauth2/logout", cookies).field("Location")


def test_a_refused_network_cannot_begin_a_login(sites: Sites, provider: VirtualProvider) -> None:
    sites.listener |= {"allow": "10.0.0.0/8", "oidc": provider.oidc()}
    part = {"match": {"hosts": "mixed.test", "path": "/guests"}, "allow": "all"}
    sites.serve(shop={}, part=part, mixed={}, near={"allow": ["off", "198.51.100.0/24"]}, either={"satisfy": "any"})
    for path in "/oauth2/start", "/oauth2/sign_in":
        statuses = [sites.ask(f"http://{name}.test{path}").status for name in ("shop", "mixed", "near", "either")]
        assert statuses == [403, 302, 302, 302]


def test_refusals_and_the_names_of_files_are_private(sites: Sites, provider: VirtualProvider, tmp_path: Path) -> None:
    (tmp_path / "public/folder").mkdir(parents=True)
    varying = {"response": {"set": {"X-Id": "{request_id}"}}}
    keys = {"oidc": provider.oidc(), "files": str(tmp_path / "public")}
    sites.serve(shop=keys, wiki={**keys, "headers": varying})
    for site in SHOP, "http://wiki.test":
        visitor = sites.visitor()
        answers = visitor.ask(site), visitor.open(f"{site}/missing"), visitor.ask(f"{site}/folder")
        seen = {answer.status: answer.field("Cache-Control") for answer in answers}
        assert seen == dict.fromkeys((401, 404, 301), "private")
