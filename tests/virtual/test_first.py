"""`strategy: first` and `ordered_backups`: one backend serves, and only facts move its traffic."""

import pytest

from balancer.admin.changes import RefusedChangeError
from balancer.config.model import Pool
from balancer.fleet.decisions.deployment_plan import planned
from balancer.fleet.decisions.record import DecisionRecord
from tests.support.virtual.backends import HOLD, RESET, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

FIRST = "strategy: first"
CHECKED = f"{FIRST}, health_check: /healthz"
CHECKS_SETTLE = 15  # seconds


def served_by(site: Site, workers: int = 1) -> set[str]:
    return {site.ask(worker=worker) for worker in range(workers) for _ in range(8)}


@pytest.mark.ci
@pytest.mark.parametrize("workers", [1, 4])
@pytest.mark.parametrize("pool", [FIRST, CHECKED, f"{CHECKED}, slow_start: 1m"])
def test_one_backend_serves_through_kills_returns_and_reloads(virtual: VirtualDaemon, pool: str, workers: int) -> None:
    site = Site(virtual, 4, pool, workers=workers)
    a, b, c, _ = site.backends
    assert served_by(site, workers) == {"a"}
    for dead, heir in ((a, "b"), (b, "c"), (c, "d")):
        dead.crash()
        assert served_by(site, workers) == {heir}
        site.reload(4, f"{pool}, queue_max: {ord(heir)}", workers=workers)
        virtual.advance(CHECKS_SETTLE)
        assert served_by(site, workers) == {heir}
    for returned in (c, b, a):
        site.repair(returned)
        virtual.advance(CHECKS_SETTLE if "health_check" in pool else 60)  # an ejection must run out
        assert served_by(site, workers) == {site.name(returned)}


@pytest.mark.ci
@pytest.mark.parametrize("trouble", [Reply(500), Reply(503), RESET, SILENT], ids=["500", "503", "reset", "silent"])
def test_failing_requests_move_nothing_in_the_mode_observe(virtual: VirtualDaemon, trouble: Reply) -> None:
    site = Site(virtual, 3, f"{CHECKED}, outlier_detection: {{mode: observe}}")
    site.backends[0].reply = trouble
    calls = []
    for _ in range(60):
        calls.append(virtual.begin(site.new_page()))
        virtual.advance(0.2)
    assert all(call.wait().status >= 500 for call in calls)
    assert [len(backend.requests) for backend in site.backends[1:]] == [0, 0]


def test_an_error_of_the_second_backend_does_not_send_retries_to_the_third(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, FIRST)
    site.backends[0].crash()
    site.backends[1].reply = Reply(500)
    assert site.answers(4) == {"500": 4}


def failures(site: Site, requests: int, target: str = "/graphql", workers: int = 1) -> int:
    results = []
    for number in range(requests):
        results.append(site.ask(target, method="POST", body=b"{}", worker=number % workers))
        site.virtual.advance(0.1)
    return sum(map(str.isdigit, results))


@pytest.mark.ci
@pytest.mark.parametrize("trouble", [Reply(500), Reply(503), RESET], ids=["500", "503", "reset"])
@pytest.mark.parametrize(("workers", "backup"), [(1, False), (1, True), (4, False)])
@pytest.mark.parametrize("served_before", [0, 8])
def test_a_standby_takes_over_a_site_with_one_url(virtual, trouble, workers, backup, served_before) -> None:
    site = Site(virtual, 2, CHECKED, workers=workers, backup=backup)
    assert failures(site, served_before, workers=workers) == 0
    site.backends[0].reply = trouble
    assert failures(site, 100, workers=workers) <= 15 * workers
    assert failures(site, 600, workers=workers) <= 6  # each return of the primary costs a request or two
    site.repair(site.backends[0])
    virtual.advance(60)
    assert served_by(site, workers) == {"a"}


def test_a_third_backend_takes_over_from_two_that_fail(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, FIRST)
    site.backends[0].reply = site.backends[1].reply = Reply(503)
    assert site.answers(30) == {"503": 12, "c": 18}


