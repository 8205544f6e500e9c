"""Each condition by which the supervisor lets a backend keep its sticky sessions."""

import pytest

from balancer.config.model import Backend, HealthCheck, OutlierDetection, Pool, ResolvedBackend, Sticky
from balancer.health.checks import HealthTracker
from balancer.health.eligibility import Use
from balancer.health.known_backend import KnownBackend, Wanted
from balancer.health.pool_sessions import PoolSessions

ADDRESS = ("10.0.0.1", 80, "")
DRAINED = {"use": Use.BARRED, "keeps_sessions": True}
ROLE = HealthCheck(role="primary")


def scene(by="cookie", failure="status_500", *, check=None, mode="enforce", event="", backup=False, **attributes):
    """By default, the first of two backends has just been ejected."""
    wanted = Wanted(Backend(name="a", backup=backup))
    known = KnownBackend(
        ResolvedBackend(pool="p", name="a", host="", address=ADDRESS, slot=0), wanted, 0.0, added=False
    )
    for name, value in {"use": Use.EJECTED, "proven": True, **attributes}.items():
        setattr(known if hasattr(known, name) else wanted, name, value)
    wanted.drained = wanted.keeps_sessions
    sessions = PoolSessions(lambda: (0, 1), lambda _: failure)
    detection = mode and OutlierDetection(mode=mode)
    sessions.configure(
        Pool(name="p", sticky=Sticky(by=by), health_check=check, outlier_detection=detection), {0, 1}, []
    )
    if event == "expiry":
        sessions.resume_unhealthy(0)
    elif event == "outage":
        for slot in (0, 1):
            sessions.request_failed(slot, "connect_failed", 0, 1.0)
        sessions.take_changes(1.0)
    elif event == "passed check":
        known.tracker = HealthTracker(check)
        known.tracker.resume(healthy=True)
    return sessions, known


@pytest.mark.parametrize(
    ("facts", "stay"),
    [
        ({}, True),
        ({"event": "expiry"}, False),
        ({"use": Use.USABLE, "up": True}, False),
        ({"use": Use.TERMINATING, "up": True}, True),
        ({"check": ROLE}, False),
        ({"check": ROLE, "event": "passed check"}, True),
        ({"failure": "upstream_reset"}, True),
        ({"use": Use.BARRED}, False),
        (DRAINED, True),
        ({**DRAINED, "up": True}, True),
        ({**DRAINED, "event": "expiry"}, False),
        ({**DRAINED, "weight": 0}, True),
        ({"use": Use.BARRED, "weight": 0, "up": True}, True),
        ({"use": Use.BARRED, "weight": 0, "up": True, "event": "expiry"}, False),
        ({"use": Use.BARRED, "weight": 0, "up": True, "by": "address"}, False),
        ({**DRAINED, "drained_addresses": {ADDRESS}}, False),
        ({"by": "address", "check": HealthCheck()}, True),
        ({"by": "address", "check": HealthCheck(type="udp")}, False),
        ({"by": "address", "backup": True}, False),
        ({"by": "address", "proven": False}, False),
        ({"by": "address", "failure": "connect_failed"}, True),
        ({"by": "address", "failure": "upstream_reset"}, False),
        ({"by": "address", "failure": "upstream_reset", "event": "outage"}, True),
        ({"by": "address", "failure": "", "use": Use.BUSY}, True),
    ],
)
def test_sessions_at_a_backend_without_new_clients(facts, stay):
    sessions, known = scene(**facts)
    assert sessions.stay_at(known, pool_is_down=False) == stay
    assert sessions.stay_at(known, pool_is_down=True) == (stay and known.up)


@pytest.mark.parametrize(
    ("facts", "leave"),
    [({}, True), ({"mode": None}, True), ({"mode": "enforce"}, False), ({"up": False}, False), ({"event": ""}, False)],
)
def test_retries_move_sessions_only_where_no_ejection_does(facts, leave):
    sessions, known = scene(**{"up": True, "mode": "observe", "event": "expiry", **facts})
    assert sessions.leave_by_retries(known) == leave


@pytest.mark.parametrize("facts", [{}, {"use": Use.UNHEALTHY}, {"event": "expiry"}, {"failure": "connect_failed"}])
def test_sessions_test_only_an_ejected_backend_that_they_reach(facts):
    sessions, known = scene(**facts)
    assert sessions.are_testing(known) == (not facts)


@pytest.mark.parametrize(
    ("event", "busy", "stay"), [("", False, False), ("", True, True), ("passed check", False, True)]
)
def test_a_failed_check_ends_the_grace_unless_the_backend_is_busy_or_still_healthy(event, busy, stay):
    sessions, known = scene(check=HealthCheck(), event=event)
    _, other = scene(slot=1, use=Use.USABLE)
    sessions.checked(known, 1.0, passed=False, busy=busy, unanswered=True)
    sessions.checked(other, 2.0, passed=True, busy=False, unanswered=False)
    sessions.take_changes(2.0)
    assert sessions.stay_at(known, pool_is_down=False) == stay
