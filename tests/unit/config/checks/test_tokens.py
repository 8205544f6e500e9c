"""`jwt` and `oidc` in the configuration."""

import pytest

from balancer.cache.rules.fingerprint import fingerprints
from balancer.cache.rules.keys import Keys
from balancer.config import model
from balancer.config.diff import difference
from balancer.config.load import Loaded, load
from balancer.config.model.effective_access_log import log_of
from balancer.config.model.private_files import private_files
from balancer.errors import ConfigError
from balancer.fleet.saved.session_secret import is_needed

ISSUER = "https://id.example.com"


def jwt(more: str = "", issuer: str = ISSUER) -> str:
    return f"jwt: {{issuer: '{issuer}', audiences: shop, {more}}}"


def oidc(more: str = "") -> str:
    return f"oidc: {{issuer: '{ISSUER}', client_id: wiki, groups: staff, {more}}}"


def issuers(*logins: str) -> str:
    return f"jwt: [{', '.join(login.removeprefix('jwt: ') for login in logins)}]"


def loaded(route: str, listener: str = "", rest: str = "") -> Loaded:
    text = f"""
listeners: {{web: {{bind: "127.0.0.1:80", {listener}}}}}
routes: [{{name: app, pool: app, {route}}}]
pools:
  app: {{backends: ["127.0.0.1:1"]}}
{rest}
"""
    return load(text.encode(), "test.yaml", {}, base="/etc")


def errors(route: str, listener: str = "", rest: str = "") -> list[str]:
    with pytest.raises(ConfigError) as caught:
        loaded(route, listener, rest)
    return [str(problem) for problem in caught.value.problems if not problem.warning]


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("jwt: on", "can only be off; write {issuer:"),
        ("jwt: {audiences: a}", "issuer: is missing"),
        ("jwt: {issuer: '', audiences: a}", "is empty"),
        (f"jwt: {{issuer: '{ISSUER}', audiences: []}}", "audiences: is missing"),
        (f"oidc: {{issuer: '{ISSUER}', groups: a}}", "client_id: is missing"),
        (f"oidc: {{issuer: '{ISSUER}', client_id: a, emails: [], require: {{}}}}", "who may enter"),
        (jwt(issuer="http://id.example.com"), "plain http"),
        (jwt(issuer="http://127.0.0.1.example.com"), "plain http"),
        (jwt("keys_url: 'http://10.0.0.1/keys'"), "plain http"),
        (jwt(issuer="id.example.com"), "is no URL"),
        (jwt(issuer="https://[::1"), "is no URL"),
        (jwt(issuer=f"{ISSUER}/.well-known/openid-configuration"), f"write {ISSUER}"),
        (jwt("keys_file: a, pool: app"), "no effect with keys_file"),
        (jwt("pool: ap"), "did you mean app?"),
        (jwt("require: {role: []}"), "add one"),
        (jwt("headers: {Host: sub}"), "belongs to the request"),
        (jwt("headers: {Content_Length: sub}"), "frames messages"),
        (jwt("headers: {X-*: sub}"), "several fields"),
        (jwt("headers: {X-User: sub, x_user: name}"), "same field as X-User"),
        (jwt("headers: {X-User: '{claim.sub}'}"), "write sub"),
        (jwt("from_header: Cookie"), "from_cookie"),
        (jwt("remote_jwks: a"), "write keys_url"),
        (jwt() + ", basic_auth: users", "cannot carry both"),
        (oidc("domains: '*'"), 'require: {sub: "*"}'),
        (oidc("emails: '*@example.com'"), 'require: {sub: "*"}'),
        (oidc("emails: example.com"), "not an email address"),
        (oidc("domains: a@example.com"), "not a domain"),
        (oidc("email_domains: a"), "write domains"),
        (oidc("scopes: openid email"), "write a list"),
        (oidc("client_secret: hunter2, client_secret_file: a"), "remove one"),
        (oidc('client_secret: "hunter2\\nb"'), "several lines"),
        (oidc("client_secret_file: a, secret_file: a"), "provider knows"),
        (oidc("callback_path: 'https://a.example/back'"), "not a plain path"),
        (oidc("callback_path: /oauth2/logout"), "both logout_path and callback_path"),
        (oidc("after_logout: /oauth2/logout"), "an open page"),
        (oidc("after_logout: //a.example"), "not a fixed path"),
        (oidc("cookie_domain: example.com") + ", match: {hosts: [badexample.com]}", "browsers refuse"),
        (jwt() + ", match: {not: {values: {'{claim.role}': a}}}", "only the claims of the listener"),
        ("jwt: []", "has no issuer"),
        (issuers("jwt: off", jwt()), "remove this item"),
        (issuers(jwt(), jwt()), "twice"),
        (issuers(jwt(), jwt("from_cookie: a", "https://ci.example")), "the same from_header"),
        (issuers(jwt(), jwt(issuer="http://ci.example")), "jwt[1].issuer: with plain http"),
        (jwt("discovery_url: 'http://id.example/a'"), "plain http"),
        (jwt(f"discovery_url: '{ISSUER}/a', keys_url: '{ISSUER}/b'"), "no effect with keys_url"),
        (oidc("parameters: {redirect_uri: a}"), "decides redirect_uri itself"),
        (oidc("callback_url: /back"), "not a plain URL"),
        (oidc("callback_url: 'https://a.example/a', callback_path: /b"), "another path"),
        (oidc("logout_url: 'https://a.example/{host}'"), "no values but"),
        (oidc("logout_url: 'https://a.example/?to={after_logout}'"), "after_logout: is missing"),
        ("auth_jwt: shop", "write jwt"),
    ],
)
def test_a_mistake_gets_one_message_with_a_remedy(route: str, message: str) -> None:
    (found,) = errors(route)
    assert message in found
    assert "hunter2" not in found


