"""Mistakes in `forward_auth`, and what `balancer check` says about them."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError


def problems(login: str, *, route: str = "", listener: str = "", routes: str = "") -> list[str]:
    """All problems of a file whose route has this `forward_auth`."""
    text = (
        f"listeners: {{web: {{bind: '127.0.0.1:80', {listener}}}}}\n"
        f"routes: [{routes}{{name: all, pool: app, forward_auth: {login}, {route}}}]\n"
        "pools: {app: {backends: ['a:1']}, login: {backends: ['b:1']}, php: {backends: ['c:1'], fastcgi: /srv}}\n"
    )
    try:
        found = load(text.encode(), "f.yaml", {}).warnings
    except ConfigError as error:
        found = error.problems
    return [f"{problem.path}: {problem.message}" for problem in found if "no route leads" not in problem.message]


@pytest.mark.parametrize(
    "login",
    [
        "login",
        "off",
        "{pool: login, path: '/a?b=c', copy_headers: Remote-User, sign_in: '{location}'}",
        "{pool: login, copy_headers: [A, B>C], sign_in: 'https://x.test/?rd={url}', headers: {set: {X: '{target}'}}}",
    ],
)
def test_valid_settings_cause_no_problem(login: str) -> None:
    assert problems(login) == []


@pytest.mark.parametrize(
    ("login", "place", "right"),
    [
        ("logn", "pool", "there is no pool `logn`; did you mean login?"),
        ("/auth", "pool", "the path is a key of its own: {pool: NAME, path: /auth}"),
        ("'http://10.0.0.1:90/auth'", "pool", 'such as app: {backends: ["10.0.0.1:90"]}, and write app here'),
        ("{pool: login, path: 'http://a/auth'}", "path", "write `/auth`"),
        ("{pool: login, copy_headers: X-Auth-*}", "copy_headers", "list each of them, such as Remote-User"),
        ("{pool: login, copy_headers: X-A X-B}", "copy_headers", "write a list: [X-A, X-B]"),
        ("{path: /a}", "pool", "has no pool for the service; write pool: NAME"),
        ("php", "pool", "the login service must answer HTTP requests"),
        ("{pool: login, path: a}", "path", "does not start with /"),
        ("{pool: login, copy_headers: 'A>B>C'}", "copy_headers", "write FROM>TO"),
        ("{pool: login, copy_headers: [Host]}", "copy_headers[0]", "belongs to the request itself"),
        ("{pool: login, copy_headers: [A>Connection]}", "copy_headers[0]", "the balancer alone sets it"),
        ("{pool: login, copy_headers: [A>X, B>x]}", "copy_headers[1]", "x occurs twice"),
        ("{pool: login, sign_in: login}", "sign_in", "is not a path or URL"),
        ("{pool: login, sign_in: //evil}", "sign_in", "is not a path or URL"),
        ("{pool: login, sign_in: '/x/{url}'}", "sign_in", "after a question mark"),
        ("{pool: login, sign_in: '/x?a={location}'}", "sign_in", "write it alone"),
        ("{pool: login, sign_in: '/x?a=$request_uri'}", "sign_in", "write `/x?a={target}`"),
        ("{pool: login, headers: {set: {Upgrade: a}}}", "headers.set.Upgrade", "the balancer alone sets it"),
        ("{pool: login, address: http://a}", "address", "write pool, and the path of the URL as path"),
        ("{pool: login, authResponseHeadersRegex: a}", "authResponseHeadersRegex", "write copy_headers"),
    ],
)
def test_the_error_for_a_wrong_setting_shows_the_correct_setting(login: str, place: str, right: str) -> None:
    (problem,) = problems(login)
    assert problem.startswith((f"routes[0].forward_auth.{place}: ", "routes[0].forward_auth: "))
    assert right in problem


def test_a_route_to_the_login_service_must_not_require_a_login_itself() -> None:
    login = "{name: login, match: {hosts: [b.example]}, pool: login%s}, "
    listener = "forward_auth: login"
    (problem,) = problems("login", listener=listener, routes=login % "")
    assert problem.startswith("routes[0].pool: `login` decides about logins")
    assert problems("login", listener=listener, routes=login % ", forward_auth: off") == []


def test_reading_a_client_header_that_the_login_service_also_sets_causes_a_warning() -> None:
    route = "headers: {request: {set: {X-User: '{header.remote-user}'}}}"
    (problem,) = problems("{pool: login, copy_headers: Remote-User}", route=route)
    assert "copy_headers: [remote-user>X-User]" in problem


@pytest.mark.parametrize(
    ("login", "problem"),
    [
        ("[]", ": the list has no service"),
        ("[login, off]", "[1]: names no service"),
        ("[{}, login]", "[0]: names no service"),
        ("[login, {path: /a}]", "[1].pool: has no pool"),
        ("[login, php]", "[1]: `php` speaks FastCGI"),
        ("[login, {pool: login, paht: /a}]", "[1].paht: unknown key `paht`; did you mean"),
        ("[{pool: login, user: A}, {pool: login, user: B}]", "[1].user: an earlier service"),
        (
            "[{pool: login, copy_headers: A}, {pool: login, headers: {set: {B: '{header.A}'}}}]",
            "[1].headers.set.B: {header.A} is what the client sent",
        ),
    ],
)
def test_a_mistake_in_a_list_is_reported_at_its_item(login: str, problem: str) -> None:
    [found] = problems(login)
    assert found.startswith(f"routes[0].forward_auth{problem}")
