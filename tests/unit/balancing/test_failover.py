"""Where the first and the further attempts of a request go, and how their results judge the backends."""

import math
from collections.abc import Iterable
from random import Random
from typing import Any

import pytest

from balancer.balancing.backend import BackendState
from balancer.balancing.failover import Decision, Failover, GiveUp, Next, PoolPolicy, Request, Retry
from balancer.balancing.pool import PoolState, strategy_of
from balancer.balancing.pool_watch import PoolWatch
from balancer.config import model
from balancer.errors import (
    COMPLETED,
    CONNECT_FAILED,
    CONNECT_TIMEOUT,
    FIRST_BYTE_TIMEOUT,
    POOL_DOWN,
    UPSTREAM_RESET,
    Outcome,
)
from balancer.health.retry import ATTEMPTS_MAX, IDEMPOTENT, SAFE
from balancer.health.standing import HealthState, Standing
from balancer.proxy.upstream.backend_counters import BackendCounters
from balancer.proxy.upstream.judging import judge
from balancer.telemetry.registry import Registry
from tests.support.samples.backends import make_backends, make_loads

NOW = 100.0


class Reports:
    """What the supervisor learns."""

    def __init__(self) -> None:
        self.failures: list[str] = []
        self.answers: list[str] = []

    def failed(self, backend: BackendState, reason: str) -> None:
        self.failures.append(backend.name)

    def failing(self, backend: BackendState, url: int) -> None:
        pass

    def answered(self, backend: BackendState) -> None:
        self.answers.append(backend.name)

    def succeeded(self, backends: Iterable[BackendState]) -> None:
        pass


