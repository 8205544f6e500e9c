"""A client must pass `allow`, `deny` and `forward_auth` of both the listener and the route."""

import pytest

from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon

OFFICE, LAB, BANNED, GUEST = "10.1.0.1", "10.2.0.1", "10.1.6.6", "192.0.2.1"
PASSWORD = "basic_auth: {users: ['ann:{PLAIN}ab12']}"
ROUTES = {
    "": [200, 200, 403, 403],
    "allow: 10.1.0.0/16": [200, 403, 403, 403],
    "allow: 0.0.0.0/0": [200, 200, 403, 403],
    "deny: 10.2.0.0/16": [200, 403, 403, 403],
    "deny: []": [200, 200, 403, 403],
    "allow: all": [200, 200, 403, 200],
    "allow: off": [200, 200, 403, 200],
    "allow: all, deny: 10.2.0.0/16": [200, 403, 403, 200],
    "allow: [off, 10.1.0.0/16, 192.0.2.1]": [200, 403, 403, 200],
    "deny: off": [200, 200, 200, 403],
    "deny: [off, 10.2.0.0/16]": [200, 403, 200, 403],
    "allow: all, deny: []": [200, 200, 200, 200],
    f"satisfy: any, {PASSWORD}": [200, 200, 403, 401],
    f"satisfy: any, allow: 10.1.0.0/16, {PASSWORD}": [200, 401, 403, 403],
    f"satisfy: any, allow: [off, 10.1.0.0/16], {PASSWORD}": [200, 401, 403, 401],
}


def start(virtual: VirtualDaemon, listener: str, routes: list[str], pools: tuple[str, ...] = ()) -> None:
    items = [f"{{name: r{at}, match: {{path_prefix: /{at}}}, pool: app, {keys}}}" for at, keys in enumerate(routes)]
    named = [f"{name}: {{backends: ['10.0.0.{at}:80']}}" for at, name in enumerate(("app", *pools), start=1)]
    virtual.start(f"""
        listeners: {{web: {{bind: "127.0.0.1:8080", {listener}}}}}
        routes: [{", ".join(items)}]
        pools: {{{", ".join(named)}}}
    """)


def statuses(virtual: VirtualDaemon, path: str) -> list[int]:
    return [virtual.ask(path, source=client).status for client in (OFFICE, LAB, BANNED, GUEST)]


@pytest.mark.parametrize("allow", ["allow: 10.0.0.0/8, deny: 10.1.6.0/24", "allow: 10.0.0.0/8, deny: [10.1.6.6, all]"])
def test_lists_add_up_unless_the_route_lifts_one(virtual: VirtualDaemon, allow: str) -> None:
    start(virtual, allow, list(ROUTES))
    assert {keys: statuses(virtual, f"/{at}") for at, keys in enumerate(ROUTES)} == ROUTES


def test_an_exception_from_a_ban_outlasts_allow_all(virtual: VirtualDaemon) -> None:
    start(virtual, "allow: 10.1.0.1, deny: 10.1.0.0/16", ["allow: all"])
    assert statuses(virtual, "/0") == [200, 200, 403, 200]


def test_satisfy_any_of_a_listener_lifts_no_login_of_a_route(virtual: VirtualDaemon) -> None:
    own = "basic_auth: {users: ['boss:{PLAIN}ab12']}"
    routes = [own, f"{own}, satisfy: any", "forward_auth: own", "allow: all"]
    listener = f"allow: 10.0.0.0/8, satisfy: any, {PASSWORD}"
    start(virtual, listener, routes, ("own",))
    virtual.backend("10.0.0.2:80").reply = Reply(418)
    assert [statuses(virtual, f"/{at}") for at in range(4)] == [
        [401, 401, 401, 401],
        [200, 200, 200, 401],
        [418, 418, 418, 401],
        [200, 200, 200, 200],
    ]
    assert [virtual.ask("/0", "Authorization: Basic Ym9zczphYjEy", source=each).status for each in (OFFICE, GUEST)] == [
        200,
        200,
    ]
    question = {"method": "GET", "url": "http://a.test:8080/0", "client": OFFICE}
    assert virtual.admin("/api/v1/explain", "POST", question)["action"]["status"] == 401


