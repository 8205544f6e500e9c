"""An edit of a pool changes only what was edited: sessions, drains and deployments stay with their servers."""

import json
import shutil
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import pytest

from balancer.admin.changes import NewBackend
from balancer.config.session_labels import RESERVED_FOR
from balancer.fleet.decisions.decision import Decision
from tests.released.interfaces import FOLDER
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.deploying import Terminal
from tests.support.virtual.logged_in import User, host, ip, log_in, logouts, run_servers, serving, site

IPS = [ip(1), ip(2), ip(3)]
HOSTS = [host(1), host(2), host(3)]
SHARED = [{"cookie": "SRV"}, {"application_cookie": "sid"}, {"header": "X-Session"}]


def named(names, addresses=IPS, **keys):
    return [{"name": name, "address": address, **keys} for name, address in zip(names, addresses, strict=False)]


def pool(backends=IPS, sticky="cookie", **keys):
    return {"backends": backends, "sticky": sticky, **keys}


def start(virtual, **pools):
    run_servers(virtual)
    virtual.start(site(**pools))


def reload(virtual, **pools):
    """Return the warnings, which a dry run must have too."""
    virtual.write(site(**pools))
    dry, real = (virtual.run(virtual.components.reloader.reload(dry_run=is_dry)) for is_dry in (True, False))
    assert (real.ok, real.problems) == (True, dry.problems), real
    return "\n".join(real.problems)


def drain(virtual, name, **keys):
    return change(virtual, name, state="drain", **keys)


def change(virtual, name, **keys):
    """Return the notes."""
    return "\n".join(virtual.admin(f"/api/v1/pools/app/backends/{name}", "PATCH", keys).get("notes", ()))


@pytest.mark.parametrize("sticky", ["cookie", *SHARED], ids=str)
def test_sessions_outlast_each_spelling(virtual, sticky):
    start(virtual, app=pool(IPS, sticky))
    idle, active = log_in(virtual), log_in(virtual)
    edits = [HOSTS, named("abc"), named("bca"), named("bca", HOSTS, max_connections=9), ["all.test:80"], IPS]
    virtual.names["all.test"] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    for name, backends in zip(["app", "app", "app", "shop", "shop", "blog"], edits, strict=True):
        assert reload(virtual, **{name: pool(backends, sticky)}) == ""
        assert (logouts(virtual, active), serving(virtual, 6)) == (0, {1, 2, 3}), backends
        active.append(User(virtual))
    assert logouts(virtual, idle) == 0


def refusal(virtual, **pools):
    """Return the problems of a refused reload, which a dry run must have too."""
    virtual.write(site(**pools))
    dry, real = (virtual.run(virtual.components.reloader.reload(dry_run=is_dry)) for is_dry in (True, False))
    assert (real.ok, real.problems) == (False, dry.problems), real
    return "\n".join(real.problems)


@pytest.mark.parametrize(
    ("name", "entry", "lines"),
    [
        ("app", {"name": "c", "address": ip(3)}, f'`was: "{ip(3)}"` to backend c.'),
        ("app", {"address": host(3)}, f'`was: "{ip(3)}"` to backend {host(3)}.'),
        ("shop", {"address": ip(3)}, '`was: "app"` to pool shop.'),
        ("shop", {"name": "c", "address": ip(3)}, f'`was: "app"` to pool shop and `was: "{ip(3)}"` to backend c.'),
    ],
)
def test_a_rename_under_a_drain_needs_the_line_that_the_reload_prints(virtual, name, entry, lines):
    start(virtual, app=pool())
    drain(virtual, ip(3))
    assert lines in refusal(virtual, **{name: pool([*IPS[:2], entry])})
    told = entry | ({"was": ip(3)} if "to backend" in lines else {})
    was = {"was": "app"} if "to pool" in lines else {}
    for pools in ({name: pool([*IPS[:2], told], **was)}, {name: pool([*IPS[:2], entry])}):
        assert (reload(virtual, **pools), serving(virtual)) == ("", {1, 2})