def test_a_broken_page_moves_nothing(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, FIRST)
    site.answer_with(Reply(500), "/report")
    for _ in range(3):
        assert site.ask("/") == "a"
        assert failures(site, 100, "/report") == 100
    assert not site.backends[1].requests


def test_the_traffic_returns_from_a_standby_that_fails_too(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, FIRST)
    failures(site, 5)
    site.answer_with(Reply(503))
    failures(site, 40)
    site.repair(site.backends[0])
    assert failures(site, 20) == 0


def test_an_ejected_backend_serves_if_no_other_can(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, f"{CHECKED}, outlier_detection: {{base_ejection: 5m}}")
    a, b = site.backends
    a.reply = Reply(503)
    assert site.answers(8) == {"503": 6, "b": 2}
    site.repair(a)
    b.crash()
    virtual.advance(CHECKS_SETTLE)
    assert served_by(site) == {"a"}


def database(keys: str, *, backup: bool = False) -> str:
    backends = f"[10.0.0.1:3306, {{address: 10.0.0.2:3306, backup: {backup}}}]"
    return f"listeners: {{db: {{bind: 127.0.0.1:3306, tcp: app}}}}\npools: {{app: {{backends: {backends}, {keys}}}}}"


def test_a_pool_for_tcp_ejects_nothing(virtual: VirtualDaemon) -> None:
    virtual.start(database(FIRST))
    primary, standby = virtual.backends()
    primary.crash()
    for _ in range(10):
        virtual.ask()
    primary.connects = "accept"
    virtual.ask()
    assert (len(primary.requests), len(standby.requests)) == (1, 10)


@pytest.mark.parametrize("closes", [True, False])
@pytest.mark.parametrize(("keys", "backup"), [(FIRST, False), ("", True)])
@pytest.mark.parametrize(
    ("check", "outage"), [("/up", CHECKS_SETTLE), ("/up", 0), ("{path: /up, port: 9200}", CHECKS_SETTLE), ("", 0)]
)
def test_a_failback_can_close_the_connections_of_the_standby(virtual, closes, keys, backup, check, outage) -> None:
    checked = virtual.backend("10.0.0.1:9200")
    virtual.backend("10.0.0.2:9200")
    health_check = f"health_check: {check}, " if check else ""
    text = database(f"close_on_failback: {closes}, {health_check}{keys}", backup=backup)
    virtual.start(text)
    primary = virtual.backend("10.0.0.1:3306")
    virtual.backend("10.0.0.2:3306")
    virtual.advance(CHECKS_SETTLE)
    primary.crash()
    checked.crash()
    client = virtual.connect()
    virtual.advance(outage + 0.1)
    virtual.reload(text.replace("close_on", "queue_max: 7, close_on"))
    assert client.is_quiet()
    primary.connects = checked.connects = "accept"
    if not check:
        virtual.ask()
    virtual.advance(CHECKS_SETTLE)
    assert len(virtual.log(reason="role_lost_in_tunnel")) == closes


def test_connections_that_spill_over_are_not_closed(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 2, f"{CHECKED}, close_on_failback: true", each="max_connections: 1")
    virtual.advance(CHECKS_SETTLE)
    site.answer_with(Reply(after=20), "/slow")
    calls = [virtual.begin("/slow", method="POST") for _ in range(2)]
    virtual.advance(1)
    site.change("b", weight=2)
    site.reload(2, f"{CHECKED}, close_on_failback: true, queue_max: 7", each="max_connections: 1")
    assert [call.wait().status for call in calls] == [200, 200]


def test_a_written_retry_rule_applies(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, f"{FIRST}, retry: {{when: [503]}}")
    site.backends[0].reply = Reply(503)
    assert served_by(site) == {"b"}


def test_an_ejected_backend_gets_no_trials_and_returns_in_time(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, f"{FIRST}, outlier_detection: {{consecutive_failures: 1, max_ejected: 100%}}")
    a, b, _ = site.backends
    a.crash()
    b.crash()
    assert served_by(site) == {"c"}
    site.repair(a, b)
    virtual.advance(3)
    assert served_by(site) == {"c"}
    virtual.advance(10)
    assert served_by(site) == {"a"}
    assert not b.requests


