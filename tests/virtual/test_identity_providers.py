"""The mocks of the table of providers in docs/how-to/single-sign-on.md: each has the habits that its row names."""

import re
from pathlib import Path

import pytest

from tests.support.daemons.scripted import Message
from tests.support.logins.provider import CLIENT
from tests.support.logins.virtual_sites import DISCOVERY, SHOP, Sites, VirtualProvider
from tests.support.logins.visitor import query_of
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon


@pytest.fixture
def sites(virtual: VirtualDaemon) -> Sites:
    return Sites(virtual)


@pytest.fixture
def provider(sites: Sites) -> VirtualProvider:
    return sites.provider


def below(provider: VirtualProvider, path: str) -> None:
    provider.issuer += path
    provider.moved[DISCOVERY] = path.rstrip("/") + DISCOVERY


def thin(provider: VirtualProvider, *names: str) -> None:
    """Move claims from the ID token to userinfo."""
    provider.userinfo = {name: provider.user[name] for name in names}
    provider.user |= dict.fromkeys(names)


def test_each_mock_of_the_manual_has_a_test() -> None:
    page = (Path(__file__).parents[2] / "docs/how-to/single-sign-on.md").read_text()
    names = re.findall(r"(?m)^\| ([\w ]+) \| mock", page)
    assert names
    assert [name for name in names if f"test_{name.lower().replace(' ', '_')}" not in globals()] == []


def test_google(sites: Sites, provider: VirtualProvider) -> None:
    provider.issuer = "https://accounts.google.com"
    provider.metadata["end_session_endpoint"] = None
    rule = {"hd": "example.com"}
    sites.serve(shop={"oidc": provider.oidc(require=rule, parameters=rule, discovery_url=provider.base + DISCOVERY)})
    visitor = sites.visitor()
    assert query_of(visitor.step(SHOP))["hd"] == "example.com"
    assert b"prompt=select_account" in visitor.open(SHOP).body  # a private account with the same address
    provider.user |= rule
    assert sites.enters()
    assert b"logged out" in visitor.open(f"{SHOP}/oauth2/logout").body


def test_entra_id(sites: Sites, provider: VirtualProvider) -> None:
    below(provider, "/tenant/v2.0")
    provider.user["email_verified"] = None
    provider.guard = lambda head: Reply(401) if head.target == "/userinfo" else None
    first_version = VirtualProvider(sites.virtual, "127.0.0.1:9001")
    below(first_version, "/tenant/")
    sites.serve(
        shop={"oidc": provider.oidc()},
        wiki={"oidc": provider.oidc(unmarked_emails=True)},
        api={"jwt": [provider.jwt(audiences="api"), first_version.jwt(audiences="api://api")]},
    )
    assert not sites.enters()
    assert "xms_edov" in sites.problems()
    assert sites.enters("http://wiki.test/")
    provider.user["xms_edov"] = True
    assert sites.enters()
    assert sites.forwarded("X-Forwarded-Email") == "alice@example.com"
    provider.user["xms_edov"] = False
    assert not sites.enters("http://wiki.test/")
    for token in provider.bearer(aud="api"), first_version.bearer(aud="api://api"):
        assert sites.ask("http://api.test/", token).status == 200


def test_azure_ad_b2c(sites: Sites, provider: VirtualProvider) -> None:
    policy = f"{provider.base}/shop.onmicrosoft.com/b2c_1_signin/v2.0"
    provider.issuer += "/tenant/v2.0/"
    provider.moved[DISCOVERY] = policy.removeprefix(provider.base) + DISCOVERY
    provider.metadata["userinfo_endpoint"] = None
    provider.user |= {"email": None, "email_verified": None, "emails": ["alice@example.com"], "tfp": "b2c_1_signin"}
    login = provider.oidc(domains=[], require={"tfp": "b2c_1_signin"}, headers={"X-Forwarded-Email": "emails"})
    sites.serve(shop={"oidc": login | {"issuer": policy}})
    assert policy + DISCOVERY in sites.problems()
    sites.serve(shop={"oidc": login | {"discovery_url": policy + DISCOVERY}})
    assert sites.enters()
    assert sites.forwarded("X-Forwarded-Email") == "alice@example.com"


def test_keycloak(sites: Sites, provider: VirtualProvider) -> None:
    below(provider, "/realms/work")
    rule = {"realm_access.roles": "admin", "resource_access.shop.roles": "buyer"}
    sites.serve(shop={"oidc": provider.oidc(require=rule)})
    roles = {"realm_access": {"roles": ["admin"]}, "resource_access": {"shop": {"roles": ["buyer"]}}}
    provider.access_claims = usual = {"aud": "account", "azp": CLIENT, **roles}
    assert sites.enters()
    for name, value in ("realm_access", None), ("sub", "bob"), ("iss", "other"), ("key", "second"):
        provider.access_claims = {**usual, name: value}
        assert not sites.enters(), name


def test_okta(sites: Sites, provider: VirtualProvider) -> None:
    thin(provider, "email_verified", "groups")
    logout = f"{provider.base}/oauth2/v1/logout?id_token_hint="
    sites.serve(shop={"oidc": provider.oidc(groups="staff", logout_url=logout + "{id_token}")})
    assert sites.enters()
    assert sites.logout_url() == logout + provider.issued[-1]
    assert b"may still be logged in" in sites.ask(f"{SHOP}/oauth2/logout").body


