"""Which backends may be picked. Drains and weights override health checks, and backups serve only if no primary can."""

from itertools import combinations_with_replacement

import pytest

from balancer.health.checks import Health
from balancer.health.eligibility import Ruling, Tally, Tier, Use, rule, rule_by_role, use_of
from tests.support.running.tiers import others_in_ci

U, C, E, X, B = Use.USABLE, Use.CHECKING, Use.EJECTED, Use.UNHEALTHY, Use.BARRED
N, W = Use.NEVER_HEALTHY, Use.NEW


def ruling(primaries: list[Use], backups: list[Use] | None = None, threshold: float = 0.5) -> Ruling:
    tally = Tally()
    for use in primaries:
        tally.add(use, backup=False)
    for use in backups or []:
        tally.add(use, backup=True)
    return rule(tally, threshold)


def used(primaries: list[Use], backups: list[Use] | None = None, threshold: float = 0.5) -> list[Use]:
    """Return the `Use` of each eligible backend, the primaries first."""
    made = ruling(primaries, backups, threshold)
    return [use for use in primaries if made.admits(use, backup=False)] + [
        use for use in backups or [] if made.admits(use, backup=True)
    ]


# ---- one backend


@pytest.mark.parametrize("health", [None, *Health])
@pytest.mark.parametrize("ejected", [False, True])
def test_a_drain_or_weight_0_set_by_the_operator_overrides_checks(health: Health | None, ejected: bool) -> None:
    assert use_of(weight=0, drained=False, health=health, ejected=ejected) is B
    assert use_of(weight=3, drained=True, health=health, ejected=ejected) is B


@pytest.mark.parametrize(
    ("health", "ejected", "expected"),
    [
        (None, False, U),
        (None, True, E),
        (Health.HEALTHY, False, U),
        (Health.HEALTHY, True, E),
        (Health.CHECKING, False, C),
        (Health.CHECKING, True, E),
        (Health.UNHEALTHY, False, X),
        (Health.UNHEALTHY, True, Use.FAILING),
    ],
)
def test_a_backend_is_usable_if_its_checks_pass_and_it_is_not_ejected(
    health: Health | None, ejected: bool, expected: Use
) -> None:
    assert use_of(weight=1, drained=False, health=health, ejected=ejected) is expected


# ---- a pool


def test_usable_backends_serve_before_backups() -> None:
    assert used([U, U, X, E, B], [U]) == [U, U]
    assert ruling([U, U, X, E, B], [U]) == Ruling(Tier.PRIMARY, frozenset({U}))


def test_backups_serve_only_if_no_other_backend_can() -> None:
    assert used([X, E], [U, X]) == [U]
    assert ruling([X, E], [U, X]).tier is Tier.BACKUP
    assert used([B, B], [U, B]) == [U]
    assert used([], [U]) == [U]


def test_a_backend_without_a_check_result_serves_only_if_no_other_backend_can() -> None:
    assert used([C, C, C]) == [C, C, C]
    assert used([C, U]) == [U]
    assert used([X, X], [C, U]) == [U]
    assert used([X, X], [C, X]) == [C]


def test_at_the_start_backends_without_a_check_result_are_preferred_to_backups() -> None:
    assert used([C, C], [U]) == [C, C]


def test_backends_that_are_not_up_yet_cause_no_panic() -> None:
    """One backend is healthy, and new ones do not answer their checks. They get no requests, and cause no panic."""
    for newcomers in ([W, W], [W, N], [N, N], [N] * 9):
        assert used([U, *newcomers]) == [U]
        assert not ruling([U, *newcomers]).panic
        assert used(newcomers, [U]) == [U]


def test_new_backends_serve_if_no_backend_is_known_to_be_healthy() -> None:
    assert used([W, W, X]) == [W, W]
    assert used([N, E], [W]) == [W]


def test_a_panic_does_not_use_backends_that_were_never_healthy() -> None:
    assert ruling([U, X, X, N, W]).panic
    assert used([U, X, X, N, W]) == [U, X, X]


def test_a_backend_without_any_passed_check_counts_as_new() -> None:
    assert use_of(weight=1, drained=False, health=Health.UNHEALTHY, ejected=False, proven=False) is N
    assert use_of(weight=1, drained=False, health=Health.UNHEALTHY, ejected=True, proven=False) is N


def test_healthy_backups_are_preferred_to_a_new_backend_if_the_other_backends_fail() -> None:
    assert used([C, X, X, X], [U, U]) == [U, U]
    assert not ruling([C, X, X, X], [U, U]).panic


