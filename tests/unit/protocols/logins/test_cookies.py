"""Where a sealed session opens."""

import pytest
from msgspec.structs import replace

from balancer.config.model import Oidc, Provider
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.logins.cookies import COOKIE_MAX, Cookies, Session

LOGIN = Oidc(provider=Provider(issuer="https://id.example"), client_id="shop", groups=("a",))
SESSION = Session(1.0, "", {"sub": "alice"})


def at(host):
    return ClientView("", b"https", host)


def sealed(cookies, content="session"):
    return cookies.seal(content, at(b"a.work.example")).close(SESSION)


@pytest.mark.parametrize(
    ("domain", "host", "opens"),
    [
        (None, b"A.work.example:8443", True),
        (None, b"b.work.example", False),
        ("work.example", b"b.work.example", True),
        ("work.example", b"homework.example", False),
    ],
)
def test_a_session_is_bound_to_its_host_or_domain(domain, host, opens):
    cookies = Cookies([replace(LOGIN, cookie_domain=domain)], b"one", ())
    assert cookies.session(sealed(cookies), at(host)) == (SESSION if opens else None)
    line = cookies.line(cookies.name(b"https"), b"", at(host), 1)
    assert (b"Domain=" in line, b"__Host-" in line) == (bool(domain) and opens, not domain)


def test_a_seal_is_bound_to_its_client_and_purpose_and_survives_a_rotation():
    cookies, view = Cookies([LOGIN], b"one", ()), at(b"a.work.example")
    assert Cookies([LOGIN], b"two\r\none\r\n", ()).session(sealed(cookies), view) == SESSION
    assert Cookies([LOGIN], b"two", ()).session(sealed(cookies), view) is None
    assert Cookies([replace(LOGIN, client_id="wiki")], b"one", ()).session(sealed(cookies), view) is None
    assert [cookies.session(each, view) for each in (sealed(cookies, "state"), b"", b"\xff")] == [None] * 3


def test_one_cookie_serves_the_rules_of_all_routes_with_its_client():
    cookies = Cookies([LOGIN, replace(LOGIN, groups=("b",), domains=("work.example",))], b"one", ["name"])
    assert cookies.kept == {"groups": {"a", "b"}} | {name: {"*"} for name in ("sub", "name", "email", "email_verified")}


def test_a_large_session_is_compressed():
    cookies, view = Cookies([LOGIN], b"one", ["groups"]), at(b"a.work.example")
    groups = [f"/departments/sales/team-{number}" for number in range(200)]
    session = cookies.new_session({"sub": "1", "name": "Alice", "groups": groups}, 1.0)
    cookie = cookies.seal("session", view).close(session)
    assert (session.account, session.claims["groups"]) == ("Alice", groups)
    assert len(cookie) < COOKIE_MAX
    assert cookies.session(cookie, view) == session
