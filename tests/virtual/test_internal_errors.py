"""An internal error costs only the report, task or change in which it happens."""

import pytest

from balancer.admin.problems import current, effects
from balancer.cli.deploy.evidence import Evidence
from balancer.daemon.admin import admin_view
from balancer.daemon.reloading import reload
from balancer.transport.scheduling.containment import IS_VITAL
from tests.support.virtual.backends import Reply
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.deploying import BLUE, GREEN, Terminal, file


def slip(*_: object) -> None:
    raise ZeroDivisionError


def start_like_a_real_daemon(virtual: VirtualDaemon, text: str) -> None:
    virtual.start(text)
    virtual.loop.set_exception_handler(virtual.components.failures)


def kinds(virtual: VirtualDaemon) -> set[str]:
    return {problem["kind"] for problem in virtual.admin("/api/v1/status")["problems"]}


def test_a_backend_with_old_errors_can_leave_and_return(virtual: VirtualDaemon) -> None:
    virtual.start(file(f"{BLUE}, {GREEN}"))
    for backend in virtual.backends():
        backend.reply = Reply(status=500)
    virtual.traffic(1, 121)
    virtual.reload(file(BLUE))
    virtual.traffic(1, 6)
    virtual.reload(file(f"{BLUE}, {GREEN}"))
    virtual.traffic(1, 30)
    assert all(each["last_minute"]["errors"] > 0 for each in virtual.admin("/api/v1/pools")["pools"][0]["backends"])


@pytest.mark.parametrize(
    ("module", "name"), [(admin_view, "overloads"), (current, "_with_backend"), (effects, "_apply_rules")]
)
def test_a_broken_report_hides_no_other_problem_and_no_metric(virtual, monkeypatch, module, name) -> None:
    start_like_a_real_daemon(virtual, file())
    virtual.backend(BLUE).reply = Reply(status=500)
    virtual.traffic(10, 3)
    before = kinds(virtual)
    monkeypatch.setattr(module, name, slip)
    assert virtual.metric("balancer_requests_total") == 30
    assert kinds(virtual) >= {*before, "task_failed"} > {"task_failed"}
    assert len(virtual.events("task.failed")) == 1


def test_a_task_that_always_fails_backs_off_and_resumes(virtual: VirtualDaemon, monkeypatch) -> None:
    start_like_a_real_daemon(virtual, file(f"{BLUE}, {GREEN}", "health_check: /"))
    monkeypatch.setattr("balancer.daemon.health.health_schedule.HealthSchedule._start_due", slip)
    virtual.advance(100)
    assert 10 < virtual.metric("balancer_task_failures_total", task="health checks") < 20
    assert len(virtual.events("task.failed")) == 2
    monkeypatch.undo()
    virtual.backend(BLUE).connects = "refuse"
    virtual.until(lambda: virtual.events("backend.became_unhealthy"))
    virtual.loop.jump(600)
    assert "task_failed" not in kinds(virtual)


def test_a_contained_error_fails_a_test(virtual: VirtualDaemon) -> None:
    virtual.start(file())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(admin_view, "overloads", slip)
        with pytest.raises(ZeroDivisionError):
            virtual.advance(20)


def test_an_error_refuses_a_reload_until_it_cannot_be_undone(virtual: VirtualDaemon, monkeypatch) -> None:
    virtual.start(file())
    is_vital = []
    virtual.loop.set_exception_handler(lambda _, context: is_vital.append(context[IS_VITAL]))
    virtual.write(file(GREEN))
    for place, name in ((reload, "decide"), (virtual.components.health, "configure")):
        with monkeypatch.context() as patch:
            patch.setattr(place, name, slip)
            assert not virtual.run(virtual.components.reloader.reload()).ok
    assert is_vital[:2] == [False, True]


def test_an_error_with_a_workers_report_does_not_cost_the_worker(virtual: VirtualDaemon, monkeypatch) -> None:
    start_like_a_real_daemon(virtual, file())
    monkeypatch.setattr(virtual.components.standings, "results", slip)
    assert {call.status for call in virtual.traffic(1, 3)} == {200}
    assert kinds(virtual) == {"task_failed"}


def test_deploy_rolls_back_after_its_own_error(virtual: VirtualDaemon, monkeypatch) -> None:
    virtual.start(file())
    terminal = Terminal(virtual, monkeypatch)
    monkeypatch.setattr(Evidence, "judge", slip)
    assert terminal.deploy(GREEN, "--steps", "100") == 1
    assert terminal.said("rolled back after an internal error: ZeroDivisionError")
    assert terminal.addresses() == [BLUE]
