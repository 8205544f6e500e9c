"""The standings of a pool. They follow from checks, traffic and operators, and each change is reported once."""

from random import Random

import msgspec
import pytest

from balancer.config.model import Backend, HealthCheck, OutlierDetection, Pool, ResolvedBackend, Retry, Sticky
from balancer.health.known_backend import EventKind, HealthEvent, State
from balancer.health.latency_outliers import AnswerTimes
from balancer.health.pool_standings import PoolStandings
from balancer.health.standing import SESSION_GRACE, HealthState, Standing

CHECK = HealthCheck(healthy_after=2, unhealthy_after=3)
EJECT = OutlierDetection(consecutive_failures=3, failure_rate=False, latency=False, base_ejection=10.0)


def pool_of(names: str = "abc", **settings: object) -> Pool:
    """Return a pool with one backend for each letter. Capital letters are backups."""
    backends = tuple(Backend(name=name, host="10.0.0.1", port=ord(name), backup=name.isupper()) for name in names)
    defaults: dict[str, object] = {"outlier_detection": None, "slow_start": None}
    return Pool(name="p", backends=backends, **{**defaults, **settings})  # type: ignore[arg-type]


def resolved(pool: Pool) -> list[ResolvedBackend]:
    """Return one address per backend. The slot is the code of the letter, so it is the same after a reload."""
    return [
        ResolvedBackend(
            pool=pool.name,
            name=one.name,
            host=one.host,
            address=(one.host, one.port, ""),
            slot=one.port,
            weight=one.weight,
        )
        for one in pool.backends
    ]


def standings_of(pool: Pool, now: float = 0.0, *, starting: bool = True) -> PoolStandings:
    """Return the standings of a pool that has just come into use."""
    standings = PoolStandings("p", Random(1))
    assert standings.configure(pool, resolved(pool), now, starting=starting) == []
    return standings


def eligible(standings: PoolStandings) -> str:
    """Return the letters of the eligible backends."""
    return "".join(chr(one.slot) for one in standings.standings() if one.eligible)


def shares(standings: PoolStandings) -> dict[str, float]:
    return {chr(one.slot): one.share for one in standings.standings()}


def changed(standings: PoolStandings) -> str:
    """Return the letters of the backends whose standings have changed since the last call."""
    return "".join(sorted(chr(one.slot) for one in standings.take_changes()))


def state(standings: PoolStandings, name: str) -> State:
    return standings.facts(name)[0].state


def check(standings: PoolStandings, name: str, *results: bool, now: float = 1.0) -> list[EventKind]:
    """Report these results of the backend's next health checks."""
    return [each.kind for passed in results for each in standings.checked(ord(name), passed, "said so", now)]


def time_out(standings: PoolStandings, name: str, now: float = 1.0) -> None:
    """Report enough health checks without an answer to make the backend unhealthy."""
    for _ in range(CHECK.unhealthy_after):
        standings.checked(ord(name), False, "no answer", now, unanswered=True)


def fail(
    standings: PoolStandings, name: str, times: int = 3, now: float = 1.0, reason: str = "upstream_reset"
) -> list[EventKind]:
    """Report this number of failed attempts in a row."""
    return [each.kind for _ in range(times) for each in standings.failed(ord(name), reason, 0, now)]


# ---- beginning


def test_backends_without_checks_are_up_at_once() -> None:
    standings = standings_of(pool_of())
    assert standings.standings() == tuple(Standing(ord(name), HealthState.UP, 1) for name in "abc")
    assert changed(standings) == "abc"
    assert changed(standings) == "", "told once"
    assert state(standings, "a") is State.UP


def test_all_backends_serve_until_the_first_check_results() -> None:
    standings = standings_of(pool_of(health_check=CHECK))
    assert eligible(standings) == "abc"
    assert state(standings, "a") is State.CHECKING
    assert check(standings, "a", True) == [EventKind.BECAME_HEALTHY]
    assert eligible(standings) == "abc", "one of three is too few to serve alone"
    assert not standings.panic
    assert check(standings, "b", True) == [EventKind.BECAME_HEALTHY]
    assert eligible(standings) == "ab"
    assert state(standings, "c") is State.CHECKING


def test_there_is_no_slow_start_when_the_process_starts() -> None:
    plain = standings_of(pool_of(slow_start=30.0))
    assert set(shares(plain).values()) == {1.0}
    checked = standings_of(pool_of(slow_start=30.0, health_check=CHECK))
    check(checked, "a", True)
    assert shares(checked)["a"] == 1.0


# ---- checks


def test_a_backend_that_fails_its_checks_gets_no_requests_and_has_evidence() -> None:
    standings = standings_of(pool_of(health_check=CHECK))
    for name in "abc":
        check(standings, name, True)
    changed(standings)
    assert standings.checked(ord("b"), False, "503", 2.0) == []
    assert standings.checked(ord("b"), False, "503", 3.0) == []
    assert standings.checked(ord("b"), False, "refused", 4.0) == [
        HealthEvent(EventKind.BECAME_UNHEALTHY, ord("b"), evidence="refused")
    ]
    assert eligible(standings) == "ac"
    assert changed(standings) == "b"
    facts = standings.facts("b")[0]
    assert (facts.state, facts.since, facts.evidence, facts.eligible) == (State.UNHEALTHY, 4.0, "refused", False)


def test_a_backend_that_recovers_starts_slowly() -> None:
    standings = standings_of(pool_of(health_check=CHECK, slow_start=30.0))
    for name in "abc":
        check(standings, name, True)
    check(standings, "b", False, False, False)
    assert check(standings, "b", True, True, now=100.0) == [EventKind.BECAME_HEALTHY]
    assert shares(standings) == {"a": 1.0, "b": 0.1, "c": 1.0}
    changed(standings)
    standings.tick(115.0)
    assert shares(standings)["b"] == 0.5
    assert changed(standings) == "b"
    standings.tick(130.0)
    assert shares(standings)["b"] == 1.0
    assert not standings.awake(130.0)


def test_a_slow_start_is_reported_in_at_most_twenty_steps() -> None:
    standings = standings_of(pool_of(slow_start=30.0), starting=False)
    assert set(shares(standings).values()) == {0.1}
    changed(standings)
    told = 0
    for tick in range(1, 400):
        standings.tick(tick / 10)
        told += bool(changed(standings))
    assert told <= 20
    assert set(shares(standings).values()) == {1.0}


def test_a_pool_is_down_until_the_first_of_its_backends_works_again() -> None:
    standings = standings_of(pool_of("ab", health_check=CHECK))
    assert check(standings, "a", False) == [EventKind.BECAME_UNHEALTHY]
    assert eligible(standings) == "b", "it may be well"
    assert standings.checked(ord("b"), False, "refused", 1.0) == [
        HealthEvent(EventKind.BECAME_UNHEALTHY, ord("b"), evidence="refused"),
        HealthEvent(EventKind.WENT_DOWN, evidence="0 of 2 usable, 2 never healthy"),
    ]
    assert standings.down
    assert eligible(standings) == ""
    assert check(standings, "b", True, True) == [EventKind.BECAME_HEALTHY, EventKind.CAME_BACK]
    assert not standings.down
    assert eligible(standings) == "b"


