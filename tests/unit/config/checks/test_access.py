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
        ("deny: none", "to let in every client, write allow: all", False),
        ("basic_auth: on", "is not a file with users", False),
        ("basic_auth: {path: a}", "write file", False),
        ("htpasswd: users", "write basic_auth for passwords", False),
        ("oauth2: a", "write oidc for a provider of OpenID Connect, or forward_auth", False),
        ("allow: [10.0.0.0/8], deny: [192.0.2.1, 10.0.0.0/8]", "10.0.0.0/8 is also allowed in line 2", False),
        ("deny: all", "no client may use this route", True),
        ("satisfy: any, allow: unix", "no effect without a login", True),
        ("satisfy: any, allow: unix, basic_auth: off, forward_auth: off", "no effect without a login", True),
        ("headers: {request: {set: {X-User: '{user}'}}}", "{user} is always empty here", True),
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
        ("basic_auth: off", "basic_auth: users, headers: {request: {set: {X-User: '{user}'}}}"),
        ("basic_auth: users", "headers: {request: {add: {X-User: 'is {user}'}}}"),
    ],
)
def test_valid_access_settings_of_a_route_and_its_listener_cause_no_warning(route: str, listener: str) -> None:
    assert loaded(route, listener).warnings == []


def test_satisfy_any_skips_the_service_of_the_listener_only_if_it_can_mean_nothing_else() -> None:
    def checked(route: str) -> list[Problem]:
        text = (
            "listeners: {web: {bind: '127.0.0.1:1', forward_auth: {pool: bouncer}}}\n"
            f"routes: [{{respond: {{status: 200}}, satisfy: any, allow: 10.0.0.0/8, {route}}}]\n"
            "pools: {bouncer: {backends: ['127.0.0.1:2']}}\n"
        )
        try:
            return list(load(text.encode(), "f.yaml", {}).warnings)
        except ConfigError as error:
            return list(error.problems)

    (found,) = checked("basic_auth: users")
    assert (found.path, found.warning, "add forward_auth: off" in found.message) == ("routes[0].satisfy", False, True)
    assert checked("basic_auth: users, forward_auth: off") == checked("") == []


def test_a_name_that_only_a_proxy_in_front_has_verified_is_refused() -> None:
    found = problem("", "trusted_proxies: 10.0.0.1, headers: {request: {set: {X-User: '{user}'}}}")
    assert (found.path, found.warning) == ("listeners.web.headers.request.set.X-User", False)
    assert 'write "{header.X-User}"' in found.message


def test_the_description_of_a_change_contains_no_hashes() -> None:
    from balancer.config.diff import difference

    old = loaded(f"basic_auth: {{users: ['ann:{HASH}']}}").config
    new = loaded(f"basic_auth: {{users: ['ann:{HASH[:-1]}a']}}").config
    assert difference(old, new).changes == ("route a: basic_auth.users changed",)


def test_routes_are_compared_by_the_names_of_their_files() -> None:
    routes = "match: {client: {file: a}}}, {name: b, pool: a, match: {client: [{file: b}, 10.0.0.1]}"
    assert not loaded(routes).warnings
    assert not loaded("match: {client: {file: a}}}, {name: b, pool: a, match: {client: 10.0.0.1}").warnings


@pytest.mark.parametrize(
    ("route", "listener", "line", "warning"),
    [
        ("allow: [10.0.0.0/8, 192.0.2.1]", "allow: 10.0.0.0/8", "allow: [off, 10.0.0.0/8, 192.0.2.1/32]", False),
        ("allow: ['fd00::/8']", "allow: 10.0.0.0/8", 'allow: [off, "fd00::/8"]', False),
        ("allow: unix", "allow: 10.0.0.0/8", "allow: [off, unix]", False),
        ("allow: 10.0.0.0/8", "deny: all", "allow: [off, 10.0.0.0/8]", False),
        ("allow: 10.6.0.1", "deny: 10.6.0.0/16", "deny: off", True),
        ("deny: []", "deny: 10.6.0.0/16", "deny: off", True),
    ],
)
def test_a_list_that_its_listener_overrules_is_reported_with_the_line_to_write(
    route: str, listener: str, line: str, warning: bool
) -> None:
    found = problem(route, listener)
    assert (line in found.message, found.warning) == (True, warning)
    is_replaced = line.partition(":")[0] == route.partition(":")[0]
    assert not loaded(line if is_replaced else f"{route}, {line}", listener).warnings


@pytest.mark.parametrize(
    ("route", "listener"),
    [
        ("deny: 10.0.0.6", "allow: 10.0.0.0/8"),
        ("allow: [10.1.0.0/16, 0.0.0.0/0]", "allow: 10.0.0.0/8"),
        ("allow: 192.0.2.1", "allow: {file: office}"),
        ("allow: {file: country}", "allow: 10.0.0.0/8, deny: {file: bans}"),
        ("allow: 10.0.0.0/8", "deny: 10.6.0.0/16"),
        ("allow: 10.6.0.1", "allow: [10.6.0.1, all], deny: 10.6.0.0/16"),
        ("allow: 10.6.0.1, deny: []", "deny: 10.6.0.0/16"),
        ("allow: off, deny: off", "allow: 10.0.0.0/8, deny: 10.6.0.0/16"),
        ("allow: 192.0.2.1", "allow: 10.0.0.0/8}, public: {bind: '127.0.0.1:3', allow: 192.0.2.0/24"),
    ],
)
def test_lists_that_add_up_cause_no_warning(route: str, listener: str) -> None:
    assert not loaded(route, listener).warnings
