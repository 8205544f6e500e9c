"""Rate limits in the configuration: their values, and the messages about mistakes."""

import pytest

from balancer.config import model
from balancer.config.load import load
from balancer.config.schema.rate_limits import rate
from balancer.errors import ConfigError, Problem


def text(limits: str, *, listener: str = "", route: str = "", more: str = "") -> bytes:
    return (
        f"rate_limits: {{{limits}}}\nlisteners: {{web: {{bind: '127.0.0.1:80', {listener}}}}}\n"
        f"routes: [{{name: all, respond: {{status: 204}}, {route}}}]\n{more}\n"
    ).encode()


def loaded(limits: str, **places: str) -> model.Config:
    return load(text(limits, **places), "f.yaml", {}).config


def problems(limits: str, **places: str) -> list[Problem]:
    try:
        return load(text(limits, **places), "f.yaml", {}).warnings
    except ConfigError as error:
        return error.problems


def only(limits: str, **places: str) -> Problem:
    (problem,) = problems(limits, **places)
    return problem


@pytest.mark.parametrize(
    ("written", "count", "seconds"),
    [
        ("10/s", 10, 1.0),
        ("600/m", 600, 60.0),
        ("5000/h", 5000, 3600.0),
        ("100/10s", 100, 10.0),
        ("1 / 250ms", 1, 0.25),
        ("10000/24h", 10000, 86400.0),
    ],
)
def test_rates_are_read_with_their_period(written: str, count: int, seconds: float) -> None:
    assert rate(written) == (count, seconds)


@pytest.mark.parametrize(
    ("written", "right"),
    [
        ("10", "such as 10/s"),
        ("10r/s", "such as 10/s"),
        ("30r/m", "such as 30/m"),
        ("10/2days", "1ms to 24h"),
        ("ten", "such as 10/s"),
        ("0/s", "1 to 1,000,000"),
        ("10/25h", "1ms to 24h"),
        ("10/0s", "1ms to 24h"),
    ],
)
def test_the_error_for_another_form_of_a_rate_shows_the_correct_form(written: str, right: str) -> None:
    with pytest.raises(ValueError) as caught:
        rate(written)
    assert right in str(caught.value)


def test_listeners_and_routes_can_have_different_rate_limits() -> None:
    config = loaded(
        "a: 10/s, b: {requests: 5/m, burst: 2, by: '{user}', wait: 2s, mode: observe}, c: {connections: 1/s}",
        listener="rate_limits: [a, c]",
        route="rate_limits: b",
    )
    assert config.listeners[0].rate_limits == (
        model.RateLimit(name="a", count=10, period=1.0, burst=10),
        model.RateLimit(name="c", count=1, period=1.0, burst=1, of_connections=True),
    )
    assert config.routes[0].rate_limits == (
        model.RateLimit(name="b", count=5, period=60.0, burst=2, by="{user}", wait=2.0, observe=True),
    )


@pytest.mark.parametrize(
    ("limits", "path", "right"),
    [
        ("a: {burst: 5}", "rate_limits.a", "has no rate; write, for example, requests: 10/s"),
        ("a: {requests: 1/s, connections: 1/s}", "rate_limits.a.connections", "write two limits"),
        ("a: {connections: 1/s, wait: 1s}", "rate_limits.a.wait", "only requests can wait"),
        ("a: {connections: 1/s, by: '{path}'}", "rate_limits.a.by", "only {client} is possible"),
        ("a: {requests: 1/s, by: '{clients}'}", "rate_limits.a.by", "did you mean {client}?"),
        ("a: {requests: 1/s, by: ''}", "rate_limits.a.by", "write {client}"),
        ("a: {requests: 1/s, by: $binary_remote_addr}", "rate_limits.a.by", "{client}"),
        ("a: {requests: 1/s, by: ip}", "rate_limits.a.by", "they would share one limit; write {client}"),
        ("a: {requests: 1/s, by: host}", "rate_limits.a.by", "write {host}"),
        ("a: {requests: 1/s, by: '{header:X-Api-Key}'}", "rate_limits.a.by", "write {header.X-Api-Key}"),
        ("a: {requests: 1/s, share: cluster}", "rate_limits.a.share", "add `coordination`"),
        ("a: {requests: 1/s, mode: dry_run}", "rate_limits.a.mode", "enforce, observe"),
        ("a: {requests: 1/s, nodelay: true}", "rate_limits.a.nodelay", "this is the default"),
        ("a: {average: 10}", "rate_limits.a.average", "write requests, such as requests: 10/s"),
        ("a: {requests: 1/s, zone: b}", "rate_limits.a.zone", "write by"),
    ],
)
def test_the_error_for_a_wrong_limit_shows_a_correct_limit(limits: str, path: str, right: str) -> None:
    found = problems(limits, listener="rate_limits: a")
    assert [(problem.path, right in problem.message) for problem in found if problem.path == path] == [(path, True)]


@pytest.mark.parametrize(
    ("route", "listener", "warned"),
    [
        ("", "", True),
        ("basic_auth: off", "basic_auth: users", True),
        ("basic_auth: users", "", False),
        ("", "basic_auth: users", False),
        ("", "trusted_proxies: 10.0.0.0/8", False),
    ],
)
def test_limits_of_users_need_a_login(route: str, listener: str, warned: bool) -> None:
    found = problems("a: {requests: 1/s, by: '{user}'}", listener=listener, route=f"rate_limits: a, {route}")
    assert ["this route has no login" in problem.message for problem in found] == [True] * warned


def test_a_fixed_word_as_the_client_key_causes_no_warning() -> None:
    assert problems("a: {requests: 1/s, by: all}, b: {requests: 1/s, by: pages}", listener="rate_limits: [a, b]") == []


def test_unknown_and_impossible_uses_of_a_limit_are_reported() -> None:
    assert "did you mean usual?" in only("usual: 1/s", listener="rate_limits: usaul").message
    assert "add it to `rate_limits`" in only("", route="rate_limits: a").message
    assert "write a name here, and the rate into `rate_limits`" in only("", route="rate_limits: 10/s").message
    assert "without `rate_limits`" in only("", listener="rate_limits: off").message
    assert problems("a: 1/s", listener="rate_limits: a", route="rate_limits: off") == []
    assert "rate_limits of a listener" in only("a: {connections: 1/s}", route="rate_limits: a").message
    assert "nothing uses this limit" in only("a: 1/s").message


@pytest.mark.parametrize(
    "word", ["limit_req", "limit_req_zone", "stick-table", "rateLimit", "rate_limit", "limit_conn", "limit_rate"]
)
def test_the_error_for_an_option_of_another_product_shows_our_option(word: str) -> None:
    found = problems("", listener=f"{word}: 1")
    assert len(found) == 1
    assert any(key in found[0].message for key in ("rate_limits", "max_connections_per_client", "bytes per second"))


@pytest.mark.parametrize("setting", ["requests: 1/s", "connections: 1/s", "burst: 2", "wait: 1s", "share: cluster"])
def test_a_limit_of_concurrent_requests_has_no_settings_of_a_rate(setting: str) -> None:
    assert problems("a: {concurrent: 8}", listener="rate_limits: a") == []
    with pytest.raises(ConfigError, match="concurrent"):
        loaded(f"a: {{concurrent: 8, {setting}}}", listener="rate_limits: a")
