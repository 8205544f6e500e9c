"""`strategy: first` and `ordered_backups`: one backend serves, and only facts move its traffic."""

import pytest

from balancer.admin.changes import RefusedChangeError
from balancer.config.model import Pool
from balancer.daemon.overrides.deployment_plan import planned
from balancer.daemon.overrides.live_changes import LiveChanges
from tests.support.virtual.backends import HOLD, RESET, SILENT, Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site

FIRST = "strategy: first"
CHECKED = f"{FIRST}, health_check: /healthz"
CHECKS_SETTLE = 15  # seconds


def served_by(site: Site, workers: int = 1) -> set[str]:
    return {site.ask(worker=worker) for worker in range(workers) for _ in range(8)}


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
        virtual.advance(CHECKS_SETTLE)
        assert served_by(site, workers) == {site.name(returned)}


@pytest.mark.parametrize("trouble", [Reply(500), Reply(503), RESET, SILENT], ids=["500", "503", "reset", "silent"])
def test_failing_requests_move_nothing(virtual: VirtualDaemon, trouble: Reply) -> None:
    site = Site(virtual, 3, CHECKED)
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
    assert site.answers(20) == {"500": 20}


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
        planned(LiveChanges(), pool, [], "owner")