@pytest.mark.parametrize(
    ("pools", "advice"),
    [
        ({"app": pool(named("bac"))}, "is now backend b of pool app. First run `balancer undrain app a`"),
        ({"app": pool(named("ac", IPS[1:]))}, "its name would go to another server"),
        ({"app": pool(named("bc", IPS[1:])), "api": pool(named("a"))}, "First run `balancer undrain app a`"),
        ({"app": pool(["all.test:80"])}, "First run `balancer undrain app a`"),
    ],
)
def test_a_drain_goes_to_no_other_server(virtual, pools, advice):
    virtual.names["all.test"] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    start(virtual, app=pool(named("abc")))
    drain(virtual, "a")
    assert advice in refusal(virtual, **pools)
    change(virtual, "a", state="active")
    reload(virtual, **pools)


def test_a_start_keeps_and_reports_a_drain_whose_server_has_another_name(tmp_path):
    with virtual_daemon(tmp_path) as virtual:
        start(virtual, app=pool(named("abc")))
        drain(virtual, "a")
    with virtual_daemon(tmp_path) as virtual:
        start(virtual, app=pool(named("xbc")))
        [problem] = virtual.admin("/api/v1/status")["problems"]
        assert (problem["kind"], 'add `was: "a"` to backend x' in problem["text"]) == ("decision_orphaned", True)
        reload(virtual, app=pool(named("x", was="a") + named("bc", IPS[1:])))
        assert (serving(virtual), virtual.admin("/api/v1/status")["problems"]) == ({2, 3}, [])


@pytest.mark.parametrize("sticky", ["cookie", *SHARED[1:]], ids=str)
@pytest.mark.parametrize(("name", "backends"), [("app", "xyz"), ("app", "bca"), ("shop", "abc"), ("shop", "xyz")])
def test_a_login_that_is_in_flight_during_a_rename_keeps_its_server(virtual, sticky, name, backends):
    start(virtual, app=pool(named("abc"), sticky))
    for backend in virtual.backends():
        backend.reply = lambda asked, reply=backend.reply: replace(reply(asked), after=2)
    login = virtual.begin("/login")
    virtual.advance(0.1)
    reload(virtual, **{name: pool(named(backends), sticky)})
    assert not login.done
    response = login.wait()
    cookies = "; ".join(line.partition(";")[0] for line in response.all("set-cookie"))
    fields = (f"Cookie: {cookies}", f"X-Session: {response.field('x-session')}")
    assert {virtual.ask("/", *fields).body for _ in range(3)} == {response.body}


def test_sessions_follow_a_name_to_its_new_address(virtual):
    start(virtual, app=pool(named("abc", [host(1), ip(2), ip(3)])))
    users = log_in(virtual)
    virtual.names["s1.test"] = ["10.0.0.4"]
    virtual.until(lambda: virtual.backend(ip(4)) in virtual.backends(), 120)
    reload(virtual, app=pool(named("abc", [host(1), ip(5), ip(3)])))
    assert [user.visit(virtual) for user in users] == [4, 4, 5, 5, 3, 3]


def test_a_cookie_can_be_renamed(virtual):
    start(virtual, app=pool())
    users = log_in(virtual)
    for sticky in ({"cookie": "one"}, {"cookie": "two"}, "cookie"):
        users += log_in(virtual)
        assert (reload(virtual, app=pool(sticky=sticky)), logouts(virtual, users)) == ("", 0)


def test_balancers_with_other_files_or_pasts_accept_the_cookies(tmp_path):
    (tmp_path / "secret").write_text("s" * 40)
    (tmp_path / "secret").chmod(0o600)
    sticky = {"secret_file": str(tmp_path / "secret")}

    def logouts_at(balancer, backends, after=0.0):
        (tmp_path / balancer).mkdir(exist_ok=True)
        with virtual_daemon(tmp_path / balancer) as virtual:
            start(virtual, app=pool(backends, sticky))
            users[:] = users or log_in(virtual)
            before = logouts(virtual, users)
            virtual.loop.jump(after)
            return before + logouts(virtual, users)

    users = []
    assert logouts_at("edited", IPS) == logouts_at("new with names", named("xyz", HOSTS)) == 0
    users.clear()
    assert logouts_at("edited", named("abc")) == logouts_at("edited", named("def")) == 0
    assert logouts_at("not yet edited", named("abc")) == 0
    assert logouts_at("edited", named("def"), RESERVED_FOR + 60) == logouts_at("new", named("def")) == 0
    assert logouts_at("edited", named("efd")) == logouts_at("new after a swap", named("efd")) == 0


