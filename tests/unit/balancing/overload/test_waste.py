from random import Random

from balancer.balancing.overload.waste import ALARM, EVERYONE, OUTAGE, Waste

PATIENCE = 0.2


def slow_pool(limited=EVERYONE):
    """Responses usually take 10 ms, and have lately taken 150 ms."""
    waste = Waste()
    waste.configure(0.01, limited)
    for _ in range(50):
        waste.answered(0.15)
    return waste


def leave(waste, clients, now=1.0, seconds=PATIENCE):
    for client in clients:
        waste.wasted(seconds, client, now)
    return waste.take_alarm(now)


def test_many_clients_that_leave_raise_the_alarm_for_everyone():
    assert leave(slow_pool(), range(1, 10)) is None
    assert leave(slow_pool(), range(1, 41)) == (EVERYONE, PATIENCE)


def test_one_client_raises_the_alarm_only_for_itself():
    assert leave(slow_pool(), [7] * 10_000) == (7, PATIENCE)


def test_one_client_cannot_borrow_the_few_others_that_leave():
    waste, rng = slow_pool(), Random(1)
    for step in range(2000):
        for _ in range(9):
            waste.answered(0.15)
        alarm = leave(waste, [7] * 30 + [rng.randrange(100, 1000)], now=1.0 + step)
        assert alarm is None or alarm.client == 7


def test_a_second_client_that_leaves_extends_the_limit_to_everyone():
    assert leave(slow_pool(limited=7), [7] * 100) is None
    assert leave(slow_pool(limited=7), [7, 8] * int(ALARM)).client == EVERYONE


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
    waste.configure(0.01, EVERYONE)
    waste.answered(0.01)
    assert leave(waste, range(1, 41), now=1.0) is None
    assert leave(waste, range(1, 41), now=1.0 + (OUTAGE - 1) * PATIENCE) is None
    assert leave(waste, range(1, 41), now=1.0 + (OUTAGE + 1) * PATIENCE) == (EVERYONE, PATIENCE)


def test_the_slow_responses_at_the_end_of_a_pause_raise_no_alarm():
    waste = Waste()
    assert leave(waste, range(1, 41), now=1.0) is None
    for _ in range(10):
        waste.answered(0.19)
    assert leave(waste, range(1, 41), now=1.1) is None