def test_an_empty_mapping_does_not_open_a_route() -> None:
    assert "issuer: is missing" in " ".join(errors("jwt: {}", jwt()))


def test_the_audience_of_another_routes_client_needs_a_rule() -> None:
    [error] = errors(jwt().replace("shop", "wiki"), oidc())
    assert "every user of the client wiki" in error
    assert 'write require: {sub: "*"}' in error
    assert not loaded(jwt("require: {sub: '*'}").replace("shop", "wiki"), oidc()).warnings


def test_mistakes_across_sections() -> None:
    assert "another secret in line 2" in errors(oidc("client_secret: a"), oidc("client_secret: b"))[0]
    pool = "  id: {backends: ['127.0.0.1:2'], %s}"
    assert "FastCGI" in errors(jwt("pool: id"), rest=pool % "fastcgi: {}")[0]
    assert "HTTP/1.1" in loaded(jwt("pool: id"), rest=pool % "protocol: http2").warnings[0].message
    table = "maps: {plan: {of: '{claim.plan}', values: {a: b}}}"
    assert "claims of the listener" in errors("match: {values: {'{map.plan}': b}}", rest=table)[0]
    for kind in ("tcp", "udp"):
        assert " ".join(errors("", f"{kind}: app, {jwt()}, {oidc()}")).count("has no login") == 2


@pytest.mark.parametrize(
    ("route", "listener", "message"),
    [
        (jwt().replace("shop", "'*'"), "", "every user of each client"),
        (jwt("require: {sub: 'repo:work/*'}"), "", "is no pattern"),
        (oidc("callback_url: 'https://a.example/back'"), "", "add match.hosts"),
        ("", oidc("pool: app"), "write oidc: off"),
        ("match: {hosts: [id.example.com]}", jwt(), "write jwt: off"),
        ("jwt: off, headers: {request: {set: {X-Role: '{claim.role}'}}}", jwt(), "always empty"),
        ("", "access_log: {format: '{claim.sub}'}", "always empty"),
    ],
)
def test_warnings(route: str, listener: str, message: str) -> None:
    (warning,) = loaded(route, listener).warnings
    assert message in warning.message


