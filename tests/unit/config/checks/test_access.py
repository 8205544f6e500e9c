"""Messages about networks and passwords."""

import pytest

from balancer.config.load import Loaded, load
from balancer.errors import ConfigError, Problem

HASH = "$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC"


def loaded(route: str, listener: str = "") -> Loaded:
    """A file with these keys."""
    text = (
        f"listeners: {{web: {{bind: '127.0.0.1:1', {listener}}}}}\n"
        f"routes: [{{name: a, pool: a, {route}}}]\npools: {{a: {{backends: ['127.0.0.1:2']}}}}\n"
    )
    return load(text.encode(), "f.yaml", {})


def problem(route: str, listener: str = "") -> Problem:
    """The only problem, or the only warning."""
    try:
        (found,) = loaded(route, listener).warnings
    except ConfigError as error:
        (found,) = error.problems
    return found


@pytest.mark.parametrize(
    ("route", "message", "warning"),
    [
        ("basic_auth: {realm: x}", "has no users; add the file that `htpasswd` writes", False),
        ("basic_auth: {users: []}", "has no users", False),
        ("basic_auth: {}", "has no users", False),
        ("basic_auth: {users: [hunter2]}", "not of the form NAME:HASH; `htpasswd -nB NAME` prints such a line", False),
        ("basic_auth: {users: staff.txt}", "the key `file` names a file of them", False),
        ("basic_auth: {users: ['ann:hunter2']}", "no hash that the balancer can read", False),
        ("basic_auth: {users: [{ann: hunter2}]}", "write 'NAME:HASH' in quotes", False),
        ('basic_auth: {file: a, realm: "a\\nb"}', "contains a line break", False),
        ("allow: anyone", "`anyone` is not a network", False),
        ("allow: any", "write all", False),
        ("allow: office.txt", "write {file: office.txt}", False),
        ("allow: {path: a}", "write, for example, {file: banned.txt}", False),
        ("allow: 'file:/a'", "is not a network", False),
        ("deny: [/etc/denied]", "write {file: /etc/denied}", False),
        ("deny: off", "to let in every client, write allow: all", False),
        ("basic_auth: on", "is not a file with users", False),
        ("basic_auth: {path: a}", "write file", False),
        ("htpasswd: users", "write basic_auth for passwords", False),
        ("oauth2: a", "write oidc for a provider of OpenID Connect, or forward_auth", False),
        ("allow: [10.0.0.0/8], deny: [192.0.2.1, 10.0.0.0/8]", "10.0.0.0/8 is also allowed in line 2", False),
        ("deny: all", "no client may use this route", True),
        ("satisfy: any, allow: unix", "no effect without a login", True),
        ("satisfy: any, allow: unix, basic_auth: off, forward_auth: off", "no effect without a login", True),
        ("headers: {request: {set: {X-User: '{user}'}}}", "clients can invent this name at route `a`", True),
        ("satisfy: any, basic_auth: users", "no effect without allowed networks", True),
        ("satisfy: any, basic_auth: users, deny: 192.0.2.1", "no effect without allowed networks", True),
    ],
)
def test_a_mistake_is_reported_without_the_password(route: str, message: str, warning: bool) -> None:
    found = problem(route)
    assert message in found.message
    assert found.warning is warning
    assert "hunter2" not in found.message


@pytest.mark.parametrize(
    ("route", "listener"),
    [
        ("basic_auth: off, allow: all", "basic_auth: users, deny: all"),
        (f"basic_auth: {{users: ['ann:{HASH}']}}, satisfy: any", "allow: [10.0.0.0/8, 'unix:']"),
        ("satisfy: any", "allow: 10.0.0.0/8, basic_auth: users"),
        ("", "deny: all"),
        ("headers: {request: {set: {X-User: '{user}'}}}", "basic_auth: users"),
        ("headers: {request: {set: {X-User: '{user}'}}}", "trusted_proxies: 10.0.0.1"),
        ("basic_auth: users", "headers: {request: {add: {X-User: 'is {user}'}}}"),
    ],
)
def test_valid_access_settings_of_a_route_and_its_listener_cause_no_warning(route: str, listener: str) -> None:
    assert loaded(route, listener).warnings == []


def test_a_header_with_the_user_name_causes_a_warning_if_a_route_needs_no_login() -> None:
    found = problem("basic_auth: off", "basic_auth: users, headers: {request: {set: {X-User: '{user}'}}}")
    assert (found.path, found.warning) == ("listeners.web.headers.request.set.X-User", True)


def test_the_description_of_a_change_contains_no_hashes() -> None:
    from balancer.config.diff import difference

    old = loaded(f"basic_auth: {{users: ['ann:{HASH}']}}").config
    new = loaded(f"basic_auth: {{users: ['ann:{HASH[:-1]}a']}}").config
    assert difference(old, new).changes == ("route a: basic_auth.users changed",)


@pytest.mark.parametrize("office", ["allow: 10.0.0.0/8", "allow: {file: office}"])
def test_a_deny_that_ends_the_allow_of_the_listener_causes_a_warning(office: str) -> None:
    assert "replaces the `allow` of listener `web`" in problem("deny: 10.0.0.6", office).message
    assert not loaded(f"deny: 10.0.0.6, {office}", office).warnings
    assert not loaded("deny: 10.0.0.6, allow: all", office).warnings


def test_routes_are_compared_by_the_names_of_their_files() -> None:
    routes = "match: {client: {file: a}}}, {name: b, pool: a, match: {client: [{file: b}, 10.0.0.1]}"
    assert not loaded(routes).warnings
    assert not loaded("match: {client: {file: a}}}, {name: b, pool: a, match: {client: 10.0.0.1}").warnings


def test_an_allowed_file_that_ends_the_bans_of_the_listener_causes_a_warning() -> None:
    assert "add {file: bans} to its `deny`" in problem("allow: {file: country}", "deny: {file: bans}").message
    assert not loaded("allow: {file: country}, deny: {file: bans}", "deny: {file: bans}").warnings


def test_a_deny_that_ends_the_bans_of_the_listener_causes_a_warning() -> None:
    assert "add {file: bans} here" in problem("deny: 10.0.0.6", "deny: {file: bans}").message
    assert not loaded("deny: [10.0.0.6, {file: bans}]", "deny: {file: bans}").warnings


@pytest.mark.parametrize(
    ("route", "ban"),
    [
        ("allow: [unix, 10.0.0.0/8]", "{file: bans}"),
        ("allow: 10.0.0.0/8", "10.6.0.0/16"),
        ("allow: 10.0.0.0/8, deny: all", "10.6.0.0/16"),
        ("allow: {file: country}", "10.6.0.0/16"),
        ("deny: 192.0.2.1", "10.6.0.0/16"),
    ],
)
def test_written_networks_that_lift_a_ban_cause_a_warning(route: str, ban: str) -> None:
    found = problem(route, f"deny: {ban}")
    assert found.warning
    assert f"its banned clients may use this route; add {ban} " in found.message


@pytest.mark.parametrize(
    ("route", "ban"),
    [
        ("allow: 10.0.0.0/8, deny: []", "{file: bans}"),
        ("allow: 10.0.0.1", "{file: bans}"),
        ("allow: 10.0.0.0/8", "[192.0.2.1, '::a00:1', 10.0.0.0/8, 10.0.0.0/7, all]"),
        ("allow: 10.0.0.0/8, deny: 10.6.0.0/16", "10.6.0.0/16"),
    ],
)
def test_an_exception_or_an_untouched_ban_causes_no_warning(route: str, ban: str) -> None:
    assert not loaded(route, f"deny: {ban}").warnings