@pytest.mark.parametrize("release", ["ea6340d", "0d20618"])
def test_cookies_from_before_a_rename_in_a_release_stay_valid(virtual, tmp_path, release):
    released = FOLDER / release / "sessions"
    shutil.copytree(released / "state", tmp_path / "state")
    (tmp_path / "state").chmod(0o700)
    start(virtual, shop=pool(named("xyz")))
    for server, cookies in json.loads((released / "cookies.json").read_text()).items():
        assert {virtual.ask("/", f"Cookie: {cookies}").body for _ in range(3)} == {server.encode()}


@pytest.mark.parametrize("frozen", sorted(FOLDER.glob("*/state.json")), ids=lambda path: path.parent.name)
def test_the_cookie_of_a_release_stays_valid(virtual, tmp_path, frozen):
    state = json.loads(frozen.read_text())
    (tmp_path / "state").mkdir(0o700)
    [secret] = {text for name, text in state["files"].items() if name.endswith("session-secret")}
    (tmp_path / "state/session-secret").write_text(secret)
    virtual.start("""
        routes: [{name: all, pool: web}]
        pools: {web: {sticky: cookie, backends: [127.0.0.1:23532, 127.0.0.1:23533]}}
    """)
    _, home = virtual.backends()
    home.reply = Reply(body=b"home")
    assert {virtual.ask("/", f"Cookie: {state['cookie']}").body for _ in range(4)} == {b"home"}


def test_a_damaged_history_is_reported_and_replaced(virtual, tmp_path):
    (tmp_path / "state").mkdir(0o700)
    (tmp_path / "state/session-history.json").write_text('{"version": 1, "pools": {"app": [7]}}')
    start(virtual, app=pool())
    assert len(virtual.events("sessions.history_lost")) == 1
    assert ip(1) in (tmp_path / "state/session-history.json").read_text()


@pytest.mark.parametrize("sticky", SHARED, ids=str)
def test_pools_that_name_the_same_cookie_share_sessions(virtual, sticky):
    start(virtual, app=pool(IPS, sticky), slow=pool(named("abc", HOSTS), sticky))
    users = log_in(virtual) + log_in(virtual, "/second/login")
    assert [logouts(virtual, users, target) for target in ("/second", "/", "/second")] == [0, 0, 0]
    users += log_in(virtual, "/second/login")
    assert (reload(virtual, app=pool(IPS, sticky)), logouts(virtual, users)) == ("", 0)


@pytest.mark.parametrize("sticky", SHARED[:2], ids=str)
def test_a_shared_session_moves_in_both_pools(virtual, sticky):
    start(virtual, app=pool(IPS, sticky), slow=pool(IPS, sticky))
    user = User(virtual)
    user.visit(virtual, "/second")
    drain(virtual, ip(user.home))
    assert user.home != user.visit(virtual, "/login") == user.visit(virtual, "/second")


@pytest.mark.parametrize("sticky", ["cookie", *SHARED[:2]], ids=str)
def test_pools_with_other_servers_do_not_disturb_each_other(virtual, sticky):
    sorry = named("z", [ip(6)], backup=True)
    start(virtual, app=pool(named("abc") + sorry, sticky), blog=pool(named("ab", [ip(4), ip(5)]) + sorry, sticky))
    for user in log_in(virtual):
        second = user.visit(virtual, "/second/login")
        assert [user.visit(virtual, target) for target in ("/", "/second") * 2] == [user.home, second] * 2