@pytest.mark.parametrize(
    ("route", "listener", "rest"),
    [
        (jwt("groups: staff").replace("shop", "wiki"), oidc(), ""),
        (f"{oidc()}, {jwt().replace('shop', 'wiki')}", "", ""),
        (oidc("logout_url: 'https://a.example/?a={id_token}&b={after_logout}', after_logout: /"), "", ""),
        (jwt(issuer="http://[::1]:8080"), "", ""),
        (jwt("keys_file: keys", "shop"), "access_log: {format: '{claim.sub}'}", ""),
        (jwt("pool: id", "http://id"), "", "  id: {backends: ['127.0.0.1:2']}"),
        (jwt("from_header: X-Token"), "basic_auth: users", ""),
        (oidc() + ", basic_auth: users", jwt(), ""),
        ("allow: 10.0.0.0/8, satisfy: any", oidc(), ""),
        ("match: {values: {'{claim.role}': a}}", jwt(), ""),
        ("match: {hosts: ['*.example.org', example.org]}", oidc("cookie_domain: .Example.org"), ""),
    ],
)
def test_valid_logins_get_no_warning(route: str, listener: str, rest: str) -> None:
    assert loaded(route, listener, rest).warnings == []


@pytest.mark.parametrize("addresses", ["domains: example.com", "emails: al@example.com"])
def test_addresses_beside_groups_need_a_choice(addresses: str) -> None:
    for login in (oidc, lambda more: f"jwt: {{issuer: '{ISSUER}', audiences: a, groups: staff, {more}}}"):
        with pytest.raises(ConfigError, match=r"write admit: both if .* or admit: either"):
            loaded(login(addresses))
        assert not loaded(login(f"{addresses}, admit: both")).warnings


def test_values_get_the_form_in_which_workers_compare_them() -> None:
    more = "scopes: groups, emails: Al@Example.com, domains: '@Example.org', require: {admin: True, level: [1, 2]}"
    more += ", admit: either"
    route = loaded(f"jwt: off, {oidc(more)}").config.routes[0]
    assert route.jwt == model.Jwt()
    assert route.oidc == model.Oidc(
        provider=model.Provider(issuer=ISSUER),
        client_id="wiki",
        scopes=("openid", "groups"),
        emails=("al@example.com",),
        domains=("example.org",),
        groups=("staff",),
        admit="either",
        require={"admin": ("true",), "level": ("1", "2")},
        headers={"X-Forwarded-User": "sub", "X-Forwarded-Email": "email"},
    )


def test_secrets_are_neither_shown_nor_served() -> None:
    old, new = (loaded(oidc(f"client_secret: {secret}")).config for secret in ("first", "second"))
    assert difference(old, new).changes == ("route app: oidc.client_secret changed",)
    with_files = loaded(oidc("client_secret_file: a, secret_file: b"), jwt("keys_file: c")).config
    assert {"/etc/a", "/etc/b", "/etc/c"} <= set(private_files(with_files))
    assert (is_needed(old), is_needed(with_files)) == (True, False)


def test_the_cache_knows_the_login() -> None:
    config = loaded("cache: on", oidc()).config
    keys = Keys(config.listeners[0], config.routes[0], config.pools[0])
    assert keys.has_login
    assert b"x-forwarded-user" in keys.written
    logins = "", jwt(), jwt(issuer="https://other.example"), jwt("user: email")
    assert len({fingerprints(loaded("cache: on", login).config) for login in logins}) == len(logins)


def test_the_access_log_knows_the_user_and_the_places_of_tokens() -> None:
    config = loaded(jwt("from_header: X-Token, from_cookie: Token")).config
    log = log_of(config.listeners[0], config.routes[0])
    assert log is not None
    assert ("user", "{user}") in (log.fields or ())
    assert config.listeners[0].token_values == ("cookie.Token", "header.x-token")


def test_warnings_about_open_routes_beside_a_login() -> None:
    text = f"""
listeners: {{web: {{bind: "127.0.0.1:80", {oidc()}}}}}
routes:
  - {{name: old, match: {{path_prefix: /oauth2}}, oidc: off, rate_limits: teams, respond: {{status: 200}}}}
  - {{name: app, rate_limits: teams, respond: {{status: 200}}}}
rate_limits: {{teams: {{requests: 1/s, by: "{{claim.team}}"}}}}
"""
    path, limit = load(text.encode(), "test.yaml", {}).warnings
    assert "answers /oauth2/callback itself" in path.message
    assert "always empty" in limit.message
