"""Each condition by which a worker lets a sticky session stay, wait or move."""

from random import Random

import pytest

from balancer.balancing.failover import Failover, GiveUp, PoolPolicy, Request, Retry
from balancer.balancing.pool import PoolState
from balancer.balancing.sessions import Course, SessionRules, serves_sessions, takes_session
from balancer.balancing.strategies.round_robin import RoundRobin
from balancer.config.model import Pool, Sticky
from balancer.errors import CONNECT_FAILED, POOL_DOWN, UPSTREAM_RESET
from tests.support.samples.backends import make_backends, make_loads

COOKIE = Sticky()
ADDRESS = Sticky(by="address")
HEADER = Sticky(by="header", header="X-Session", retries_elsewhere=True)
RETRYING = Sticky(retries_elsewhere=True)


def pool_with_home(count=3, **attributes):
    state = PoolState("p", RoundRobin(), make_backends([1] * count), make_loads(count))
    for name, value in attributes.items():
        setattr(state.backends[0], name, value)
    return state, state.backends[0]


@pytest.mark.parametrize(
    ("attributes", "serves", "holds"),
    [
        ({}, True, True),
        ({"weight": 0}, False, False),
        ({"eligible": False}, False, False),
        ({"eligible": False, "reserve": True}, True, True),
        ({"eligible": False, "keeps_sessions": True}, True, True),
        ({"doubtful": True}, True, False),
        ({"doubtful": True, "keeps_sessions": True}, True, True),
    ],
)
def test_which_homes_serve_and_hold_their_sessions(attributes, serves, holds):
    state, home = pool_with_home(**attributes)
    assert serves_sessions(state, home) == serves
    assert SessionRules(COOKIE, state).is_at_stake(home, [home], is_http=True) == holds
    assert takes_session(state, state.backends[1], home) != holds
    assert takes_session(state, home, home)


def test_a_session_leaves_a_home_that_is_full_or_unreachable_but_not_one_that_rests():
    state, home = pool_with_home(max_connections=1)
    state.loads.own[home.slot] = 1
    assert takes_session(state, state.backends[1], home)
    home.set_backoff(1.0)
    assert not takes_session(state, state.backends[1], home)
    home.outage.note(1.0, was_down=False)
    assert takes_session(state, state.backends[1], home)


@pytest.mark.parametrize(
    ("sticky", "count", "has_code", "is_http", "at_stake", "bound"),
    [
        (None, 2, False, True, False, False),
        (COOKIE, 2, False, True, False, False),
        (COOKIE, 2, True, True, True, False),
        (ADDRESS, 2, False, True, True, False),
        (ADDRESS, 2, False, False, False, False),
        (HEADER, 2, True, True, True, True),
        (HEADER, 2, False, True, False, False),
        (HEADER, 1, True, True, False, False),
    ],
)
def test_which_requests_have_a_session_to_lose(sticky, count, has_code, is_http, at_stake, bound):
    state, home = pool_with_home(count)
    rules, homes = SessionRules(sticky, state), [home] * has_code
    assert (rules.is_at_stake(home, homes, is_http=is_http), rules.is_bound_to(home, homes)) == (at_stake, bound)
    state.limiter.windows = {home: 1}
    assert rules.is_bound_to(home, homes) == (sticky is not None)


@pytest.mark.parametrize(
    ("sticky", "arrived", "may_restart", "course"),
    [
        (COOKIE, True, False, Course.STAY),
        (COOKIE, True, True, Course.WAIT),
        (RETRYING, True, True, Course.MOVE),
        (RETRYING, False, True, Course.WAIT),
        (HEADER, True, False, Course.STAY),
    ],
)
def test_the_course_after_a_failure(sticky, arrived, may_restart, course):
    state, home = pool_with_home()
    rules = SessionRules(sticky, state)
    assert rules.after_failure(home, arrived=arrived, may_restart=may_restart) is course
    assert rules.after_failure(None, arrived=arrived, may_restart=may_restart) is Course.MOVE


def request_of(state, home):
    policy = PoolPolicy(Pool(name="p", sticky=COOKIE), state)
    return Failover(policy, Request(b"GET", b"/", repeatable=True, homes=[home], is_http=True), None, Random(0))


def test_only_a_first_attempt_waits_for_its_home():
    state, home = pool_with_home()
    first, second = request_of(state, home), request_of(state, home)
    second.began(state.backends[1])
    second.after_failure(CONNECT_FAILED, 1.0, kept=True, asked=1.0)
    first.began(home)
    second.began(home)
    assert first.after_failure(CONNECT_FAILED, 1.0, kept=True, asked=1.0) is GiveUp.SESSION
    assert isinstance(second.after_failure(CONNECT_FAILED, 1.0, kept=True, asked=1.0), Retry)


def test_only_the_first_reset_counts_as_a_restart():
    state, home = pool_with_home()
    request = request_of(state, home)
    for now, waits in ((1.0, True), (2.0, False)):
        assert waits or request.may_start_over(now)
        request.began(home)
        assert request.after_failure(UPSTREAM_RESET, now, kept=True, asked=now) is GiveUp.SESSION
        assert request.join_outage(UPSTREAM_RESET, now) == waits


def test_the_wait_for_an_absent_home_ends():
    state, home = pool_with_home()
    state.replace(state.backends[1:], state.strategy)
    request = request_of(state, state.begin_absence(home))
    assert request.first(1.0) is POOL_DOWN
    assert request.join_outage(POOL_DOWN, 1.0)
    assert request.may_start_over(4.0)
    assert request.first(4.0) in state.backends