def test_a_full_backend_spills_over_to_the_next(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, FIRST, each="max_connections: 2")
    site.answer_with(HOLD, "/held")
    calls = [virtual.begin("/held") for _ in range(3)]
    virtual.advance(1)
    assert [len(backend.held) for backend in site.backends] == [2, 1, 0]
    assert site.ask() == "b"
    for backend in site.backends:
        while backend.held:
            backend.take().answer(Reply())
    assert [call.wait().status for call in calls] == [200] * 3
    assert site.ask() == "a"


def test_an_operator_moves_the_traffic(virtual: VirtualDaemon) -> None:
    site = Site(virtual, 3, FIRST)
    site.change("a", weight=0)
    assert served_by(site) == {"b"}


def test_a_reload_can_change_the_order(virtual: VirtualDaemon) -> None:
    virtual.start("pools: {app: {strategy: first, backends: [10.0.0.1:80, 10.0.0.2:80]}}")
    virtual.reload("pools: {app: {strategy: first, backends: [10.0.0.2:80, 10.0.0.1:80]}}")
    virtual.ask()
    assert len(virtual.backend("10.0.0.2:80").requests) == 1


@pytest.mark.parametrize(("check", "at_once"), [("/healthz", 200), ("{path: /synced, role: synced}", None)])
def test_the_quickest_first_check_does_not_decide(virtual: VirtualDaemon, check: str, at_once: int | None) -> None:
    slow, quick = virtual.backend("10.0.0.1:80"), virtual.backend("10.0.0.2:80")
    slow.check_reply = Reply(after=1.5)
    virtual.start(f"pools: {{app: {{strategy: first, health_check: {check}, backends: [10.0.0.1:80, 10.0.0.2:80]}}}}")
    calls = virtual.traffic(10, 3)
    assert at_once in (None, calls[0].wait().status)
    assert calls[-1].wait().status == 200
    assert not quick.requests


@pytest.mark.parametrize("keys", ["", "health_check: /healthz", "health_check: /healthz, sticky: address"])
def test_ordered_backups_serve_one_at_a_time(virtual: VirtualDaemon, keys: str) -> None:
    backups = ", ".join(f"{{address: 10.0.1.{number}:80, backup: true}}" for number in (1, 2, 3))
    virtual.start(f"pools: {{app: {{ordered_backups: true, backends: [10.0.0.1:80, 10.0.0.2:80, {backups}], {keys}}}}}")
    backends = virtual.backends()

    def serving() -> list[int]:
        for backend in backends:
            backend.requests.clear()
        assert {virtual.ask(source=f"192.0.2.{number}").status for number in range(1, 21)} == {200}
        return [place for place, backend in enumerate(backends) if backend.requests]

    assert serving() == [0, 1]
    backends[0].crash()
    for dead in (1, 2, 3):
        backends[dead].crash()
        assert serving() == [dead + 1]
        virtual.advance(CHECKS_SETTLE)
        assert serving() == [dead + 1]


@pytest.mark.parametrize("check", ["", "health_check: /healthz"])
@pytest.mark.parametrize(("keys", "dead"), [(FIRST, 0), (FIRST, 1), ("ordered_backups: true", 1)])
def test_the_excess_of_a_full_backend_waits_and_reaches_no_later_backup(virtual, keys, dead, check) -> None:
    entries = ", ".join(f"{{address: 10.0.0.{at}:80, backup: {at > 1}, max_connections: 2}}" for at in (1, 2, 3))
    virtual.start(f"pools: {{app: {{{keys}, backends: [{entries}], {check}}}}}")
    backends = virtual.backends()
    for backend in backends[:dead]:
        backend.crash()
    virtual.advance(CHECKS_SETTLE)
    backends[dead].reply = Reply(after=4)
    calls = [virtual.begin() for _ in range(4)]
    assert [call.wait().status for call in calls] == [200] * 4
    assert len(backends[dead].requests) == 4


def test_deploy_refuses_the_pool() -> None:
    pool = Pool(name="app", strategy="first")
    with pytest.raises(RefusedChangeError, match="cannot divide its traffic"):
        planned(DecisionRecord(), pool, [], "owner")