class Site:
    """A pool in one worker. Its backends are named a, b, c and so on."""

    def __init__(self, count: int = 3, *, fallback: Site | None = None, **settings: Any) -> None:
        self.pool = model.Pool(name="p", **{"strategy": "round_robin", **settings})
        self.backends, self.rng, self.reports = make_backends([1] * count), Random(1), Reports()
        loads, registry = make_loads(count), Registry()
        for backend in self.backends:
            backend.counters = BackendCounters(registry, "p", backend.name)
        self.state = PoolState("p", strategy_of(self.pool, loads, self.rng), self.backends, loads)
        self.policy = PoolPolicy(self.pool, self.state)
        self.fallback = None if fallback is None else fallback.policy

    def take_out(self, slot: int, health: HealthState = HealthState.FULLY_EJECTED, **standing: Any) -> BackendState:
        self.backends[slot].apply(Standing(slot, health, 1, **standing))
        self.state.rebuild()
        return self.backends[slot]

    def request(self, method: bytes = b"GET", target: bytes = b"/", **more: Any) -> Failover:
        request = Request(method, target, repeatable=method in IDEMPOTENT, may_overlap=method in SAFE, **more)
        return Failover(self.policy, request, self.fallback, self.rng)

    def firsts(self, method: bytes = b"GET", target: bytes = b"/", now: float = NOW, **more: Any) -> str:
        """Return the backends that get the first attempts of some requests. `-` stands for the fallback pool."""
        found = [self.request(method, target, **more).first(now) for _ in range(2 * len(self.backends))]
        assert all(isinstance(each, BackendState) or each is POOL_DOWN for each in found)
        return "".join(sorted({each.name if isinstance(each, BackendState) else "-" for each in found}))

    def end(
        self, backend: BackendState, outcome: Outcome, status: int = 0, target: bytes = b"/", now: float = NOW
    ) -> None:
        backend.counters.codes[status // 100] += 1
        facts: dict[str, Any] = {"target": target, "first_byte": 0.01, "trial": False}
        judge(self.reports, self.state, backend, outcome, status, now=now, excused=False, **facts)

    def search(self, outcome: Outcome, *, takes: float = 0.0) -> tuple[list[int], Decision]:
        """Fail all attempts of a request. Return their slots, and the last decision."""
        failover, slots, now = self.request(), [], NOW
        backend: object = failover.first(now)
        while isinstance(backend, BackendState):
            failover.began(backend)
            slots.append(backend.slot)
            now += takes
            self.end(backend, outcome, now=now)
            decision = failover.after_failure(outcome, now, kept=True, asked=now)
            backend = decision.backend if isinstance(decision, Retry) else None
        return slots, decision


# ---- trials


@pytest.mark.parametrize(
    ("patience", "method", "waited", "is_trial"),
    [
        (None, b"GET", 0.0, True),
        (None, b"POST", 60.0, False),
        (0.0, b"POST", 0.0, True),
        (1.0, b"POST", 0.9, False),
        (1.0, b"POST", 1.0, True),
    ],
)
def test_a_trial_waits_for_a_repeatable_request_as_long_as_its_patience(
    patience: float | None, method: bytes, waited: float, is_trial: bool
) -> None:
    site = Site()
    site.state.offer_trial(site.take_out(0), NOW, patience)
    assert site.firsts(method, now=NOW + waited) == ("abc" if is_trial else "bc")
    assert site.firsts(method, now=NOW + waited) == "bc", "a trial is one request"


def test_an_early_trial_waits_until_the_previous_one_has_ended() -> None:
    site = Site()
    site.state.offer_trial(site.take_out(0), NOW, None)
    site.state.loads.own[0] = 1
    assert site.firsts() == "bc"
    site.state.loads.own[0] = 0
    assert site.firsts() == "abc"


# ---- recent failures


def test_a_url_counts_once_against_each_backend_until_one_answers_it() -> None:
    site = Site()
    for backend in site.backends * 10:
        site.end(backend, FIRST_BYTE_TIMEOUT, target=b"/item/666")
    assert site.reports.failures == list("abc")
    site.end(site.backends[1], COMPLETED, 200, target=b"/item/666")
    site.end(site.backends[0], FIRST_BYTE_TIMEOUT, target=b"/item/666")
    assert site.reports.failures == list("abca")


@pytest.mark.parametrize("outcome", [FIRST_BYTE_TIMEOUT, UPSTREAM_RESET])
@pytest.mark.parametrize(("attempts", "runs"), [(None, 1), (3, 3)])
def test_the_only_backend_gets_a_request_again_only_with_written_attempts(outcome, attempts, runs) -> None:
    assert Site(1, retry=model.Retry(attempts=attempts)).search(outcome)[0] == [0] * runs


def test_a_failure_of_a_removed_backend_is_not_reported_because_its_slot_may_have_a_new_owner() -> None:
    site = Site()
    site.state.replace(site.backends[1:], site.state.strategy)
    site.end(site.backends[0], COMPLETED, 500)
    assert site.reports.failures == []


# ---- sessions


@pytest.mark.parametrize("by", ["cookie", "address"])
def test_a_session_stays_until_its_ejected_backend_loses_its_sessions(by: Any) -> None:
    site = Site(sticky=model.Sticky(by=by))
    home = site.request(key=b"client").first(NOW)
    assert isinstance(home, BackendState)
    session: dict[str, Any] = {"homes": (home,)} if by == "cookie" else {"key": b"client"}
    for number in range(10):
        site.end(home, UPSTREAM_RESET, target=b"/%d" % number)
    assert site.firsts(b"POST", **session) == home.name
    site.take_out(home.slot, keeps_sessions=True)
    assert site.firsts(b"POST", **session) == home.name
    site.end(home, COMPLETED, 200)
    assert site.reports.answers == [home.name], "the requests of its sessions can end the ejection"
    site.take_out(home.slot)
    assert home.name not in site.firsts(b"POST", **session)


def test_the_strategy_places_the_sessions_that_move() -> None:
    site = Site(4, sticky=model.Sticky(by="cookie"))
    assert set(site.firsts(homes=(site.take_out(0),))) == set("bcd")


# ---- retries


@pytest.mark.parametrize(("attempts", "backends"), [(None, 2), (4, 4)])
def test_a_request_that_several_backends_have_dropped_is_not_passed_on(attempts: int | None, backends: int) -> None:
    slots, decision = Site(6, retry=model.Retry(attempts=attempts)).search(UPSTREAM_RESET)
    assert (len(slots), len(set(slots)), decision) == (backends, backends, GiveUp.DROPPED)


@pytest.mark.parametrize(("dropped", "last"), [(True, GiveUp.DROPPED), (False, Next.RESEND)])
def test_a_drop_on_a_reused_connection_counts_if_the_backend_had_the_request(dropped: bool, last: Decision) -> None:
    site = Site()
    failover = site.request()
    failover.began(site.backends[0])
    assert failover.after_stale(kept=True, dropped=dropped) is Next.RESEND
    assert isinstance(failover.after_failure(CONNECT_FAILED, NOW, kept=True, asked=NOW), Retry)
    failover.began(site.backends[1])
    assert failover.after_stale(kept=True, dropped=dropped) is last


@pytest.mark.parametrize(
    ("backends", "outcome", "takes", "attempts"),
    [
        (30, CONNECT_FAILED, 0.0, 30),
        (150, CONNECT_FAILED, 0.0, 100),
        (30, CONNECT_FAILED, 0.125, 18),  # 2 s after the first refusal
        (30, CONNECT_TIMEOUT, 0.0, ATTEMPTS_MAX),
    ],
)
def test_a_request_searches_past_refused_connections_within_limits(
    backends: int, outcome: Outcome, takes: float, attempts: int
) -> None:
    slots, _ = Site(backends).search(outcome, takes=takes)
    assert len(slots) == len(set(slots)) == attempts


def test_the_search_does_not_go_on_among_backends_that_have_just_refused() -> None:
    site = Site(30)
    site.search(CONNECT_FAILED)
    assert len(site.search(CONNECT_FAILED)[0]) == ATTEMPTS_MAX


def test_one_attempt_means_no_search() -> None:
    slots, decision = Site(30, retry=model.Retry(attempts=1)).search(CONNECT_FAILED)
    assert (len(slots), decision) == (1, GiveUp.ATTEMPTS)


def test_from_the_third_attempt_on_a_request_leaves_its_neighbours() -> None:
    slots, _ = Site(200).search(CONNECT_TIMEOUT)
    assert slots[1] == slots[0] + 1
    assert min(slots[2:]) < 100 < max(slots[2:])


@pytest.mark.parametrize(("method", "moves"), [(b"GET", True), (b"PUT", False), (b"DELETE", False), (b"POST", False)])
def test_only_a_safe_request_gets_a_copy_at_an_unhealthy_backend(method: bytes, moves: bool) -> None:
    site = Site()
    failover = site.request(method)
    failover.began(site.take_out(0, HealthState.FROZEN))
    assert (failover.for_rescue(NOW, NOW, is_victim=True) is not None) == moves


# ---- overload


def test_a_request_that_timed_out_is_not_repeated_at_overloaded_backends() -> None:
    site = Site()
    site.state.hold_back(set(), overloaded=True)
    failover = site.request(b"GET")
    failover.began(site.backends[0])
    assert failover.after_failure(FIRST_BYTE_TIMEOUT, NOW, kept=True, asked=NOW) is GiveUp.OVERLOADED


def test_overloaded_backends_get_no_copies() -> None:
    site = Site()
    failover = site.request()
    failover.began(site.take_out(0, HealthState.FROZEN))
    site.state.hold_back(set(), overloaded=True)
    assert failover.for_rescue(NOW, NOW, is_victim=True) is None


class Watched(Site):
    """A site whose backends answer 50 requests per second each. Backend d is ejected."""

    def __init__(self) -> None:
        super().__init__(4, outlier_detection=model.OutlierDetection(silent_after=None))
        self.take_out(3, HealthState.EJECTED)
        self.watch, self.now = PoolWatch(self.state, self.pool), NOW
        self.run(0.02, 0.02, 0.02)

    def run(self, *delays: float) -> str:
        """Let the delays of the backends grow to these values within three seconds. Return the backends in use."""
        for step in range(1, 25):
            self.now += 0.125
            for backend, last in zip(self.backends, delays, strict=False):
                delay = max(last * step / 24, 0.02)
                backend.counters.codes[2] += 6
                backend.counters.first_byte += 6 * delay
                backend.counters.last_first_byte = delay
                self.state.loads.own[backend.slot] = math.ceil(50 * delay)
            self.watch.look(self.now, 0.125)
        return self.firsts(now=self.now)


def test_an_ejected_backend_serves_while_the_others_are_overloaded() -> None:
    site = Watched()
    assert site.run(1.0, 1.0, 1.0) == "abcd"
    assert site.run(0.02, 0.02, 0.02) == "abc"


def test_one_slow_backend_is_no_overload() -> None:
    assert Watched().run(5.0, 0.02, 0.02) == "abc"


def test_an_overload_ends_when_a_reload_switches_the_protections_off() -> None:
    site = Watched()
    site.run(1.0, 1.0, 1.0)
    site.watch.configure(model.Pool(name="p", outlier_detection=None, slow_start=None, adaptive_concurrency=False))
    assert not site.state.overloaded


# ---- reasons to give up


def asked_once(method: bytes = b"GET", **settings: Any) -> Failover:
    failover = Site(**settings).request(method)
    backend = failover.first(NOW)
    assert isinstance(backend, BackendState)
    failover.began(backend)
    return failover


@pytest.mark.parametrize(
    ("method", "kept", "settings", "reason"),
    [
        (b"GET", True, {"retry": None}, GiveUp.OFF),
        (b"POST", True, {}, GiveUp.UNSAFE),
        (b"GET", False, {}, GiveUp.NOT_KEPT),
    ],
)
def test_a_request_that_a_backend_has_got_is_repeated_only_if_that_is_allowed_and_possible(
    method: bytes, kept: bool, settings: dict[str, Any], reason: GiveUp
) -> None:
    assert asked_once(method, **settings).after_failure(UPSTREAM_RESET, NOW, kept=kept, asked=NOW) is reason
    assert asked_once(method, **settings).after_status(503, NOW, kept=kept, asked=NOW) is reason


def test_an_unlisted_status_is_passed_on() -> None:
    assert asked_once().after_status(500, NOW, kept=True, asked=NOW) is GiveUp.UNLISTED


def test_a_request_past_the_limit_keeps_its_home_unless_that_has_asked_for_a_pause() -> None:
    site = Site()
    home = site.backends[1]
    assert site.request().past_limit(NOW, home) is home
    assert site.request(login=home).past_limit(NOW, None) is home
    home.backoff_until = NOW + 1
    assert site.request().past_limit(NOW, home) is None


def test_a_request_goes_to_the_backend_that_has_its_login() -> None:
    site = Site()
    site.policy.has_affinity = True
    assert site.firsts(login=site.backends[1]) == "b"