def test_backups_serve_until_other_backends_work_again() -> None:
    standings = standings_of(pool_of("abC", health_check=CHECK))
    for name in "abC":
        check(standings, name, True)
    assert eligible(standings) == "ab"
    check(standings, "a", False, False, False)
    check(standings, "b", False, False, False)
    assert eligible(standings) == "C"
    check(standings, "a", True, True)
    assert eligible(standings) == "a"
    check(standings, "b", True, True)
    assert eligible(standings) == "ab"


def test_a_usable_backup_is_in_reserve_while_other_backends_serve() -> None:
    def standing_by(standings: PoolStandings) -> list[int]:
        return [standing.slot for standing in standings.standings() if standing.reserve]

    standings = standings_of(pool_of("aB", health_check=CHECK))
    assert standing_by(standings) == []  # no check has shown yet that the backup works
    check(standings, "a", True)
    check(standings, "B", True)
    backup = standings.facts("B")[0].slot
    assert (eligible(standings), standing_by(standings)) == ("a", [backup])
    check(standings, "a", *[False] * 3)
    assert (eligible(standings), standing_by(standings)) == ("B", [])
    check(standings, "a", True, True)
    standings.set_drained("B", True, 2.0)
    assert (eligible(standings), standing_by(standings)) == ("a", [])


# ---- panic


def test_all_backends_are_used_only_below_the_panic_threshold() -> None:
    standings = standings_of(pool_of("abcd", health_check=CHECK, panic_is_auto=False))
    for name in "abcd":
        check(standings, name, True)
    check(standings, "a", *[False] * 3)
    check(standings, "b", *[False] * 3)
    assert not standings.panic
    changed(standings)
    assert check(standings, "c", *[False] * 3) == [EventKind.BECAME_UNHEALTHY, EventKind.PANIC_BEGAN]
    assert standings.panic
    assert eligible(standings) == "abcd"
    assert changed(standings) == "abc", "c is eligible still, but doubtful now"
    assert [standing.doubtful for standing in standings.standings()] == [True, True, True, False]
    assert check(standings, "c", True, True) == [EventKind.BECAME_HEALTHY, EventKind.PANIC_ENDED]
    assert eligible(standings) == "cd"


def test_a_panic_does_not_use_drained_backends() -> None:
    standings = standings_of(pool_of("abcd", health_check=CHECK, panic_is_auto=False))
    for name in "abcd":
        check(standings, name, True)
    standings.set_drained("a", True, 1.0)
    standings.set_weight("b", 0, 1.0)
    assert check(standings, "c", *[False] * 3) == [EventKind.BECAME_UNHEALTHY], "half of those that are wanted"
    standings = standings_of(pool_of("abcde", health_check=CHECK, panic_is_auto=False))
    for name in "abcde":
        check(standings, name, True)
    standings.set_drained("a", True, 1.0)
    for name in "bcd":
        check(standings, name, *[False] * 3)
    assert standings.panic
    assert eligible(standings) == "bcde"


# ---- ejection


def test_an_ejection_applies_immediately() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    changed(standings)
    assert fail(standings, "a", 2) == []
    event = standings.failed(ord("a"), "upstream_reset", 0, 2.0)[0]
    assert (event.kind, event.slot, event.cause) == (EventKind.EJECTED, ord("a"), "consecutive_failures")
    assert event.seconds >= 9.0
    assert eligible(standings) == "bc"
    assert changed(standings) == "a"
    assert state(standings, "a") is State.EJECTED
    assert standings.awake(2.0)


def test_the_end_of_an_ejection_does_not_replace_the_evidence_of_a_failed_check() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, health_check=CHECK))
    for name in "abc":
        check(standings, name, True)
    assert fail(standings, "a") == [EventKind.EJECTED]
    check(standings, "a", False, False, False)
    assert [each.kind for each in standings.tick(20.0)] == [EventKind.HALF_OPEN]
    assert (state(standings, "a"), standings.facts("a")[0].evidence) == (State.UNHEALTHY, "said so")


def test_an_ejected_backend_waits_for_one_request_and_then_returns_slowly() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, slow_start=30.0))
    fail(standings, "a", reason="first_byte_timeout")
    assert standings.trials == set()
    assert [each.kind for each in standings.tick(20.0)] == [EventKind.HALF_OPEN]
    assert standings.trials == {ord("a")}
    assert state(standings, "a") is State.HALF_OPEN
    assert eligible(standings) == "bc"
    assert standings.tick(39.0) == []
    assert [each.kind for each in standings.succeeded(ord("a"), 1, AnswerTimes.alike(1, 0.01), 40.0)] == [
        EventKind.RETURNED
    ]
    assert standings.trials == set()
    assert eligible(standings) == "abc"
    assert shares(standings)["a"] == 0.1


def test_an_ejected_backend_that_answers_as_the_last_resort_returns() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    fail(standings, "a")
    assert [each.kind for each in standings.answered(ord("a"), 2.0)] == [EventKind.RETURNED]
    assert eligible(standings) == "abc"
    assert standings_of(pool_of()).answered(ord("a"), 2.0) == []


def test_a_failed_trial_ejects_the_backend_again() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    fail(standings, "a")
    standings.tick(20.0)
    assert fail(standings, "a", 1, now=21.0, reason="first_byte_timeout") == [EventKind.EJECTED]
    assert standings.trials == set()
    assert state(standings, "a") is State.EJECTED


@pytest.mark.parametrize("now", [5.0, 21.0], ids=["ejected", "half-open"])
@pytest.mark.parametrize(
    ("reason", "port", "results", "returns"),
    [
        ("status_500", None, [True, True], False),
        ("status_500", None, [False, True], True),
        ("connect_failed", None, [True], True),
        ("connect_failed", 8008, [True], False),
    ],
)
def test_a_check_ends_an_ejection_only_if_it_can_see_the_fault(now, reason, port, results, returns) -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, health_check=HealthCheck(port=port)))
    for name in "abc":
        check(standings, name, True)
    fail(standings, "a", reason=reason)
    standings.tick(now)
    check(standings, "a", *results, now=now)
    assert eligible(standings) == ("abc" if returns else "bc")


