"""Which answers of DNS servers are used, and when."""

import pytest

from balancer.daemon.sources.names.address_groups import family
from balancer.daemon.sources.names.known_name import UNKNOWN_AGAIN, Answer, KnownName, after, pause

A, B, C, SIX = "10.0.0.1", "10.0.0.2", "10.0.0.3", "fd00::1"
NONE = Answer(error="no such name")
FAILED = Answer(error="no name server", failed=True)


def heard(known: KnownName, answer: Answer, now: float) -> KnownName:
    return after(known, answer, now, grace=30.0, family=family)


def test_added_and_removed_addresses_apply_at_once() -> None:
    known = heard(KnownName(), Answer((A, B)), 0.0)
    assert known.means == (A, B)
    assert heard(known, Answer((B, C)), 1.0).means == (B, C)
    assert heard(known, Answer((A,)), 1.0).means == (A,)


def test_addresses_in_another_order_do_not_count_as_a_change() -> None:
    known = heard(KnownName(), Answer((A, B, SIX)), 0.0)
    assert heard(known, Answer((SIX, B, A)), 1.0).means == (A, B, SIX)


def test_a_failed_lookup_changes_nothing_however_long_it_lasts() -> None:
    known = heard(KnownName(), Answer((A,)), 0.0)
    for now in (10.0, 100.0, 10_000.0):
        known = heard(known, FAILED, now)
        assert (known.means, known.failed, known.error) == ((A,), True, "no name server")
    assert heard(known, Answer((A,)), 20_000.0) == KnownName((A,))


def test_an_empty_answer_removes_the_addresses_after_the_grace_period() -> None:
    known = heard(KnownName(), Answer((A,)), 0.0)
    for now in (10.0, 20.0, 39.9):
        known = heard(known, NONE, now)
        assert known.means == (A,)
    assert heard(known, NONE, 40.0) == KnownName(error="no such name")


def test_an_answer_with_addresses_ends_the_grace_period() -> None:
    known = heard(heard(KnownName(), Answer((A,)), 0.0), NONE, 10.0)
    known = heard(heard(known, Answer((A,)), 20.0), NONE, 45.0)
    assert known.means == (A,)
    assert heard(known, NONE, 74.9).means == (A,)
    assert heard(known, NONE, 75.0).means == ()


def test_a_failed_lookup_does_not_change_the_grace_period() -> None:
    known = heard(heard(heard(KnownName(), Answer((A,)), 0.0), NONE, 10.0), FAILED, 20.0)
    assert known.means == (A,)
    assert heard(known, NONE, 40.0).means == ()


def test_missing_addresses_of_one_family_are_removed_after_the_grace_period() -> None:
    """The resolver asks for both address families. If one question fails, it returns only the other family."""
    known = heard(KnownName(), Answer((A, B, SIX)), 0.0)
    assert heard(known, Answer((SIX,)), 10.0).means == (A, B, SIX)
    assert heard(known, Answer((A,)), 10.0).means == (A, SIX)
    assert heard(heard(known, Answer((A,)), 10.0), Answer((A,)), 40.0).means == (A,)


def test_a_move_to_the_other_address_family_applies_at_once() -> None:
    assert heard(heard(KnownName(), Answer((A,)), 0.0), Answer((SIX,)), 1.0).means == (SIX,)


def test_the_first_address_of_a_name_is_used_at_once_without_a_grace_period() -> None:
    known = heard(KnownName(), NONE, 0.0)
    assert known == KnownName(error="no such name")
    assert heard(known, Answer((A,)), 1.0).means == (A,)


@pytest.mark.parametrize("refresh", [10.0, None])
def test_a_name_without_an_address_is_looked_up_every_second(refresh: float | None) -> None:
    assert pause(heard(KnownName(), NONE, 0.0), 0.0, refresh=refresh, grace=30.0) == UNKNOWN_AGAIN
    assert pause(heard(KnownName(), FAILED, 0.0), 0.0, refresh=refresh, grace=30.0) == UNKNOWN_AGAIN
    assert pause(heard(KnownName(), Answer((A,)), 0.0), 0.0, refresh=refresh, grace=30.0) == refresh


def test_a_name_is_looked_up_when_its_grace_period_ends() -> None:
    doubted = heard(heard(KnownName(), Answer((A,)), 0.0), NONE, 10.0)
    assert pause(doubted, 10.0, refresh=600.0, grace=30.0) == 30.0
    assert pause(doubted, 30.0, refresh=600.0, grace=30.0) == 10.0
    assert pause(doubted, 39.9, refresh=600.0, grace=30.0) == UNKNOWN_AGAIN
    assert pause(doubted, 10.0, refresh=10.0, grace=30.0) == 10.0
    assert pause(doubted, 10.0, refresh=None, grace=30.0) is None


def test_a_dead_name_is_looked_up_with_a_backoff() -> None:
    def pauses(known: KnownName, refresh: float | None) -> list[float | None]:
        return [pause(known, now, refresh=refresh, grace=30.0, dead_since=0.0) for now in (0, 7, 8, 16, 32, 64, 1e9)]

    assert pauses(KnownName((A,)), 10.0) == [1, 1, 2, 4, 8, 10, 10]
    assert set(pauses(KnownName((A,), doubted_since=0.0), 10.0)) == {UNKNOWN_AGAIN}
    assert set(pauses(KnownName((A,)), None)) == {None}
