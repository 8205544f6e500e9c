"""The time that a backend asks for with Retry-After, and what its rest changes in a pool."""

from random import Random

from balancer.balancing.backend import LoadTable
from balancer.balancing.pool import PoolState, make_strategy
from balancer.clock import http_date, monotonic
from balancer.config import model
from balancer.proxy.plans.live_states import private_tables
from balancer.proxy.upstream.backoffs import Backoffs, seconds_asked
from balancer.proxy.upstream.pool_plan import PoolPlan
from balancer.transport.scheduling.timers import Deadlines
from tests.support.samples.backends import make_backends
from tests.unit.proxy.upstream.test_wait_queue import Scene, at_home

TIME = 1_800_000_000


def test_retry_after_is_ignored_unless_it_has_seconds_or_a_date() -> None:
    rows = {
        b"Retry-After: 120": 120,
        b"retry-after:\t7 ": 7,
        b"Retry-After: " + http_date(TIME + 30): 30,
        b"Date: " + http_date(TIME - 500) + b"\r\nRetry-After: " + http_date(TIME - 470): 30,
        b"Retry-After: " + http_date(TIME - 30): 0,
        b"Retry-After: " + b"9" * 5000: float("inf"),
        b"Retry-After: Fri, 99 Dec 0000 99:99:99 GMT": 0,
        b"Retry-After: 5\r\nRetry-After: 6": 0,
        b"X-Retry-After: 5": 0,
        **{b"Retry-After: " + value: 0 for value in (b"", b"0", b"-5", b"1.5", b"soon", b"nan", b"\xb2")},
    }
    assert {lines: seconds_asked(b"HTTP/1.1 429 \r\n%b\r\n\r\n" % lines, TIME) for lines in rows} == rows


def test_a_reload_that_removes_respect_retry_after_ends_the_pause_of_a_backend() -> None:
    loads, tables = LoadTable([0, 0]), private_tables(2)
    state = PoolState("p", make_strategy("round_robin", loads, Random(1)), make_backends([1, 1]), loads)
    resting, other = state.backends
    backoffs = Backoffs(tables, Deadlines())
    backoffs.rebind({"p": PoolPlan(model.Pool(name="p", respect_retry_after=600.0), state, state.strategy)})
    tables.note_backoff(resting, monotonic() + 600)
    backoffs.look()
    assert (state.free(), state.claim(resting, Random(1))) == ([other], False)
    backoffs.rebind({"p": PoolPlan(model.Pool(name="p"), state, state.strategy)})
    assert state.free() == [resting, other]


def test_a_session_waits_out_a_short_pause_of_its_backend_but_moves_on_a_long_pause() -> None:
    for end, waits in ((4.0, True), (6.0, False)):
        scene = Scene(2)
        home, other = scene.backends
        home.set_backoff(end)
        scene.pool.state.rebuild()
        assert at_home(scene, home).backend is (None if waits else other)