def test_below_the_panic_threshold_unhealthy_backends_serve_too() -> None:
    assert used([U, X, E, B, C]) == [U, C], "the checked one makes it half"
    assert used([U, X, E, B, Use.FAILING]) == [U, X]
    assert ruling([U, X, E, B]).panic
    assert used([C, X, X]) == [C, X, X]


def test_ejected_backends_cause_no_panic() -> None:
    assert used([U, E, E, Use.FAILING]) == [U]
    assert not ruling([U, E, E]).panic


def test_a_half_open_backend_that_fails_its_checks_counts_as_unhealthy() -> None:
    assert use_of(weight=1, drained=False, health=Health.UNHEALTHY, ejected=True, half_open=True) is X


def test_a_pool_does_not_panic_if_its_usable_share_equals_the_threshold() -> None:
    assert used([U, X]) == [U]
    assert not ruling([U, X]).panic


def test_a_threshold_of_zero_never_panics() -> None:
    assert used([U, X, X, X, X, E], threshold=0.0) == [U]
    assert ruling([E, E], threshold=0.0) == Ruling(Tier.NONE, down=True)


def test_pools_that_are_being_checked_do_not_panic() -> None:
    assert used([U, C, C, C, C]) == [U, C, C, C, C]
    assert not ruling([U, C, C, C, C]).panic


def test_there_is_no_panic_if_backups_can_serve() -> None:
    assert ruling([X, X, X], [U]) == Ruling(Tier.BACKUP, frozenset({U}))


def test_a_pool_whose_backends_all_fail_their_checks_is_down() -> None:
    assert ruling([X, X]) == Ruling(Tier.NONE, down=True)
    assert ruling([X, B], [X]).down
    assert ruling([], [X]).down


def test_a_pool_whose_backends_are_all_drained_is_empty_and_not_down() -> None:
    assert ruling([]) == Ruling(Tier.NONE)
    assert ruling([B, B], [B]) == Ruling(Tier.NONE)


def test_ejected_backends_serve_if_there_are_no_other_backends() -> None:
    assert used([E, E]) == [E, E]
    assert used([E, X]) == [E]
    assert used([X], [E, X]) == [E]
    assert ruling([E, X]).panic


@pytest.mark.parametrize("threshold", others_in_ci([0.5, 0.0, 0.3, 1.0]))
@pytest.mark.parametrize("sizes", others_in_ci([(0, 1, 2), (3, 4)]), ids=str)
def test_the_rules_of_eligibility_hold_for_every_small_pool(threshold: float, sizes: tuple[int, ...]) -> None:
    pools = [list(pool) for size in range(5) for pool in combinations_with_replacement(Use, size)]
    for primaries in (pool for pool in pools if len(pool) in sizes):
        for backups in pools[:60]:
            made, who = ruling(primaries, backups, threshold), used(primaries, backups, threshold)
            both = primaries + backups
            assert B not in who
            assert N not in who
            assert made.panic or not {E, X} & set(who), "known to be bad, outside panic"
            assert W not in who or set(who) == {W}, "beside somebody who is known to be well"
            assert not (made.panic and threshold == 0)
            if {U, C, W} & set(both):
                assert who, "somebody who may be good is always used"
            if U in primaries:
                assert U in who
                assert made.tier is Tier.PRIMARY
            assert made.down == (not who and bool(set(both) - {B}))


# ---- pools whose checks select a role


@pytest.mark.parametrize(
    ("primaries", "backups", "tier", "uses"),
    [
        ([U, X, X], [], Tier.PRIMARY, {U}),
        ([U, C, C], [U], Tier.PRIMARY, {U}),
        ([X, X], [U], Tier.BACKUP, {U}),
        ([C, C], [U], Tier.BACKUP, {U}),
        ([E, X], [], Tier.PRIMARY, {E}),
        ([E, X], [U], Tier.BACKUP, {U}),
        ([C, C], [], Tier.NONE, set()),
        ([X, X, Use.FAILING], [X], Tier.NONE, set()),
        ([W, N], [], Tier.NONE, set()),
    ],
)
def test_only_backends_with_the_role_serve(
    primaries: list[Use], backups: list[Use], tier: Tier, uses: set[Use]
) -> None:
    tally = Tally()
    for use in primaries:
        tally.add(use, backup=False)
    for use in backups:
        tally.add(use, backup=True)
    made = rule_by_role(tally)
    assert (made.tier, made.uses, made.panic) == (tier, uses, False)
    undecided = {C, W} & {*primaries, *backups}
    assert made.down is (tier is Tier.NONE and not undecided), "a pool is not down before its first checks have ended"


def test_a_pool_is_down_if_neither_a_primary_nor_a_backup_has_the_role() -> None:
    tally = Tally()
    tally.add(X, backup=False)
    tally.add(X, backup=True)
    assert rule_by_role(tally).down