@pytest.mark.parametrize(
    ("before", "after", "way"),
    [
        (pool(), pool(IPS[:2]), f"`balancer drain app {ip(3)} --keep-sessions --wait`"),
        (pool(sticky="address"), pool([*IPS[:2], {"address": ip(3), "weight": 0}], "address"), "and weights"),
        (pool(named("a")), pool(named("a", [ip(4)])), "if the new address is another server"),
        (pool(named("abc")), pool(named("ab", IPS[1:])), "After the edit, a is another server"),
        (pool(), {"backends": IPS}, "leave it as it is"),
        (pool(), pool(sticky={"secret_file": "secret"}), "second line"),
        (pool(sticky="address"), pool(named("abc"), "address"), "`sticky: cookie` allows"),
        (pool(sticky="address"), pool([*IPS, ip(4)], "address"), "`sticky: cookie` allows"),
        (pool(sticky="address"), pool(IPS[:2], "address"), "Only `sticky: cookie`"),
    ],
)
def test_a_reload_says_who_loses_a_session(virtual, tmp_path, before, after, way):
    (tmp_path / "secret").write_text("s" * 40)
    (tmp_path / "secret").chmod(0o600)
    start(virtual, app=before)
    warning = reload(virtual, app=after)
    assert "lose their sessions" in warning
    assert way in warning
    assert [event["problems"] for event in virtual.events("sessions.lost")] == [[warning]]
    assert reload(virtual, app=after) == ""
    assert "lose their sessions" not in reload(virtual, shop=after)


def test_the_named_way_ends_the_warning(virtual):
    sticky = {"ends_after": "5s"}
    start(virtual, app=pool(IPS, sticky))
    drain(virtual, ip(2), sessions="keep")
    drain(virtual, ip(3), sessions="keep")
    assert "lose their sessions" in reload(virtual, app=pool(IPS[:2], sticky))
    virtual.advance(10)
    assert reload(virtual, app=pool(IPS[:1], sticky)) == ""


@pytest.mark.parametrize(("sticky", "loses"), [("cookie", True), ({"cookie": "SRV"}, False)])
def test_a_route_that_moves_to_another_pool(virtual, sticky, loses):
    start(virtual, app=pool(IPS, sticky))
    users = log_in(virtual)
    assert ("users of route all lose" in reload(virtual, slow=pool(IPS, sticky), app=pool(IPS, sticky))) == loses
    assert bool(logouts(virtual, users)) == loses


def test_an_added_server_that_is_written_with_a_name_exists_once(virtual):
    start(virtual, app=pool(IPS[:2]))
    virtual.admin("/api/v1/pools/app/backends", "POST", {"address": ip(3)})
    users = log_in(virtual)
    drain(virtual, ip(3), sessions="keep")
    assert f'add `was: "{ip(3)}"` to backend c' in refusal(virtual, app=pool(named("abc")))
    reload(virtual, app=pool(named("ab") + named("c", IPS[2:], was=ip(3))))
    assert (len(virtual.backends()), serving(virtual), logouts(virtual, users)) == (3, {1, 2}, 0)


@pytest.mark.parametrize(
    ("backends", "expected"),
    [
        (named("ab", weight=0), {4, 5}),
        ([{"address": host(1), "was": "a"}, {"name": "b", "address": host(2), "was": ip(2)}], {4, 5}),
        (HOSTS[:2], {1, 2}),
        (IPS[:1], {4, 5}),
        (IPS, {3, 4, 5}),
        (named("ab", [ip(1), ip(6)]), {4, 5, 6}),
        (named("ab", [ip(5), host(4)]), {4, 5}),
        (named("ab", [ip(6), ip(7)]), {6, 7}),
        ([*named("ab", weight=0), ip(6)], {6}),
        ([*named("a", backup=True), *named("b", [ip(6)])], {6}),
        ([*named("a", backup=True), ip(2), ip(6)], {4, 5, 6}),
    ],
)
def test_a_deployment_lasts_while_the_file_lists_a_replaced_server(virtual, monkeypatch, backends, expected):
    start(virtual, app=pool(named("ab")))
    assert Terminal(virtual, monkeypatch).deploy(ip(4), ip(5), "--move-sessions") == 0
    users = log_in(virtual)
    is_warned = "lose their sessions" in reload(virtual, app=pool(backends))
    assert serving(virtual) == expected
    assert bool(logouts(virtual, users)) == is_warned == (4 not in expected)


