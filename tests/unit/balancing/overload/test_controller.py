"""The search for the limit of one backend, round by round."""

import pytest

from balancer.balancing.overload.controller import FLOOR, RAISED_RATIO, STEP_MIN, Controller, Counts


class Rounds:
    def __init__(self, usual, patience):
        self.now, self.counts = 0.0, Counts()
        self.controller = Controller(usual, patience, self.counts, self.now)

    def run(self, seconds, answered, latency, wasted=0):
        """Return the limit after a round in which requests have waited."""
        self.now += seconds
        new = Counts(answered + wasted, answered, wasted, answered * latency)
        self.counts = Counts(*(total + more for total, more in zip(self.counts, new, strict=True)))
        assert self.controller.look(self.counts, self.now, backends=1, waits=True) is None
        return self.controller.limit


def test_the_search_slows_down_when_the_rate_stops_growing():
    """Each round still shows the quick responses of an earlier limit."""
    rounds = Rounds(usual=2.0, patience=10.0)
    limits = [rounds.run(2.0, answered=40, latency=2.0) for _ in range(9)]
    assert limits[:7] == [2, 4, 8, 16, 32, 64, 128]
    assert limits[-1] == pytest.approx(128 * STEP_MIN**2)


def test_the_backlog_of_the_search_does_not_raise_the_target():
    rounds = Rounds(usual=0.05, patience=1.0)
    assert rounds.run(0.2, answered=20, latency=0.05) > FLOOR
    assert rounds.run(0.2, answered=5, latency=0.3, wasted=20) == FLOOR
    assert [rounds.run(0.2, answered=5, latency=0.5) for _ in range(4)] == [FLOOR] * 4
    rounds.run(0.5, answered=5, latency=0.5)  # the backlog is over, so the backend has become slower
    assert rounds.run(0.5, answered=5, latency=0.49 * RAISED_RATIO) > FLOOR
