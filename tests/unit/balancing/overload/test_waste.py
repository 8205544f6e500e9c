from random import Random

import pytest

from balancer.balancing.overload.waste import ALARM, CEASED, EVERYONE, IDLE, OUTAGE, Waste

PATIENCE, RATE = 0.2, 200


def slow_pool(limited=EVERYONE):
    """Responses usually take 10 ms, and have lately taken 150 ms."""
    waste = Waste()
    waste.look(0.0, 0.01, limited)
    for _ in range(50):
        waste.answered(0.15)
    return waste


def leave(waste, clients, now=1.0, seconds=PATIENCE, limited=EVERYONE):
    for client in clients:
        waste.wasted(seconds, client, now)
    return waste.look(now, waste.usual, limited, RATE)


def test_many_clients_that_leave_raise_the_alarm_for_everyone():
    assert leave(slow_pool(), range(1, 10)) is None
    assert leave(slow_pool(), range(1, 41))[:2] == (EVERYONE, PATIENCE)


def test_one_client_raises_the_alarm_only_for_itself():
    assert leave(slow_pool(), [7] * 10_000)[:2] == (7, PATIENCE)


def test_one_client_cannot_borrow_the_few_others_that_leave():
    waste, rng = slow_pool(), Random(1)
    for step in range(2000):
        for _ in range(9):
            waste.answered(0.15)
        alarm = leave(waste, [7] * 30 + [rng.randrange(100, 1000)], now=1.0 + step)
        assert alarm is None or alarm.client == 7


def test_a_second_client_that_leaves_extends_the_limit_to_everyone():
    assert leave(slow_pool(limited=7), [7] * 100, limited=7) is None
    assert leave(slow_pool(limited=7), [7, 8] * int(ALARM), limited=7).client == EVERYONE


def test_a_third_of_wasted_attempts_raises_no_alarm():
    waste, rng = slow_pool(), Random(1)
    for step in range(10_000):
        if rng.random() < 1 / 3:
            assert leave(waste, [step + 1]) is None
        else:
            waste.answered(0.15)


def test_clients_that_leave_before_the_usual_time_are_no_evidence():
    assert leave(slow_pool(), range(1, 1000), seconds=0.005) is None


def test_backends_that_pause_raise_the_alarm_only_after_a_long_time():
    waste = Waste()
    waste.look(0.0, 0.01, EVERYONE)
    waste.answered(0.01)
    assert leave(waste, range(1, 41), now=1.0) is None
    assert leave(waste, range(1, 41), now=1.0 + (OUTAGE - 1) * PATIENCE) is None
    assert leave(waste, range(1, 41), now=1.0 + (OUTAGE + 1) * PATIENCE)[:2] == (EVERYONE, PATIENCE)


def test_the_slow_responses_at_the_end_of_a_pause_raise_no_alarm():
    waste = Waste()
    assert leave(waste, range(1, 41), now=1.0) is None
    assert leave(waste, range(1, 400), now=1.3) is None  # clients retry
    for _ in range(10):
        waste.answered(0.19)
    assert leave(waste, range(1, 41), now=1.4) is None


def test_a_little_more_than_half_of_wasted_attempts_raises_the_alarm():
    waste = slow_pool()
    for step in range(20):
        for _ in range(4):
            waste.answered(0.15)
        alarm = leave(waste, range(5 * step + 1, 5 * step + 6))
    assert alarm.client == EVERYONE


def test_the_pause_of_a_service_that_is_always_slow_raises_no_alarm():
    waste = Waste()
    waste.look(0.0, 0.12, EVERYONE)
    for _ in range(50):
        waste.answered(0.12)
    assert [leave(waste, range(1, 41), now=now) for now in (1.0, 2.0, 3.0)] == [None] * 3


def slow_at_a_level(wasted_per_second, answers):
    """Return the alarms of 2 s, at the usual RATE before. If `answers`, every tenth attempt gets a slow response."""
    waste, alarms = Waste(), []
    for _ in range(50):
        waste.answered(PATIENCE / 2)
    for step in range(2 * wasted_per_second):
        if answers and step % 10 == 0:
            waste.answered(PATIENCE / 2)
        alarms.append(leave(waste, [step + 1], now=1.0 + step / wasted_per_second))
    return [step for step, each in enumerate(alarms, start=1) if each]


def test_slow_responses_at_a_level_raise_the_alarm_only_in_a_crowd():
    assert slow_at_a_level(RATE, answers=True) == []
    assert slow_at_a_level(2 * RATE, answers=True)


def test_responses_that_were_slow_and_have_ceased_raise_the_alarm_soon():
    assert slow_at_a_level(RATE, answers=False)[0] == pytest.approx(CEASED * PATIENCE * RATE)


def with_patient_clients(seconds_at):
    """Return the alarms of 20 s in which a fifth of the clients gets a response."""
    waste, alarms = Waste(), []
    assert leave(waste, range(1, 21)) is None
    for step in range(1, 400):
        waste.answered(seconds_at(step / 20))
        alarms.append(leave(waste, range(1, 5), now=1.0 + step / 20))
    return [each for each in alarms if each]


def test_slow_responses_raise_the_alarm_only_if_their_time_keeps_growing():
    assert with_patient_clients(lambda since: min(since, 2.0)) == []
    alarm = with_patient_clients(lambda since: since / 3)[0]
    assert 0.15 < alarm.answered < 0.2


def test_an_episode_ends_with_responses_or_without_any_attempt():
    answering, idle = slow_pool(), slow_pool()
    for waste in (answering, idle):
        leave(waste, range(1, 1000))
        assert (waste.began_at, waste.share) == (1.0, 1.0)
    for _ in range(2 * int(ALARM)):
        answering.answered(0.01)
    leave(answering, [], now=1.1)
    leave(idle, [], now=2.0 + IDLE)
    assert (answering.began_at, idle.began_at) == (None, None)