def test_a_deployment_follows_a_renamed_pool_and_the_return_of_the_older_file(virtual, monkeypatch):
    start(virtual, app=pool())
    assert Terminal(virtual, monkeypatch).deploy(ip(4), "--move-sessions") == 0
    assert 'add `was: "app"` to pool shop' in refusal(virtual, shop=pool())
    for pools in ({"shop": pool(was="app")}, {"shop": pool()}, {"app": pool()}):
        assert (reload(virtual, **pools), serving(virtual)) == ("", {4})
    assert 'add `was: "app"` to pool store' in refusal(virtual, store=pool())


@pytest.mark.parametrize(("written", "deployed"), [(HOSTS, IPS), (IPS, HOSTS)])
def test_a_deployed_server_outlasts_each_spelling_in_the_file(virtual, monkeypatch, written, deployed):
    start(virtual, app=pool(written))
    terminal = Terminal(virtual, monkeypatch)
    assert terminal.deploy(ip(5), "--move-sessions") == 0
    assert terminal.deploy(written[0], ip(4), "--move-sessions") == 0
    users = log_in(virtual)
    for before, after in ((written, deployed), (deployed, written), (written, deployed)):
        reload(virtual, app=pool([{"address": now, "was": was} for was, now in zip(before, after, strict=True)]))
        assert serving(virtual) == {1, 4}
        assert not logouts(virtual, users)
    assert terminal.deploy(deployed[0], ip(5), "--move-sessions") == 0
    reload(virtual, app=pool([{"address": now, "was": was} for was, now in zip(deployed, written, strict=True)]))
    assert (terminal.deploy("--back"), serving(virtual)) == (0, {1, 4})


@pytest.mark.parametrize(("options", "status", "server"), [([], 0, 1), (["--keep-sessions"], 3, 2)])
def test_a_rollback_moves_sessions(virtual, monkeypatch, options, status, server):
    start(virtual, app=pool([ip(1)]))
    terminal = Terminal(virtual, monkeypatch)
    assert terminal.deploy(ip(2), "--move-sessions") == 0
    user = User(virtual)
    assert terminal.deploy("--back", "--keep-sessions", "--move-sessions") == 2
    assert terminal.deploy("--back", "--drain-timeout", "5", *options) == status
    assert user.visit(virtual) == server


@pytest.mark.parametrize(("first", "weight", "expected"), [(1, 1, {2, 4}), (3, 0, {3})])
def test_a_standby_is_not_replaced(virtual, monkeypatch, first, weight, expected):
    start(virtual, app=pool([ip(1), {"address": ip(2), "weight": 0}]))
    assert Terminal(virtual, monkeypatch).deploy(ip(4), "--move-sessions") == 0
    reload(virtual, app=pool([ip(first), {"address": ip(2), "weight": weight}]))
    assert serving(virtual) == expected


@pytest.mark.parametrize("percent", [25, 100])
def test_a_deployment_under_way_follows_names_and_added_entries(virtual, monkeypatch, percent):
    def edit():
        backends = [entry | {"was": was} for entry, was in zip(named("abc", HOSTS), IPS, strict=True)]
        assert reload(virtual, app=pool(backends, sticky)) == ""
        assert logouts(virtual, users) == 0

    sticky = {"ends_after": "3s"}
    start(virtual, app=pool(IPS[:2], sticky))
    users = log_in(virtual)
    terminal = Terminal(virtual, monkeypatch)
    terminal.at(percent, edit)
    assert terminal.deploy(ip(4), "--steps", "25", "--step-time", "1", "--step-timeout", "1") == 0
    assert serving(virtual) == {3, 4}


def test_a_rollback_works_after_the_deployed_address_has_got_the_old_name(virtual, monkeypatch):
    start(virtual, app=pool(named("a")))
    terminal = Terminal(virtual, monkeypatch)
    assert terminal.deploy(ip(2), "--move-sessions") == 0
    reload(virtual, app=pool(named("a", [ip(2)])))
    assert (terminal.deploy("--back"), serving(virtual)) == (0, {1})