def test_a_half_open_backend_that_is_unhealthy_or_drained_gets_no_trial() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, health_check=CHECK))
    for name in "abc":
        check(standings, name, True)
    fail(standings, "a")
    standings.tick(20.0)
    check(standings, "a", *[False] * 3, now=21.0)
    assert standings.trials == set()
    assert state(standings, "a") is State.UNHEALTHY
    standings = standings_of(pool_of(outlier_detection=EJECT))
    fail(standings, "a")
    standings.set_drained("a", True, 2.0)
    standings.tick(20.0)
    assert standings.trials == set()
    standings.set_drained("a", False, 21.0)
    assert standings.trials == {ord("a")}


def test_observed_ejections_change_no_standing() -> None:
    standings = standings_of(pool_of(outlier_detection=msgspec.structs.replace(EJECT, mode="observe")))
    changed(standings)
    assert fail(standings, "a") == [EventKind.OBSERVED]
    assert changed(standings) == ""
    assert eligible(standings) == "abc"
    assert state(standings, "a") is State.UP


def test_a_failing_backend_that_may_not_be_ejected_stays_in_use() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    assert fail(standings, "a") == [EventKind.EJECTED]
    assert fail(standings, "b") == [EventKind.SPARED]
    assert eligible(standings) == "bc"


def test_an_ejection_ends_without_a_slow_start_when_the_others_fail_too() -> None:
    standings = standings_of(pool_of("ab", outlier_detection=EJECT, slow_start=30.0))
    fail(standings, "a")
    assert fail(standings, "b") == [EventKind.SPARED, EventKind.RETURNED]
    assert (eligible(standings), shares(standings), standings.trials) == ("ab", {"a": 1.0, "b": 1.0}, set())


@pytest.mark.parametrize(
    ("reason", "retry", "patience"),
    [
        ("connect_failed", Retry(), [0.0]),
        ("upstream_reset", Retry(), [None]),
        ("status_503", Retry(), [None]),
        ("connect_timeout", Retry(), []),
        ("first_byte_timeout", Retry(), []),
        ("upstream_reset", Retry(when=("connect_failure",)), []),
        ("connect_failed", Retry(attempts=1), []),
        ("connect_failed", None, []),
    ],
)
def test_an_ejected_backend_gets_early_trials_if_a_retry_hides_their_failure(
    reason: str, retry: Retry | None, patience: list[float | None]
) -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, retry=retry))
    fail(standings, "a", reason=reason)
    assert [standings.standing(slot).trial_patience for slot in standings.trials] == patience
    assert fail(standings, "a", 1, now=2.0, reason=reason) == [], "a failed early trial does not lengthen the ejection"
    standings.tick(20.0)
    assert [standings.standing(slot).trial_patience for slot in standings.trials] == [1.0]


def test_early_trials_stop_when_one_of_them_times_out() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    fail(standings, "a")
    fail(standings, "a", 1, now=2.0, reason="first_byte_timeout")
    assert standings.trials == set()


def test_a_passing_check_after_a_failed_one_ends_an_ejection_early() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, health_check=CHECK))
    for name in "abc":
        check(standings, name, True)
    fail(standings, "a")
    assert check(standings, "a", True, False, now=2.0) == []
    assert check(standings, "a", True, now=3.0) == [EventKind.RETURNED]


@pytest.mark.parametrize(
    ("name", "reason", "overflow"),
    [("a", "status_503", True), ("a", "connect_failed", False), ("C", "status_503", False)],
)
def test_an_ejected_regular_backend_takes_overflow_if_it_is_reachable(name: str, reason: str, overflow: bool) -> None:
    standings = standings_of(pool_of("abC", outlier_detection=EJECT))
    assert fail(standings, name, reason=reason) == [EventKind.EJECTED]
    assert standings.standing(ord(name)).overflow == overflow


def test_a_slow_backend_gets_less_traffic() -> None:
    settings = OutlierDetection(consecutive_failures=None, failure_rate=False, latency=True, window=10.0)
    standings = standings_of(pool_of(outlier_detection=settings))
    happened = []
    for second in range(1, 20):
        for name in "abc":
            standings.succeeded(
                ord(name), 20, AnswerTimes.alike(20, 20 * (1.0 if name == "a" else 0.01)), float(second)
            )
        happened += [each.kind for each in standings.tick(second + 0.5)]
    assert EventKind.SLOWED in happened
    assert shares(standings)["a"] < 0.1
    assert shares(standings)["b"] == 1.0
    assert eligible(standings) == "abc"


def test_a_pool_needs_no_ticks_if_nothing_depends_on_time() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    assert not standings.awake(0.0)
    standings.succeeded(ord("a"), 1, AnswerTimes.alike(1, 0.1), 5.0)
    assert not standings.awake(5.0)
    standings.failed(ord("a"), "status_500", 0, 5.0)
    assert standings.awake(5.0)
    quiet = 5.0 + 2 * EJECT.window + 1.0  # then no data about this traffic is left
    assert standings.awake(quiet - 0.1)
    assert not standings.awake(quiet)
    fail(standings, "a", now=100.0)
    assert standings.awake(1000.0), "somebody is ejected"


def test_a_pool_needs_a_tick_for_the_end_of_an_observed_ejection() -> None:
    settings = msgspec.structs.replace(EJECT, mode="observe", base_ejection=100.0)
    standings = standings_of(pool_of(outlier_detection=settings))
    observed = [each for _ in range(3) for each in standings.failed(ord("a"), "upstream_reset", 0, 5.0)]
    assert [each.kind for each in observed] == [EventKind.OBSERVED]
    end = 5.0 + observed[0].seconds
    assert standings.awake(end + 0.9)
    assert not standings.awake(end + 1.0)


def test_reports_of_unknown_slots_change_nothing() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, health_check=CHECK))
    changed(standings)
    assert standings.failed(999, "upstream_reset", 0, 1.0) == []
    assert standings.succeeded(999, 1, AnswerTimes.alike(1, 0.1), 1.0) == []
    assert standings.checked(999, False, "", 1.0) == []
    assert changed(standings) == ""


# ---- operators


def test_a_live_weight_applies_at_once_and_0_means_no_traffic() -> None:
    standings = standings_of(pool_of())
    changed(standings)
    standings.set_weight("a", 7, 1.0)
    assert standings.standings()[0] == Standing(ord("a"), HealthState.UP, 7)
    assert changed(standings) == "a"
    standings.set_weight("a", 0, 2.0)
    assert eligible(standings) == "bc"
    assert standings.wanted("a").in_use == 0
    facts = standings.facts("a")[0]
    assert (facts.state, facts.weight, facts.file_weight, facts.since) == (State.DISABLED, 0, 1, 2.0)


def test_a_drain_keeps_the_weight_and_is_complete_when_nothing_is_in_flight() -> None:
    standings = standings_of(pool_of())
    standings.set_drained("a", True, 3.0)
    assert standings.standings()[0] == Standing(ord("a"), HealthState.UP, 1, drained=True)
    assert standings.wanted("a").in_use == 0
    assert standings.wanted("b").in_use == 1
    assert standings.facts("a", lambda slot: 4)[0].state is State.DRAINING
    assert standings.facts("a", lambda slot: 0)[0].state is State.DRAINED
    standings.set_drained("a", False, 4.0)
    assert eligible(standings) == "abc"
    assert shares(standings)["a"] == 1.0, "it is warm"