def test_an_allowed_network_skips_only_the_service_of_the_listener(virtual: VirtualDaemon) -> None:
    start(virtual, "allow: 10.0.0.0/8, satisfy: any, forward_auth: shared", ["forward_auth: own"], ("shared", "own"))
    virtual.backend("10.0.0.2:80").reply = Reply(401)
    virtual.backend("10.0.0.3:80").reply = Reply(418)
    assert statuses(virtual, "/0") == [418, 418, 418, 401]


def test_a_route_can_only_narrow_the_networks_that_need_no_login(virtual: VirtualDaemon) -> None:
    routes = ["allow: 0.0.0.0/0", "allow: 10.2.0.0/16", "allow: off", "deny: 10.1.6.6"]
    start(virtual, f"allow: 10.0.0.0/8, satisfy: any, {PASSWORD}", routes)
    assert [statuses(virtual, f"/{at}") for at in range(4)] == [
        [200, 200, 200, 401],
        [403, 200, 403, 403],
        [401, 401, 401, 401],
        [200, 200, 403, 401],
    ]


def test_services_add_up_unless_the_route_lifts_them(virtual: VirtualDaemon) -> None:
    asked = {
        "": (1, 0),
        "forward_auth: login": (1, 1),
        "forward_auth: [bouncer, login]": (1, 1),
        "forward_auth: {pool: bouncer, timeout: 1s}": (1, 0),
        "forward_auth: {pool: bouncer, path: /other}": (2, 0),
        "forward_auth: [off, login]": (0, 1),
        "forward_auth: off": (0, 0),
    }
    start(virtual, "forward_auth: bouncer", list(asked), ("bouncer", "login"))
    [bouncer], [login] = virtual.backends("bouncer"), virtual.backends("login")
    for at, (keys, expected) in enumerate(asked.items()):
        bouncer.requests.clear()
        login.requests.clear()
        assert virtual.ask(f"/{at}").status == 200
        assert (len(bouncer.requests), len(login.requests)) == expected, keys
    bouncer.reply = Reply(403)
    assert [virtual.ask(f"/{at}").status for at in range(len(asked))] == [403] * 5 + [200] * 2


def test_the_service_of_the_route_names_the_user(virtual: VirtualDaemon) -> None:
    own = "forward_auth: {pool: login, copy_headers: X-Name>X-User}"
    start(virtual, "forward_auth: {pool: bouncer, user: X-Score}", [own, "forward_auth: login"], ("bouncer", "login"))
    virtual.backends("bouncer")[0].reply = Reply(fields=("X-Score: 7",))
    virtual.backends("login")[0].reply = Reply(fields=("X-Name: ann",))
    for path, user in ("/0", "ann"), ("/1", "7"):
        virtual.ask(path)
        assert virtual.logged(target=path)["user"] == user


def test_added_and_lifted_rules_cause_no_conflict_between_readings(virtual: VirtualDaemon) -> None:
    virtual.start("""
        listeners: {web: {bind: "127.0.0.1:8080", allow: 10.0.0.0/8, deny: 10.1.6.6, forward_auth: bouncer}}
        routes:
          - {name: public, match: {path_prefix: /public}, pool: app, allow: all}
          - {name: admin, match: {path_prefix: /admin}, pool: app, allow: 10.1.0.0/16, forward_auth: login}
          - {name: rest, pool: app}
        pools:
          app: {backends: [10.0.0.1:80]}
          bouncer: {backends: [10.0.0.2:80]}
          login: {backends: [10.0.0.3:80]}
    """)
    assert statuses(virtual, "/public%2Fx") == [200, 200, 403, 403]
    assert statuses(virtual, "/admin%2Fx") == [200, 403, 403, 403]