@pytest.mark.parametrize(("sticky", "loses"), [("cookie", True), ({"cookie": "SRV"}, False)])
def test_a_pool_that_is_split(virtual, sticky, loses):
    start(virtual, app=pool())
    users = log_in(virtual)
    assert ("the new pool api lose" in reload(virtual, app=pool(IPS, sticky), api=pool(IPS, sticky))) == loses
    assert bool(logouts(virtual, users, "/second")) == loses


@pytest.mark.parametrize(
    ("backends", "expected", "text"),
    [
        ([ip(2), ip(4)], {2, 4}, "[]"),
        ([*named("a", weight=0), ip(2)], {2, 3}, f"until you remove {ip(1)} from"),
        ([ip(1), *named("bc", IPS[1:], weight=0)], {2, 3}, f"no effect for {ip(2)}, {ip(3)}"),
    ],
)
def test_only_replaced_entries_keep_a_deployment(virtual, monkeypatch, backends, expected, text):
    start(virtual, app=pool(IPS[:2]))
    assert Terminal(virtual, monkeypatch).deploy(ip(2), ip(3), "--move-sessions") == 0
    reload(virtual, app=pool(backends))
    assert serving(virtual) == expected
    assert text in str(virtual.components.operator.overrides())


def test_a_reload_names_the_drain_that_a_new_address_inherits(virtual):
    start(virtual, app=pool(named("ab")))
    drain(virtual, "a")
    assert "until `balancer undrain app a`" in reload(virtual, app=pool(named("ab", [ip(3), ip(2)])))
    assert serving(virtual) == {2}


@pytest.mark.parametrize(
    ("order", "remedy", "decision"),
    [
        ({"state": "drain"}, "`balancer undrain app a`", {"state": "active"}),
        ({"state": "drain"}, "drain it again", {"state": "drain"}),
        ({"weight": 0}, "`balancer weight app a file`", {"weight": "file"}),
    ],
)
def test_an_inherited_drain_is_a_problem_until_the_operator_decides(virtual, order, remedy, decision):
    start(virtual, app=pool(named("ab")))
    change(virtual, "a", **order)
    assert virtual.admin("/api/v1/status")["problems"] == []
    reload(virtual, app=pool(named("ab", [ip(3), ip(2)])))
    virtual.advance(900)
    [problem] = virtual.admin("/api/v1/status")["problems"]
    assert (problem["kind"], problem["pool"], problem["backend"]) == ("drain_inherited", "app", "a")
    assert remedy in problem["remedy"]
    change(virtual, "a", **decision)
    assert virtual.admin("/api/v1/status")["problems"] == []


@pytest.mark.parametrize("order", [{"state": "drain"}, {"weight": 0}], ids=str)
@pytest.mark.parametrize("sorry", [[], named("z", [ip(9)], backup=True)], ids=["alone", "backup"])
def test_servers_are_replaced_in_turn_without_undrain(virtual, order, sorry):
    start(virtual, app=pool(named("ab") + sorry))
    servers = {"a": 1, "b": 2}
    for server, name, other in zip(range(3, 7), "abab", "baba", strict=True):
        assert (f"backend {other}: no other backend can serve" in change(virtual, name, **order)) == (server > 3)
        assert serving(virtual, 2) == {servers[other]}
        servers[name] = server
        assert "still drained" in reload(virtual, app=pool(named("ab", map(ip, servers.values())) + sorry))
        assert serving(virtual, 2) == {servers[other]}
    assert len(virtual.events("live.change_ended")) == 3


def test_all_servers_are_replaced_at_once_without_undrain(virtual):
    start(virtual, app=pool(named("abc")))
    assert ["no working backend" in drain(virtual, name) for name in "abc"] == [False, False, True]
    assert reload(virtual, app=pool(named("abc", [ip(4), ip(5), ip(3)]))) == ""
    assert serving(virtual) == {4, 5}