def test_a_pool_with_only_drained_backends_is_empty_and_not_down() -> None:
    standings = standings_of(pool_of("a"))
    standings.set_drained("a", True, 1.0)
    assert eligible(standings) == ""
    assert not standings.down


def test_drains_do_not_affect_whether_a_backend_is_up() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT, health_check=CHECK))
    assert not standings.is_up("a"), "nobody knows yet"
    check(standings, "a", True)
    standings.set_drained("a", True, 1.0)
    assert standings.is_up("a")
    fail(standings, "a")
    assert not standings.is_up("a")


def test_an_unknown_name_is_refused() -> None:
    standings = standings_of(pool_of())
    with pytest.raises(KeyError):
        standings.set_weight("x", 1, 0.0)
    with pytest.raises(KeyError):
        standings.facts("x")
    assert list(standings.names) == ["a", "b", "c"]


def test_a_name_with_several_addresses_is_drained_as_one_backend() -> None:
    pool = pool_of("a")
    standings = PoolStandings("p", Random(1))
    two = [*resolved(pool), msgspec.structs.replace(resolved(pool)[0], address=("10.0.0.2", 80, ""), slot=5)]
    standings.configure(pool, two, 0.0, starting=True)
    standings.set_drained("a", True, 1.0)
    assert not any(one.eligible for one in standings.standings())
    assert [(facts.slot, facts.address[0]) for facts in standings.facts("a")] == [(97, "10.0.0.1"), (5, "10.0.0.2")]


def test_a_name_without_an_address_has_a_status() -> None:
    standings = PoolStandings("p", Random(1))
    standings.configure(pool_of("a"), [], 0.0, starting=True)
    assert standings.facts("a") == ()
    standings.set_weight("a", 3, 1.0)
    assert standings.wanted("a").in_use == 3
    assert not standings.is_up("a")
    assert not standings.down


# ---- a reload


def reload(standings: PoolStandings, pool: Pool, now: float = 50.0) -> list[EventKind]:
    return [each.kind for each in standings.configure(pool, resolved(pool), now, starting=False)]


def test_unchanged_backends_keep_their_health_and_ejection_and_slow_start() -> None:
    settings = {"health_check": CHECK, "outlier_detection": EJECT, "slow_start": 30.0}
    standings = standings_of(pool_of("abcdef", **settings))
    for name in "abcdef":
        check(standings, name, True)
    check(standings, "a", *[False] * 3)
    check(standings, "b", *[False] * 3)
    check(standings, "b", True, True, now=40.0)
    fail(standings, "c", now=41.0)
    changed(standings)
    before = standings.standings()
    assert reload(standings, pool_of("abcdef", **settings), now=42.0) == []
    assert changed(standings) == "", "nothing to tell"
    assert standings.standings() == before
    assert standings.facts("a")[0].since == 1.0
    assert [state(standings, name) for name in "abc"] == [State.UNHEALTHY, State.UP, State.EJECTED]
    standings.tick(55.0)
    assert shares(standings)["b"] == 0.5


def test_a_reload_keeps_the_unsent_standing_changes_of_remaining_backends() -> None:
    standings = standings_of(pool_of("abc"))
    changed(standings)
    for name in "ab":
        standings.set_weight(name, 7, 1.0)
    reload(standings, pool_of("bc"))
    assert changed(standings) == "b"


def test_the_pool_down_event_does_not_count_drained_backends() -> None:
    standings = standings_of(pool_of("abc", health_check=CHECK))
    standings.set_drained("c", True, 0.5)
    health_events = [each for name in "ab" for each in standings.checked(ord(name), False, "refused", 1.0)]
    assert (health_events[-1].kind, health_events[-1].evidence) == (
        EventKind.WENT_DOWN,
        "0 of 2 usable, 2 never healthy",
    )


def test_backends_that_are_added_later_start_slowly_once_they_are_healthy() -> None:
    plain = standings_of(pool_of("a", slow_start=30.0))
    reload(plain, pool_of("ab", slow_start=30.0))
    assert shares(plain) == {"a": 1.0, "b": 0.1}
    checked = standings_of(pool_of("a", slow_start=30.0, health_check=CHECK))
    check(checked, "a", True)
    reload(checked, pool_of("ab", slow_start=30.0, health_check=CHECK))
    assert eligible(checked) == "a"
    check(checked, "b", True, now=90.0)
    assert shares(checked) == {"a": 1.0, "b": 0.1}
    checked.tick(105.0)
    assert shares(checked)["b"] == 0.5


def test_a_removed_backend_that_returns_starts_without_history() -> None:
    standings = standings_of(pool_of("abc", outlier_detection=EJECT))
    fail(standings, "a")
    reload(standings, pool_of("bc", outlier_detection=EJECT))
    assert [chr(one.slot) for one in standings.standings()] == ["b", "c"]
    assert not standings.awake(500.0)
    reload(standings, pool_of("abc", outlier_detection=EJECT))
    assert eligible(standings) == "abc"


def test_a_slot_given_to_another_backend_keeps_no_history() -> None:
    pool = pool_of("abc", outlier_detection=EJECT)
    standings = standings_of(pool)
    fail(standings, "a")
    changed(standings)
    moved = [msgspec.structs.replace(resolved(pool)[0], address=("10.9.9.9", 80, "")), *resolved(pool)[1:]]
    standings.configure(pool, moved, 2.0, starting=False)
    assert eligible(standings) == "abc"
    assert changed(standings) == "a"
    assert fail(standings, "a", 2) == [], "its failures count from the first"


def test_a_new_weight_in_the_file_ends_the_live_weight_but_no_drain() -> None:
    pool = pool_of()
    standings = standings_of(pool)
    standings.set_weight("a", 9, 1.0)
    standings.set_drained("b", True, 1.0)
    reload(standings, pool_of(panic_threshold=0.3))
    assert standings.standings()[:2] == (Standing(97, HealthState.UP, 9), Standing(98, HealthState.UP, 1, drained=True))
    entries = tuple(msgspec.structs.replace(one, weight=4) for one in pool.backends)
    reload(standings, msgspec.structs.replace(pool, backends=entries))
    assert standings.standings() == tuple(Standing(ord(name), HealthState.UP, 4, drained=name == "b") for name in "abc")


def test_a_new_address_of_a_drained_name_is_drained() -> None:
    pool = pool_of()
    standings = standings_of(pool)
    standings.set_drained("a", True, 1.0)
    moved = [msgspec.structs.replace(resolved(pool)[0], address=("10.9.9.9", 80, ""), slot=7), *resolved(pool)[1:]]
    standings.configure(pool, moved, 2.0, starting=False)
    assert eligible(standings) == "bc"


