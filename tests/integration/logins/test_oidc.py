"""`oidc` in a real daemon with two workers, and the faults that are known from other proxies."""

import secrets
import ssl
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.daemon import Daemon
from tests.support.daemons.scripted import Message, Origin, Scene, eventually, ok
from tests.support.logins.provider import ALICE, CLIENT, SECRET, Provider
from tests.support.logins.sites import explanation, sites, url
from tests.support.logins.visitor import NAVIGATION, Visitor, ask, forwarded, query_of
from tests.support.network.certificates import authority, issued


@pytest.fixture(scope="module")
def provider() -> Iterator[Provider]:
    with closing(Provider()) as provider:
        yield provider


@pytest.fixture(scope="module")
def scene(provider: Provider, origin: Origin, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    secret = tmp_path_factory.mktemp("secret") / "secret"
    secret.write_text(secrets.token_hex(32))
    settings = sites(
        origin,
        admin={"oidc": provider.oidc(groups=["admins"]), "match": {"hosts": ["shop.test"], "path_prefix": "/admin"}},
        public={"match": {"hosts": ["shop.test"], "path_prefix": "/public"}},
        shop={"oidc": provider.oidc(), "cache": "on"},
        docs={
            "oidc": provider.oidc(),
            "match": {"hosts": ["docs.test"], "path_prefix": "/docs"},
            "rewrite": {"strip_prefix": "/docs"},
        },
        copied={"forward_auth": {"pool": "app", "path": "/judge"}, "oidc": provider.oidc(), "mirror": "copies"},
        wiki={"oidc": provider.oidc()},
        blog={"oidc": provider.oidc(client_id="blog")},
        groups={"oidc": provider.oidc(client_id="groups", headers={"X-Groups": "groups"})},
        family={"oidc": provider.oidc(cookie_domain="family.test"), "match": {"hosts": ["*.family.test"]}},
        both={"oidc": provider.oidc(), "jwt": provider.jwt()},
        safe={"oidc": provider.oidc(secret_file=str(secret)), "match": {"hosts": ["bank.test"], "path": "/safe"}},
        bank={"oidc": provider.oidc()},
        brief={"oidc": provider.oidc(client_id="brief", lifetime="1s")},
    )
    settings["pools"]["copies"] = dict(settings["pools"]["app"])
    settings["listeners"]["web"]["trusted_proxies"] = ["127.0.0.0/8"]  # their X-Forwarded fields usually stay
    pair = issued("shop.test")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    settings["listeners"]["tls"] = {"bind": "127.0.0.1:0", "tls": tls}
    with closing(Scene(settings | {"workers": 2}, tmp_path_factory.mktemp("oidc"))) as scene:
        yield scene
        assert "Traceback" not in scene.daemon.stderr, scene.daemon.stderr


@pytest.fixture
def daemon(scene: Scene, provider: Provider) -> Daemon:
    provider.user = dict(ALICE)
    return scene.daemon


@pytest.fixture
def shop(daemon: Daemon) -> str:
    return url(daemon, "shop", "")


def session(page: str) -> str:
    """Log in, and return the cookie."""
    visitor = Visitor()
    visitor.step(callback(visitor, page))
    return visitor.cookies(page)


def callback(visitor: Visitor, page: str) -> str:
    return visitor.step(visitor.step(page))


def assert_page(answer: Message, status: int, cause: str) -> None:
    assert (answer.status, answer.field("Content-Type")[:9], answer.field("Location")) == (status, "text/html", "")
    assert cause in answer.body.decode()


def test_a_login_returns_to_the_requested_page(shop: str) -> None:
    seen = forwarded(Visitor().open(f"{shop}/a%20b?c=d&e=%2F"))
    assert seen.target == "/a%20b?c=d&e=%2F"
    assert (seen.field("X-Forwarded-User"), seen.field("X-Forwarded-Email")) == ("alice", "alice@example.com")
    assert seen.all("Cookie") == []


def test_a_login_works_on_a_route_that_rewrites_a_part_of_a_host(daemon: Daemon) -> None:
    visitor, page = Visitor(), url(daemon, "docs", "/docs/a")
    assert (forwarded(visitor.open(page)).target, visitor.url) == ("/a", page)


def test_each_login_has_its_own_secrets(shop: str) -> None:
    visitor = Visitor()
    first, second = (query_of(visitor.step(f"{shop}/")) for _ in range(2))
    assert {name for name in first if first[name] != second[name]} == {"state", "nonce", "code_challenge"}


def test_all_workers_accept_a_session_without_the_provider(shop: str, provider: Provider) -> None:
    cookie, redeemed = session(f"{shop}/"), len(provider.server.seen("/token"))
    answers = [ask(f"{shop}/", f"Cookie: {cookie}") for _ in range(30)]
    assert {(answer.status, answer.field("Set-Cookie")) for answer in answers} == {(200, "")}
    assert len(provider.server.seen("/token")) == redeemed


def test_sessions_with_different_secrets_do_not_replace_each_other(daemon: Daemon) -> None:
    visitor, pages = Visitor(), [url(daemon, "bank", path) for path in ("/", "/safe")]
    assert [visitor.open(page).status for page in pages] == [200, 200]
    assert [forwarded(visitor.ask(page)).all("Cookie") for page in pages] == [[], []]


def test_a_session_ends_although_it_is_used(daemon: Daemon) -> None:
    page = url(daemon, "brief")
    cookie = session(page)
    assert eventually(lambda: ask(page, f"Cookie: {cookie}").status == 401)


def test_tls_and_http2_with_split_cookies(daemon: Daemon, origin: Origin) -> None:
    visitor, page = Visitor(), url(daemon, "shop", listener="tls")
    cookies = visitor.ask(callback(visitor, page), *NAVIGATION).all("Set-Cookie")
    assert all({"Secure", "HttpOnly", "SameSite=Lax"} <= set(each.split("; ")) for each in cookies)
    assert visitor.cookies(page).startswith("__Host-")
    trust = ssl.create_default_context(cafile=authority().cert_path)
    with closing(Http2Client.connect(daemon.address("tls"), trust, "shop.test")) as client:
        fields = [("cookie", each) for each in ("a=1", visitor.cookies(page), "b=2")]
        assert client.ask("/split", *fields, host=page.split("/")[2]).status == 200
    assert origin.seen("/split")[0].field("Cookie") == "a=1; b=2"


def test_hundreds_of_groups_fit_unless_the_backend_wants_all(daemon: Daemon, shop: str, provider: Provider) -> None:
    provider.user["groups"] = [*(secrets.token_hex(18) for _ in range(300)), "admins"]
    assert Visitor().open(f"{shop}/admin").status == 200
    assert_page(Visitor().open(url(daemon, "groups")), 502, "cookie")


def test_a_long_url_does_not_prevent_the_login(shop: str) -> None:
    assert Visitor().open(f"{shop}/?{secrets.token_hex(3000)}").status == 200


def test_a_callback_works_only_in_the_browser_that_began_the_login(shop: str) -> None:
    owner, stranger = Visitor(), Visitor()
    back = callback(owner, f"{shop}/")
    assert_page(stranger.open(back), 400, "cookie")
    stranger.step(f"{shop}/")
    assert stranger.open(back).status == 400
    assert owner.open(back).status == 200


@pytest.mark.parametrize("query", ["", "code=a", "code=a&state=b", "state=%ff%00&code=%ff", "state&&=&" * 200], ids=len)
def test_a_damaged_callback_gets_a_page(shop: str, query: str) -> None:
    assert_page(Visitor().open(f"{shop}/oauth2/callback?{query}"), 400, "")


def test_an_error_of_the_provider_is_shown_as_text(shop: str) -> None:
    visitor = Visitor()
    state = query_of(visitor.step(f"{shop}/"))["state"]
    page = visitor.open(f"{shop}/oauth2/callback?state={state}&error=invalid_scope&error_description=%3Cscript%3E")
    assert_page(page, 400, "invalid_scope")
    assert b"<script" not in page.body


@pytest.mark.parametrize("claim", ["nonce", "aud", "iss", "azp"])
def test_the_id_token_of_another_login_is_refused(shop: str, provider: Provider, claim: str) -> None:
    provider.user[claim] = "other"
    visitor = Visitor()
    assert_page(visitor.open(f"{shop}/"), 502, claim)
    assert visitor.ask(f"{shop}/").status == 401


def test_each_route_applies_its_rule_to_a_session(daemon: Daemon, shop: str, provider: Provider) -> None:
    refusal = ask(f"{shop}/admin", *NAVIGATION, "X-Request-Id: no-admin", f"Cookie: {session(f'{shop}/')}")
    assert refusal.status == 403
    assert 'expected "admins"' in explanation(daemon, "no-admin")
    provider.user["groups"] = ["admins"]
    assert ask(f"{shop}/admin", f"Cookie: {session(f'{shop}/')}").status == 200


@pytest.mark.parametrize(
    "changed",
    [
        {"email": "eve@other.test@example.com"},
        {"email": "eve@example.com@other.test"},
        {"email": "eve@not-example.com"},
        {"email": None},
        {"email_verified": False},
    ],
)
def test_a_doubtful_email_gets_403(shop: str, provider: Provider, changed: dict[str, object]) -> None:
    provider.user |= changed
    assert Visitor().open(f"{shop}/").status == 403


def test_tabs_log_in_at_once_and_their_cookies_do_not_pile_up(shop: str) -> None:
    visitor = Visitor()
    callbacks = [callback(visitor, f"{shop}/{tab}") for tab in range(60)]
    assert len(visitor.cookies(shop)) < 2000
    assert [forwarded(visitor.open(callbacks[tab])).target for tab in (58, 59, 57)] == ["/58", "/59", "/57"]


def test_a_stale_cookie_of_the_same_name_does_not_hide_the_session(shop: str) -> None:
    cookie = session(f"{shop}/")
    stale = "; ".join(each[:-8] for each in cookie.split("; "))
    fields = stale, f"{stale}; {cookie}", f"{cookie}; {stale}"
    assert [ask(f"{shop}/", f"Cookie: {each}").status for each in fields] == [401, 200, 200]


def test_only_navigations_are_redirected(shop: str) -> None:
    assert ask(f"{shop}/", "Accept: text/html").field("Location")
    for answer in (
        ask(f"{shop}/", "Accept: */*"),
        ask(f"{shop}/", "Accept: text/html", "Sec-Fetch-Mode: cors"),
        ask(f"{shop}/", "Accept: text/html", method="POST", body=b"a"),
    ):
        assert (answer.status, answer.all("Location"), answer.all("Set-Cookie")) == (401, [], [])


def test_logout_leads_to_the_provider(shop: str, provider: Provider) -> None:
    visitor = Visitor()
    visitor.open(f"{shop}/")
    token = provider.issued[-1]
    target = visitor.step(f"{shop}/oauth2/logout?rd=//other.test")
    assert target.startswith(f"{provider.issuer}/end_session?")
    assert query_of(target).items() >= {"client_id": CLIENT, "id_token_hint": token}.items()
    assert "other.test" not in target
    assert visitor.ask(f"{shop}/").status == 401


@pytest.mark.parametrize("target", ["//other.test/", "/?rd=//other.test", "/%09/other.test", "/@other.test"])
def test_a_login_never_returns_to_another_site(shop: str, target: str) -> None:
    visitor = Visitor()
    answer = visitor.ask(callback(visitor, shop + target) + "&rd=//other.test", *NAVIGATION)
    assert answer.field("Location").startswith(f"{shop}/")


@pytest.mark.parametrize("site", ["wiki", "blog", "a.family"])
def test_the_cookie_of_one_site_does_not_open_another(daemon: Daemon, shop: str, site: str) -> None:
    other, cookie = url(daemon, site), session(f"{shop}/")
    names = [each.partition("=")[0] for each in session(other).split("; ")]
    renamed = [f"{name}={each.partition('=')[2]}" for name in names for each in cookie.split("; ")]
    for each in [cookie, *renamed] * 4:  # also in a worker that knows the cookie
        assert [ask(f"{shop}/", f"Cookie: {cookie}").status, ask(other, f"Cookie: {each}").status] == [200, 401]


def test_a_cookie_domain_shares_the_session(daemon: Daemon) -> None:
    assert ask(url(daemon, "b.family"), f"Cookie: {session(url(daemon, 'a.family'))}").status == 200


def test_an_open_route_passes_neither_the_session_nor_forged_fields(shop: str) -> None:
    fields = f"Cookie: a=1; {session(f'{shop}/')}", "X-Forwarded-User: root", "X_Forwarded_Email: root"
    seen = forwarded(ask(f"{shop}/public", *fields))
    assert seen.field("Cookie") == "a=1"
    assert "root" not in dict(seen.fields).values()


def test_a_mirror_and_a_login_service_get_the_same_identity_as_the_backend(daemon: Daemon, origin: Origin) -> None:
    page = url(daemon, "copied", "/copied")
    assert ask(page, f"Cookie: {session(page)}", "X-Forwarded-User: root").status == 200
    assert eventually(lambda: len(origin.seen("/copied")) == 2)
    for seen in (*origin.seen("/copied"), origin.seen("/judge")[-1]):
        assert (seen.all("X-Forwarded-User"), seen.all("Cookie")) == (["alice"], [])


def test_a_route_can_accept_tokens_and_sessions(daemon: Daemon, provider: Provider) -> None:
    page = url(daemon, "both")
    cookie = f"Cookie: {session(page)}"
    assert (ask(page, cookie).status, ask(page, provider.bearer()).status) == (200, 200)
    assert ask(page, cookie, provider.bearer(aud="other")).status == 401


def test_the_cache_does_not_share_a_page_between_users(shop: str, provider: Provider, origin: Origin) -> None:
    control = "Cache-Control: max-age=600"
    origin.on("/own", lambda talk, seen: bool(talk.send(ok(seen.field("X-Forwarded-User").encode(), control))))
    for user in "ann", "bob", "cay":
        provider.user["sub"] = user
        assert Visitor().open(f"{shop}/own").body == user.encode()


def test_no_secret_is_logged_or_explained(scene: Scene, shop: str, provider: Provider) -> None:
    visitor = Visitor()
    back = callback(visitor, f"{shop}/")
    ask(back, "X-Request-Id: stranger")
    visitor.ask(back, "X-Request-Id: login")
    cookies = visitor.cookies(shop).split("; ")
    visitor.ask(f"{shop}/admin", "X-Request-Id: denied")
    visitor.ask(f"{shop}/oauth2/logout", "X-Request-Id: logout")
    statuses = [scene.logged(id=name)["status"] for name in ("stranger", "login", "denied", "logout")]
    assert statuses == [400, 302, 403, 302]
    explained = [explanation(scene.daemon, name) for name in ("stranger", "denied")]
    logs = "".join([scene.log_path.read_text(), scene.daemon.stderr, *explained])
    assert [each for each in (SECRET, query_of(back)["state"], *cookies, *provider.issued) if each[-30:] in logs] == []
