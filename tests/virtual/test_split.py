"""`split` by weights: the shares, visitors who keep their pool, pools without backends, and the cache."""

from collections import Counter

import pytest

from tests.support.virtual.backends import SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon

NAMES = ("stable", "canary", "third", "sorry")
BY_USER = 'by: "{header.X-Visitor}"'


def file(weights: str, keys: str = "", *, route: str = "", pool: str = "", workers: int = 1) -> str:
    pools = ", ".join(f"{name}: {{backends: [10.0.0.{at}:80], {pool}}}" for at, name in enumerate(NAMES, start=1))
    return f"""
        workers: {workers}
        listeners: {{web: {{bind: 127.0.0.1:8080}}}}
        routes: [{{name: all, split: {{weights: {{{weights}}}, {keys}}}, {route}}}]
        pools: {{{pools}}}
    """


@pytest.fixture(autouse=True)
def named_backends(virtual: VirtualDaemon) -> None:
    for at, name in enumerate(NAMES, start=1):
        virtual.backend(f"10.0.0.{at}:80").reply = Reply(body=name.encode(), fields=("Cache-Control: max-age=600",))


def crash(virtual: VirtualDaemon, *names: str) -> None:
    for name in names:
        virtual.backend(f"10.0.0.{NAMES.index(name) + 1}:80").crash()


def pools_of_users(virtual: VirtualDaemon, users: int = 100, **options: object) -> list[str]:
    return [virtual.ask("/", f"X-Visitor: {user}", **options).body.decode() for user in range(users)]


@pytest.mark.parametrize("workers", [1, 4])
def test_each_pool_gets_its_share(virtual: VirtualDaemon, workers: int) -> None:
    virtual.start(file("stable: 95, canary: 5, third: 0", workers=workers))
    seen = Counter(virtual.ask(worker=number % workers).body for number in range(800))
    assert seen.keys() == {b"stable", b"canary"}
    assert seen[b"canary"] == pytest.approx(40, abs=8)