@pytest.mark.parametrize("keys", [{}, {"health_check": "/"}], ids=str)
def test_an_inherited_drain_ends_when_the_others_fail(virtual, keys):
    start(virtual, app=pool(named("ab"), **keys))
    drain(virtual, "a")
    reload(virtual, app=pool(named("ab", [ip(3), ip(2)]), **keys))
    virtual.backend(ip(2)).connects = "refuse"
    virtual.traffic(2, 10)
    assert serving(virtual) == {3}


def test_a_drain_at_the_new_address_is_not_inherited(virtual):
    sorry = named("z", [ip(9)], backup=True)
    start(virtual, app=pool(named("ab") + sorry))
    drain(virtual, "a")
    reload(virtual, app=pool(named("ab", [ip(3), ip(2)]) + sorry))
    drain(virtual, "a")
    assert "only its backups" in drain(virtual, "b")
    assert serving(virtual) == {9}


def test_a_rollback_restores_weights_and_drains(virtual, monkeypatch):
    def shares():
        return Counter(int(virtual.ask().body) for _ in range(8))

    addresses = [*IPS, "two.test:80"]
    virtual.names["two.test"] = ["10.0.0.4", "10.0.0.5"]
    start(virtual, app={"backends": named("abcd", addresses)})
    change(virtual, "a", weight=3)
    change(virtual, "b", weight=0)
    drain(virtual, "c")
    drain(virtual, ip(4))
    terminal = Terminal(virtual, monkeypatch)
    assert (terminal.deploy(ip(6)), shares()) == (0, {6: 8})
    reload(virtual, app={"backends": named("wxyz", addresses)})
    during = []
    terminal.at(100, lambda: during.append(shares()))
    for expected in ({1: 6, 5: 2}, {6: 8}, {1: 6, 5: 2}):
        assert (terminal.deploy("--back"), shares()) == (0, expected)
    assert during[0] == {1: 6, 5: 2}
    assert "deployed to" not in str(virtual.components.operator.overrides())
    change(virtual, "x", weight="file")
    change(virtual, "y", state="active")
    assert serving(virtual) == {1, 2, 3, 5}


@pytest.mark.parametrize(("sticky", "is_shared"), [("cookie", False), ({"cookie": "SRV"}, True)])
def test_a_command_says_who_loses_a_session(virtual, sticky, is_shared):
    start(virtual, app=pool(named("abc"), sticky), api=pool(HOSTS, sticky))
    users = log_in(virtual)
    assert change(virtual, "b", weight=0) == drain(virtual, "a", sessions="keep") == ""
    assert logouts(virtual, users) == 0
    assert ("also lose their sessions in pool api" in drain(virtual, "b")) == is_shared


@pytest.mark.parametrize("keys", [{}, {"strategy": "first"}, {"health_check": "/", "sticky": SHARED[2]}], ids=str)
def test_weight_zero_keeps_sessions_until_a_drain(virtual, keys):
    backup = {"address": ip(3), "backup": True}
    start(virtual, app=pool([*named("ab"), backup], **keys))
    users = log_in(virtual)
    assert change(virtual, "a", weight=0) == ""
    assert (logouts(virtual, users), serving(virtual)) == (0, {2})
    assert "lose" not in reload(virtual, app=pool([*named("ab", weight=0), backup], **keys))
    assert (logouts(virtual, users), serving(virtual)) == (0, {3})
    drain(virtual, "a", sessions="keep")
    assert logouts(virtual, users) == 0
    drain(virtual, "a")
    assert 1 not in {user.visit(virtual) for user in users}


@pytest.mark.parametrize("keys", [{}, {"health_check": "/"}], ids=str)
def test_sessions_leave_a_failing_backend_with_weight_zero(virtual, keys):
    start(virtual, app=pool(IPS[:2], **keys))
    user = User(virtual)
    change(virtual, ip(user.home), weight=0)
    virtual.backend(ip(user.home)).reply = Reply(status=503, body=b"0")
    for page in range(12):
        virtual.advance(1)
        with suppress(AssertionError):  # a session gets the errors of its backend at first
            user.visit(virtual, "/" + "a" * page)
    assert user.visit(virtual) != user.home