def test_checks_can_be_switched_on_and_off() -> None:
    standings = standings_of(pool_of())
    reload(standings, pool_of(health_check=CHECK))
    assert eligible(standings) == "abc"
    assert state(standings, "a") is State.CHECKING
    assert set(standings.trackers()) == {97, 98, 99}
    check(standings, "a", False)
    check(standings, "b", True)
    check(standings, "c", True)
    assert eligible(standings) == "bc"
    reload(standings, pool_of())
    assert eligible(standings) == "abc"
    assert standings.trackers() == {}
    assert check(standings, "a", False) == [], "a check that was under way"


def test_switching_outlier_detection_off_ends_all_ejections() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    fail(standings, "a")
    reload(standings, pool_of(), now=2.0)
    assert eligible(standings) == "abc"
    assert fail(standings, "b", 10) == []


def test_a_switch_to_observe_ends_ejections() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    fail(standings, "a")
    observe = msgspec.structs.replace(EJECT, mode="observe")
    assert reload(standings, pool_of(outlier_detection=observe), now=2.0) == [EventKind.RETURNED]
    assert eligible(standings) == "abc"


def test_a_reload_can_end_a_panic_and_begin_or_end_an_outage() -> None:
    standings = standings_of(pool_of("abcd", health_check=CHECK, panic_is_auto=False))
    for name in "abcd":
        check(standings, name, True)
    for name in "abc":
        check(standings, name, False, False, False)
    assert standings.panic
    assert reload(standings, pool_of("abcd", health_check=CHECK, panic_is_auto=False, panic_threshold=0.2)) == [
        EventKind.PANIC_ENDED
    ]
    assert eligible(standings) == "d"
    assert reload(standings, pool_of("abc", health_check=CHECK, panic_is_auto=False, panic_threshold=0.2)) == [
        EventKind.WENT_DOWN
    ]
    assert reload(standings, pool_of("")) == [EventKind.CAME_BACK]


def test_a_reload_can_make_a_backend_a_backup() -> None:
    pool = pool_of("ab")
    standings = standings_of(pool)
    entries = (pool.backends[0], msgspec.structs.replace(pool.backends[1], backup=True))
    reload(standings, msgspec.structs.replace(pool, backends=entries))
    assert eligible(standings) == "a"


# ---- the last backend that can serve


def test_the_last_backend_that_can_serve_is_not_ejected() -> None:
    for leave in ("drained", "weight 0", "unhealthy"):
        standings = standings_of(pool_of("ab", outlier_detection=EJECT, panic_threshold=0.0, health_check=CHECK))
        check(standings, "a", True)
        check(standings, "b", True)
        if leave == "drained":
            standings.set_drained("b", True, 1.0)
        elif leave == "weight 0":
            standings.set_weight("b", 0, 1.0)
        else:
            check(standings, "b", False, False, False)
        assert set(fail(standings, "a", 10)) == {EventKind.SPARED}
        assert eligible(standings) == "a"
        assert not standings.down


def test_only_one_of_the_last_two_usable_backends_can_be_ejected() -> None:
    settings = msgspec.structs.replace(EJECT, max_ejected=1.0)
    standings = standings_of(pool_of("abc", outlier_detection=settings, panic_threshold=0.0))
    standings.set_drained("c", True, 1.0)
    assert fail(standings, "a") == [EventKind.EJECTED]
    assert fail(standings, "b") == [EventKind.SPARED, EventKind.RETURNED]
    assert eligible(standings) == "ab"


@pytest.mark.parametrize(
    ("drained", "expected"),
    [
        (False, [EventKind.EJECTED, EventKind.EJECTED]),
        (True, [EventKind.EJECTED, EventKind.SPARED, EventKind.RETURNED]),
    ],
)
def test_two_bad_backends_are_both_ejected_only_if_a_third_can_serve(drained: bool, expected: list[EventKind]) -> None:
    settings = OutlierDetection(consecutive_failures=None, latency=False, max_ejected=1.0)
    standings = standings_of(pool_of("abc", outlier_detection=settings, panic_threshold=0.0))
    for name in "ab":
        fail(standings, name, 60, now=0.5)
    for name, count in (("a", 40), ("b", 40), ("c", 200)):
        standings.succeeded(ord(name), count, AnswerTimes.alike(count, 1.0), 0.5)
    standings.set_drained("c", drained, 0.6)
    assert [each.kind for each in standings.tick(1.5)] == expected
    assert eligible(standings) == ("ab" if drained else "c")


def test_the_status_explains_why_a_bad_backend_is_not_ejected() -> None:
    standings = standings_of(pool_of(outlier_detection=EJECT))
    assert fail(standings, "a", now=1.0) == [EventKind.EJECTED]
    assert fail(standings, "b", now=2.0) == [EventKind.SPARED]
    assert standings.facts("a")[0].kept == (0.0, "")
    until, why = standings.facts("b")[0].kept
    assert (until, why.split("; ")[0]) == (12.0, "3 failures in a row, last upstream_reset")


def test_the_last_regular_backend_can_be_ejected_if_a_backup_can_serve() -> None:
    pool = pool_of("ab", outlier_detection=EJECT)
    entries = (pool.backends[0], msgspec.structs.replace(pool.backends[1], backup=True))
    standings = standings_of(msgspec.structs.replace(pool, backends=entries))
    assert fail(standings, "a") == [EventKind.EJECTED]
    assert eligible(standings) == "b"


# ---- reports to operators, and to the next process


def test_the_status_shows_eligible_backends_and_their_shares() -> None:
    standings = standings_of(pool_of(health_check=CHECK, slow_start=30.0))
    for name, results in (("a", (True,)), ("b", (False,)), ("c", (False, True, True))):
        check(standings, name, *results)
    facts = {name: standings.facts(name)[0] for name in "abc"}
    assert {name: (fact.eligible, fact.share) for name, fact in facts.items()} == {
        "a": (True, 1.0),
        "b": (False, 1.0),
        "c": (True, 0.1),
    }


def handed_over(pool: Pool, earlier: PoolStandings, now: float) -> PoolStandings:
    """Return the standings of the next process, which has got the data of `earlier`."""
    later = standings_of(pool, now)
    for name, history in zip(pool_names(pool), list(earlier.histories()), strict=True):
        assert (history.name, history.address) == (name, ("10.0.0.1", ord(name), ""))
        later.resume(ord(name), history, now)
    return later


def pool_names(pool: Pool) -> list[str]:
    return [backend.name for backend in pool.backends]