def test_auth0(sites: Sites, provider: VirtualProvider) -> None:
    below(provider, "/")
    provider.moved.clear()
    sites.serve(shop={"oidc": provider.oidc(groups="admin", groups_claim="https://example.com/roles")})
    assert not sites.enters()
    provider.user["https://example.com/roles"] = ["admin"]
    assert sites.enters()


def test_cognito(sites: Sites, provider: VirtualProvider) -> None:
    below(provider, "/eu-west-1_pool")
    provider.user |= {"groups": None, "cognito:groups": ["staff"]}
    logout = f"{provider.base}/logout?client_id={CLIENT}&logout_uri="
    login = provider.oidc(groups="staff", groups_claim="cognito:groups", after_logout="/bye")
    tokens = provider.jwt(audiences="*", require={"client_id": "app", "token_use": "access"})
    sites.serve(shop={"oidc": login | {"logout_url": logout + "{after_logout}"}, "jwt": tokens})
    assert sites.enters()
    assert query_of(sites.logout_url()) == {"client_id": CLIENT, "logout_uri": f"{SHOP}/bye"}
    for client, status in ("app", 200), ("other", 403):
        assert sites.ask(SHOP, provider.bearer(aud=None, client_id=client, token_use="access")).status == status


def test_authelia(sites: Sites, provider: VirtualProvider) -> None:
    thin(provider, "email", "email_verified", "groups")
    provider.metadata["token_endpoint_auth_methods_supported"] = ["client_secret_basic", "client_secret_post"]
    provider.wants_secret_in_body = True
    sites.serve(shop={"oidc": provider.oidc()})
    assert sites.visitor().open(SHOP).status == 502
    assert "client_auth_method" in sites.problems()
    sites.serve(shop={"oidc": provider.oidc(client_auth_method="client_secret_post")})
    assert sites.enters()


def test_gitlab(sites: Sites, provider: VirtualProvider) -> None:
    provider.user |= {"groups": ["work", "work/staff"], "groups_direct": ["work"]}
    thin(provider, "groups")
    sites.serve(shop={"oidc": provider.oidc(groups="work/staff")})
    assert sites.enters()


def test_authentik(sites: Sites, provider: VirtualProvider) -> None:
    below(provider, "/application/o/shop/")
    provider.user["email_verified"] = False
    sites.serve(shop={"oidc": provider.oidc(unmarked_emails=True)})
    for _ in range(3):
        assert "unverified_emails" not in sites.problems()
        assert not sites.enters()
    assert "unverified_emails" in sites.problems()
    sites.serve(shop={"oidc": provider.oidc(unverified_emails=True)})
    assert sites.enters()


def test_dex(sites: Sites, provider: VirtualProvider) -> None:
    provider.user["groups"] = None
    provider.by_scope["groups"] = {"groups": ["staff"]}
    with_scope = provider.oidc(client_id="wiki", groups="staff", scopes=["email", "groups"])
    sites.serve(shop={"oidc": provider.oidc(groups="staff")}, wiki={"oidc": with_scope})
    assert (sites.enters(), sites.enters("http://wiki.test/")) == (False, True)


def test_zitadel(sites: Sites, provider: VirtualProvider) -> None:
    name = "urn:zitadel:iam:org:project:roles"
    provider.user |= {"aud": [CLIENT, "project"], "azp": CLIENT}
    sites.serve(shop={"oidc": provider.oidc(groups="admin", groups_claim=name)})
    for role in "admin", "guest":
        provider.userinfo[name] = {role: {"1": "work.example"}}
        assert sites.enters() is (role == "admin")


def test_cloudflare_access(sites: Sites, provider: VirtualProvider) -> None:
    path = provider.moved["/keys"] = "/cdn-cgi/access/certs"
    carriers = {"from_header": "Cf-Access-Jwt-Assertion", "from_cookie": "CF_Authorization"}
    sites.serve(shop={"jwt": provider.jwt(keys_url=provider.base + path, domains="example.com", **carriers)})
    token = provider.token(aud=[CLIENT], email_verified=None, type="app")
    for field in f"Cf-Access-Jwt-Assertion: {token}", f"Cookie: CF_Authorization={token}":
        assert sites.ask(SHOP, field).status == 200


def test_github_actions(sites: Sites, provider: VirtualProvider) -> None:
    provider.metadata = dict.fromkeys(("authorization_endpoint", "token_endpoint"))
    sites.serve(shop={"jwt": provider.jwt(require={"repository_owner": "work"})})
    for owner, status in ("work", 200), ("other", 403):
        token = provider.bearer(sub=f"repo:{owner}/shop:ref:refs/heads/main", repository_owner=owner, email=None)
        assert sites.ask(SHOP, token).status == status


def test_kubernetes(sites: Sites, provider: VirtualProvider, tmp_path: Path) -> None:
    def guard(head: Message) -> Reply | None:
        if head.field("Authorization") != "Bearer of-the-pod":
            return Reply(403)
        return Reply(406) if head.target == path and "application/jwk-set+json" not in head.field("Accept") else None

    path = provider.moved["/keys"] = "/openid/v1/jwks"
    provider.metadata = {"jwks_uri": provider.base + path, "authorization_endpoint": None, "token_endpoint": None}
    provider.guard = guard
    (tmp_path / "token").write_text("expired")
    login = provider.jwt(token_file=str(tmp_path / "token"), require={"kubernetes.io.namespace": "shop"})
    sites.serve(shop={"jwt": login})
    assert "token_file" in sites.problems()
    (tmp_path / "token").write_text("of-the-pod\n")
    sites.virtual.advance(15)
    assert sites.ask(SHOP, provider.bearer(**{"kubernetes.io": {"namespace": "shop"}})).status == 200
