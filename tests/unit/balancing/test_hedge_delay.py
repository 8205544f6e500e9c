"""The time after which a response counts as late."""

import math
from random import Random

import pytest

from balancer.balancing.hedge_delay import DELAY_MIN, FIRST_TIMES, HedgeDelay


def learned(seconds: float) -> HedgeDelay:
    delay = HedgeDelay(None)
    for _ in range(FIRST_TIMES):
        delay.observe(seconds)
    return delay


def test_a_fixed_delay_never_changes() -> None:
    delay = HedgeDelay(0.001)
    for _ in range(100):
        delay.observe(1.0)
    assert delay.seconds == 0.001


def test_no_request_is_hedged_until_twenty_response_times_are_known() -> None:
    delay = HedgeDelay(None)
    for seconds in [3.0, *[0.1] * 17, 0.2]:
        delay.observe(seconds)
    assert delay.seconds == math.inf
    delay.observe(0.1)
    assert delay.seconds == 0.2, "one cold start does not count"


@pytest.mark.parametrize("spread", [0.2, 0.6, 2.0])
def test_five_percent_of_the_responses_take_longer_than_the_learned_delay(spread: float) -> None:
    delay, rng, late = learned(0.1), Random(1), 0
    for _ in range(20_000):
        seconds = 0.1 * rng.lognormvariate(0, spread)
        late += seconds > delay.seconds
        delay.observe(seconds)
    assert late / 20_000 == pytest.approx(0.05, abs=0.005)


def test_the_delay_doubles_after_15_late_responses_and_halves_after_280_fast_ones() -> None:
    delay = learned(0.1)
    for _ in range(15):
        delay.observe(9.0)
    assert delay.seconds == pytest.approx(0.2, rel=0.03)
    for _ in range(280):
        delay.observe(0.0)
    assert delay.seconds == pytest.approx(0.1, rel=0.03)


def test_the_delay_of_a_fast_backend_has_a_minimum() -> None:
    delay = learned(0.0)
    assert delay.seconds == DELAY_MIN
    delay.observe(0.0)
    assert delay.seconds == DELAY_MIN