def test_the_next_process_keeps_the_results_of_checks() -> None:
    pool = pool_of(health_check=CHECK)
    standings = standings_of(pool)
    check(standings, "a", True, now=1.0)
    check(standings, "b", False, now=2.0)
    later = handed_over(pool, standings, 10.0)
    assert [state(later, name) for name in "abc"] == [State.UP, State.UNHEALTHY, State.CHECKING]
    assert [later.facts(name) for name in "abc"] == [standings.facts(name) for name in "abc"]
    assert check(later, "b", True, True, now=11.0) == [EventKind.BECAME_HEALTHY]


def test_the_next_process_keeps_current_and_earlier_ejections() -> None:
    pool = pool_of(outlier_detection=EJECT)
    standings = standings_of(pool)
    fail(standings, "a", now=1.0)
    standings.tick(20.0)
    fail(standings, "a", 1, now=20.0)  # this ejection lasts 20 s
    [ejected, *others] = standings.histories()
    assert [(one.healthy, one.ejected_until, one.ejections) for one in others] == [(None, None, 0)] * 2
    assert ejected.ejected_until is not None
    assert (38.0 <= ejected.ejected_until <= 42.0, ejected.ejections) == (True, 2)
    later = handed_over(pool, standings, 30.0)
    assert eligible(later) == "bc"
    assert later.tick(ejected.ejected_until - 0.1) == []
    assert [each.kind for each in later.tick(ejected.ejected_until)] == [EventKind.HALF_OPEN]
    [third] = later.failed(ord("a"), "upstream_reset", 0, 50.0)
    assert 27.0 <= third.seconds <= 33.0


def test_the_next_process_keeps_only_states_that_its_settings_use() -> None:
    before = pool_of(health_check=CHECK, outlier_detection=EJECT)
    standings = standings_of(before)
    check(standings, "b", False)
    fail(standings, "a")
    assert eligible(standings) == "c"
    assert eligible(handed_over(pool_of(), standings, 5.0)) == "abc"
    observing = msgspec.structs.replace(EJECT, mode="observe")
    assert eligible(handed_over(pool_of(outlier_detection=observing), standings, 5.0)) == "abc"


# ---- checks that select a role

PRIMARY = HealthCheck(healthy_after=1, unhealthy_after=2, role="primary")


def ended(standings: PoolStandings) -> str:
    """The letters of the backends whose connections end."""
    return "".join(chr(one.slot) for one in standings.standings() if one.health is HealthState.WRONG_ROLE)


@pytest.mark.parametrize("threshold", [0.0, 0.5, 1.0])
def test_with_a_role_only_backends_whose_check_passes_serve(threshold: float) -> None:
    standings = standings_of(pool_of("abcD", health_check=PRIMARY, panic_threshold=threshold))
    assert eligible(standings) == "", "no backend serves before its first check"
    assert not standings.down
    assert check(standings, "a", False) == [EventKind.BECAME_UNHEALTHY]
    assert check(standings, "b", True) == [EventKind.BECAME_HEALTHY]
    assert (eligible(standings), ended(standings)) == ("b", "a")
    check(standings, "c", True)
    check(standings, "D", True)
    assert eligible(standings) == "bc"
    assert check(standings, "b", False, False) == [EventKind.BECAME_UNHEALTHY]
    assert (eligible(standings), ended(standings)) == ("c", "ab")
    check(standings, "c", False, False)
    assert (eligible(standings), ended(standings)) == ("D", "abc"), "a backup with the role serves"
    assert check(standings, "D", False, False) == [EventKind.BECAME_UNHEALTHY, EventKind.WENT_DOWN]
    assert (eligible(standings), standings.panic) == ("", False)
    assert check(standings, "a", True) == [EventKind.BECAME_HEALTHY, EventKind.CAME_BACK]
    assert (eligible(standings), ended(standings)) == ("a", "bcD")


def test_an_ejected_backend_serves_as_a_last_resort_only_with_the_role() -> None:
    pool = pool_of("ab", health_check=PRIMARY, outlier_detection=EJECT)
    standings = standings_of(pool)
    check(standings, "a", True)
    check(standings, "b", True)
    fail(standings, "a")
    assert eligible(standings) == "b"
    assert [chr(one.slot) for one in standings.standings() if one.doubtful] == ["a"]
    check(standings, "b", False, False)
    assert eligible(standings) == "a", "it is the only one with the role"
    check(standings, "a", False, False)
    assert eligible(standings) == ""
    assert not [one for one in standings.standings() if one.doubtful or one.reserve or one.keeps_sessions]


def test_an_ejected_backend_without_a_check_result_does_not_serve() -> None:
    standings = standings_of(pool_of("ab", outlier_detection=EJECT))
    fail(standings, "a")
    pool = pool_of("ab", outlier_detection=EJECT, health_check=PRIMARY)
    standings.configure(pool, resolved(pool), 2.0, starting=False)
    assert not [one for one in standings.standings() if one.eligible or one.doubtful]
    assert not standings.trials


def test_a_reload_that_adds_a_role_ends_connections_to_unhealthy_backends() -> None:
    check_of_health = HealthCheck(healthy_after=1, unhealthy_after=2)
    standings = standings_of(pool_of("abc", health_check=check_of_health, panic_is_auto=False))
    for name, passes in ("a", True), ("b", True), ("c", True), ("b", False), ("b", False), ("c", False), ("c", False):
        check(standings, name, passes)
    assert (eligible(standings), ended(standings)) == ("abc", "")
    pool = pool_of("abcd", health_check=PRIMARY)
    health_events = standings.configure(pool, resolved(pool), 2.0, starting=False)
    assert [each.kind for each in health_events] == [EventKind.PANIC_ENDED]
    assert (eligible(standings), ended(standings)) == ("a", "bc")
    check(standings, "a", False, False)
    assert eligible(standings) == "", "the added backend has no result yet"


def test_a_drained_backend_also_ends_its_connections_when_it_loses_the_role() -> None:
    standings = standings_of(pool_of("ab", health_check=PRIMARY))
    check(standings, "a", True)
    standings.set_drained("a", True, 1.0, keeps_sessions=True)
    assert ended(standings) == ""
    check(standings, "a", False, False)
    assert ended(standings) == "a"
    assert not standings.standing(ord("a")).keeps_sessions


def test_the_next_process_knows_which_backend_has_the_role() -> None:
    before, after = (standings_of(pool_of("ab", health_check=PRIMARY)) for _ in range(2))
    check(before, "a", True)
    check(before, "b", False)
    for history in before.histories():
        after.resume(ord(history.name), history, 1.0)
    assert (eligible(after), ended(after)) == ("a", "b")


def test_after_a_reload_changes_the_role_no_backend_serves_until_it_is_checked() -> None:
    standings = standings_of(pool_of("ab", health_check=PRIMARY))
    check(standings, "a", True)
    check(standings, "b", False)
    slower = pool_of("ab", health_check=msgspec.structs.replace(PRIMARY, interval=9.0))
    standings.configure(slower, resolved(slower), 2.0, starting=False)
    assert (eligible(standings), ended(standings)) == ("a", "b"), "the question is the same"
    replicas = pool_of("ab", health_check=msgspec.structs.replace(PRIMARY, path="/replica", role="replica"))
    standings.configure(replicas, resolved(replicas), 3.0, starting=False)
    assert (eligible(standings), ended(standings)) == ("", "")
    check(standings, "a", False)
    check(standings, "b", True)
    assert (eligible(standings), ended(standings)) == ("b", "a")


