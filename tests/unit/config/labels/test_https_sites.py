"""A router without `tls` does not answer https in place of a router with `tls`, which may have a login."""

import pytest

from tests.support.containers.labelled import Made, container, with_file

LISTENERS = {
    "web": {"bind": "127.0.0.1:80"},
    "secure": {"bind": "127.0.0.1:443", "tls": {"certificates": [{"cert": "a", "key": "b"}]}},
}
FILE = with_file(listeners=LISTENERS)
PLAIN, SECURE = "traefik.http.routers.plain.", "traefik.http.routers.secure."
LOGIN = (
    SECURE + "tls=true",
    SECURE + "middlewares=login",
    "traefik.http.middlewares.login.basicauth.users=ann:{SHA}glK/iZL/VmIVieo6PDJlgXKxZRo=",
)


def made(plain: str, secure: str) -> Made:
    return Made(container("a", f"{PLAIN}rule={plain}", f"{SECURE}rule={secure}", *LOGIN), file=FILE)


def test_an_http_router_can_redirect_to_the_https_router_with_the_same_rule() -> None:
    """Traefik's documentation shows this form: one router redirects, and the other one has the login."""
    rule = "Host(`a.example`)"
    redirect = (PLAIN + "middlewares=up", "traefik.http.middlewares.up.redirectscheme.scheme=https")
    found = Made(container("a", f"{PLAIN}rule={rule}", f"{SECURE}rule={rule}", *LOGIN, *redirect), file=FILE)
    assert (found.listeners("plain:1"), found.listeners("secure")) == (["web"], ["secure"])
    assert set(found.routes) == {"own", "plain:1", "secure"}
    assert found.routes["secure"].basic_auth is not None
    assert found.problems == []


@pytest.mark.parametrize(
    ("plain", "secure"),
    [
        ("Host(`a.example`) && PathPrefix(`/longer`)", "Host(`a.example`)"),
        ("Host(`a.example`) || Host(`b.example`)", "Host(`b.example`) || Host(`a.example`)"),
        ("Host(`a.b.example`) && PathPrefix(`/longer/than/the/other`)", "Host(`*.b.example`)"),
        ("Host(`a.b.example`) && PathPrefix(`/longer/than/the/other`)", "HostRegexp(`^.+\\.b\\.example$`)"),
        ("HostRegexp(`^.+\\.b\\.example$`) && PathPrefix(`/x`)", "HostRegexp(`^.+\\.b\\.example$`)"),
        ("PathPrefix(`/`)", "PathPrefix(`/`)"),
    ],
)
def test_an_http_router_serves_only_http_if_a_tls_router_has_the_same_host(plain: str, secure: str) -> None:
    found = made(plain, secure)
    assert (found.listeners("plain"), found.listeners("secure")) == (["web"], ["secure"])


@pytest.mark.parametrize(
    ("plain", "secure"),
    [
        ("Host(`a.example`)", "Host(`b.example`)"),
        ("Host(`a.example`)", "HostRegexp(`.+`)"),
        ("Host(`a.example`)", "PathPrefix(`/api`)"),
        ("Host(`a.example`)", "HostRegexp(`(`)"),
    ],
)
def test_an_http_router_also_answers_https_if_no_https_router_has_its_host(plain: str, secure: str) -> None:
    assert made(plain, secure).listeners("plain") == ["web", "secure"]


@pytest.mark.parametrize(
    ("plain", "secure", "excluded"),
    [
        ("Host(`a.example`) || Host(`b.example`)", "Host(`b.example`)", [("b.example",)]),
        ("HostRegexp(`.+`)", "Host(`b.example`)", [("b.example",)]),
        ("Host(`*.example`)", "Host(`b.example`) && Path(`/x`)", [("b.example",)]),
        ("PathPrefix(`/x`)", "HostRegexp(`^a-.+$`)", [()]),
    ],
)
def test_hosts_without_a_secure_router_are_served_without_tls(plain: str, secure: str, excluded: list[object]) -> None:
    found = made(plain, secure)
    assert (found.listeners("plain"), found.listeners("plain:secure")) == (["web"], ["secure"])
    assert [each.hosts for each in found.routes["plain:secure"].match.none] == excluded


def test_an_http_router_does_not_answer_for_the_hosts_of_a_closed_https_router() -> None:
    login = (SECURE + "tls.certresolver=le", SECURE + "middlewares=gone")
    rules = (f"{PLAIN}rule=Host(`a.example`) && PathPrefix(`/x`)", f"{SECURE}rule=Host(`a.example`)")
    found = Made(container("a", *rules, *login), file=FILE)
    assert found.closed == ["secure"]
    assert found.listeners("plain") == ["web"]


def test_a_router_with_a_login_also_serves_https_even_if_it_has_no_tls_label() -> None:
    """The settings of Traefik's entry point can give `tls` to the router, so its login must not disappear."""
    rules = (f"{PLAIN}rule=Host(`a.example`) && PathPrefix(`/x`)", f"{SECURE}rule=Host(`a.example`)")
    login = (PLAIN + "middlewares=login", *LOGIN[2:])
    found = Made(container("a", *rules, SECURE + "tls=true", *login), file=FILE)
    assert list(found.routes) == ["own", "plain", "secure"]
    assert found.listeners("plain") == ["web", "secure"]
    unusable = Made(container("a", *rules, SECURE + "tls=true", PLAIN + "middlewares=gone"), file=FILE)
    assert (unusable.closed, unusable.listeners("plain")) == (["plain"], ["web", "secure"])


def test_a_router_that_answers_only_http_is_reported() -> None:
    found = made("Host(`a.example`) && PathPrefix(`/longer`)", "Host(`a.example`)")
    (problem,) = found.problems
    assert "a: router plain: it answers only http, because another router for its host has `tls`" in problem