def test_a_visitor_keeps_one_pool_at_all_workers_and_never_moves_back(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 90, canary: 10", BY_USER, workers=2))
    before = pools_of_users(virtual, worker=0)
    assert pools_of_users(virtual, worker=1) == before
    virtual.reload(file("canary: 50%, stable: 50%", BY_USER, workers=2))
    moves = set(zip(before, pools_of_users(virtual), strict=True))
    assert moves == {("stable", "stable"), ("stable", "canary"), ("canary", "canary")}


def test_a_drained_pool_serves_the_sessions_that_it_keeps(virtual: VirtualDaemon) -> None:
    virtual.backend("10.0.0.2:80").reply = Reply(body=b"canary")  # a cacheable response would get no cookie
    virtual.start(file("stable: 1, canary: 1", BY_USER, pool="sticky: cookie"))
    visitor = f"X-Visitor: {pools_of_users(virtual, 20).index('canary')}"
    cookie = virtual.ask("/", visitor).all("Set-Cookie")[0].partition(";")[0]
    virtual.admin("/api/v1/pools/canary/backends/10.0.0.2:80", "PATCH", {"state": "drain", "sessions": "keep"})
    assert virtual.ask("/", visitor, f"Cookie: {cookie}").body == b"canary"
    assert virtual.ask("/", visitor).body == b"stable"


@pytest.mark.parametrize("failure", [SILENT, Reply(status=500)])
def test_kept_sessions_leave_a_drained_pool_that_fails_its_checks(virtual: VirtualDaemon, failure: object) -> None:
    canary = virtual.backend("10.0.0.2:80")
    canary.reply = Reply(body=b"canary")
    virtual.start(file("stable: 1, canary: 1", BY_USER, pool="sticky: cookie, health_check: /healthz"))
    visitor = f"X-Visitor: {pools_of_users(virtual, 20).index('canary')}"
    cookie = "Cookie: " + virtual.ask("/", visitor).all("Set-Cookie")[0].partition(";")[0]
    virtual.admin("/api/v1/pools/canary/backends/10.0.0.2:80", "PATCH", {"state": "drain", "sessions": "keep"})
    assert virtual.ask("/", visitor, cookie).body == b"canary"
    canary.reply = canary.check_reply = failure
    virtual.advance(20)
    call = virtual.begin("/", visitor, cookie)
    assert (call.wait().body, call.seconds < 1) == (b"stable", True)


def test_requests_without_the_value_are_assigned_alone(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 1, canary: 1", BY_USER))
    assert {virtual.ask().body for _ in range(10)} == {b"stable", b"canary"}


@pytest.mark.parametrize("pool", ["", "health_check: /healthz"])
@pytest.mark.parametrize("dead", [["canary"], ["stable"], ["stable", "canary"]])
def test_a_dead_pool_passes_its_share_on_at_once(virtual: VirtualDaemon, pool: str, dead: list[str]) -> None:
    virtual.start(file("stable: 50, canary: 30, third: 20", BY_USER, pool=pool))
    before = pools_of_users(virtual, 30)
    crash(virtual, *dead)
    for _ in range(2):  # before and after the checks have noticed it
        began = virtual.now
        after = pools_of_users(virtual, 30, method="POST", body=b"abc")
        assert virtual.now - began < 1
        assert set(after) <= set(NAMES[:3]) - set(dead)
        assert all(old == new for old, new in zip(before, after, strict=True) if old not in dead)
        virtual.advance(15)


def test_without_any_usable_pool_the_fallback_serves_and_no_pool_with_weight_0(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 9, canary: 1, third: 0", route="fallback: sorry", pool="health_check: /healthz"))
    crash(virtual, "stable", "canary")
    for _ in range(2):
        assert set(pools_of_users(virtual, 12)) == {"sorry"}
        virtual.advance(15)


def test_a_restart_is_awaited_if_the_canary_is_empty(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 9, canary: 1").replace("[10.0.0.2:80]", "[]"))
    crash(virtual, "stable")
    call = virtual.begin()
    virtual.advance(1)
    virtual.backend("10.0.0.1:80").connects = "accept"
    assert call.wait().body == b"stable"
    assert "pool_empty" not in {problem["kind"] for problem in virtual.admin("/api/v1/status")["problems"]}


@pytest.mark.parametrize(("canary", "effect"), [(1, "must take its share"), (0, "clients get 503")])
def test_status_says_what_an_empty_main_pool_costs(virtual: VirtualDaemon, canary: int, effect: str) -> None:
    virtual.start(file(f"stable: 9, canary: {canary}").replace("[10.0.0.1:80]", "[]"))
    assert virtual.ask().status == (200 if canary else 503)
    [empty] = [each for each in virtual.admin("/api/v1/status")["problems"] if each["kind"] == "pool_empty"]
    assert empty["text"].endswith(effect)


def test_the_cache_keeps_the_pools_apart_and_outlasts_new_weights(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 1, canary: 1", BY_USER))
    expected = pools_of_users(virtual, 20)
    virtual.reload(file("stable: 1, canary: 1", BY_USER, route="cache: on"))
    assert pools_of_users(virtual, 20) == expected
    virtual.reload(file("stable: 2, canary: 2", BY_USER, route="cache: on"))
    assert pools_of_users(virtual, 20) == expected
    assert sum(len(virtual.backend(f"10.0.0.{at}:80").requests) for at in (1, 2)) == 20 + 2


def test_the_cache_does_not_store_a_replacement_for_the_dead_pool(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 1, canary: 1", BY_USER, route="cache: on"))
    crash(virtual, "canary")
    assert set(pools_of_users(virtual, 20)) == {"stable"}
    virtual.backend("10.0.0.2:80").connects = "accept"
    assert set(pools_of_users(virtual, 20)) == {"stable", "canary"}


def test_explain_names_the_pool_that_the_daemon_chooses(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 1, canary: 1", BY_USER))
    for user, pool in enumerate(pools_of_users(virtual, 10)):
        question = {"method": "GET", "url": "http://localhost:8080/", "headers": [f"X-Visitor: {user}"]}
        found = virtual.admin("/api/v1/explain", "POST", question)
        assert found["pool"]["name"] == pool
        assert f"pool canary 50 %; {{header.X-Visitor}} decides, so the pool {pool} gets" in found["action"]["text"]


STICKY = "sticky: cookie"


class Browser:
    def __init__(self, virtual: VirtualDaemon) -> None:
        self._virtual = virtual
        self.cookies: dict[str, str] = {}
        for at, name in enumerate(NAMES, start=1):  # a cacheable response would get no cookie
            virtual.backend(f"10.0.0.{at}:80").reply = Reply(body=name.encode())

    @property
    def field(self) -> str:
        return "Cookie: " + "; ".join(f"{name}={value}" for name, value in self.cookies.items())

    def ask(self, *fields: str, target: str = "/") -> str:
        response = self._virtual.ask(target, self.field, *fields)
        for cookie in response.all("Set-Cookie"):
            name, _, value = cookie.partition(";")[0].partition("=")
            self.cookies[name] = value
        return response.body.decode() if response.status == 200 else str(response.status)

    def pools(self) -> set[str]:
        return {self.ask(f"X-Visitor: {number}") for number in range(12)}


def at_canary(virtual: VirtualDaemon) -> Browser:
    while (browser := Browser(virtual)).ask() != "canary":
        pass
    return browser


@pytest.mark.parametrize("keys", ["", BY_USER])
def test_a_session_decides_the_pool_and_new_visitors_follow_the_weights(virtual: VirtualDaemon, keys: str) -> None:
    virtual.start(file("stable: 3, canary: 1", keys, pool=STICKY))
    browsers, first = [Browser(virtual) for _ in range(20)], []
    for browser in browsers:
        first.append(browser.ask())
        assert browser.pools() == {first[-1]}
    assert first.count("canary") == pytest.approx(5, abs=1)
    virtual.reload(file("stable: 1, canary: 99", keys, pool=STICKY))
    assert [browser.ask() for browser in browsers] == first
    assert not virtual.ask("/", browsers[0].field).all("Set-Cookie")


@pytest.mark.parametrize("keys", ["", BY_USER])
def test_a_session_that_has_moved_ignores_its_old_cookie(virtual: VirtualDaemon, keys: str) -> None:
    def weigh(weights: str) -> None:
        virtual.reload(file(weights, keys, pool=STICKY))

    virtual.start(file("stable: 1, canary: 1", keys, pool=STICKY))
    browser = at_canary(virtual)
    for weights, pool in [("stable: 1, canary: 0", "stable"), ("stable: 0, canary: 1", "canary")] * 2:
        weigh(weights)
        assert browser.pools() == {pool}
        weigh("stable: 1, canary: 1")
        assert browser.pools() == {pool}
        question = {"method": "GET", "url": "http://localhost:8080/", "headers": [browser.field]}
        assert (
            f"sticky session, so the pool {pool}"
            in virtual.admin("/api/v1/explain", "POST", question)["action"]["text"]
        )


def test_the_cookie_of_another_route_moves_no_session(virtual: VirtualDaemon) -> None:
    direct = "routes: [{name: help, match: {path: /help}, pool: stable}, "
    virtual.start(file("stable: 1, canary: 1", BY_USER, pool=STICKY).replace("routes: [", direct))
    browser = at_canary(virtual)
    assert browser.ask(target="/help") == "stable"
    assert browser.pools() == {"canary"}


def test_a_forged_cookie_chooses_no_pool(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 1, canary: 1", pool=STICKY))
    browser = at_canary(virtual)
    browser.cookies[next(iter(browser.cookies))] = "A" * 16
    assert {virtual.ask("/", browser.field).body for _ in range(6)} == {b"stable", b"canary"}


def test_a_session_outlasts_an_error_and_a_restart_of_its_only_backend(virtual: VirtualDaemon) -> None:
    virtual.start(file("stable: 1, canary: 1", pool=STICKY))
    browser, canary = at_canary(virtual), virtual.backend("10.0.0.2:80")
    canary.reply = Reply(503)
    assert browser.ask() == "503"
    canary.reply = Reply(body=b"canary")
    canary.crash()
    call = virtual.begin("/", browser.field)
    virtual.advance(1)
    canary.connects = "accept"
    assert call.wait().body == b"canary"


@pytest.mark.parametrize("check", ["", "health_check: /healthz"])
def test_a_session_leaves_a_dead_pool_for_good(virtual: VirtualDaemon, check: str) -> None:
    virtual.start(file("stable: 1, canary: 1", pool=f"{STICKY}, {check}"))
    browser = at_canary(virtual)
    crash(virtual, "canary")
    assert browser.pools() == {"stable"}
    virtual.backend("10.0.0.2:80").connects = "accept"
    virtual.advance(15)
    assert browser.pools() == {"stable"}
