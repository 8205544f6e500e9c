"""The search for the limit of one backend, round by round."""

import pytest

from balancer.balancing.overload.controller import FLOOR, RAISED_RATIO, STEP_MIN, Controller, Counts, End
from balancer.balancing.overload.waste import EVERYONE, Alarm


class Rounds:
    def __init__(self, usual, patience, *, latency=None, answered=0.0, known_rate=0.0):
        self.now, self.counts, self.known_rate = 0.0, Counts(), known_rate
        alarm = Alarm(EVERYONE, patience, latency or patience, answered)
        self.controller = Controller(usual, alarm, self.counts, self.now)

    def run(self, seconds, answered, latency, wasted=0, arrived=0):
        """Return the limit after a round in which requests have waited, or its end."""
        self.now += seconds
        new = Counts(arrived or answered + wasted, answered, wasted, answered * latency)
        self.counts = Counts(*(total + more for total, more in zip(self.counts, new, strict=True)))
        end = self.controller.look(self.counts, self.now, backends=1, waits=True, known_rate=self.known_rate)
        return end or self.controller.limit


def test_the_search_slows_down_when_the_rate_stops_growing():
    """Each round still shows the quick responses of an earlier limit."""
    rounds = Rounds(usual=2.0, patience=10.0)
    limits = [rounds.run(2.0, answered=40, latency=2.0) for _ in range(9)]
    assert limits[:7] == [2, 4, 8, 16, 32, 64, 128]
    assert limits[-1] == pytest.approx(128 * STEP_MIN**2)


def test_a_second_search_gives_backends_only_the_work_that_they_do_in_the_target_time():
    rounds = Rounds(usual=0.05, patience=1.0)
    rounds.run(0.2, answered=20, latency=0.05)
    assert rounds.run(0.2, answered=5, latency=0.3, wasted=20) == FLOOR
    assert [rounds.run(0.2, answered=20, latency=0.05) for _ in range(2)] == pytest.approx([4, 11])


def test_the_backlog_of_the_search_does_not_raise_the_target():
    rounds = Rounds(usual=0.05, patience=1.0)
    assert rounds.run(0.2, answered=20, latency=0.05) > FLOOR
    assert rounds.run(0.2, answered=5, latency=0.3, wasted=20) == FLOOR
    assert [rounds.run(0.2, answered=5, latency=0.5) for _ in range(4)] == [FLOOR] * 4
    rounds.run(1.5, answered=5, latency=0.5)  # the backlog is over, so the backend has become slower
    assert rounds.run(0.5, answered=5, latency=0.49 * RAISED_RATIO) > FLOOR


def test_backends_that_are_as_fast_as_usual_get_their_known_rate_at_once():
    assert Rounds(usual=0.8, patience=2.0, known_rate=12.0).run(1.6, answered=2, latency=0.8) > 12.0 * 0.8


def test_a_limit_that_does_not_make_responses_faster_is_useless():
    rounds = Rounds(usual=0.1, patience=1.5, latency=2.2)
    assert rounds.run(2.2, answered=1, latency=2.2) == FLOOR  # this one may have waited behind a backlog
    assert rounds.run(2.5, answered=0, latency=0.0) is End.USELESS


def test_a_limit_stays_while_no_response_comes():
    rounds = Rounds(usual=0.1, patience=1.0)
    assert {rounds.run(1.0, answered=0, latency=0.0, wasted=1) for _ in range(60)} == {FLOOR}


@pytest.mark.parametrize(("answered_before", "helps"), [(0.1, True), (0.3, False)])
def test_a_limit_must_serve_more_than_before(answered_before, helps):
    rounds = Rounds(usual=0.05, patience=1.0, answered=answered_before)
    rounds.run(1.0, answered=20, latency=0.05, arrived=100)
    rounds.run(1.0, answered=20, latency=0.2, arrived=100)
    assert rounds.controller.served == 0, "the limit has not held yet"
    assert (rounds.run(1.0, answered=20, latency=0.1, arrived=100) is not End.USELESS) == helps
    assert rounds.controller.served == 20


@pytest.mark.parametrize(("answered", "second_end"), [(10, End.USELESS), (20, FLOOR)])
def test_a_second_search_that_ends_in_waste_ends_the_limit_if_most_attempts_were_wasted(answered, second_end):
    rounds = Rounds(usual=0.05, patience=1.0)
    for expected in (FLOOR, second_end):
        assert rounds.run(0.2, answered=answered, latency=0.05) > FLOOR
        assert rounds.run(0.2, answered=5, latency=0.3, wasted=20) == expected


def test_the_floor_corrects_a_usual_time_that_was_learned_in_the_overload():
    rounds = Rounds(usual=0.3, patience=0.5)
    limit = rounds.run(0.2, answered=4, latency=0.05)
    assert FLOOR < rounds.run(0.5, answered=10, latency=0.3) < limit


def test_a_later_round_corrects_the_usual_time_if_the_floor_still_had_a_backlog():
    rounds = Rounds(usual=0.3, patience=0.5)
    rounds.run(0.2, answered=4, latency=0.15)
    limit = rounds.run(0.2, answered=20, latency=0.02)
    assert rounds.run(0.2, answered=20, latency=0.2) < limit


def test_the_answers_of_a_limit_that_has_held_do_not_excuse_later_waste():
    rounds = Rounds(usual=0.05, patience=1.0)
    for latency in (0.05, 0.2, 0.1):
        rounds.run(1.0, answered=100, latency=latency)
    assert rounds.run(1.0, answered=5, latency=0.3, wasted=20) == FLOOR
    assert rounds.run(0.2, answered=4, latency=0.05) > FLOOR
    assert rounds.run(1.0, answered=5, latency=0.3, wasted=20) is End.USELESS


def test_a_step_of_the_search_keeps_saturated_backends_within_a_third_of_the_patience():
    assert Rounds(usual=0.1, patience=0.9).run(1.0, answered=10, latency=0.1) == pytest.approx(3.0)


def test_the_served_rate_leaves_out_the_rounds_of_the_search():
    rounds = Rounds(usual=0.05, patience=1.0)
    rounds.run(1.0, answered=20, latency=0.05)
    rounds.run(1.0, answered=30, latency=0.2)
    rounds.run(0.5, answered=20, latency=0.1)
    assert rounds.controller.served == 40


def test_the_limit_does_not_grow_in_a_round_in_which_no_request_has_waited():
    rounds = Rounds(usual=0.05, patience=1.0)
    limit = rounds.run(0.5, answered=20, latency=0.05)
    rounds.controller.look(Counts(40, 40, 0, 2.0), 1.0, backends=1, waits=False)
    assert rounds.controller.limit == limit