def test_users_do_not_return_to_a_standby_after_a_rollback(virtual, monkeypatch):
    start(virtual, app=pool([ip(1), {"address": ip(2), "weight": 0}]))
    terminal = Terminal(virtual, monkeypatch)
    assert terminal.deploy(ip(2), "--move-sessions") == 0
    user, idle = User(virtual), User(virtual)
    assert (terminal.deploy("--back"), user.visit(virtual)) == (0, 1)
    reload(virtual, app=pool([ip(1), {"address": ip(2), "weight": 0}]))
    assert (user.visit(virtual), idle.visit(virtual)) == (1, 1)


def test_a_reload_warns_of_a_copy_of_a_deployed_pool(virtual, monkeypatch):
    start(virtual, app=pool(IPS[:1]))
    assert Terminal(virtual, monkeypatch).deploy(ip(4), "--move-sessions") == 0
    assert f"release and sessions, list {ip(4)}" in reload(virtual, app=pool(IPS[:1]), api=pool(IPS[:1]))
    assert reload(virtual, app=pool(IPS[:1]), api=pool(IPS[:1])) == ""


def test_a_reload_warns_of_names_that_other_balancers_would_mistake(virtual, tmp_path):
    (tmp_path / "secret").write_text("s" * 40)
    (tmp_path / "secret").chmod(0o600)
    sticky = {"secret_file": "secret"}
    start(virtual, app=pool(named("abc"), sticky))
    assert reload(virtual, app=pool(named("def"), sticky)).endswith("so reload all at once")
    assert "the name e goes to another server" in reload(virtual, app=pool(named("efd"), sticky))


def test_a_backend_is_added_while_an_inherited_drain_ends(virtual):
    start(virtual, app=pool(named("ab"), health_check="/"))
    drain(virtual, "a")
    reload(virtual, app=pool(named("ab", [ip(3), ip(2)]), health_check="/"))
    live = virtual.components.decisions
    entry = NewBackend(name="c", address=ip(4)).entry()
    added = Decision(kind="backend", pool="app", name="c", entry=entry)
    config = virtual.components.reloader.generation.config
    plan = live.plan(config, edit=lambda changes, _: changes.with_decisions([added]))
    virtual.backend(ip(2)).connects = "refuse"
    virtual.until(lambda: not live.values.drained("app", "a"), 30)
    live.use(plan)
    assert (live.changes.added, live.changes.changes) == ({("app", "c"): entry}, {})


@pytest.mark.parametrize("sticky", SHARED[:2], ids=str)
@pytest.mark.parametrize("percent", [50, 100])
def test_sharing_pools_are_deployed_in_turn(virtual, monkeypatch, sticky, percent):
    def visit_both():
        users.extend(user for user in log_in(virtual) if user.home == 4)
        assert {user.visit(virtual, "/second") for user in users} == {1}
        assert logouts(virtual, users) == 0

    shared = pool(IPS[:1], {**sticky, "ends_after": "3s"})
    start(virtual, app=shared, api=shared)
    users = []
    terminal = Terminal(virtual, monkeypatch)
    assert (terminal.deploy(ip(4), "--dry-run", pools="app,api"), terminal.said("no session")) == (0, False)
    terminal.at(percent, visit_both)
    assert terminal.deploy(ip(4), "--steps", "50", "--step-time", "1", "--step-timeout", "1") == 3
    assert terminal.said("together, as app,api")
    assert terminal.deploy(ip(4), pools="api") == 0
    assert {user.visit(virtual, target) for user in users for target in ("/second", "/")} == {4}


def test_standbys_keep_their_weights_through_a_rollback(virtual, monkeypatch):
    start(virtual, app={"backends": [*named("ab", weight=0), ip(3)]})
    change(virtual, "a", weight=3)
    drain(virtual, "b")
    terminal = Terminal(virtual, monkeypatch)
    assert terminal.deploy(ip(4)) == terminal.deploy("--back") == 0
    assert {each["name"]: each["weight"] for each in terminal.pool()["backends"]} == {"a": 3, ip(3): 1}