def with_sessions(standings: PoolStandings) -> str:
    """The letters of the drained backends that clients with a session may still use."""
    return "".join(chr(one.slot) for one in standings.standings() if one.keeps_sessions)


def test_sessions_stay_at_a_drained_backend_until_they_end() -> None:
    standings = standings_of(pool_of(sticky=Sticky()))
    standings.set_drained("a", True, 1.0, keeps_sessions=True)
    standings.set_drained("b", True, 1.0)
    assert (eligible(standings), with_sessions(standings)) == ("c", "a")
    standings.end_sessions("a", 2.0)
    assert with_sessions(standings) == ""


def test_sessions_do_not_stay_at_a_drained_backend_with_weight_0() -> None:
    pool = pool_of()
    backends = (msgspec.structs.replace(pool.backends[0], weight=0), *pool.backends[1:])
    standings = standings_of(msgspec.structs.replace(pool, backends=backends))
    standings.set_drained("a", True, 1.0, keeps_sessions=True)
    assert with_sessions(standings) == ""


def test_waiting_requests_leave_an_unhealthy_backend_only_if_it_is_out_of_use() -> None:
    standings = standings_of(pool_of(health_check=CHECK, panic_is_auto=False, panic_threshold=0.5))
    for name in "abc":
        check(standings, name, True, True)
    check(standings, "a", False, False, False)
    assert not any(one.needs_rescue for one in standings.standings()), (
        "it answers its checks, so it may answer requests"
    )
    time_out(standings, "a")
    assert [one.needs_rescue for one in standings.standings()] == [True, False, False]
    time_out(standings, "b")
    assert eligible(standings) == "abc"
    assert not any(one.needs_rescue for one in standings.standings())


@pytest.mark.parametrize(("detection", "name"), [(None, "a"), (EJECT, "z")])
def test_answers_are_ignored_if_detection_is_off_or_the_backend_was_removed(
    detection: OutlierDetection | None, name: str
) -> None:
    standings = standings_of(pool_of(outlier_detection=detection))
    assert standings.succeeded(ord(name), 1, AnswerTimes(1, 0.01, 0.0), 1.0) == []
    assert eligible(standings) == "abc"


def with_names(pool: Pool, names: str) -> Pool:
    backends = (msgspec.structs.replace(one, name=name) for one, name in zip(pool.backends, names, strict=True))
    return msgspec.structs.replace(pool, name="q", backends=tuple(backends))


@pytest.mark.parametrize("names", ["wxyz", "dcba"], ids=["new names", "swapped names"])
def test_a_renamed_backend_keeps_its_standing(names: str) -> None:
    pool = pool_of("abcd", health_check=CHECK, slow_start=30.0, panic_threshold=0.0)
    standings = standings_of(pool)
    for name in "abcd":
        standings.checked(ord(name), name != "a", "", 1.0)
    standings.set_drained("b", True, 1.0)
    standings.set_weight("c", 7, 1.0)
    before = standings.standings()
    renamed = with_names(pool, names)
    assert standings.configure(renamed, resolved(renamed), 2.0, starting=False) == []
    assert standings.standings() == before
    assert standings.name == "q"
    assert [one.name for one in standings.histories()] == list(names)
    assert [standings.wanted(name).in_use for name in names] == [1, 0, 7, 1]


# ---- busy backends


def busy_pool(answered_at: float, **settings: object) -> PoolStandings:
    """Return a pool in which the checks of `a` have timed out at 100 s, and `b` is healthy."""
    standings = standings_of(pool_of("ab", health_check=CHECK, **settings))
    for name in "ab":
        check(standings, name, True)
    standings.succeeded(ord("a"), 1, AnswerTimes.alike(1, 2.0), answered_at)
    time_out(standings, "a", 100.0)
    return standings


@pytest.mark.parametrize(("answered_at", "last_resort"), [(99.0, "a"), (50.0, "")])
def test_a_backend_that_answers_requests_but_no_checks_is_the_last_resort(answered_at: float, last_resort: str) -> None:
    standings = busy_pool(answered_at)
    assert eligible(standings) == "b"
    check(standings, "b", False, False, False, now=100.0)
    assert (eligible(standings), standings.down) == (last_resort, not last_resort)


def test_a_busy_backend_leaves_when_it_stops_answering_or_refuses_a_check() -> None:
    for now, unanswered in ((150.0, True), (101.0, False)):
        standings = busy_pool(99.0)
        check(standings, "b", False, False, False, now=100.0)
        standings.checked(ord("a"), False, "", now, unanswered=unanswered)
        assert standings.down


def test_a_busy_backend_never_serves_if_panic_is_off() -> None:
    standings = busy_pool(99.0, panic_threshold=0.0)
    check(standings, "b", False, False, False, now=100.0)
    assert standings.down


# ---- sticky pools


def sticky_pool(by: str = "cookie", names: str = "abc", **settings: object) -> PoolStandings:
    sticky = Sticky(by=by)  # type: ignore[arg-type]
    return standings_of(pool_of(names, sticky=sticky, **{"outlier_detection": EJECT, **settings}))


@pytest.mark.parametrize("reason", ["status_500", "connect_failed"])
@pytest.mark.parametrize("by", ["cookie", "address"])
def test_an_ejected_backend_keeps_its_sessions_for_five_seconds(by: str, reason: str) -> None:
    standings = sticky_pool(by)
    fail(standings, "a", now=1.0, reason=reason)
    standings.failed(ord("a"), reason, 0, 0.9 + SESSION_GRACE)
    assert (eligible(standings), with_sessions(standings)) == ("bc", "a")
    standings.failed(ord("a"), reason, 0, 1.0 + SESSION_GRACE)
    assert with_sessions(standings) == ""


@pytest.mark.parametrize("reason", ["upstream_reset", "first_byte_timeout", "connect_timeout"])
def test_a_backend_that_drops_requests_or_hangs_attracts_no_addresses(reason: str) -> None:
    standings = sticky_pool("address")
    assert (fail(standings, "a", reason=reason), with_sessions(standings)) == ([EventKind.EJECTED], "")


def test_each_ejection_of_a_backend_that_was_back_has_its_grace() -> None:
    standings = sticky_pool()
    fail(standings, "a", reason="status_500")
    standings.succeeded(ord("a"), 20, AnswerTimes.alike(20, 0.1), 2.0)
    assert (fail(standings, "a", now=3.0, reason="status_500"), with_sessions(standings)) == ([EventKind.EJECTED], "a")


