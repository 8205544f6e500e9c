"""What `balancer check` says about sticky sessions and `hash_by`."""

import pytest

from balancer.config.load import load
from balancer.errors import ConfigError


def said(first: str, second: str = "", servers: str = "'b:1'") -> list[str]:
    """The messages for a file with two pools that have these keys."""
    text = (
        "listeners: {web: {bind: '127.0.0.1:80'}}\n"
        "routes: [{name: a, pool: a, match: {path: /a}}, {name: b, pool: b}]\n"
        f"pools: {{a: {{backends: ['a:1'], {first}}}, b: {{backends: [{servers}], {second}}}}}\n"
    )
    try:
        return [problem.message for problem in load(text.encode(), "f.yaml", {}).warnings]
    except ConfigError as error:
        return [problem.message for problem in error.problems]


@pytest.mark.parametrize(
    "value",
    [
        "cookie",
        "address",
        "{header: X-Sid, ends_after: 1h}",
        "{start_grace: 60s}",
        "on",
        "off",
        "Cookie",
        "{}",
        "{same_site: none, path: /a, max_age: 8h}",
    ],
)
def test_valid_settings_cause_no_problem(value: str) -> None:
    assert said(f"sticky: {value}", "strategy: consistent_hash, hash_by: '{host}{query.id}'") == []


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("sticky: ip_hash", "write address"),
        ("sticky: JSESSIONID", "write {application_cookie: JSESSIONID}"),
        ("sticky: connect.sid", "write {application_cookie: connect.sid}"),
        ("sticky: learn", "write {application_cookie: JSESSIONID}"),
        ("sticky: Mcp-Session-Id", "write {header: Mcp-Session-Id}"),
        ("sticky: header", "needs the name of the field"),
        ("sticky: {header: 'a b'}", "a b"),
        ("sticky: {header: Cookie}", "application_cookie"),
        ("sticky: {header: Authorization}", "consistent_hash"),
        ("sticky: {header: X-Sid, max_age: 1h}", "has no effect with by: header"),
        ("sticky: {header: X-Sid, by: cookie}", "has no effect with by: cookie"),
        ("sticky: cokie", "did you mean cookie?"),
        ("sticky: {cookie: 'a b'}", "is not the name of a cookie"),
        ('sticky: {cookie: "a\\r\\nSet-Cookie: b"}', "is not the name of a cookie"),
        ("sticky: {path: '/;Domain=x'}", "is not the path of a cookie"),
        ("sticky: {domain: localhost}", "is not the domain of a cookie"),
        ("sticky: {httponly: true}", "the cookie is always HttpOnly"),
        ("sticky: {by: address, max_age: 1h}", "has no effect with by: address"),
        ("sticky: {by: address, start_grace: 60s}", "has no effect with by: address"),
        ("sticky: {cookie: A, application_cookie: A}", "is the cookie of the application"),
        ("sticky: address, strategy: random", "has no effect with sticky: address"),
        ("sticky: address, strategy: adaptive", "write adaptive_concurrency: true instead"),
        ("sticky: address, strategy: adaptive, adaptive_concurrency: true", "has no effect with sticky: address"),
        ("hash_balance_factor: 125", "needs strategy: consistent_hash"),
        ("strategy: consistent_hash, hash_balance_factor: 25", "100"),
        ("hash_by: '{path}'", "write strategy: consistent_hash"),
        ("strategy: consistent_hash, hash_by: uri", "is the same for all requests"),
        ("strategy: consistent_hash, hash_by: $request_uri", "write {target}"),
        ("strategy: consistent_hash, hash_by: '{pth}'", "{pth} is no value of the request"),
    ],
)
def test_the_error_for_a_wrong_setting_shows_the_correct_setting(keys: str, message: str) -> None:
    (problem,) = said(keys)
    assert message in problem


@pytest.mark.parametrize(("servers", "warnings"), [("'a:1'", 0), ("'b:1'", 0), ("'a:1', 'b:1'", 1)])
def test_pools_with_the_same_cookie_should_share_all_servers_or_none(servers: str, warnings: int) -> None:
    problems = said("sticky: {cookie: lb}", "sticky: {cookie: lb}", servers)
    assert ["shares only some servers" in each for each in problems] == [True] * warnings