def releasing(standings: PoolStandings) -> str:
    out_of_use = [one for one in standings.standings() if one.doubtful or not one.eligible]
    return "".join(chr(one.slot) for one in out_of_use if not one.keeps_sessions)


@pytest.mark.parametrize("reason", ["status_503", "connect_failed", "upstream_reset", "first_byte_timeout"])
@pytest.mark.parametrize("detection", [EJECT, None])
def test_sessions_move_only_if_their_backend_still_fails_after_the_grace(reason: str, detection: object) -> None:
    standings = sticky_pool(outlier_detection=detection)
    fail(standings, "a", now=1.0, reason=reason)
    standings.failed(ord("a"), reason, 0, 0.9 + SESSION_GRACE)
    standings.tick(2.0 + SESSION_GRACE)
    assert releasing(standings) == ""
    standings.failed(ord("a"), reason, 0, 2.0 + SESSION_GRACE)
    assert releasing(standings) == "a"
    standings.succeeded(ord("a"), 1, AnswerTimes.alike(1, 0.1), 3.0 + SESSION_GRACE)
    assert releasing(standings) == ""


def test_a_success_between_two_failures_begins_the_grace_again() -> None:
    standings = sticky_pool(outlier_detection=None)
    standings.failed(ord("a"), "upstream_reset", 0, 1.0)
    standings.failed(ord("a"), "upstream_reset", 1, 100.0)
    assert releasing(standings) == ""


def test_an_unhealthy_backend_keeps_its_sessions_if_its_next_check_passes() -> None:
    standings = sticky_pool(health_check=HealthCheck())
    for name in "abc":
        check(standings, name, True, now=0.0)
    for name in "ab":
        check(standings, name, False, False, False, now=1.0)
    standings.tick(8.0)
    assert releasing(standings) == ""
    check(standings, "a", True, now=8.0)
    check(standings, "b", False, now=8.0)
    assert releasing(standings) == "", "the last backend may be about to fail too"
    check(standings, "c", True, now=8.0)
    assert releasing(standings) == "b"


def test_checks_that_always_pass_do_not_extend_the_grace() -> None:
    standings = sticky_pool(health_check=HealthCheck(), outlier_detection=None)
    for name in "bc":
        check(standings, name, True, now=0.0)
    for second in range(7):
        check(standings, "a", True, now=second)
        standings.failed(ord("a"), "status_503", 0, second)
    assert releasing(standings) == "a"


def test_separate_faults_of_an_idle_backend_do_not_add_up() -> None:
    standings = sticky_pool(outlier_detection=None)
    for now in (1.0, 200.0, 400.0):
        standings.failed(ord("a"), "connect_failed", 0, now)
    assert releasing(standings) == ""


def test_a_drain_releases_sessions_at_once_unless_it_keeps_them() -> None:
    standings = sticky_pool()
    standings.set_drained("a", True, 1.0)
    standings.set_drained("b", True, 1.0, keeps_sessions=True)
    standings.set_weight("c", 0, 1.0)
    assert releasing(standings) == "a"


@pytest.mark.parametrize(("by", "kept"), [("cookie", "C"), ("address", "")])
def test_an_ejected_backup_does_not_attract_the_sessions_of_other_backends(by: str, kept: str) -> None:
    standings = sticky_pool(by, "abC")
    assert (fail(standings, "C", reason="status_500"), with_sessions(standings)) == ([EventKind.EJECTED], kept)


def test_in_a_sticky_pool_only_added_backends_start_slowly() -> None:
    standings = sticky_pool(slow_start=30.0)
    fail(standings, "a")
    standings.answered(ord("a"), 2.0)
    reload(standings, pool_of("abcd", sticky=Sticky(by="cookie"), outlier_detection=EJECT, slow_start=30.0), now=3.0)
    assert [chr(one.slot) for one in standings.standings() if one.starting] == ["d"]


@pytest.mark.parametrize(("by", "slowed"), [("cookie", True), ("address", False)])
def test_a_slow_backend_keeps_its_share_if_sessions_depend_on_the_shares(by: str, slowed: bool) -> None:
    standings = sticky_pool(by, outlier_detection=OutlierDetection(latency=True))
    for second in range(1, 20):
        for name in "abc":
            standings.succeeded(ord(name), 20, AnswerTimes.alike(20, 20.0 if name == "a" else 0.2), float(second))
        standings.tick(second + 0.5)
    assert (shares(standings)["a"] < 1.0) == slowed


# ---- outages


def healthy(names: str, health_check: HealthCheck = CHECK, **settings: object) -> PoolStandings:
    standings = standings_of(pool_of(names, health_check=health_check, **settings))
    for name in names:
        check(standings, name, True)
    return standings


def test_one_passed_check_is_enough_only_while_no_backend_is_usable() -> None:
    standings = healthy("ab")
    for name in "ab":
        check(standings, name, False, False, False)
    for name in "ab":
        check(standings, name, True)
    assert eligible(standings) == "a"


def test_an_outage_does_not_shorten_the_confirmation_of_a_role() -> None:
    standings = healthy("ab", HealthCheck(role="primary", healthy_after=2, unhealthy_after=1))
    for name in "ab":
        check(standings, name, False)
    check(standings, "b", True)
    assert eligible(standings) == ""


@pytest.mark.parametrize(("role", "names", "checks"), [("primary", "ac", 3), ("primary", "cd", 1), (None, "ac", 1)])
def test_a_backend_that_joins_must_confirm_its_role(role: str | None, names: str, checks: int) -> None:
    settings = HealthCheck(role=role, healthy_after=3)
    standings = healthy("ab", settings)
    edited = pool_of(names, health_check=settings)
    standings.configure(edited, resolved(edited), 1.0, starting=False)
    for _ in range(checks):
        assert "c" not in eligible(standings)
        check(standings, "c", True)
    assert "c" in eligible(standings)


def test_of_the_unhealthy_backends_only_busy_ones_take_overflow() -> None:
    standings = healthy("abcdef")
    for name in "ab":
        standings.succeeded(ord(name), 1, AnswerTimes(1, 0.01, 0.0), 1.0)
    time_out(standings, "a")
    check(standings, "b", False, False, False)
    time_out(standings, "c")
    assert [chr(each.slot) for each in standings.standings() if each.overflow] == ["a"]


def test_backends_serve_on_until_their_first_result_if_a_reload_adds_checks() -> None:
    standings = standings_of(pool_of("abc"))
    pool = pool_of("abcd", health_check=CHECK)
    standings.configure(pool, resolved(pool), 1.0, starting=False)
    check(standings, "a", True)
    check(standings, "b", True)
    assert (eligible(standings), state(standings, "c")) == ("abc", State.CHECKING)
    check(standings, "c", False)
    assert eligible(standings) == "ab"
